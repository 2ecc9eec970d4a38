//! Parses input lines like Kafka's `LineMessageReader`.
//!
//! With `parse.headers` and `parse.key` a line is `h1:v1,h2:v2<tab>key<tab>value`.

use bytes::Bytes;
use milena_client::ProducerRecord;
use milena_core::java_regex::RegexError;

use crate::connect::Properties;
use crate::failure::Failure;
use crate::sender::Separator;

#[derive(Debug)]
pub(super) struct LineFormat {
    parses_key: bool,
    parses_headers: bool,
    ignores_errors: bool,
    key_separator: String,
    headers_delimiter: String,
    headers_separator: String,
    headers_pattern: Separator,
    headers_key_separator: String,
    /// The text that represents null.
    null: Option<String>,
}

impl LineFormat {
    pub(super) fn new(properties: &Properties) -> Result<Self, Failure> {
        let is_on =
            |name: &str| properties.get(name).is_some_and(|text| text.trim().eq_ignore_ascii_case("true"));
        let text =
            |name: &str, default: &str| properties.get(name).map_or(default, String::as_str).to_owned();
        let format = Self {
            parses_key: is_on("parse.key"),
            parses_headers: is_on("parse.headers"),
            ignores_errors: is_on("ignore.error"),
            key_separator: text("key.separator", "\t"),
            headers_delimiter: text("headers.delimiter", "\t"),
            headers_separator: text("headers.separator", ","),
            headers_pattern: Separator::new(&text("headers.separator", ",")).map_err(invalid_separator)?,
            headers_key_separator: text("headers.key.separator", ":"),
            null: properties.get("null.marker").cloned(),
        };
        format.check()?;
        Ok(format)
    }

    /// Rejects equal separators, which would be ambiguous.
    fn check(&self) -> Result<(), Failure> {
        let separators = [
            ("headers.delimiter", &self.headers_delimiter),
            ("headers.separator", &self.headers_separator),
            ("headers.key.separator", &self.headers_key_separator),
        ];
        let null = self.null.as_ref().map(|null| ("null.marker", null));
        let others = separators.into_iter().chain([("key.separator", &self.key_separator)]);
        let with_null = others.filter_map(|separator| Some((null?, separator)));
        let among = (0..3).flat_map(|position| {
            separators[position + 1..].iter().map(move |other| (separators[position], *other))
        });
        match among.chain(with_null).find(|((_, one), (_, other))| one == other) {
            Some(((one, _), (other, _))) => {
                Err(Failure::Failed(format!("{one} and {other} may not be equal")))
            }
            None => Ok(()),
        }
    }

    pub(super) fn record(&self, topic: &str, line: &[u8], number: u64) -> Result<ProducerRecord, Failure> {
        let mut rest = line;
        let mut take = |is_enabled: bool, separator: &str, name: &str| {
            let found = is_enabled.then(|| find(rest, separator.as_bytes())).flatten();
            match found {
                Some(at) => {
                    let part = &rest[..at];
                    rest = &rest[at + separator.len()..];
                    Ok(Some(part))
                }
                None if !is_enabled || self.ignores_errors => Ok(None),
                None => {
                    let line = String::from_utf8_lossy(line);
                    Err(Failure::Failed(format!("No {name} found on line number {number}: '{line}'")))
                }
            }
        };
        let headers = take(self.parses_headers, &self.headers_delimiter, "headers delimiter")?;
        let key = take(self.parses_key, &self.key_separator, "key separator")?;
        let headers = headers.filter(|headers| !self.is_null(headers));
        Ok(ProducerRecord {
            topic: topic.to_owned(),
            key: key.and_then(|key| self.value(key)),
            value: self.value(rest),
            headers: headers.map(|headers| self.headers(headers, number)).transpose()?.unwrap_or_default(),
            ..ProducerRecord::default()
        })
    }

    fn is_null(&self, text: &[u8]) -> bool {
        self.null.as_ref().is_some_and(|null| null.as_bytes() == text)
    }

    fn value(&self, text: &[u8]) -> Option<Bytes> {
        (!self.is_null(text)).then(|| Bytes::copy_from_slice(text))
    }

    fn headers(&self, text: &[u8], number: u64) -> Result<Vec<(String, Option<Bytes>)>, Failure> {
        let text = String::from_utf8_lossy(text);
        let header = |pair: &str| match pair.split_once(self.headers_key_separator.as_str()) {
            Some((key, _)) if self.is_null(key.as_bytes()) => {
                Err(Failure::Failed(format!("Header keys should not be equal to the null marker '{key}'")))
            }
            Some((key, value)) => Ok((key.to_owned(), self.value(value.as_bytes()))),
            None if self.ignores_errors => Ok((pair.to_owned(), None)),
            None => Err(Failure::Failed(format!(
                "No header key separator found in pair '{pair}' on line number {number}"
            ))),
        };
        let pairs = self.headers_pattern.split(&text).map_err(invalid_separator)?;
        pairs.into_iter().map(header).collect()
    }
}

fn invalid_separator(error: RegexError) -> Failure {
    Failure::Failed(format!("headers.separator: {error}"))
}

fn find(text: &[u8], separator: &[u8]) -> Option<usize> {
    text.windows(separator.len().max(1)).position(|window| window == separator)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connect::pairs;

    fn read(properties: &[&str], line: &str) -> Result<ProducerRecord, Failure> {
        LineFormat::new(&pairs(properties.iter().copied()).collect())?.record("t", line.as_bytes(), 1)
    }

    #[test]
    fn lines_have_headers_a_key_and_a_value() {
        let all = ["parse.key=true", "parse.headers=true", "null.marker=NULL"];
        let record = read(&all, "a:1,b:NULL\tk\tv\tw").unwrap();
        assert_eq!((record.key.as_deref(), record.value.as_deref()), (Some(&b"k"[..]), Some(&b"v\tw"[..])));
        assert_eq!(record.headers, [("a".to_owned(), Some("1".into())), ("b".to_owned(), None)]);
        let record = read(&all, "NULL\tNULL\tNULL").unwrap();
        assert_eq!((record.key, record.value, record.headers.len()), (None, None, 0));
        let record = read(&["parse.key=true", "key.separator=::"], "k::").unwrap();
        assert_eq!((record.key.as_deref(), record.value.as_deref()), (Some(&b"k"[..]), Some(&b""[..])));
        assert_eq!(read(&[], "a\tb").unwrap().value.as_deref(), Some(&b"a\tb"[..]));
    }

    #[test]
    fn headers_separator_is_a_pattern_or_literal_text() {
        for separator in [r"headers.separator=\|", "headers.separator=[;|]", "headers.separator=|"] {
            let record = read(&["parse.headers=true", separator], "a:1|b:2\tv").unwrap();
            assert_eq!(record.headers.len(), 2, "{separator}");
        }
    }

    #[test]
    fn unparsable_line_is_rejected_or_used_as_the_value() {
        let rejection = read(&["parse.key=true"], "v").unwrap_err();
        assert_eq!(rejection.message(), "No key separator found on line number 1: 'v'");
        assert_eq!(
            read(&["parse.key=true", "ignore.error=true"], "v").unwrap().value.as_deref(),
            Some(&b"v"[..])
        );
        assert!(read(&["parse.headers=true"], "h\tv").is_err());
        for equal in [&["headers.delimiter=,"][..], &["null.marker=:"], &["null.marker=|", "key.separator=|"]]
        {
            assert!(read(equal, "v").is_err(), "{equal:?}");
        }
    }
}
