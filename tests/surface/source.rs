//! Names that are read from the product's source: variables, metrics, routes, reasons, JSON fields and library items.

use std::process::Command;

use quote::ToTokens as _;
use syn::visit::Visit;
use syn::{Attribute, Fields, Visibility};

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

fn visit<V: for<'a> Visit<'a>>(mut collector: V, directories: &[&str]) -> V {
    for source in sources(directories) {
        collector.visit_file(&syn::parse_file(&source).expect("valid Rust"));
    }
    collector
}

/// JSON of the console, the audit log and the command line. The CRD schemas cover the operator.
#[test]
fn json_fields_are_unchanged() {
    let mut fields = visit(JsonFields::default(), &["broker"]).0;
    fields.extend(find(r#"[{,]\s*("\w+"):"#, &["broker"]));
    compare("json-fields", &fields);
}

/// Public types, functions, constants, fields and variants.
#[derive(Default)]
struct PublicItems(Entries);

impl PublicItems {
    fn add(&mut self, visibility: &Visibility, name: impl ToString) {
        if matches!(visibility, Visibility::Public(_)) {
            self.0.insert(name.to_string());
        }
    }
}

impl Visit<'_> for PublicItems {
    fn visit_item(&mut self, item: &syn::Item) {
        match item {
            syn::Item::Const(item) => self.add(&item.vis, &item.ident),
            syn::Item::Fn(item) => self.add(&item.vis, &item.sig.ident),
            syn::Item::Mod(item) => self.add(&item.vis, &item.ident),
            syn::Item::Trait(item) => self.add(&item.vis, &item.ident),
            syn::Item::Type(item) => self.add(&item.vis, &item.ident),
            syn::Item::Struct(item) => {
                self.add(&item.vis, &item.ident);
                for field in &item.fields {
                    self.add(&field.vis, format!("{}.{}", item.ident, field.ident.to_token_stream()));
                }
            }
            syn::Item::Enum(item) => {
                for variant in &item.variants {
                    self.add(&item.vis, format!("{}::{}", item.ident, variant.ident));
                }
            }
            syn::Item::Impl(block) => {
                let owner = block.self_ty.to_token_stream().to_string().replace(' ', "");
                for item in &block.items {
                    match item {
                        syn::ImplItem::Fn(item) => {
                            self.add(&item.vis, format!("{owner}::{}", item.sig.ident))
                        }
                        syn::ImplItem::Const(item) => self.add(&item.vis, format!("{owner}::{}", item.ident)),
                        _ => {}
                    }
                }
            }
            _ => {}
        }
    }
}

/// The messages are generated from Kafka's schemas, and `tests/golden` covers them.
#[test]
fn library_items_are_unchanged() {
    compare("milena-client", &visit(PublicItems::default(), &["broker/client/src"]).0);
    let protocol = ["broker/protocol/src", ":!broker/protocol/src/messages"];
    compare("milena-protocol", &visit(PublicItems::default(), &protocol).0);
}
