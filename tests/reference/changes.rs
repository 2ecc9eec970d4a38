//! Milena rejects a dynamic config value exactly when Apache Kafka rejects it.

use milena_core::config::{Properties, broker};
use milena_core::controller::{
    Controller, ControllerReply, ControllerRequest, IncrementalAlterConfigs, Settings, bootstrap_records,
    feature_records,
};
use milena_core::machine::{CallId, Machine};
use milena_core::metadata::{MetadataLoader, ResourceType};
use milena_protocol::{ErrorCode, NodeId, Offset, Timestamp};
use milena_tests::request;

use crate::verdicts::{self, Comparison, Difference, KeyVerdicts};

const TOPIC: &str = "truck_gps";

const DIFFERENCES: &[Difference] = &[
    Difference {
        keys: &["listener.security.protocol.map", "listeners", "principal.builder.class", "sasl.mechanism.*"],
        kafka_accepts: true,
        reason: "listeners and settings that need a Java class cannot be changed dynamically",
    },
    Difference {
        keys: &["sasl.enabled.mechanisms", "sasl.jaas.config", "ssl.*"],
        kafka_accepts: true,
        reason: "Apache Kafka stores it, and its brokers reject it without a listener prefix",
    },
    Difference {
        keys: &["config.providers"],
        kafka_accepts: true,
        reason: "a list must not have empty entries, as in the startup file",
    },
    Difference {
        keys: &["log.flush.interval.ms"],
        kafka_accepts: true,
        reason: "Apache Kafka stores it, and cannot apply it",
    },
    Difference {
        keys: &["log.cleaner.min.cleanable.ratio", "min.cleanable.dirty.ratio"],
        kafka_accepts: true,
        reason: "NaN is not a valid ratio",
    },
    Difference {
        keys: &["max.connections.per.ip.overrides"],
        kafka_accepts: false,
        reason: "Milena also accepts overrides for IPv6 addresses",
    },
    Difference {
        keys: &["log.cleanup.policy", "sasl.kerberos.principal.to.local.rules"],
        kafka_accepts: false,
        reason: "duplicate entries are ignored, as in the startup file and in Kafka 4.3",
    },
];

/// A controller that validates config changes, with the same base settings as `Configurations.java`.
struct Validator(Controller);

impl Validator {
    fn new() -> Self {
        let mut loader = MetadataLoader::default();
        for (offset, record) in bootstrap_records(feature_records(), 1).iter().enumerate() {
            loader.replay(Offset(i64::try_from(offset).unwrap()), record).unwrap();
        }
        let mut properties = Properties::default();
        properties.set("log.dirs", "/data").unwrap();
        let settings = Settings {
            node_id: NodeId(1),
            cluster_id: "c".into(),
            kraft_version: 1,
            kraft_version_max: 1,
            topic_names: None,
            voters: [NodeId(1)].into(),
            is_alone: true,
            properties,
        };
        Self(Controller::new(settings, loader.published().clone(), Timestamp(0), 1))
    }

    /// Validates a value as the broker and then the controller do.
    fn validate(
        &mut self,
        kind: ResourceType,
        resource: &str,
        name: &str,
        value: &str,
    ) -> Result<(), String> {
        let pool = broker::key(name).filter(|key| kind == ResourceType::Broker && broker::is_pool(key));
        if let Some((key, next)) = pool.zip(value.trim().parse().ok()) {
            let current = Properties::default().long(key);
            broker::check_resize(key, current, next).map_err(|error| error.0)?;
        }
        let request = ControllerRequest::IncrementalAlterConfigs(IncrementalAlterConfigs {
            resources: request::set_config(kind as i8, resource, name, value).resources,
            validate_only: true,
        });
        match self.0.handle(Timestamp(0), CallId(1), request).replies.remove(0).1 {
            ControllerReply::ConfigsAltered(mut results) => match results.remove(0).2 {
                // The controller validates values before it looks up the topic.
                Err(rejection) if rejection.code != ErrorCode::UnknownTopicOrPartition => {
                    Err(rejection.message.unwrap_or_default())
                }
                _ => Ok(()),
            },
            other => panic!("{other:?}"),
        }
    }
}

/// Returns the type and name of the resources that a key is set on, in the order of the verdicts.
fn resources(key_verdicts: &KeyVerdicts) -> &'static [(ResourceType, &'static str)] {
    match key_verdicts.kind {
        "broker" | "throttle" => &[(ResourceType::Broker, "1"), (ResourceType::Broker, "")],
        "topic" => &[(ResourceType::Topic, TOPIC)],
        "group" => &[(ResourceType::Group, "trucks")],
        "client-metrics" => &[(ResourceType::ClientMetrics, "latencies")],
        _ => &[],
    }
}

#[test]
fn a_running_broker_rejects_what_kafka_rejects() {
    let (mut validator, mut comparison) = (Validator::new(), Comparison::new(DIFFERENCES));
    for key_verdicts in verdicts::read() {
        // The first verdict string of a broker key is for the startup file.
        let verdicts = key_verdicts.verdicts.iter().skip(usize::from(key_verdicts.kind == "broker"));
        for ((kind, resource), verdicts) in resources(&key_verdicts).iter().zip(verdicts) {
            for (value, kafka_accepts) in key_verdicts.values.iter().zip(verdicts) {
                let ours = validator.validate(*kind, resource, key_verdicts.name, value);
                comparison.add(key_verdicts.name, value, *kafka_accepts, ours);
            }
        }
    }
    comparison.finish();
}
