//! Names that are read from the product's source: variables, metrics, routes, reasons and JSON fields.

use std::process::Command;

use quote::ToTokens as _;
use syn::visit::Visit;
use syn::{Attribute, Fields};

use crate::{Entries, captures, compare, output, read};

const PRODUCT: [&str; 2] = ["broker", "operator"];

/// The Rust files below `directories`, without their tests.
fn sources(directories: &[&str]) -> Vec<String> {
    let listing = output(Command::new("git").arg("ls-files").args(directories));
    let is_product = |path: &&str| path.ends_with(".rs") && !path.contains("/tests");
    let without_tests = |path| read(path).split("#[cfg(test)]\nmod tests {").take(1).collect();
    listing.lines().filter(is_product).map(without_tests).collect()
}

fn find(pattern: &str, directories: &[&str]) -> Entries {
    sources(directories).iter().flat_map(|source| captures(pattern, source)).collect()
}

#[test]
fn environment_variables_are_unchanged() {
    compare("variables", &find(r#""((?:MILENA|KAFKA|POD|BITNAMI|CLUSTER)_[A-Z_]+)""#, &PRODUCT));
}

#[test]
fn metrics_are_unchanged() {
    let mut names = find(r#"family\(\s*"(\w+)""#, &["broker"]);
    names.extend(find(r#""(milena_\w+)""#, &["broker/server/src/metrics"]));
    let mut operator = find(r#"\.register\(\s*"(\w+)""#, &["operator"]);
    operator.extend(find(r#"\("(\w+)", "[^"]+", gauges\."#, &["operator/src/metrics"]));
    names.extend(operator.iter().map(|name| format!("milena_operator_{name}")));
    compare("metrics", &names);
}

#[test]
fn routes_are_unchanged() {
    compare("routes", &find(r#"\.route\(\s*"([^"]+)""#, &PRODUCT));
}

/// Reasons of conditions and events, kinds, and the labels and annotations of the operator.
#[test]
fn names_of_the_operator_are_unchanged() {
    let pattern = r#""((?:[A-Z][a-z]+)+|[a-z.]*milena\.dev/[a-z-]+)""#;
    compare("operator-names", &find(pattern, &["operator"]));
}

/// The serialized field names of each type that derives `Serialize`. The name of the type is not public.
#[derive(Default)]
struct JsonFields(Entries);

impl JsonFields {
    fn add<'a>(
        &mut self,
        attributes: &[Attribute],
        members: impl Iterator<Item = (String, &'a [Attribute])>,
    ) {
        if !text(attributes, "derive").contains("Serialize") {
            return;
        }
        let serialized = |(name, attributes): (String, &[Attribute])| {
            let options = text(attributes, "serde");
            let is_skipped = !captures(r"\b(skip|flatten)\b", &options).is_empty();
            (!is_skipped).then(|| captures(r#"rename = "(.*?)""#, &options).pop_first().unwrap_or(name))
        };
        let mut names: Vec<String> = members.filter_map(serialized).collect();
        names.extend(captures(r#"(\w+ = ".*?")"#, &text(attributes, "serde")));
        if !names.is_empty() {
            self.0.insert(names.join(", "));
        }
    }
}

impl Visit<'_> for JsonFields {
    fn visit_item_struct(&mut self, item: &syn::ItemStruct) {
        self.add(&item.attrs, named(&item.fields));
    }

    fn visit_item_enum(&mut self, item: &syn::ItemEnum) {
        let members = item.variants.iter().flat_map(|variant| {
            [(variant.ident.to_string(), &variant.attrs[..])].into_iter().chain(named(&variant.fields))
        });
        self.add(&item.attrs, members);
    }
}

fn named(fields: &Fields) -> impl Iterator<Item = (String, &[Attribute])> {
    fields.iter().filter_map(|field| Some((field.ident.as_ref()?.to_string(), &field.attrs[..])))
}

/// The tokens of all attributes called `name`.
fn text(attributes: &[Attribute], name: &str) -> String {
    let matching = attributes.iter().filter(|attribute| attribute.path().is_ident(name));
    matching.map(|attribute| attribute.to_token_stream().to_string()).collect()
}

/// JSON of the console, the audit log and the command line. The CRD schemas cover the operator.
#[test]
fn json_fields_are_unchanged() {
    let mut collector = JsonFields::default();
    for source in sources(&["broker"]) {
        collector.visit_file(&syn::parse_file(&source).expect("valid Rust"));
    }
    let mut fields = collector.0;
    fields.extend(find(r#"[{,]\s*("\w+"):"#, &["broker"]));
    compare("json-fields", &fields);
}
