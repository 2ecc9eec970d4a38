//! Forms and handlers that create, grow, empty and delete topics.

use std::collections::BTreeMap;

use maud::{Markup, html};
use milena_client::admin::{ConfigResource, NewTopic};
use milena_core::acl::{CLUSTER, Kind, Operation};
use milena_protocol::{ErrorCode, Offset};
use serde::Serialize;

use super::Topic;
use crate::failure::{Failure, check_results};
use crate::fields::link;
use crate::form::{Forms, confirmation, panel};
use crate::page::Page;
use crate::route::Done;
use crate::user::ConsoleUser;

/// In a DeleteRecords request, this offset means the high watermark.
const HIGH_WATERMARK: Offset = Offset(-1);

/// The form for a new topic. It shows this broker's defaults if the user is allowed to see them.
#[derive(Debug, Serialize)]
pub(crate) struct CreateTopicPage {
    partitions: Option<String>,
    replicas: Option<String>,
}

pub(crate) async fn new(user: ConsoleUser) -> Result<CreateTopicPage, Failure> {
    if !user.is_allowed(Operation::DescribeConfigs, Kind::Cluster, &CLUSTER) {
        return Ok(CreateTopicPage { partitions: None, replicas: None });
    }
    let keys = ["num.partitions", "default.replication.factor"];
    let broker = [ConfigResource::broker(user.console.settings.node)];
    let described = user.admin().describe_config_keys(&broker, Some(&keys)).await?;
    let [partitions, replicas] = keys.map(|key| described.values().flatten().next()?.get(key)?.value.clone());
    Ok(CreateTopicPage { partitions, replicas })
}

pub(crate) async fn create(user: ConsoleUser) -> Result<Done, Failure> {
    user.fields.reject_unknown(&["name", "partitions", "replicas", "configuration"])?;
    let fields = &user.fields;
    let topic = NewTopic {
        name: fields.required("name")?,
        partitions: fields.optional("partitions")?,
        replication_factor: fields.optional("replicas")?,
        configs: fields.lines("configuration")?.into_iter().collect(),
    };
    require_on_cluster_or_topic(&user, Operation::Create, &topic.name)?;
    let see = link("topic", &[("name", &topic.name)]);
    check_results(user.admin().create_topics(&[topic], false).await?.into_values())?;
    Ok(Done::new(see))
}

pub(crate) async fn add_partitions(user: ConsoleUser) -> Result<Done, Failure> {
    user.fields.reject_unknown(&["name", "partitions"])?;
    let name = user.topic("name", Operation::Alter)?.name.to_string();
    let counts = [(name.clone(), user.fields.required("partitions")?)].into();
    check_results(user.admin().create_partitions(&counts).await?.into_values())?;
    Ok(Done::new(link("topic", &[("name", &name)])))
}

pub(crate) async fn delete(user: ConsoleUser) -> Result<Done, Failure> {
    user.fields.reject_unknown(&["name", "confirm"])?;
    let name: String = user.fields.required("name")?;
    require_on_cluster_or_topic(&user, Operation::Delete, &name)?;
    user.fields.require_confirmation(&name)?;
    check_results(user.admin().delete_topics(&[name]).await?.into_values())?;
    Ok(Done::new(link("topics", &[])))
}

/// Deletes the records of all partitions. The topic, its configuration and the offsets of groups remain.
pub(crate) async fn empty(user: ConsoleUser) -> Result<Done, Failure> {
    // A caller who passes a partition or an offset does not intend to delete all records.
    user.fields.reject_unknown(&["name", "confirm"])?;
    let topic = user.topic("name", Operation::Delete)?;
    let name = topic.name.to_string();
    user.fields.require_confirmation(&name)?;
    let ends: BTreeMap<_, _> =
        topic.partitions().map(|(index, _)| ((name.clone(), index), HIGH_WATERMARK)).collect();
    let results = user.admin().delete_records(&ends).await;
    let results = results
        .map_err(|error| Failure::from(error).with_context("Some partitions may have been emptied."))?;
    let emptied = results.values().flatten().count();
    match results.into_values().find_map(Result::err) {
        None => Ok(Done::new(link("topic", &[("name", &name)]))),
        Some(rejection) if emptied == 0 && rejection.code == ErrorCode::PolicyViolation => {
            Err(Failure::bad_request(
                "Nothing was deleted. A compacted topic can be emptied only if its cleanup.policy includes delete.",
            ))
        }
        Some(rejection) => {
            let context = format!("{emptied} of {} partitions are known to be empty.", ends.len());
            Err(Failure::from(rejection).with_context(&context))
        }
    }
}

/// Renders the forms on the page of a topic.
pub(super) fn panels(topic: &Topic, forms: &Forms) -> Markup {
    let action = |page: &str| link(page, &[("name", &topic.name)]);
    let total = forms.input("Total partitions", "partitions", &format!("more than {}", topic.part.count));
    let grow = forms.post(&action("grow-topic"), "Add partitions", &total);
    let empty = forms.danger(&action("empty-topic"), "Delete all records", &confirmation());
    let delete = forms.danger(&action("delete-topic"), "Delete the topic", &confirmation());
    html! {
        (panel("Add partitions", "New records of a key may then go to another partition. Partitions cannot be removed.", &grow))
        @if !topic.is_internal {
            div class="panels" {
                (panel("Empty this topic", "Deletes all records permanently. The topic and its settings remain.", &empty))
                (panel("Delete this topic", "Deletes the topic, its settings and all records permanently.", &delete))
            }
        }
    }
}

fn require_on_cluster_or_topic(user: &ConsoleUser, operation: Operation, topic: &str) -> Result<(), Failure> {
    if user.is_allowed(operation, Kind::Cluster, &CLUSTER) {
        Ok(())
    } else {
        user.require(operation, Kind::Topic, topic)
    }
}

impl Page for CreateTopicPage {
    fn title(&self) -> String {
        "Create a topic".to_owned()
    }

    fn section(&self) -> Option<&'static str> {
        Some("Topics")
    }

    fn body(&self, forms: &Forms) -> Markup {
        let controls = html! {
            (forms.input("Name", "name", ""))
            (forms.input("Partitions", "partitions", self.partitions.as_deref().unwrap_or("default")))
            (forms.input("Replicas", "replicas", self.replicas.as_deref().unwrap_or("default")))
            (forms.textarea("Configuration, one key=value per line", "configuration"))
        };
        let form = forms.post("create-topic", "Create", &controls);
        html! { (forms.read_only_note()) (panel("New topic", "Empty fields get the defaults of the cluster.", &form)) }
    }
}
