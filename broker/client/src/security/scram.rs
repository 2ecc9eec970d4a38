//! SCRAM authentication. The client proves that it knows the password without sending it, and the server proves that it has the
//! stored credential.
//!
//! Messages are text: comma-separated attributes with one-letter names. Both sides sign the whole exchange, including unknown
//! extensions.
//!
//! Source: RFC 5802, RFC 7677; `ScramFormatter` and `ScramMessages` of Apache Kafka.

use std::num::NonZeroU32;

use aws_lc_rs::{constant_time, digest, hmac, pbkdf2};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;

/// Bytes of the random part of a nonce.
const NONCE_BYTES: usize = 18;
/// The GS2 header of a client that does not use channel binding.
const GS2_HEADER: &str = "n,,";

/// Bytes of a salt.
const SALT_BYTES: usize = 16;
/// The minimum iteration count that Kafka accepts.
pub const ITERATIONS_MIN: u32 = 4096;

/// The hash function of a SCRAM mechanism. The values are Kafka's mechanism codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, strum::FromRepr)]
#[repr(i8)]
pub enum Hash {
    /// SHA-256.
    Sha256 = 1,
    /// SHA-512.
    Sha512 = 2,
}

/// The credential that a server stores instead of the password.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("Credential({iterations} iterations)")] // Omits the keys.
pub struct Credential {
    /// The salt that the keys were derived with.
    pub salt: Vec<u8>,
    /// The PBKDF2 iteration count.
    pub iterations: u32,
    /// Verifies the client's proof.
    pub stored_key: Vec<u8>,
    /// Authenticates the server to the client.
    pub server_key: Vec<u8>,
}

impl Hash {
    /// Computes the HMAC of `text`.
    pub fn hmac(self, key: &[u8], text: &[u8]) -> Vec<u8> {
        let algorithm = match self {
            Self::Sha256 => hmac::HMAC_SHA256,
            Self::Sha512 => hmac::HMAC_SHA512,
        };
        hmac::sign(&hmac::Key::new(algorithm, key), text).as_ref().to_vec()
    }

    fn digest(self, bytes: &[u8]) -> Vec<u8> {
        let algorithm = match self {
            Self::Sha256 => &digest::SHA256,
            Self::Sha512 => &digest::SHA512,
        };
        digest::digest(algorithm, bytes).as_ref().to_vec()
    }

    /// Hashes a password, which takes milliseconds.
    pub fn salted_password(self, password: &str, salt: &[u8], iterations: u32) -> Vec<u8> {
        let (algorithm, length) = match self {
            Self::Sha256 => (pbkdf2::PBKDF2_HMAC_SHA256, digest::SHA256_OUTPUT_LEN),
            Self::Sha512 => (pbkdf2::PBKDF2_HMAC_SHA512, digest::SHA512_OUTPUT_LEN),
        };
        let mut salted = vec![0; length];
        let iterations = NonZeroU32::new(iterations).unwrap_or(NonZeroU32::MIN);
        pbkdf2::derive(algorithm, iterations, salt, password.as_bytes(), &mut salted);
        salted
    }

    /// Derives the stored key and the server key from a salted password.
    pub fn keys(self, salted_password: &[u8]) -> (Vec<u8>, Vec<u8>) {
        let stored = self.digest(&self.hmac(salted_password, b"Client Key"));
        (stored, self.hmac(salted_password, b"Server Key"))
    }

    /// Creates a credential with a random salt and the minimum iteration count.
    pub fn new_credential(self, password: &str) -> Credential {
        self.credential(password, new_salt(), ITERATIONS_MIN)
    }

    /// Derives the credential for a password, salt and iteration count.
    pub fn credential(self, password: &str, salt: Vec<u8>, iterations: u32) -> Credential {
        let (stored_key, server_key) = self.keys(&self.salted_password(password, &salt, iterations));
        Credential { salt, iterations, stored_key, server_key }
    }
}

