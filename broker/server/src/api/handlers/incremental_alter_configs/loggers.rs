//! Changes the log levels of this node (KIP-412). The controller is not involved, so this also works without a quorum.
//!
//! Source: `RuntimeLoggerManager` of Apache Kafka.

use std::collections::{BTreeMap, BTreeSet};

use milena_core::controller::{Rejection, check_config_operations};
use milena_protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterConfigsResourceResponse,
};
use milena_protocol::{ErrorCode, NodeId};

use super::{DELETE, SET, response};
use crate::logging::levels;

const LEVELS: [&str; 6] = ["DEBUG", "ERROR", "FATAL", "INFO", "TRACE", "WARN"];

/// Applies the logger resources of a request.
pub(super) fn alter_all(
    node: NodeId,
    resources: &[AlterConfigsResource],
    validate_only: bool,
) -> Vec<AlterConfigsResourceResponse> {
    let mut seen = BTreeSet::new();
    let twice: BTreeSet<_> =
        resources.iter().map(|it| &it.resource_name).filter(|name| !seen.insert(*name)).collect();
    let respond = |resource: &AlterConfigsResource| {
        let rejection = if twice.contains(&resource.resource_name) {
            Some(Rejection::new(ErrorCode::InvalidRequest, "Each resource must appear at most once."))
        } else {
            alter(node, resource, validate_only).err()
        };
        response(resource.resource_type, resource.resource_name.clone(), rejection)
    };
    resources.iter().map(respond).collect()
}

fn alter(node: NodeId, resource: &AlterConfigsResource, validate_only: bool) -> Result<(), Rejection> {
    let invalid_request = |message: String| Err(Rejection::new(ErrorCode::InvalidRequest, message));
    let invalid_config = |message: String| Err(Rejection::new(ErrorCode::InvalidConfig, message));
    check_config_operations(&resource.configs)?;
    let id = &resource.resource_name;
    if id.parse::<i32>() != Ok(node.0) {
        return invalid_request(format!("Unexpected broker id, expected {node}, but received '{id}'"));
    }
    let (known, mut changes) = (levels::current(), BTreeMap::new());
    for config in &resource.configs {
        let (name, level) = (&*config.name, config.value.as_deref().unwrap_or_default());
        let level = match config.config_operation {
            SET | DELETE if !known.contains_key(name) => {
                return invalid_config(format!("Logger {name} does not exist!"));
            }
            SET if LEVELS.contains(&level) => Some(level.to_owned()),
            SET => return invalid_config(format!("{name}={level}: use one of {}", LEVELS.join(", "))),
            DELETE if name != levels::ROOT => None,
            DELETE => return invalid_request("The root logger must have a level".to_owned()),
            _ => return invalid_request(format!("The level of {name} can only be set or deleted")),
        };
        changes.insert(name.to_owned(), level);
    }
    if validate_only {
        return Ok(());
    }
    levels::change(changes)
        .map_err(|error| Rejection::new(ErrorCode::UnknownServerError, format!("{error:#}")))
}
