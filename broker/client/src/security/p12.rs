//! Reads PKCS12 stores. The store password protects the integrity and the certificates. Private keys stay encrypted here,
//! because they may have another password. Secret keys and revocation lists are ignored.
//!
//! Source: RFC 7292, and `PKCS12KeyStore` of OpenJDK.

use hmac::digest::block_api::BlockSizeUser;
use hmac::digest::{Digest, FixedOutputReset};
use hmac::{KeyInit, Mac, SimpleHmac};
use pkcs12::kdf::{Pkcs12KeyType, derive_key};
use rustls::pki_types::CertificateDer;
use x509_parser::asn1_rs::{Any, Tag};

use super::stores::StoreError::{self, Damaged};
use super::stores::{Contents, KeyEntry, Source};
use super::{asn1, certificate, pbe, signature};

const DATA: &str = "1.2.840.113549.1.7.1";
const ENCRYPTED_DATA: &str = "1.2.840.113549.1.7.6";
const KEY_BAG: &str = "1.2.840.113549.1.12.10.1.1";
const ENCRYPTED_KEY_BAG: &str = "1.2.840.113549.1.12.10.1.2";
const CERTIFICATE_BAG: &str = "1.2.840.113549.1.12.10.1.3";
const FRIENDLY_NAME: &str = "1.2.840.113549.1.9.20";
const LOCAL_KEY_ID: &str = "1.2.840.113549.1.9.21";
const TRUSTED_BY_JAVA: &str = "2.16.840.1.113894.746875.1.1";

/// A key or a certificate, with its attributes.
#[derive(Default)]
struct Bag {
    kind: String,
    der: Vec<u8>,
    alias: Option<String>,
    key_id: Option<Vec<u8>>,
    is_trusted: bool,
}

pub(super) fn read(source: &Source) -> Result<Contents, StoreError> {
    let bags = read_bags(source)?;
    let certificates: Vec<&Bag> = bags.iter().filter(|bag| bag.kind == CERTIFICATE_BAG).collect();
    let keys = bags.iter().filter(|bag| matches!(bag.kind.as_str(), KEY_BAG | ENCRYPTED_KEY_BAG));
    let keys = keys.map(|key| KeyEntry {
        alias: key.alias.clone().unwrap_or_default(),
        der: key.der.clone(),
        chain: chain(key, &certificates).unwrap_or_default(),
    });
    let keys: Vec<_> = keys.collect();
    let trusts_all = keys.is_empty() && !certificates.iter().any(|bag| bag.is_trusted);
    let entries = certificates.iter().filter(|bag| trusts_all || bag.is_trusted);
    let leaves = keys.iter().filter_map(|key| key.chain.first().cloned());
    let trusted = entries.map(|bag| CertificateDer::from(bag.der.clone())).chain(leaves).collect();
    Ok(Contents { keys, trusted })
}

fn read_bags(source: &Source) -> Result<Vec<Bag>, StoreError> {
    let fields = asn1::sequence(&source.bytes).ok_or(Damaged)?;
    let [version, content, mac @ ..] = fields.as_slice() else { return Err(Damaged) };
    if version.tag() != Tag::Integer || version.data != [3] {
        return Err(StoreError::Der);
    }
    let password = source.password.as_deref();
    let safes = open(content, password)?;
    // Like Java, check the integrity only if a password is configured.
    if let Some((mac, password)) = mac.first().zip(password) {
        check_mac(mac, password, &safes)?;
    }
    let mut bags = Vec::new();
    for safe in asn1::sequence(&safes).ok_or(Damaged)? {
        let plain = open(&safe, password)?;
        for bag in asn1::sequence(&plain).ok_or(Damaged)? {
            bags.push(parse_bag(&bag).ok_or(Damaged)?);
        }
    }
    Ok(bags)
}

/// Returns the plain contents of a `ContentInfo`.
fn open(info: &Any<'_>, password: Option<&str>) -> Result<Vec<u8>, StoreError> {
    let (kind, content) = typed_value(info.data).ok_or(Damaged)?;
    match kind.as_str() {
        DATA => asn1::octets(&content).ok_or(Damaged),
        ENCRYPTED_DATA => {
            let fields = asn1::values(content.data).and_then(|fields| asn1::values(fields.get(1)?.data));
            let Some([_, algorithm, data]) = fields.as_deref() else { return Err(Damaged) };
            let wrong = if password.is_some() { StoreError::Password } else { StoreError::NoPassword };
            pbe::decrypt(algorithm, data, password.unwrap_or_default())?.ok_or(wrong)
        }
        _ => Err(StoreError::Algorithm(kind)),
    }
}

/// Parses an OID, and the first value in the tag or set that follows it.
fn typed_value(bytes: &[u8]) -> Option<(String, Any<'_>)> {
    let (kind, rest) = asn1::split_oid(bytes)?;
    Some((kind, asn1::first(asn1::first(rest)?.data)?))
}