/// A salted password, as an administrator sends it to the cluster. The cluster derives the keys from it.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("SaltedPassword({iterations} iterations)")] // Omits the salted password.
pub struct SaltedPassword {
    /// The hash function of the mechanism.
    pub hash: Hash,
    /// The random salt.
    pub salt: Vec<u8>,
    /// The PBKDF2 iteration count.
    pub iterations: u32,
    /// The salted password.
    pub salted: Vec<u8>,
}

impl SaltedPassword {
    /// Hashes a password with a new salt, which takes milliseconds.
    pub fn new(hash: Hash, password: &str, iterations: u32) -> Self {
        let salt = new_salt();
        let salted = hash.salted_password(password, &salt, iterations);
        Self { hash, salt, iterations, salted }
    }
}

fn new_salt() -> Vec<u8> {
    let mut salt = vec![0; SALT_BYTES];
    fill(&mut salt);
    salt
}

/// Returns a fake salt for an unknown user, which an attacker cannot distinguish from a real one.
pub fn invented_salt(secret: &[u8], user: &str) -> Vec<u8> {
    Hash::Sha256.hmac(secret, user.as_bytes())[..SALT_BYTES].to_vec()
}

/// Returns a random nonce for one exchange.
fn nonce() -> String {
    let mut bytes = [0; NONCE_BYTES];
    fill(&mut bytes);
    BASE64_STANDARD.encode(bytes)
}

/// Fills `bytes` with random data. Panics if the system provides none. That is acceptable, because TLS would also fail on such a
/// system.
fn fill(bytes: &mut [u8]) {
    aws_lc_rs::rand::fill(bytes).expect("the system provides random bytes");
}

/// Returns the value of the next attribute, if it is called `name`.
fn attribute<'a>(parts: &mut impl Iterator<Item = &'a str>, name: char) -> Option<&'a str> {
    parts.next()?.strip_prefix(name)?.strip_prefix('=').filter(|value| !value.is_empty())
}

/// Unescapes a user name: `=2C` becomes `,` and `=3D` becomes `=`.
pub(super) fn unescape_name(text: &str) -> Option<String> {
    let mut name = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('=') {
        name.push_str(before);
        let (letter, after) = match after.get(..2)? {
            "2C" => (',', &after[2..]),
            "3D" => ('=', &after[2..]),
            _ => return None,
        };
        name.push(letter);
        rest = after;
    }
    Some(name + rest)
}

/// The first message of a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientFirst {
    /// The user, or the id of a delegation token.
    pub user: String,
    /// The authorization id. If it is empty, the client acts as `user`.
    pub acts_as: String,
    /// Whether the client authenticates with a delegation token.
    pub by_token: bool,
    header: String,
    bare: String,
    nonce: String,
}

impl ClientFirst {
    /// Parses the message. Returns `None` if it is malformed or requests channel binding.
    pub fn parse(message: &[u8]) -> Option<Self> {
        let message = std::str::from_utf8(message).ok()?;
        let (binding, rest) = message.split_once(',')?;
        let (authorization, bare) = rest.split_once(',')?;
        let acts_as = match authorization {
            "" => String::new(),
            named => unescape_name(named.strip_prefix("a=")?)?,
        };
        let mut parts = bare.split(',');
        let user = unescape_name(attribute(&mut parts, 'n')?)?;
        let nonce = attribute(&mut parts, 'r')?.to_owned();
        let by_token = parts.any(|extension| extension.eq_ignore_ascii_case("tokenauth=true"));
        let is_supported = binding == "n" && nonce.bytes().all(|byte| byte.is_ascii_graphic());
        let header = format!("{binding},{authorization},");
        is_supported.then(|| Self { user, acts_as, by_token, header, bare: bare.to_owned(), nonce })
    }
}

/// The server's side of an exchange after the first message.
#[derive(Clone, derive_more::Debug)]
#[debug("ServerExchange({})", first.user)] // Omits the credential.
pub struct ServerExchange {
    hash: Hash,
    credential: Credential,
    first: ClientFirst,
    server_first: String,
    nonce: String,
}

