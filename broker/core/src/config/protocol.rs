//! The security protocol of a listener: plaintext or TLS, with or without SASL authentication.

use super::broker::server;
use super::{ConfigError, Properties};

/// A security protocol. The values are the ids used in node registrations.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, strum::IntoStaticStr, strum::EnumString)]
#[repr(i16)]
#[strum(serialize_all = "SCREAMING_SNAKE_CASE", ascii_case_insensitive)]
pub enum SecurityProtocol {
    /// No encryption and no authentication.
    #[default]
    Plaintext = 0,
    /// TLS.
    Ssl = 1,
    /// SASL authentication without encryption.
    SaslPlaintext = 2,
    /// SASL authentication over TLS.
    SaslSsl = 3,
}

impl SecurityProtocol {
    /// Parses a protocol name, ignoring case.
    pub fn from_name(name: &str) -> Option<Self> {
        name.trim().parse().ok()
    }

    /// Returns the name used in configuration files.
    pub fn name(self) -> &'static str {
        self.into()
    }

    /// Returns true if the protocol uses TLS.
    pub fn has_tls(self) -> bool {
        matches!(self, Self::Ssl | Self::SaslSsl)
    }

    /// Returns true if clients authenticate with SASL.
    pub fn has_sasl(self) -> bool {
        matches!(self, Self::SaslPlaintext | Self::SaslSsl)
    }

    /// Looks up a listener's protocol in `listener.security.protocol.map`. Without an explicit map, controller listeners use
    /// PLAINTEXT.
    ///
    /// # Errors
    /// Fails if the map has no entry for the listener or names an unknown protocol.
    pub fn for_listener(
        properties: &Properties,
        listener: &str,
        is_controller: bool,
    ) -> Result<Self, ConfigError> {
        let key = &server::LISTENER_SECURITY_PROTOCOL_MAP;
        let map = properties.text(key).unwrap_or_default();
        let mut pairs = map.split(',').filter_map(|pair| pair.split_once(':'));
        let found = pairs.find(|(name, _)| name.trim().eq_ignore_ascii_case(listener));
        match found {
            Some((_, protocol)) => Self::from_name(protocol).ok_or_else(|| {
                let protocol = protocol.trim();
                ConfigError(format!("{}: {protocol} is not a security protocol", key.name))
            }),
            None if is_controller && properties.explicit(key).is_none() => Ok(Self::Plaintext),
            None => Err(ConfigError(format!("No security protocol defined for listener {listener}"))),
        }
    }
}
