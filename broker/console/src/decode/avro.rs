//! Decodes Avro's binary encoding to JSON.

use std::collections::BTreeMap;
use std::thread;

use apache_avro::reader::datum::GenericDatumReader;
use apache_avro::schema::{NamesRef, ResolvedSchema};
use apache_avro::types::Value;
use apache_avro::{AvroResult, BigDecimal, Schema, util, validator};
use serde::ser::{Error, Serialize, Serializer};
use serde_json::Value as Json;

use super::error::SchemaError;
use super::json;
use super::registry::{Sources, check_name};

/// Maximum memory of a decoded record.
const VALUE_BYTES_MAX: usize = 16 << 20;
/// In an unoptimised build, the deepest record needs more than the 2 MiB of a normal thread.
const DECODER_STACK_BYTES: usize = 16 << 20;
/// Maximum memory that the parser needs. It copies each type once for each type around it.
const PARSER_BYTES_MAX: usize = 64 << 20;
/// Estimated memory of one JSON value of a schema, without its text.
const NODE_BYTES: usize = 100;
/// A longer decimal is shown as bytes, because the conversion takes quadratic time.
const DECIMAL_BITS_MAX: u64 = 1024;

/// The referenced schemas, each after those that it needs, and then the main schema.
#[derive(Debug)]
pub(super) struct Avro(Vec<Schema>);

impl Avro {
    pub(super) fn compile(sources: &Sources) -> Result<Self, SchemaError> {
        configure_library();
        let mut parser_bytes = 0;
        let mut simplified = |text: &String| {
            let mut document = serde_json::from_str(text)?;
            simplify(&mut document, 1, &mut parser_bytes)?;
            Ok::<_, SchemaError>(document.to_string())
        };
        let references: Vec<_> =
            sources.references.values().map(&mut simplified).collect::<Result<_, _>>()?;
        let (main, mut pending) = Schema::parse_str_with_list(&simplified(&sources.main)?, references)?;
        let mut schemas = Vec::new();
        while !pending.is_empty() {
            let known = ResolvedSchema::new_with_schemata(schemas.iter().collect())?;
            let resolves =
                |it| ResolvedSchema::new_with_known_schemata(vec![it], None, known.get_names()).is_ok();
            let next = pending.iter().position(resolves).unwrap_or(0);
            schemas.push(pending.swap_remove(next));
        }
        schemas.push(main);
        ResolvedSchema::new_with_schemata(schemas.iter().collect())?;
        Ok(Self(schemas))
    }

    pub(super) fn decode(&self, mut payload: &[u8], bytes_max: usize) -> Result<String, SchemaError> {
        let schema = self.0.last().expect("the main schema is the last");
        let resolved = ResolvedSchema::new_with_schemata(self.0.iter().collect())?;
        let reader =
            GenericDatumReader::builder(schema).resolved_writer_schemata(resolved.clone()).build()?;
        let value = thread::scope(|scope| {
            let builder = thread::Builder::new().name("avro".to_owned()).stack_size(DECODER_STACK_BYTES);
            let decoder = builder.spawn_scoped(scope, || reader.read_value(&mut payload))?;
            decoder.join().map_err(|_| SchemaError::DecoderPanic)
        })??;
        Ok(json::write(&Typed { schema, value: &value, names: resolved.get_names() }, bytes_max)?)
    }
}

/// Removes the attributes that do not affect the JSON, because the parser rejects some values that registries accept. Adds the
/// memory that the parser needs for the rest to `parser_bytes`. `depth` counts the named types around `node`, from 1.
fn simplify(node: &mut Json, depth: usize, parser_bytes: &mut usize) -> Result<(), SchemaError> {
    *parser_bytes += depth * (NODE_BYTES + node.as_str().map_or(0, str::len));
    if *parser_bytes > PARSER_BYTES_MAX {
        return Err(SchemaError::TooDeep);
    }
    match node {
        Json::Array(items) => items.iter_mut().try_for_each(|item| simplify(item, depth, parser_bytes)),
        Json::Object(attributes) => {
            let text = |key| attributes.get(key).and_then(Json::as_str).unwrap_or_default();
            check_name(text("namespace").len() + text("name").len())?;
            let is_converted = matches!(
                (text("type"), text("logicalType")),
                ("bytes", "decimal" | "big-decimal") | ("fixed", "decimal" | "duration")
            );
            attributes.retain(|key, _| match key.as_str() {
                "type" | "name" | "namespace" | "fields" | "symbols" | "items" | "values" | "size" => true,
                "logicalType" | "precision" | "scale" => is_converted,
                _ => false,
            });
            let depth = depth + usize::from(attributes.contains_key("fields"));
            attributes.values_mut().try_for_each(|value| simplify(value, depth, parser_bytes))
        }
        _ => Ok(()),
    }
}

