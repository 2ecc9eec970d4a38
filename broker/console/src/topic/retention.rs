//! The retention settings of a topic, for its page.

use maud::{Markup, Render, html};
use milena_client::admin::ConfigResource;
use milena_core::acl::{Kind, Operation};
use serde::Serialize;

use crate::page::fact;
use crate::quantity::{UNLIMITED, duration};
use crate::text::size;
use crate::user::ConsoleUser;

/// A negative limit means unlimited.
#[derive(Debug, Serialize)]
pub(super) struct Retention {
    cleanup_policy: String,
    ms: i64,
    bytes: i64,
}

impl Retention {
    /// Returns `None` if the user may not read the settings, or if no broker returns them.
    pub(super) async fn for_topic(user: &ConsoleUser, topic: &str) -> Option<Self> {
        if !user.is_allowed(Operation::DescribeConfigs, Kind::Topic, &topic.into()) {
            return None;
        }
        let (resources, keys) =
            ([ConfigResource::topic(topic)], ["cleanup.policy", "retention.ms", "retention.bytes"]);
        let described = user.admin().describe_config_keys(&resources, Some(&keys)).await.ok()?;
        let [policy, ms, bytes] =
            keys.map(|key| described.values().flatten().next()?.get(key)?.value.clone());
        Some(Self { cleanup_policy: policy?, ms: ms?.parse().ok()?, bytes: bytes?.parse().ok()? })
    }
}

impl Render for Retention {
    fn render(&self) -> Markup {
        let applied = |limit: i64| {
            u64::try_from(limit).ok().filter(|_| limit < i64::MAX && self.cleanup_policy.contains("delete"))
        };
        let (limit, note) = match (applied(self.ms).map(duration), applied(self.bytes).map(size)) {
            (Some(time), Some(bytes)) => (time, format!("or {bytes} per partition")),
            (Some(time), None) => (time, String::new()),
            (None, Some(bytes)) => (bytes, "per partition".to_owned()),
            (None, None) => (UNLIMITED.to_owned(), String::new()),
        };
        html! { (fact("Retention", Some(limit), &note)) (fact("Cleanup", Some(self.cleanup_policy.clone()), "")) }
    }
}
