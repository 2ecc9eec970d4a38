//! Selects the formatter, and formats records like Kafka's `DefaultMessageFormatter`.

use std::borrow::Cow;
use std::io::{self, Write};

use milena_client::ConsumerRecord;

use super::coordinator::CoordinatorFormat;
use super::deserializer::Deserializer;
use crate::connect::{self, Properties};
use crate::failure::Failure;
use crate::options::Options;

/// The properties that enable the output columns, in output order.
const COLUMNS: [&str; 8] = [
    "print.timestamp",
    "print.partition",
    "print.offset",
    "print.delivery",
    "print.epoch",
    "print.headers",
    "print.key",
    "print.value",
];

#[derive(Debug)]
pub(super) struct Format {
    /// A formatter for an internal topic, which replaces the columns.
    coordinator: Option<CoordinatorFormat>,
    /// The enabled columns, as indexes into [`COLUMNS`].
    columns: Vec<usize>,
    key_separator: String,
    line_separator: String,
    headers_separator: String,
    null: String,
    key: Option<Deserializer>,
    value: Option<Deserializer>,
    header: Option<Deserializer>,
}

impl Format {
    pub(super) fn new(options: &Options) -> Result<Self, Failure> {
        let mut properties =
            options.value("formatter-config").map(connect::read).transpose()?.unwrap_or_default();
        for (option, name) in
            [("key-deserializer", "key.deserializer"), ("value-deserializer", "value.deserializer")]
        {
            properties.extend(options.value(option).map(|class| (name.to_owned(), class.to_owned())));
        }
        properties.extend(connect::pairs(options.values("formatter-property")));
        let formatter = options.value("formatter").and_then(|class| class.rsplit('.').next());
        match formatter {
            None | Some("DefaultMessageFormatter") => Self::from_properties(&properties),
            Some("NoOpMessageFormatter") => {
                Ok(Self { columns: Vec::new(), ..Self::from_properties(&properties)? })
            }
            Some(class) => match CoordinatorFormat::for_class(class) {
                None => Err(Failure::Failed(format!("{class} is not a supported Java class"))),
                coordinator => Ok(Self { coordinator, ..Self::from_properties(&properties)? }),
            },
        }
    }

    fn from_properties(properties: &Properties) -> Result<Self, Failure> {
        let is_on = |name: &str| {
            let set = properties.get(name).map(|text| text.trim().eq_ignore_ascii_case("true"));
            set.unwrap_or(name == "print.value")
        };
        let text =
            |name: &str, default: &str| properties.get(name).map_or(default, String::as_str).to_owned();
        let class = |name: &str| properties.get(name).map(|class| Deserializer::new(class)).transpose();
        Ok(Self {
            coordinator: None,
            columns: (0..COLUMNS.len()).filter(|column| is_on(COLUMNS[*column])).collect(),
            key_separator: text("key.separator", "\t"),
            line_separator: text("line.separator", "\n"),
            headers_separator: text("headers.separator", ","),
            null: text("null.literal", "null"),
            key: class("key.deserializer")?.flatten(),
            value: class("value.deserializer")?.flatten(),
            header: class("headers.deserializer")?.flatten(),
        })
    }

    pub(super) fn write(&self, from: &ConsumerRecord, out: &mut impl Write) -> io::Result<()> {
        let record = &from.record;
        if let Some(format) = &self.coordinator {
            return format.write(record, out);
        }
        for (position, column) in self.columns.iter().enumerate() {
            if position > 0 {
                out.write_all(self.key_separator.as_bytes())?;
            }
            match COLUMNS[*column] {
                "print.timestamp" if record.timestamp.0 < 0 => write!(out, "NO_TIMESTAMP")?,
                "print.timestamp" => {
                    let kind = if from.is_append_time { "LogAppendTime" } else { "CreateTime" };
                    write!(out, "{kind}:{}", record.timestamp.0)?;
                }
                "print.partition" => write!(out, "Partition:{}", from.partition)?,
                "print.offset" => write!(out, "Offset:{}", record.offset)?,
                "print.delivery" => match from.delivery_count {
                    Some(count) => write!(out, "Delivery:{count}")?,
                    None => write!(out, "Delivery:NOT_PRESENT")?,
                },
                "print.epoch" => write!(out, "Epoch:{}", from.leader_epoch.0)?,
                "print.headers" => self.write_headers(from, out)?,
                "print.key" => out.write_all(&self.text(self.key, record.key.as_deref())?)?,
                _ => out.write_all(&self.text(self.value, record.value.as_deref())?)?,
            }
        }
        if self.columns.is_empty() { Ok(()) } else { out.write_all(self.line_separator.as_bytes()) }
    }

    fn write_headers(&self, from: &ConsumerRecord, out: &mut impl Write) -> io::Result<()> {
        if from.record.headers.is_empty() {
            return write!(out, "NO_HEADERS");
        }
        for (position, header) in from.record.headers.iter().enumerate() {
            if position > 0 {
                out.write_all(self.headers_separator.as_bytes())?;
            }
            write!(out, "{}:", header.key)?;
            out.write_all(&self.text(self.header, header.value.as_deref())?)?;
        }
        Ok(())
    }

    fn text<'a>(
        &'a self,
        deserializer: Option<Deserializer>,
        bytes: Option<&'a [u8]>,
    ) -> io::Result<Cow<'a, [u8]>> {
        match (bytes, deserializer) {
            (None, _) => Ok(Cow::Borrowed(self.null.as_bytes())),
            (Some(bytes), Some(deserializer)) => deserializer.read(bytes),
            (Some(bytes), None) => Ok(Cow::Borrowed(bytes)),
        }
    }
}

#[cfg(test)]
mod tests {
    use milena_protocol::records::{Record, RecordHeader};
    use milena_protocol::{LeaderEpoch, Offset, PartitionIndex, Timestamp};

    use super::*;

    #[test]
    fn columns_are_in_the_order_of_kafka() {
        let header = |key: &str, value: Option<&'static str>| RecordHeader {
            key: key.into(),
            value: value.map(|value| value.as_bytes().into()),
        };
        let record = ConsumerRecord {
            delivery_count: None,
            topic: "t".into(),
            partition: PartitionIndex(1),
            leader_epoch: LeaderEpoch(3),
            is_append_time: false,
            record: Record {
                offset: Offset(5),
                timestamp: Timestamp(7),
                key: None,
                value: Some("v".into()),
                headers: vec![header("a", Some("1")), header("b", None)],
            },
        };
        let print = |entries: &[&str]| {
            let properties = connect::pairs(entries.iter().copied()).collect();
            let mut out = Vec::new();
            Format::from_properties(&properties).unwrap().write(&record, &mut out).unwrap();
            String::from_utf8(out).unwrap()
        };
        assert_eq!(print(&[]), "v\n");
        let all: Vec<String> = COLUMNS.iter().map(|column| format!("{column}=true")).collect();
        let all: Vec<&str> = all.iter().map(String::as_str).collect();
        let line =
            "CreateTime:7\tPartition:1\tOffset:5\tDelivery:NOT_PRESENT\tEpoch:3\ta:1,b:null\tnull\tv\n";
        assert_eq!(print(&all), line);
        assert_eq!(print(&["print.key=true", "key.separator==", "null.literal=0"]), "0=v\n");
        assert_eq!(print(&["print.value=false", "print.key=true"]), "null\n");
    }
}
