//! The messages of SASL OAUTHBEARER, in which a client presents an access token from an identity provider.
//!
//! The client's first message is `n,a=USER,^Aauth=Bearer TOKEN^Aname=value^A^A`, where `^A` is the byte 1. The user and the extra
//! pairs are optional. If the server rejects the token, it responds with JSON, the client sends a single `^A`, and authentication
//! fails.
//!
//! Source: RFC 7628; `OAuthBearerClientInitialResponse` and `OAuthBearerSaslServer` of Apache Kafka.

use super::scram::unescape_name;

const SEPARATOR: char = '\u{1}';
const AUTH: &str = "auth";
/// The client's reply to a rejection.
pub const ACKNOWLEDGED: &str = "\u{1}";

/// The content of the client's first message.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("Presented({acts_as:?})")] // Omits the token.
pub struct Presented {
    /// The access token.
    pub token: String,
    /// The authorization id. If it is empty, the client acts as the user named in the token.
    pub acts_as: String,
}

impl Presented {
    /// Parses the client's first message. Returns `None` if it is malformed.
    pub fn parse(message: &[u8]) -> Option<Self> {
        let message = std::str::from_utf8(message).ok()?;
        let (authorization, rest) = message.strip_prefix("n,")?.split_once(',')?;
        let acts_as = match authorization {
            "" => String::new(),
            named => unescape_name(named.strip_prefix("a=").filter(|name| !name.is_empty())?)?,
        };
        let pairs = rest.strip_prefix(SEPARATOR)?.strip_suffix(SEPARATOR)?;
        if !pairs.is_empty() && !pairs.ends_with(SEPARATOR) {
            return None;
        }
        let mut auth = None;
        for pair in pairs.split_terminator(SEPARATOR) {
            let (name, value) = pair.split_once('=').filter(|(name, value)| is_pair(name, value))?;
            auth = if name == AUTH { Some(value) } else { auth };
        }
        let (scheme, token) = auth?.split_once(' ')?;
        let token = token.trim_start_matches(' ');
        let is_bearer = scheme.eq_ignore_ascii_case("bearer") && is_token(token);
        is_bearer.then(|| Self { token: token.to_owned(), acts_as })
    }
}

/// Returns whether a name and its value contain only allowed characters.
fn is_pair(name: &str, value: &str) -> bool {
    let is_value_byte = |byte: u8| matches!(byte, b' '..=b'~' | b'\t' | b'\r' | b'\n');
    let has_name = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphabetic());
    has_name && !value.is_empty() && value.bytes().all(is_value_byte)
}

fn is_token(text: &str) -> bool {
    let text = text.trim_end_matches('=');
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_~+/.".contains(&byte))
}

/// Builds the client's first message. Returns `None` if the token or an extension is invalid.
pub(super) fn first_message<'a>(
    token: &str,
    extensions: impl Iterator<Item = (&'a str, &'a str)>,
) -> Option<String> {
    let mut message = format!("n,,{SEPARATOR}{AUTH}=Bearer {token}{SEPARATOR}");
    for (name, value) in extensions {
        if name == AUTH || !is_pair(name, value) {
            return None;
        }
        message.extend([name, "=", value]);
        message.push(SEPARATOR);
    }
    message.push(SEPARATOR);
    is_token(token).then_some(message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_read_as_kafka_reads_them() {
        let presented = |token: &str, acts_as: &str| {
            Some(Presented { token: token.to_owned(), acts_as: acts_as.to_owned() })
        };
        for (message, expected) in [
            ("n,,\u{1}auth=Bearer a.b-c_d~+/==\u{1}\u{1}", presented("a.b-c_d~+/==", "")),
            ("n,a=us=2Cer,\u{1}host=x\u{1}auth=bEARER  t\u{1}port=1 2\u{1}\u{1}", presented("t", "us,er")),
            ("n,,\u{1}auth=Bearer a\u{1}auth=Bearer b\u{1}\u{1}", presented("b", "")),
            ("", None),
            ("\u{1}", None),
            ("y,,\u{1}auth=Bearer t\u{1}\u{1}", None),
            ("n,a=,\u{1}auth=Bearer t\u{1}\u{1}", None),
            ("n,,\u{1}auth=Bearer t\u{1}", None),
            ("n,,\u{1}\u{1}", None),
            ("n,,\u{1}auth=Basic t\u{1}\u{1}", None),
            ("n,,\u{1}auth=Bearer t t\u{1}\u{1}", None),
            ("n,,\u{1}auth=Bearer =\u{1}\u{1}", None),
            ("n,,\u{1}auth=Bearer t\u{1}x1=y\u{1}\u{1}", None),
            ("n,,\u{1}auth=Bearer t\u{1}x=\u{1}\u{1}", None),
            ("n,,\u{1}auth=Bearer t\u{1}x=ä\u{1}\u{1}", None),
        ] {
            assert_eq!(Presented::parse(message.as_bytes()), expected, "{message:?}");
        }
    }

    #[test]
    fn first_message_round_trips() {
        let written =
            first_message("a.b.c", [("traceId", "1 2"), ("x", "=")].into_iter()).expect("a message");
        let read = Presented::parse(written.as_bytes()).expect("a message");
        assert_eq!((&*read.token, &*read.acts_as), ("a.b.c", ""));
        assert!(!format!("{read:?}").contains("a.b.c"), "no secret in a log");
        for (token, extension) in [("a b", ("x", "y")), ("a", ("auth", "y")), ("a", ("x", "\u{1}"))] {
            assert_eq!(first_message(token, [extension].into_iter()), None);
        }
    }
}
