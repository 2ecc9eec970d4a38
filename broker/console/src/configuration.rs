//! The configuration page of a broker or topic. Lists each key with its value, default, source and description, and has a form to
//! change a key.

use maud::{Markup, html};
use milena_client::admin::{ConfigChange, ConfigEntry, ConfigResource, ConfigSource, ResourceType};
use milena_core::acl::Operation;
use milena_core::config::effect::{self, Effect};
use milena_core::config::{broker, topic};
use milena_core::mirror;
use milena_protocol::{NodeId, STRING_BYTES_MAX};
use serde::Serialize;

use crate::failure::{Failure, check_results};
use crate::fields::link;
use crate::form::{Forms, panel};
use crate::page::{Page, Pagination, table};
use crate::quantity::{self, UNLIMITED};
use crate::route::Done;
use crate::user::ConsoleUser;

#[derive(Debug, Serialize)]
pub(crate) struct Configuration {
    /// `topic` or `broker`. This is also the request field that holds the resource name.
    kind: &'static str,
    name: String,
    #[serde(skip)]
    brokers: Vec<String>,
    #[serde(flatten)]
    part: Pagination,
    /// Explicitly set keys come first.
    configuration: Vec<Setting>,
}

#[derive(Debug, Serialize)]
struct Setting {
    key: String,
    /// `None` if the value is sensitive or not set.
    value: Option<String>,
    default: Option<&'static str>,
    is_secret: bool,
    is_dynamic: bool,
    source: &'static str,
    meaning: &'static str,
    /// Describes how Milena treats the key. Set only for a key that Milena does not support.
    effect: Option<&'static str>,
}

/// Returns the topic or broker named in the request. Defaults to this broker.
fn resource(user: &ConsoleUser, operation: Operation) -> Result<(&'static str, ConfigResource), Failure> {
    if !user.fields.text("topic").is_empty() {
        return Ok(("topic", ConfigResource::topic(&*user.topic("topic", operation)?.name)));
    }
    user.require_cluster(operation)?;
    let id = user.fields.optional("broker")?.map_or(user.console.settings.node, NodeId);
    user.image.broker(id).ok_or_else(|| Failure::not_found(format!("There is no broker {id}.")))?;
    Ok(("broker", ConfigResource::broker(id)))
}

pub(crate) async fn show(user: ConsoleUser) -> Result<Configuration, Failure> {
    let (kind, resource) = resource(&user, Operation::DescribeConfigs)?;
    let described = user.admin().describe_configs(std::slice::from_ref(&resource)).await?.remove(&resource);
    let matches_search = user.fields.search();
    let mut entries: Vec<_> =
        described.transpose()?.into_iter().flatten().filter(|(key, _)| matches_search(key)).collect();
    entries.sort_by_key(|(_, entry)| entry.source == ConfigSource::Default);
    let (part, displayed) = Pagination::paginate(&user.fields, entries)?;
    let configuration =
        displayed.into_iter().map(|(key, entry)| setting(resource.kind, key, entry)).collect();
    let brokers = user.image.brokers().map(|broker| broker.id.to_string()).collect();
    Ok(Configuration { kind, name: resource.name, brokers, part, configuration })
}

fn setting(kind: ResourceType, key: String, entry: ConfigEntry) -> Setting {
    let (known, effect) = match kind {
        ResourceType::Topic => topic::key(&key).map(|known| (known, effect::for_topic_key(known))).unzip(),
        _ => broker::key(&key).map(|known| (known, effect::for_broker_key(known))).unzip(),
    };
    Setting {
        key,
        value: entry.value,
        default: known.and_then(|known| known.default),
        is_secret: entry.sensitive,
        is_dynamic: !entry.read_only,
        source: match entry.source {
            ConfigSource::Topic => "this topic",
            ConfigSource::DynamicBroker => "this broker, at run time",
            ConfigSource::DynamicDefaultBroker => "all brokers, at run time",
            ConfigSource::StaticBroker => "file or environment",
            ConfigSource::Default => "default",
            ConfigSource::Other(_) => "elsewhere",
        },
        meaning: known.map_or("", |known| known.documentation),
        effect: effect.filter(|effect| *effect != Effect::Supported).map(Effect::label),
    }
}

