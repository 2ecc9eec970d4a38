//! Splits ASN.1 values into their parts. Java reads stores in BER, which includes DER. Invalid input returns `None`.

use x509_parser::asn1_rs::{Any, FromBer as _, Oid, Tag};

/// The time to format an OID is quadratic in its length.
const OID_BYTES_MAX: usize = 64;

/// Parses consecutive values, such as the contents of a sequence, a set or an explicit tag.
pub(super) fn values(mut bytes: &[u8]) -> Option<Vec<Any<'_>>> {
    let mut values = Vec::new();
    while !bytes.is_empty() {
        let (rest, value) = Any::from_ber(bytes).ok()?;
        values.push(value);
        bytes = rest;
    }
    Some(values)
}

/// Parses the value at the start of `bytes`.
pub(super) fn first(bytes: &[u8]) -> Option<Any<'_>> {
    Any::from_ber(bytes).ok().map(|(_, value)| value)
}

/// Returns the fields of the sequence at the start of `bytes`.
pub(super) fn sequence(bytes: &[u8]) -> Option<Vec<Any<'_>>> {
    values(first(bytes).filter(|value| value.tag() == Tag::Sequence)?.data)
}

/// Returns the OID at the start of `bytes` in dotted form, and the bytes after it.
pub(super) fn split_oid(bytes: &[u8]) -> Option<(String, &[u8])> {
    let (rest, oid) = Oid::from_ber(bytes).ok()?;
    (1..=OID_BYTES_MAX).contains(&oid.as_bytes().len()).then(|| (oid.to_id_string(), rest))
}

/// Returns the contents of an octet string, which BER may split into parts.
pub(super) fn octets(value: &Any<'_>) -> Option<Vec<u8>> {
    if value.header.is_primitive() {
        return Some(value.data.to_vec());
    }
    Some(values(value.data)?.iter().flat_map(|part| part.data).copied().collect())
}

/// Decodes the string types that Java shows as text.
pub(super) fn text(value: &Any<'_>) -> Option<String> {
    match value.tag() {
        Tag::Utf8String | Tag::PrintableString | Tag::Ia5String | Tag::GeneralString => {
            String::from_utf8(value.data.to_vec()).ok()
        }
        Tag::T61String => Some(value.data.iter().copied().map(char::from).collect()),
        Tag::BmpString => {
            let (pairs, []) = value.data.as_chunks::<2>() else { return None };
            char::decode_utf16(pairs.iter().copied().map(u16::from_be_bytes)).map(Result::ok).collect()
        }
        _ => None,
    }
}
