//! Java's system properties: the `-Dname=value` options in `KAFKA_OPTS`. They name the JAAS file, the values of its `${name}`
//! references, and the default trust store.
//!
//! Source: `kafka-run-class.sh` of Apache Kafka; `ConfigFile`, `PropertyExpander` and `TrustStoreManager` of OpenJDK.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::path::Path;
use std::{env, fs, io};

use encoding_rs::UTF_8;
use percent_encoding::percent_decode_str;

use super::{JaasError, Sections, sections};
use crate::security::SecurityError;

const FILE_BYTES_MAX: u64 = 16 << 20;

#[derive(Debug, thiserror::Error)]
enum FileError {
    #[error(transparent)]
    Read(#[from] io::Error),
    #[error("the file is larger than {max} bytes", max = FILE_BYTES_MAX)]
    TooLarge,
    #[error(transparent)]
    Syntax(#[from] JaasError),
    #[error("the system property {0} is not set: add -D{0}=VALUE to KAFKA_OPTS")]
    UnknownProperty(String),
    #[error("the system property in the option {0} is empty")]
    EmptyOption(String),
}

pub(in crate::security) struct SystemProperties(BTreeMap<String, String>);

impl SystemProperties {
    pub(in crate::security) fn from_environment() -> Self {
        Self::parse(&env::var_os("KAFKA_OPTS").unwrap_or_default().to_string_lossy())
    }

    /// Kafka's scripts split the options at whitespace and do not interpret quotes. The last value of a property is used.
    pub(super) fn parse(jvm_options: &str) -> Self {
        let options = jvm_options.split_ascii_whitespace().filter_map(|option| option.strip_prefix("-D"));
        let pairs = options.map(|option| option.split_once('=').unwrap_or((option, "")));
        Self(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    /// Returns the value of an `ssl.truststore.*` key for the default trust store. As in Java, a missing file is ignored.
    pub(in crate::security) fn trust_store_config(&self, key: &str) -> Option<String> {
        let path = self.value("javax.net.ssl.trustStore").filter(|path| Path::new(path).is_file())?;
        match key {
            "ssl.truststore.location" => Some(path),
            "ssl.truststore.password" => {
                self.value("javax.net.ssl.trustStorePassword").filter(|it| !it.is_empty())
            }
            "ssl.truststore.type" => self.value("javax.net.ssl.trustStoreType"),
            _ => None,
        }
    }

    /// Reads the JAAS file. Returns no sections if no file is named.
    pub(in crate::security) fn jaas_sections(&self) -> Result<Sections, SecurityError> {
        let Some(location) = self.0.get("java.security.auth.login.config") else {
            return Ok(Sections::new());
        };
        let location = location.trim_matches(['"', '\'', '=']);
        let sections = self.read_file(location).and_then(|text| self.expand_sections(&text));
        sections.map_err(|error| SecurityError(format!("KAFKA_OPTS: {location}: {error}")))
    }

    /// Reads a path or a `file:` URL.
    fn read_file(&self, location: &str) -> Result<String, FileError> {
        let mut path = self.expand(location)?;
        if let Some(encoded) = path.strip_prefix("file://localhost").or_else(|| path.strip_prefix("file:")) {
            let decoded = percent_decode_str(encoded).decode_utf8_lossy().into_owned();
            path = if Path::new(&decoded).exists() { decoded } else { encoded.to_owned() };
        }
        let mut bytes = Vec::new();
        if fs::File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > FILE_BYTES_MAX {
            return Err(FileError::TooLarge);
        }
        // As in Java, invalid bytes become U+FFFD.
        Ok(UTF_8.decode(&bytes).0.into_owned())
    }

    fn expand_sections(&self, text: &str) -> Result<Sections, FileError> {
        let mut sections = sections(text)?;
        let options = sections.values_mut().flatten().flat_map(|module| &mut module.options);
        for (name, value) in options.filter(|(_, value)| !value.is_empty()) {
            *value = self.expand(value)?;
            if value.is_empty() {
                return Err(FileError::EmptyOption(name.clone()));
            }
        }
        Ok(sections)
    }

    /// Replaces each `${name}`. `${{text}}` and a reference without its closing brace stay as they are.
    fn expand(&self, mut text: &str) -> Result<String, FileError> {
        let mut expanded = String::new();
        while let Some((before, reference)) = text.split_once("${") {
            let is_literal = reference.starts_with('{');
            let Some((name, after)) = reference.split_once(if is_literal { "}}" } else { "}" }) else {
                break;
            };
            if is_literal {
                expanded.push_str(&text[..text.len() - after.len()]);
            } else {
                expanded.push_str(before);
                expanded
                    .push_str(&self.value(name).ok_or_else(|| FileError::UnknownProperty(name.to_owned()))?);
            }
            text = after;
        }
        Ok(expanded + text)
    }

    /// Returns a property from the options, or one that every JVM defines.
    fn value(&self, name: &str) -> Option<String> {
        self.0.get(name).cloned().or_else(|| match name {
            "/" | "file.separator" => Some("/".to_owned()),
            "path.separator" => Some(":".to_owned()),
            "java.io.tmpdir" => Some("/tmp".to_owned()),
            "user.name" => env::var("USER").ok(),
            "user.home" => Some(env::home_dir()?.display().to_string()),
            "user.dir" => Some(env::current_dir().ok()?.display().to_string()),
            _ => None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_in_a_file_are_replaced_or_rejected() {
        let properties = SystemProperties::parse("-Xmx1g -Dp=old\n-Dp=a=b -Dq=${p} -Dempty");
        for (value, expected) in [
            ("${p}", "a=b"),
            ("x${p}${/}${empty}y", "xa=b/y"),
            ("${q}", "${p}"),
            ("${{p}}${p}", "${{p}}a=b"),
            ("$p ${p", "$p ${p"),
            ("", ""),
            ("${empty}", "the system property in the option x is empty"),
            ("${r}", "the system property r is not set: add -Dr=VALUE to KAFKA_OPTS"),
        ] {
            let actual = match properties.expand_sections(&format!("A {{ a.B required x=\"{value}\"; }};")) {
                Ok(sections) => sections["A"][0].options["x"].clone(),
                Err(error) => error.to_string(),
            };
            assert_eq!(actual, expected);
        }
    }

    #[test]
    fn byte_order_mark_selects_the_encoding() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |bytes: &[u8]| {
            fs::write(&file, bytes).unwrap();
            SystemProperties::parse("").read_file(file.path().to_str().unwrap()).unwrap()
        };
        assert_eq!([read(b"\xff\xfeK\0"), read(b"\xef\xbb\xbfK")], ["K", "K"]);
        assert_eq!(read(b"// \xfc"), "// \u{fffd}");
    }

    #[test]
    fn locations_may_be_urls_and_contain_properties() {
        let load = |location: &str| {
            super::super::load(&format!("-Dd=/dev -Djava.security.auth.login.config={location}"))
        };
        for location in ["=/dev/null", "file:/dev/null", "file:///dev/nul%6C", "${d}/null"] {
            assert_eq!(load(location), Ok(Sections::new()), "{location}");
        }
        assert!(load("/dev/zero").unwrap_err().0.contains("/dev/zero: the file is larger than"));
        assert!(load("/missing/jaas.conf").unwrap_err().0.contains("/missing/jaas.conf"));
    }
}
