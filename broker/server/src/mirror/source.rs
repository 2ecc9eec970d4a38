//! Connects to the source cluster of a mirror, and explains why that fails.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use futures::future::{BoxFuture, try_join_all};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use milena_client::security::SecurityError;
use milena_client::{ClientError, Connection, Options, Security, address};
use milena_core::mirror::MirrorSettings;
use milena_protocol::messages::metadata::{MetadataRequest, MetadataResponse};
use milena_protocol::{ErrorCode, Message as _, NodeId, Request as _};
use tokio::time::{sleep, timeout};

use super::{MirrorError, client_config};
use crate::runtime::task;

const JAAS_CONFIG: &str = "sasl.jaas.config";
/// Earlier versions of Metadata cannot turn off the creation of missing topics.
const METADATA_VERSION_MIN: i16 = 4;
/// The maximum number of source brokers that are used.
const BROKERS_MAX: usize = 1_000;
/// The maximum number of advertised addresses that a probe checks.
const PROBED_BROKERS_MAX: usize = 32;
/// The time limit of each step of a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);

/// One way to get a result. It starts when it is first polled.
pub(crate) type Attempt<'a, T> = BoxFuture<'a, Result<T, MirrorError>>;

/// Returns the settings for connections to the source. Uses a blocking thread, because it may read files in `dir`, which is
/// `mirror.config.dir`, and the system's CAs.
pub(crate) async fn options(settings: &MirrorSettings, dir: &Path) -> Result<Options, MirrorError> {
    let (settings, dir) = (settings.clone(), dir.to_owned());
    task::spawn_blocking(move || read_options(&settings.name, &client_config::read(&settings, &dir)?))
        .await
        .map_err(|_| MirrorError::SettingsInterrupted)?
}

/// Checks that this broker can log in at a bootstrap server and at the addresses that the source advertises.
pub(crate) async fn probe(settings: &MirrorSettings, dir: &Path) -> Result<(), MirrorError> {
    let options = timeout(PROBE_TIMEOUT, options(settings, dir)).await;
    let options = options.map_err(|_| MirrorError::SettingsTimeout)??;
    probe_with(
        &settings.bootstrap_servers,
        Options { connect_timeout: PROBE_TIMEOUT, request_timeout: PROBE_TIMEOUT, ..options },
    )
    .await
}

async fn probe_with(servers: &[String], options: Options) -> Result<(), MirrorError> {
    let attempts =
        servers.iter().map(|server| list_brokers(server.clone(), options.clone()).boxed()).collect();
    let brokers = first_success(attempts, Duration::ZERO).await?;
    let check = |(node, address): (NodeId, String)| check_advertised(node, address, options.clone());
    let checks = Vec::from_iter(brokers.into_iter().take(PROBED_BROKERS_MAX).map(check));
    try_join_all(checks).await.map(drop)
}

async fn list_brokers(server: String, options: Options) -> Result<BTreeMap<NodeId, String>, MirrorError> {
    let request = MetadataRequest {
        topics: Some(Vec::new()),
        allow_auto_topic_creation: false,
        ..MetadataRequest::default()
    };
    let connection = dial(&server, options).await?;
    Ok(addresses(&metadata(&connection, &request).await?))
}

async fn check_advertised(node: NodeId, address: String, options: Options) -> Result<(), MirrorError> {
    let result = dial(&address, options).await;
    result.map(drop).map_err(|cause| MirrorError::AdvertisedAddress { node, cause: Box::new(cause) })
}

pub(crate) async fn dial(address: &str, options: Options) -> Result<Connection, MirrorError> {
    Connection::dial(address, options).await.map_err(|error| match error {
        // The source's own message could repeat the credentials.
        ClientError::Refused(rejection) if rejection.code == ErrorCode::SaslAuthenticationFailed => {
            MirrorError::WrongCredentials { address: address.into() }
        }
        ClientError::Refused(rejection) => MirrorError::Authentication { address: address.into(), rejection },
        error => error.into(),
    })
}

