//! Decodes Protobuf to JSON. Fields are identified by name if a schema is available, otherwise by number.
//!
//! Between the schema id and the message, Confluent's serializers write the path to the message type: a count followed by that
//! many indexes, all as zigzag varints. A count of 0 means the first type.

use std::cell::Cell;
use std::collections::BTreeMap;

use prost_reflect::prost::encoding::{WireType, decode_key, decode_varint};
use prost_reflect::prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorProto};
use prost_reflect::{DynamicMessage, FileDescriptor};
use protox::Compiler;
use protox::file::{File, FileResolver, GoogleFileResolver};
use serde_json::Value;

use super::error::SchemaError;
use super::registry::{Sources, check_name, split_schema_id};
use super::{json, readable};

/// The file name under which the main schema is compiled.
const MAIN: &str = "registered-schema.proto";
/// The largest field number that is accepted without a schema. Larger numbers are legal, but usually mean that the bytes are not
/// Protobuf and were parsed successfully only by coincidence.
const FIELD_NUMBER_MAX: u32 = 2047;
/// Limit on `import public` statements in all files of a schema. It bounds the compile time, because the compiler follows every
/// path through these imports.
const PUBLIC_IMPORTS_MAX: usize = 24;
/// The parser copies the options of an `extensions` statement for each additional range in that statement. This is the limit on
/// the copied bytes, for all files of a schema together.
const COPIED_OPTION_BYTES_MAX: usize = 64 * 1024;

#[derive(Debug)]
pub(super) struct Protobuf(FileDescriptor);

/// Parses the files of a schema, and rejects those that would be too expensive to compile.
struct Resolver {
    sources: Sources,
    public_imports: Cell<usize>,
    copied_option_bytes: Cell<usize>,
}

impl FileResolver for Resolver {
    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        let source = if name == MAIN { Some(&self.sources.main) } else { self.sources.references.get(name) };
        let Some(source) = source else { return GoogleFileResolver::new().open_file(name) };
        check_name(longest_name_bytes(source)).map_err(protox::Error::new)?;
        self.copied_option_bytes.update(|bytes| bytes.saturating_add(copied_option_bytes(source)));
        if self.copied_option_bytes.get() > COPIED_OPTION_BYTES_MAX {
            return Err(protox::Error::new("the schema has too many extension ranges with options"));
        }
        let mut file = FileDescriptorProto::from(File::from_source(name, source)?);
        self.public_imports.set(self.public_imports.get() + file.public_dependency.len());
        if self.public_imports.get() > PUBLIC_IMPORTS_MAX {
            return Err(protox::Error::new(format!(
                "the schema has more than {PUBLIC_IMPORTS_MAX} public imports"
            )));
        }
        // Drop the source locations. Otherwise the compiler would search all of them for each error and each option.
        file.source_code_info = None;
        let scope_bytes = file.package().len();
        prepare_scope(&mut file.message_type, &mut file.enum_type, scope_bytes, 0)
            .map_err(protox::Error::new)?;
        Ok(File::from_file_descriptor_proto(file))
    }
}

impl Protobuf {
    pub(super) fn compile(sources: Sources) -> Result<Self, SchemaError> {
        let mut compiler = Compiler::with_file_resolver(Resolver {
            sources,
            public_imports: Cell::new(0),
            copied_option_bytes: Cell::new(0),
        });
        let pool = compiler.open_file(MAIN)?.descriptor_pool();
        pool.get_file_by_name(MAIN).map(Self).ok_or(SchemaError::Empty)
    }

    pub(super) fn decode(&self, mut payload: &[u8], bytes_max: usize) -> Result<String, SchemaError> {
        let kind = path(&mut payload).and_then(|path| {
            let outer = self.0.messages().nth(path.first().copied().unwrap_or_default())?;
            path.iter().skip(1).try_fold(outer, |kind, index| kind.child_messages().nth(*index))
        });
        let message = DynamicMessage::decode(kind.ok_or(SchemaError::UnknownMessageType)?, payload)?;
        Ok(json::write(&message, bytes_max)?)
    }
}

/// Checks the nesting depth and the length of the full name, for a package or message and for all messages in it. Also removes
/// reserved ranges. Decoding does not need them, and they can make the compiler report one error for each pair of a field and a
/// range.
fn prepare_scope(
    messages: &mut [DescriptorProto],
    enums: &mut [EnumDescriptorProto],
    name_bytes: usize,
    depth: usize,
) -> Result<(), SchemaError> {
    check_name(name_bytes)?;
    // Limit the depth to prevent a stack overflow: the schema is dropped recursively, on a thread with the default stack size.
    if depth > json::DEPTH_MAX {
        return Err(SchemaError::TooDeep);
    }
    enums.iter_mut().for_each(|kind| kind.reserved_range.clear());
    for message in messages {
        message.reserved_range.clear();
        let name_bytes = name_bytes + 1 + message.name().len();
        prepare_scope(&mut message.nested_type, &mut message.enum_type, name_bytes, depth + 1)?;
    }
    Ok(())
}