pub(crate) async fn set(user: ConsoleUser) -> Result<Done, Failure> {
    user.fields.reject_unknown(&["topic", "broker", "all", "key", "value", "search"])?;
    let (kind, mut resource) = resource(&user, Operation::AlterConfigs)?;
    let key: String = user.fields.required("key")?;
    let see = link("configuration", &[(kind, &resource.name), ("search", &key)]);
    if resource.kind == ResourceType::Broker && user.fields.is_on("all") {
        resource = ConfigResource::all_brokers();
    }
    if user.fields.text("value").len() > STRING_BYTES_MAX {
        return Err(Failure::bad_request(format!("A value may have at most {STRING_BYTES_MAX} bytes.")));
    }
    let change = user.fields.optional("value")?.map_or(ConfigChange::Delete, ConfigChange::Set);
    let changes = [(resource, [(key, change)].into())];
    check_results(user.admin().incremental_alter_configs(&changes, false).await?.into_values())?;
    Ok(Done::new(see))
}

/// Returns true if the form must not repeat a rejected value of `key`. An unknown mirror key may be a mistyped credential key.
fn may_be_mirror_credential(key: &str) -> bool {
    let known = mirror::keys::broker_key(key).or_else(|| mirror::keys::topic_key(key));
    mirror::is_mirror_key(key) && known.is_none_or(|known| known.is_sensitive())
}

/// Renders a value in its unit, with the exact number that a user would type.
fn readable(key: &str, value: Option<&str>) -> Markup {
    let value = value.unwrap_or_default();
    html! {
        @if let Some(text) = quantity::setting(key, value) {
            span title=(value) { (text) }
            @if text != UNLIMITED && text.contains(' ') { small class="note" { (value) } }
        } @else if !value.is_empty() {
            code { (value) }
        }
    }
}

impl Page for Configuration {
    fn title(&self) -> String {
        format!("Configuration of {} {}", self.kind, self.name)
    }

    fn section(&self) -> Option<&'static str> {
        Some(if self.kind == "topic" { "Topics" } else { "Configuration" })
    }

    fn heading(&self) -> String {
        if self.kind == "topic" { self.name.clone() } else { format!("Broker {}", self.name) }
    }

    fn body(&self, forms: &Forms) -> Markup {
        let is_topic = self.kind == "topic";
        let rows = html! {
            @for it in &self.configuration {
                tr {
                    td {
                        @if it.is_dynamic && forms.token.is_some() {
                            @let value = it.value.as_deref().unwrap_or_default();
                            div { a href=(forms.fields.link("", &[("key", &it.key), ("value", &value)])) { (it.key) } }
                        } @else { (it.key) }
                        small class="note" {
                            @for (index, text) in it.meaning.split('`').enumerate() {
                                @if index % 2 == 1 { code { (text) } } @else { (text) }
                            }
                            @if let Some(effect) = it.effect { " In Milena: " (effect) }
                        }
                    }
                    td class="setting" { @if it.is_secret { "hidden" } @else { (readable(&it.key, it.value.as_deref())) } }
                    td class="setting" { (readable(&it.key, it.default)) }
                    td class="setting" { span class=(if it.source == "default" { "badge" } else { "badge set" }) { (it.source) } }
                }
            }
        };
        let controls = html! {
            (forms.input("Key to change", "key", ""))
            @if forms.posted.as_ref().is_some_and(|posted| may_be_mirror_credential(posted.text("key"))) {
                label { "New value" input name="value" placeholder="default"; }
            } @else {
                (forms.input("New value", "value", "default"))
            }
            @if !is_topic { (forms.checkbox("For all brokers", "all")) }
        };
        let action =
            link("configuration", &[(self.kind, &self.name), ("search", &forms.fields.text("search"))]);
        let set = forms.post(&action, "Set", &controls);
        html! {
            @if is_topic { (crate::topic::tabs(&self.name, "configuration")) }
            (panel("Change a key", "Select a key in the list, or type it. An empty value restores the default.", &set))
            form role="search" {
                @if is_topic { input type="hidden" name="topic" value=(self.name); } @else {
                    label { "Broker" select name="broker" { @for id in &self.brokers { option selected[*id == self.name] { (id) } } } }
                }
                (forms.input("Part of the key", "search", ""))
                button { "Find" }
            }
            (table("Keys", &["Key", "Value", "Default", "Set for"], &rows))
            (self.part.links(forms))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sensitive_and_unknown_mirror_keys_may_be_credentials() {
        let keys = [
            "mirror.m.sasl.jaas.config",
            "mirror.m.password",
            "mirror.m.topics",
            "mirror.state",
            "segment.ms",
        ];
        assert_eq!(keys.map(may_be_mirror_credential), [true, true, false, false, false]);
    }
}
