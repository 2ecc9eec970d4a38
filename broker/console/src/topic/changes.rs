//! Handlers that create topics, add partitions and delete topics.

use maud::{Markup, html};
use milena_client::admin::{ConfigResource, NewTopic};
use milena_core::acl::{CLUSTER, Kind, Operation};
use serde::Serialize;

use crate::failure::{Failure, check_results};
use crate::form::{Forms, textarea};
use crate::page::{Page, link};
use crate::route::Done;
use crate::user::ConsoleUser;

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
    Ok(Done { see })
}

pub(crate) async fn add_partitions(user: ConsoleUser) -> Result<Done, Failure> {
    let name = user.topic("name", Operation::Alter)?.name.to_string();
    let counts = [(name.clone(), user.fields.required("partitions")?)].into();
    check_results(user.admin().create_partitions(&counts).await?.into_values())?;
    Ok(Done { see: link("topic", &[("name", &name)]) })
}

pub(crate) async fn delete(user: ConsoleUser) -> Result<Done, Failure> {
    let name: String = user.fields.required("name")?;
    require_on_cluster_or_topic(&user, Operation::Delete, &name)?;
    user.fields.require_confirmation(&name)?;
    check_results(user.admin().delete_topics(&[name]).await?.into_values())?;
    Ok(Done { see: link("topics", &[]) })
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

    fn body(&self, forms: &Forms) -> Markup {
        let controls = html! {
            (forms.input("Name", "name", ""))
            (forms.input("Partitions", "partitions", self.partitions.as_deref().unwrap_or("default")))
            (forms.input("Replicas", "replicas", self.replicas.as_deref().unwrap_or("default")))
            (textarea("Configuration, one key=value per line", "configuration"))
        };
        html! { (forms.read_only_note()) (forms.post("create-topic", "Create", &controls)) }
    }
}