/// The library has these settings once for each process, and ignores later calls.
fn configure_library() {
    util::max_allocation_bytes(VALUE_BYTES_MAX);
    // One level of JSON can be a union, a reference and a record.
    util::max_decode_recursion_depth(3 * json::DEPTH_MAX);
    validator::set_schema_name_validator(Box::new(AnyName)).ok();
    validator::set_schema_namespace_validator(Box::new(AnyName)).ok();
    validator::set_record_field_name_validator(Box::new(AnyName)).ok();
    validator::set_enum_symbol_name_validator(Box::new(AnyName)).ok();
}

/// Accepts the names that the specification forbids, such as a namespace with a hyphen.
struct AnyName;

impl validator::SchemaNameValidator for AnyName {
    /// Returns the position after the namespace.
    fn validate(&self, name: &str) -> AvroResult<usize> {
        Ok(name.rfind('.').map_or(0, |dot| dot + 1))
    }
}

macro_rules! accept_all {
    ($($kind:ident),*) => {$(
        impl validator::$kind for AnyName {
            fn validate(&self, _: &str) -> AvroResult<()> {
                Ok(())
            }
        }
    )*};
}
accept_all!(SchemaNamespaceValidator, RecordFieldNameValidator, EnumSymbolNameValidator);

/// A value with its schema, which has the scale of each decimal.
#[derive(Clone, Copy)]
struct Typed<'a> {
    schema: &'a Schema,
    value: &'a Value,
    names: &'a NamesRef<'a>,
}

impl Serialize for Typed<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let typed = |schema, value| Typed { schema, value, names: self.names };
        let decimal = match (self.schema, self.value) {
            (Schema::Ref { name }, value) => {
                let schema =
                    self.names.get(name).ok_or_else(|| Error::custom(format!("{name} is unknown")))?;
                return typed(schema, value).serialize(to);
            }
            (Schema::Union(union), Value::Union(index, value)) => {
                return typed(&union.variants()[*index as usize], value).serialize(to);
            }
            (Schema::Record(record), Value::Record(values)) => {
                let fields = record.fields.iter().zip(values);
                return to
                    .collect_map(fields.map(|(field, (name, value))| (name, typed(&field.schema, value))));
            }
            (Schema::Array(array), Value::Array(items)) => {
                return to.collect_seq(items.iter().map(|item| typed(&array.items, item)));
            }
            (Schema::Map(map), Value::Map(entries)) => {
                let entries = entries.iter().map(|(key, value)| (key, typed(&map.types, value)));
                return BTreeMap::from_iter(entries).serialize(to);
            }
            (_, Value::Float(number)) => return to.serialize_f32(*number),
            (_, Value::Double(number)) => return to.serialize_f64(*number),
            (_, Value::Duration(it)) => {
                let parts: [u32; 3] = [it.months().into(), it.days().into(), it.millis().into()];
                return to.collect_map(["months", "days", "milliseconds"].into_iter().zip(parts));
            }
            (Schema::Decimal(schema), Value::Decimal(digits)) => i32::try_from(schema.scale)
                .ok()
                .map(|scale| BigDecimal::new(digits.clone().into(), scale.into())),
            (_, Value::BigDecimal(number)) => Some(number.clone()),
            _ => None,
        };
        match decimal.filter(is_short) {
            Some(number) => to.serialize_str(&number.to_plain_string()),
            None => Json::try_from(self.value.clone()).map_err(Error::custom)?.serialize(to),
        }
    }
}

fn is_short(number: &BigDecimal) -> bool {
    let (digits, scale) = number.as_bigint_and_scale();
    digits.bits().max(scale.unsigned_abs()) <= DECIMAL_BITS_MAX
}
