//! The cluster id of a broker that was given none: that of the controllers it is pointed at. Kafka's sample files name
//! no cluster, and its `kafka-storage format` writes the id into each directory; here a directory formats itself.
//!
//! Only a process that is no controller asks, and only until its directory is formatted. A controller without a cluster
//! id forms a cluster of its own.

use std::time::Duration;

use bytestring::ByteString;
use milena_client::{ClientError, Dialer, Options, address};
use milena_protocol::messages::describe_cluster::DescribeClusterRequest;
use milena_storage::{Disk, MetaProperties};

use crate::config::Config;
use crate::config::dialer;

/// The endpoint type of controllers (KIP-919).
const CONTROLLERS: i8 = 2;
/// Longest wait for one controller.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Pause before all of them are asked again.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Whether this process has to ask.
pub(crate) fn is_missing(config: &Config, disk: &dyn Disk) -> bool {
    // A directory that cannot be read is named by whoever formats it.
    let is_formatted = !matches!(MetaProperties::read(disk, &config.metadata_dir), Ok(None));
    config.cluster_id.is_none() && !config.roles.is_controller && !is_formatted
}

/// Asks the controllers in turn until one answers.
pub(crate) async fn learn(config: &Config) -> ByteString {
    let controllers = config.voters.addresses();
    let options = Options { connect_timeout: TIMEOUT, request_timeout: TIMEOUT, ..Options::default() };
    let dialer = dialer::dialer(config, &config.controller_listener_name(), options);
    let mut is_told = false;
    loop {
        for (host, port) in &controllers {
            match ask(&dialer, &address(host, port)).await {
                Ok(cluster_id) => {
                    tracing::info!(%cluster_id, %host, port, "joining the cluster of this controller");
                    return cluster_id;
                }
                Err(error) if !is_told => {
                    is_told = true;
                    tracing::info!(%error, "no cluster id is configured: waiting for a controller to ask for it");
                }
                Err(_) => {}
            }
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

async fn ask(dialer: &Dialer, address: &str) -> Result<ByteString, ClientError> {
    let connection = dialer.dial(address).await?;
    let request = DescribeClusterRequest { endpoint_type: CONTROLLERS, ..DescribeClusterRequest::default() };
    let described = connection.send(&request).await?;
    if described.error_code == 0 && !described.cluster_id.is_empty() {
        return Ok(described.cluster_id);
    }
    let reason = format!("no controller answers there (error {})", described.error_code);
    Err(ClientError::Dial { address: address.to_owned(), reason })
}
