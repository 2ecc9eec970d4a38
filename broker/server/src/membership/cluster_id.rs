//! Fetches the cluster id from the controllers if none is configured. Kafka's sample configuration files contain no cluster id,
//! because `kafka-storage format` writes it into each directory. Milena formats directories automatically.
//!
//! Only a node without the controller role fetches the id, and only until its directory is formatted. A controller without a
//! cluster id creates a new cluster.

use std::time::Duration;

use bytestring::ByteString;
use milena_client::{ClientError, Dialer, Options, address};
use milena_protocol::messages::describe_cluster::DescribeClusterRequest;
use milena_storage::{Disk, MetaProperties};

use crate::config::Config;
use crate::config::dialer;

/// The endpoint type of controllers (KIP-919).
const CONTROLLERS: i8 = 2;
/// Timeout for each controller.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Pause before the controllers are tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Returns true if this node must fetch the cluster id from a controller.
pub(crate) fn is_missing(config: &Config, disk: &dyn Disk) -> bool {
    // An unreadable directory is reported later, by the code that formats it.
    let is_formatted = !matches!(MetaProperties::read(disk, &config.metadata_dir), Ok(None));
    config.cluster_id.is_none() && !config.roles.is_controller && !is_formatted
}

/// Requests the cluster id from each controller in turn until one responds.
pub(crate) async fn learn(config: &Config) -> ByteString {
    let controllers = config.voters.addresses();
    let options = Options { connect_timeout: TIMEOUT, request_timeout: TIMEOUT, ..Options::default() };
    let dialer = dialer::dialer(config, &config.controller_listener_name(), options);
    let mut is_logged = false;
    loop {
        for (host, port) in &controllers {
            match request_cluster_id(&dialer, &address(host, port)).await {
                Ok(cluster_id) => {
                    tracing::info!(%cluster_id, %host, port, "joining the cluster of this controller");
                    return cluster_id;
                }
                Err(error) if !is_logged => {
                    is_logged = true;
                    tracing::info!(%error, "no cluster id is configured; waiting for a controller to provide it");
                }
                Err(_) => {}
            }
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

async fn request_cluster_id(dialer: &Dialer, address: &str) -> Result<ByteString, ClientError> {
    let connection = dialer.dial(address).await?;
    let request = DescribeClusterRequest { endpoint_type: CONTROLLERS, ..DescribeClusterRequest::default() };
    let response = connection.send(&request).await?;
    if response.error_code == 0 && !response.cluster_id.is_empty() {
        return Ok(response.cluster_id);
    }
    let reason = format!("the address did not respond as a controller (error {})", response.error_code);
    Err(ClientError::Dial { address: address.to_owned(), reason })
}
