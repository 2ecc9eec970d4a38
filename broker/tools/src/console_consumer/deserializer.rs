//! Converts bytes to text in the same way as Kafka's Java deserializers.

use std::borrow::Cow;
use std::io;

use crate::failure::Failure;

/// One of Apache Kafka's deserializers, named after its class.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Deserializer {
    String,
    Long,
    Integer,
    Short,
    Double,
    Float,
    Uuid,
    Boolean,
}

impl Deserializer {
    /// Looks up a deserializer by class name. Returns `None` if that deserializer leaves the bytes unchanged.
    pub(super) fn new(class: &str) -> Result<Option<Self>, Failure> {
        let name = class.trim().rsplit('.').next().unwrap_or_default().trim_end_matches("Deserializer");
        Ok(Some(match name {
            "ByteArray" | "Bytes" | "ByteBuffer" => return Ok(None),
            "String" => Self::String,
            "Long" => Self::Long,
            "Integer" => Self::Integer,
            "Short" => Self::Short,
            "Double" => Self::Double,
            "Float" => Self::Float,
            "UUID" => Self::Uuid,
            "Boolean" => Self::Boolean,
            _ => {
                return Err(Failure::Failed(format!("{class} is not a supported Java class")));
            }
        }))
    }

    pub(super) fn read(self, bytes: &[u8]) -> io::Result<Cow<'_, [u8]>> {
        let text = match self {
            Self::String | Self::Uuid => return Ok(Cow::Borrowed(bytes)),
            Self::Long => i64::from_be_bytes(sized(bytes)?).to_string(),
            Self::Integer => i32::from_be_bytes(sized(bytes)?).to_string(),
            Self::Short => i16::from_be_bytes(sized(bytes)?).to_string(),
            Self::Double => decimal(f64::from_be_bytes(sized(bytes)?)),
            Self::Float => decimal(f32::from_be_bytes(sized(bytes)?)),
            Self::Boolean => (sized::<1>(bytes)? != [0]).to_string(),
        };
        Ok(Cow::Owned(text.into_bytes()))
    }
}

fn sized<const N: usize>(bytes: &[u8]) -> io::Result<[u8; N]> {
    let invalid = |_| {
        let message = format!("Size of data received by the deserializer is not {N}, but {}", bytes.len());
        io::Error::new(io::ErrorKind::InvalidData, message)
    };
    bytes.try_into().map_err(invalid)
}

/// Formats a floating-point number as Java does: `1.0`, `1.0E10`.
fn decimal<T: std::fmt::Debug>(number: T) -> String {
    let text = format!("{number:?}").replace('e', "E");
    match text.split_once('E') {
        Some((digits, exponent)) if !digits.contains('.') => format!("{digits}.0E{exponent}"),
        _ => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_written_as_java_does() {
        let read = |class: &str, bytes: &[u8]| {
            let deserializer = Deserializer::new(class).unwrap().expect("a converting deserializer");
            deserializer.read(bytes).map(|text| String::from_utf8_lossy(&text).into_owned())
        };
        let long = "org.apache.kafka.common.serialization.LongDeserializer";
        assert_eq!(read(long, &7_i64.to_be_bytes()).unwrap(), "7");
        assert_eq!(read("Double", &1_f64.to_be_bytes()).unwrap(), "1.0");
        assert_eq!(read("Double", &1e20_f64.to_be_bytes()).unwrap(), "1.0E20");
        assert!(read(long, b"abc").is_err());
        assert_eq!(Deserializer::new("a.b.ByteArrayDeserializer").unwrap(), None);
        assert!(Deserializer::new("io.confluent.kafka.serializers.KafkaAvroDeserializer").is_err());
    }
}
