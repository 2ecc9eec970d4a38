//! Fuzzes security input from configuration and from clients: JAAS entries, the first SCRAM and OAUTHBEARER messages, access
//! tokens and their signing keys, principal mapping rules, certificates and key stores.

use std::time::Duration;

use milena_client::security::bearer::Presented;
use milena_client::security::jwt::{KeySet, TokenRules};
use milena_client::security::scram::{ClientFirst, Hash, ServerExchange};
use milena_client::security::{Certificate, TlsSettings, jaas};
use milena_core::principal::mapping::MappingRules;

use super::bounded;

/// Allocation limit for each parser: `BYTES_PER_BYTE` per input byte, plus `BYTES`.
const BYTES_PER_BYTE: usize = 512;
const BYTES: usize = 1 << 20;

/// The key of RFC 7515, appendix A.3.
const KEYS: &str = r#"{"keys": [{"kty": "EC", "crv": "P-256", "x": "f83OJ3D2xF1Bg8vub9tLe1gHMzV76e8Tus9uPHvRVEU",
    "y": "x_FEzRu9m36HLN_tue659LNpXW6pCyStikYjKIWI5a0"}]}"#;

/// The first byte selects the parser for the remaining bytes.
pub(super) fn run(bytes: &[u8]) {
    let Some((kind, bytes)) = bytes.split_first() else { return };
    let text = String::from_utf8_lossy(bytes);
    match kind {
        b'j' => {
            let read = bounded(BYTES + bytes.len() * BYTES_PER_BYTE, || {
                (jaas::module(&text), jaas::sections(&text))
            });
            let options = read.0.iter().flat_map(|module| module.options.values());
            assert!(options.map(String::len).sum::<usize>() <= text.len());
        }
        b's' => {
            let Some(first) = ClientFirst::parse(bytes) else { return };
            let credential = Hash::Sha256.credential("x", b"salt".to_vec(), 1);
            let exchange = ServerExchange::new(Hash::Sha256, first, credential);
            assert_eq!(exchange.finish(bytes), None, "the input has no valid password proof");
        }
        b'o' => {
            let presented = bounded(BYTES + bytes.len() * BYTES_PER_BYTE, || Presented::parse(bytes));
            assert!(presented.is_none_or(|presented| !presented.token.is_empty() && presented.token.len() < text.len()));
        }
        b't' => {
            let rules = TokenRules {
                audiences: Vec::new(),
                issuer: None,
                clock_skew: Duration::from_secs(30),
                user_claim: "sub".to_owned(),
                scope_claim: "scope".to_owned(),
                scopes: Vec::new(),
            };
            let keys = KeySet::parse(KEYS.as_bytes()).expect("a set of keys");
            let (signed, unsigned) = bounded(BYTES + bytes.len() * BYTES_PER_BYTE, || {
                (rules.check(&text, &keys), rules.check_unsigned(&text))
            });
            assert!(signed.is_err(), "the input cannot be a signed, unexpired token");
            assert!(unsigned.map_or(true, |token| !token.user.is_empty()), "a token names a user");
        }
        b'w' => {
            bounded(BYTES + bytes.len() * BYTES_PER_BYTE, || KeySet::parse(bytes)).ok();
        }
        b'c' => drop(bounded(BYTES + bytes.len() * BYTES_PER_BYTE, || Certificate::parse(&bytes.into()))),
        b'r' => {
            if let Ok(rules) = MappingRules::parse(&text) {
                rules.apply("CN=alice,OU=staff,O=example").ok();
            }
        }
        _ => {
            let dir = tempfile::tempdir().expect("create a directory");
            let path = dir.path().join("store");
            std::fs::write(&path, bytes).expect("a file");
            let keys = |key: &str| match key {
                "ssl.truststore.location" | "ssl.keystore.location" => {
                    Some(path.to_string_lossy().into_owned())
                }
                "ssl.truststore.password" | "ssl.keystore.password" => Some("secret".to_owned()),
                _ => None,
            };
            TlsSettings::read(&keys).ok();
        }
    }
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let jks: &[u8] = b"k\xfe\xed\xfe\xed\x00\x00\x00\x02\x00\x00\x00\x01\x00\x00\x00\x02\x00\x01a\x00\x00\x00\x00\x00\x00\x00\x00\
                       \x00\x05X.509\x00\x00\x00\x01\x30aaaaaaaaaaaaaaaaaaaa";
    let texts = [
        "ja.B required user_a=\"b\" c='d\\n' ; // e",
        "jKafkaServer { a.B required x=y; a.C optional; };",
        "sn,,n=user,r=fyko+d2lbbFgONRv9qkxdawL",
        "sn,a=user,n=us=2Cer,r=abc,tokenauth=true",
        "on,a=user,\u{1}host=example\u{1}auth=Bearer a.b.c\u{1}\u{1}",
        "teyJhbGciOiJub25lIn0.eyJzdWIiOiJhIiwiZXhwIjo5OTk5OTk5OTk5fQ.",
        "teyJhbGciOiJFUzI1NiJ9.eyJpc3MiOiJqb2UiLA0KICJleHAiOjEzMDA4MTkzODAsDQogImh0dHA6Ly9leGFtcGxlLmNvbS9pc19yb290Ijp0cnVlfQ.\
         DtEhU3ljbEg8L38VWAfUAqOyKAM6-Xx-F4GawxaepmXFCgfTjDxw5djxLa8ISlSApmWQxfKTUJqPP3-Kg6NU1Q",
        "w{\"keys\": [{\"kty\": \"RSA\", \"e\": \"AQAB\", \"n\": \"ofgW\", \"use\": \"sig\", \"kid\": \"a\"}, {\"kty\": \"oct\", \"k\": \"YQ\"}]}",
        "rRULE:^CN=(.*?),OU=(.*)$/$1@$2/L,DEFAULT",
        "k-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----\n",
        "k0\u{0}",
    ];
    // Self-signed, with every kind of attribute and name that needs special parsing.
    let certificate = [b"c", &include_bytes!("../seeds/certificate.der")[..]].concat();
    texts.iter().map(|text| text.as_bytes().to_vec()).chain([jks.to_vec(), certificate]).collect()
}