impl ServerExchange {
    /// Starts the exchange and prepares the response to the client's first message.
    pub fn new(hash: Hash, first: ClientFirst, credential: Credential) -> Self {
        let nonce = format!("{}{}", first.nonce, nonce());
        let salt = BASE64_STANDARD.encode(&credential.salt);
        let response = format!("r={nonce},s={salt},i={}", credential.iterations);
        Self { hash, credential, first, server_first: response, nonce }
    }

    /// Returns the server's first message.
    pub fn answer(&self) -> &str {
        &self.server_first
    }

    /// Verifies the client's final message. Returns the server's final message if the proof is valid.
    pub fn finish(&self, message: &[u8]) -> Option<String> {
        let message = std::str::from_utf8(message).ok()?;
        let (without_proof, proof) = message.rsplit_once(",p=")?;
        let mut parts = without_proof.split(',');
        let binding = BASE64_STANDARD.decode(attribute(&mut parts, 'c')?).ok()?;
        let nonce = attribute(&mut parts, 'r')?;
        // librdkafka before 2.6.1 repeats its own nonce before the combined one, and Apache Kafka 3.9 accepts that. The proof still
        // covers the server's random nonce, so it cannot be replayed.
        if binding != self.first.header.as_bytes() || !nonce.ends_with(&self.nonce) {
            return None;
        }
        let signed = format!("{},{},{without_proof}", self.first.bare, self.server_first);
        let signature = self.hash.hmac(&self.credential.stored_key, signed.as_bytes());
        let proof = BASE64_STANDARD.decode(proof).ok().filter(|proof| proof.len() == signature.len())?;
        let client_key = self.hash.digest(&xor(&proof, &signature));
        constant_time::verify_slices_are_equal(&client_key, &self.credential.stored_key).ok()?;
        let signature = self.hash.hmac(&self.credential.server_key, signed.as_bytes());
        Some(format!("v={}", BASE64_STANDARD.encode(signature)))
    }
}

/// The client's side of an exchange.
pub struct ClientExchange {
    hash: Hash,
    password: String,
    bare: String,
    nonce: String,
}

impl ClientExchange {
    /// Begins an exchange.
    pub fn new(hash: Hash, user: &str, password: &str) -> Self {
        let (user, nonce) = (user.replace('=', "=3D").replace(',', "=2C"), nonce());
        Self { hash, password: password.to_owned(), bare: format!("n={user},r={nonce}"), nonce }
    }

    /// Marks the user name as the id of a delegation token.
    #[must_use]
    pub fn by_token(self) -> Self {
        Self { bare: self.bare + ",tokenauth=true", ..self }
    }

    /// Returns the client's first message.
    pub fn first(&self) -> String {
        format!("{GS2_HEADER}{}", self.bare)
    }

    /// Processes the server's first message. Returns the client's final message and the expected final message of the server.
    pub fn answer(&self, message: &[u8]) -> Option<(String, String)> {
        /// The server chooses the iteration count before it has proved its identity. This limit bounds the CPU time that the
        /// server can make the client spend.
        const ITERATIONS_MAX: u32 = 1 << 20;
        let message = std::str::from_utf8(message).ok()?;
        let mut parts = message.split(',');
        let nonce = attribute(&mut parts, 'r').filter(|nonce| nonce.starts_with(&self.nonce))?;
        let salt = BASE64_STANDARD.decode(attribute(&mut parts, 's')?).ok()?;
        let iterations = attribute(&mut parts, 'i')?.parse().ok().filter(|count| *count <= ITERATIONS_MAX)?;
        let salted = self.hash.salted_password(&self.password, &salt, iterations);
        let (stored_key, server_key) = self.hash.keys(&salted);
        let without_proof = format!("c={},r={nonce}", BASE64_STANDARD.encode(GS2_HEADER));
        let signed = format!("{},{message},{without_proof}", self.bare);
        let client_key = self.hash.hmac(&salted, b"Client Key");
        let proof = xor(&client_key, &self.hash.hmac(&stored_key, signed.as_bytes()));
        let expected = self.hash.hmac(&server_key, signed.as_bytes());
        let last = format!("{without_proof},p={}", BASE64_STANDARD.encode(proof));
        Some((last, format!("v={}", BASE64_STANDARD.encode(expected))))
    }
}