/// Returns an upper bound for the length of every name in `source`. Name lengths must be checked before parsing, because the
/// parser copies a name for each field of an `extend`. A dotted name can contain whitespace and comments, so only punctuation
/// ends a name.
fn longest_name_bytes(source: &str) -> usize {
    let mut current = 0;
    let length = |(_, letter): (usize, char)| {
        current = if ";{},=:".contains(letter) { 0 } else { current + usize::from(!letter.is_whitespace()) };
        current
    };
    code_chars(source).map(length).max().unwrap_or(0)
}

/// Returns the total bytes of options that the parser would copy for `source`. An `extensions` statement lists comma-separated
/// ranges, followed by options. The parser copies those options once for each comma between the ranges.
fn copied_option_bytes(source: &str) -> usize {
    let (mut commas, mut braces, mut copied) = (0_usize, 0_usize, 0_usize);
    let (mut start, mut previous) = (None, ' ');
    for (position, letter) in code_chars(source).filter(|(_, letter)| !letter.is_whitespace()) {
        match letter {
            // Inside an option's value, the parser only matches `{` with `}`, so ignore all other punctuation there.
            '{' if braces > 0 || previous == '=' => braces += 1,
            '}' if braces > 0 => braces -= 1,
            _ if braces > 0 => {}
            '[' => start = Some(position),
            ']' => {
                let option_bytes = start.take().map_or(0, |start| position - start);
                copied = copied.saturating_add(commas.saturating_mul(option_bytes));
            }
            ',' if start.is_none() => commas += 1,
            ';' | '{' | '}' => commas = 0,
            _ => {}
        }
        previous = letter;
    }
    copied
}

/// Iterates over the characters of `source` that are outside comments and strings, with their positions.
fn code_chars(source: &str) -> impl Iterator<Item = (usize, char)> {
    let mut rest = source;
    std::iter::from_fn(move || {
        loop {
            let first = rest.chars().next()?;
            let (position, after) = (source.len() - rest.len(), &rest[first.len_utf8()..]);
            let mut is_escaped = false;
            let ends_string = |letter: char| {
                let ends = letter == '\n' || letter == first && !is_escaped;
                is_escaped = letter == '\\' && !is_escaped;
                ends
            };
            let skipped = match first {
                '#' | '/' if first == '#' || after.starts_with('/') => after.split_once('\n'),
                '/' if after.starts_with('*') => after[1..].split_once("*/"),
                '"' | '\'' => after.split_once(ends_string),
                _ => {
                    rest = after;
                    return Some((position, first));
                }
            };
            rest = skipped.map_or("", |(_, rest)| rest);
        }
    })
}

fn path(payload: &mut &[u8]) -> Option<Vec<usize>> {
    let mut number = || usize::try_from(decode_varint(payload).ok()? >> 1).ok();
    let count = number().filter(|count| *count <= json::DEPTH_MAX)?;
    (0..count).map(|_| number()).collect()
}

/// Decodes a message without its schema, skipping a leading schema id. Returns `None` if the bytes are not a Protobuf message.
pub(super) fn raw_fields(mut bytes: &[u8], bytes_max: usize) -> Option<String> {
    if let Some((_, payload)) = split_schema_id(bytes) {
        bytes = payload;
        path(&mut bytes)?;
    }
    json::write(&fields(bytes, json::DEPTH_MAX)?, bytes_max).ok()
}

fn fields(mut bytes: &[u8], depth_left: usize) -> Option<Value> {
    let depth_left = depth_left.checked_sub(1).filter(|_| !bytes.is_empty())?;
    let mut by_number = BTreeMap::<u32, Vec<Value>>::new();
    while !bytes.is_empty() {
        let (number, wire_type) =
            decode_key(&mut bytes).ok().filter(|(number, _)| *number <= FIELD_NUMBER_MAX)?;
        let in_hex = |bytes: &[u8]| Value::from(format!("0x{}", hex::encode(bytes)));
        by_number.entry(number).or_default().push(match wire_type {
            WireType::Varint => decode_varint(&mut bytes).ok()?.cast_signed().into(),
            WireType::ThirtyTwoBit => in_hex(bytes.split_off(..4)?),
            WireType::SixtyFourBit => in_hex(bytes.split_off(..8)?),
            WireType::LengthDelimited => {
                let length = usize::try_from(decode_varint(&mut bytes).ok()?).ok()?;
                let inner = bytes.split_off(..length)?;
                readable(inner)
                    .map(Value::from)
                    .or_else(|| fields(inner, depth_left))
                    .unwrap_or_else(|| in_hex(inner))
            }
            WireType::StartGroup | WireType::EndGroup => return None,
        });
    }
    let member = |(number, mut values): (u32, Vec<Value>)| {
        (number.to_string(), if values.len() == 1 { values.remove(0) } else { values.into() })
    };
    Some(by_number.into_iter().map(member).collect())
}