fn parse_bag(bag: &Any<'_>) -> Option<Bag> {
    let (kind, rest) = asn1::split_oid(bag.data)?;
    let fields = asn1::values(rest)?;
    let value = fields.first()?.data;
    let der = match kind.as_str() {
        CERTIFICATE_BAG => asn1::octets(&typed_value(asn1::first(value)?.data)?.1)?,
        _ => value.to_vec(),
    };
    let mut bag = Bag { kind, der, ..Bag::default() };
    let attributes = asn1::values(fields.get(1).map(|set| set.data).unwrap_or_default())?;
    for (kind, value) in attributes.iter().filter_map(|attribute| typed_value(attribute.data)) {
        match kind.as_str() {
            FRIENDLY_NAME => bag.alias = asn1::text(&value).map(|alias| alias.to_lowercase()),
            LOCAL_KEY_ID => bag.key_id = asn1::octets(&value),
            TRUSTED_BY_JAVA => bag.is_trusted = true,
            _ => {}
        }
    }
    Some(bag)
}

/// Returns the certificate of `key`, followed by its issuers.
fn chain(key: &Bag, certificates: &[&Bag]) -> Option<Vec<CertificateDer<'static>>> {
    let has_id = |bag: &Bag| key.key_id.is_some() && bag.key_id == key.key_id;
    let has_alias = |bag: &Bag| key.alias.is_some() && bag.alias == key.alias;
    let candidates = certificates.iter().filter(|bag| key.key_id.is_none() || has_id(bag) || has_alias(bag));
    let own = candidates.min_by_key(|bag| (!has_id(bag), !has_alias(bag)))?;
    let parsed: Vec<_> = certificates.iter().filter_map(|bag| certificate::decode(&bag.der)).collect();
    let leaf = certificate::decode(&own.der)?;
    let mut chain = vec![&leaf];
    // Each CA is added at most once, so the loop terminates.
    while let Some(last) = chain.last().copied().filter(|last| !certificate::is_self_issued(last)) {
        let name = certificate::canonical(last.issuer());
        let issuers =
            parsed.iter().filter(|ca| certificate::canonical(ca.subject()) == name && !chain.contains(ca));
        // An old and a new CA can have the same name.
        let Some(issuer) = issuers.min_by_key(|ca| signature::check_certificate(last, ca).is_err()) else {
            break;
        };
        chain.push(issuer);
    }
    Some(chain.iter().map(|link| CertificateDer::from(link.as_raw().to_vec())).collect())
}

fn check_mac(mac: &Any<'_>, password: &str, data: &[u8]) -> Result<(), StoreError> {
    let fields = asn1::values(mac.data);
    let Some([digest, salt, count @ ..]) = fields.as_deref() else { return Err(Damaged) };
    let digest = asn1::values(digest.data);
    let Some([algorithm, expected]) = digest.as_deref() else { return Err(Damaged) };
    let count = count.first().map_or(Ok(1), pbe::iterations)?;
    let (oid, _) = asn1::split_oid(algorithm.data).ok_or(Damaged)?;
    let compute = match oid.as_str() {
        "1.3.14.3.2.26" => compute_mac::<sha1::Sha1>,
        "2.16.840.1.101.3.4.2.1" => compute_mac::<sha2::Sha256>,
        "2.16.840.1.101.3.4.2.2" => compute_mac::<sha2::Sha384>,
        "2.16.840.1.101.3.4.2.3" => compute_mac::<sha2::Sha512>,
        "2.16.840.1.101.3.4.2.4" => compute_mac::<sha2::Sha224>,
        "2.16.840.1.101.3.4.2.5" => compute_mac::<sha2::Sha512_224>,
        "2.16.840.1.101.3.4.2.6" => compute_mac::<sha2::Sha512_256>,
        _ => return Err(StoreError::Algorithm(oid)),
    };
    let encodings = pbe::pkcs12_encodings(password);
    let is_valid = encodings
        .iter()
        .any(|password| compute(password, salt.data, count, data).as_deref() == Some(expected.data));
    is_valid.then_some(()).ok_or(StoreError::Password)
}

fn compute_mac<D>(password: &[u8], salt: &[u8], count: i32, data: &[u8]) -> Option<Vec<u8>>
where
    D: Digest + FixedOutputReset + BlockSizeUser,
{
    let key =
        derive_key::<D>(password, salt, Pkcs12KeyType::Mac, count, <D as Digest>::output_size()).ok()?;
    let mac = <SimpleHmac<D> as KeyInit>::new_from_slice(&key).ok()?;
    Some(Mac::finalize(Mac::chain_update(mac, data)).into_bytes().to_vec())
}