fn xor(left: &[u8], right: &[u8]) -> Vec<u8> {
    left.iter().zip(right).map(|(left, right)| left ^ right).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example of RFC 7677.
    #[test]
    fn exchange_of_the_rfc_is_understood_by_both_sides() {
        let first = ClientFirst::parse(b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO").expect("a first message");
        let salt = BASE64_STANDARD.decode("W22ZaJ0SNY7soEsUEjb6gQ==").expect("a salt");
        let credential = Hash::Sha256.credential("pencil", salt, 4096);
        let nonce = "rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
        let response = format!("r={nonce},s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096");
        let exchange = ServerExchange {
            hash: Hash::Sha256,
            credential,
            first,
            server_first: response.clone(),
            nonce: nonce.to_owned(),
        };
        let last = format!("c=biws,r={nonce},p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=");
        let expected = "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=";
        assert_eq!(exchange.finish(last.as_bytes()).as_deref(), Some(expected));
        let client = ClientExchange {
            hash: Hash::Sha256,
            password: "pencil".to_owned(),
            bare: "n=user,r=rOprNGfwEbeRWgbNEkqO".to_owned(),
            nonce: "rOprNGfwEbeRWgbNEkqO".to_owned(),
        };
        assert_eq!(client.answer(response.as_bytes()), Some((last, expected.to_owned())));
    }

    #[test]
    fn a_wrong_password_or_a_changed_message_fails() {
        for hash in [Hash::Sha256, Hash::Sha512] {
            let credential = hash.credential("right", b"salt".to_vec(), 4096);
            let authenticate = |password| {
                let client = ClientExchange::new(hash, "a,b=c", password);
                let first = ClientFirst::parse(client.first().as_bytes()).expect("a first message");
                assert_eq!(first.user, "a,b=c");
                let server = ServerExchange::new(hash, first, credential.clone());
                let (last, expected) = client.answer(server.answer().as_bytes()).expect("a final message");
                (
                    server.finish(last.as_bytes()),
                    expected,
                    server.finish(last.replace("c=biws", "c=eSws").as_bytes()),
                )
            };
            let (accepted, expected, changed) = authenticate("right");
            assert_eq!((accepted, changed), (Some(expected), None));
            assert_eq!(authenticate("wrong").0, None);
        }
    }

    #[test]
    fn final_nonce_must_end_with_the_whole_nonce_of_the_server() {
        let hash = Hash::Sha256;
        let first = ClientFirst::parse(b"n,,n=user,r=abc").unwrap();
        let server = ServerExchange::new(hash, first, hash.credential("pencil", b"salt".to_vec(), 1));
        let client_key = hash.hmac(&hash.salted_password("pencil", b"salt", 1), b"Client Key");
        let accepts = |nonce: &str| {
            let signed = format!("n=user,r=abc,{},c=biws,r={nonce}", server.answer());
            let proof = xor(&client_key, &hash.hmac(&server.credential.stored_key, signed.as_bytes()));
            server
                .finish(format!("c=biws,r={nonce},p={}", BASE64_STANDARD.encode(proof)).as_bytes())
                .is_some()
        };
        let nonce = server.nonce.as_str();
        assert!(accepts(nonce) && accepts(&format!("abc{nonce}")));
        assert!(!accepts("abc") && !accepts(&nonce[1..]) && !accepts(&format!("{nonce}abc")));
    }

    #[test]
    fn malformed_first_messages_are_rejected() {
        for message in
            ["", "n,,", "n,,n=,r=x", "n,,n=a", "p=tls-unique,,n=a,r=b", "n,,n=a=2,r=b", "n,,n=a=ä,r=b"]
        {
            assert_eq!(ClientFirst::parse(message.as_bytes()), None, "{message}");
        }
        let extended = ClientFirst::parse(b"n,a=a,n=a,r=b,tokenauth=true,x=y").expect("extensions");
        assert!(extended.by_token && extended.acts_as == "a");
    }
}