pub(crate) async fn metadata(
    connection: &Connection,
    request: &MetadataRequest,
) -> Result<MetadataResponse, MirrorError> {
    let address = connection.address();
    let version = connection
        .versions()
        .highest(MetadataRequest::KEY, METADATA_VERSION_MIN..=*MetadataRequest::VERSIONS.end());
    let version = version.ok_or_else(|| MirrorError::MetadataUnsupported { address: address.into() })?;
    let response = connection.send_at(version, request).await?;
    match ErrorCode::from(response.error_code) {
        ErrorCode::None if response.brokers.is_empty() => {
            Err(MirrorError::NoBrokers { address: address.into() })
        }
        ErrorCode::None => Ok(response),
        code => Err(MirrorError::MetadataRejected { address: address.into(), code }),
    }
}

pub(crate) fn addresses(response: &MetadataResponse) -> BTreeMap<NodeId, String> {
    response
        .brokers
        .iter()
        .take(BROKERS_MAX)
        .map(|it| (NodeId(it.node_id), address(&it.host, it.port)))
        .collect()
}

/// Starts the attempts in order, each after a failure or after `delay`. Returns the first result, or else the first few errors.
pub(crate) async fn first_success<T>(
    mut attempts: Vec<Attempt<'_, T>>,
    delay: Duration,
) -> Result<T, MirrorError> {
    const ERRORS_MAX: usize = 3;
    let (mut running, mut errors) = (FuturesUnordered::new(), Vec::<String>::new());
    attempts.reverse();
    loop {
        if let Some(attempt) = attempts.pop() {
            running.push(attempt);
        }
        tokio::select! {
            biased;
            result = running.next() => match result {
                Some(Ok(value)) => return Ok(value),
                Some(Err(error)) if errors.len() < ERRORS_MAX && !errors.contains(&error.to_string()) => {
                    errors.push(error.to_string());
                }
                Some(Err(_)) => {}
                None => return Err(MirrorError::AllFailed(errors)),
            },
            () = sleep(delay), if !attempts.is_empty() => {}
        }
    }
}

fn read_options(mirror: &str, client: &BTreeMap<String, String>) -> Result<Options, MirrorError> {
    let security = Security::read(&|key| client.get(key).cloned()).map_err(without_credentials)?;
    Ok(Options { client_id: format!("milena-mirror-{mirror}").into(), security, ..Options::default() })
}

/// A JAAS syntax error can quote a part of the password.
fn without_credentials(error: SecurityError) -> MirrorError {
    if error.0.starts_with(JAAS_CONFIG) {
        MirrorError::InvalidJaas
    } else {
        MirrorError::InvalidSettings(error)
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[test]
    fn jaas_error_does_not_quote_the_password() {
        let pairs = [
            ("security.protocol", "SASL_PLAINTEXT"),
            ("sasl.mechanism", "PLAIN"),
            (JAAS_CONFIG, "Module required username=a password=top secret;"),
        ];
        let client = BTreeMap::from(pairs.map(|(key, value)| (key.to_owned(), value.to_owned())));
        let error = read_options("old", &client).unwrap_err().to_string();
        assert!(error.starts_with(JAAS_CONFIG) && !error.contains("secret"), "{error}");
    }

    #[tokio::test]
    async fn silent_and_failing_attempts_do_not_prevent_a_later_one() {
        let failing = |error: &str| ready(Err::<u8, _>(MirrorError::AllFailed(vec![error.into()]))).boxed();
        let attempts = vec![failing("a"), pending().boxed(), ready(Ok(7)).boxed()];
        assert_eq!(first_success(attempts, Duration::from_millis(1)).await.unwrap(), 7);
        let attempts = vec![failing("a"), failing("a"), failing("b")];
        assert_eq!(first_success(attempts, Duration::ZERO).await.unwrap_err().to_string(), "a; b");
    }

    #[cfg(not(feature = "simulation"))]
    #[tokio::test]
    async fn probe_names_a_silent_address() {
        let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let servers = [silent.local_addr().unwrap().to_string()];
        let options = Options { connect_timeout: Duration::from_millis(5), ..Options::default() };
        let expected = format!("cannot connect to {}: no response within 5 ms", servers[0]);
        assert_eq!(probe_with(&servers, options).await.unwrap_err().to_string(), expected);
    }
}
