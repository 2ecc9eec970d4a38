//! Builds the config keys and volumes for TLS, authentication and authorization.
//!
//! A cluster that uses only plaintext needs none of them.

use milena_core::config::mirror::CONFIG_DIR_DEFAULT;
use serde_json::{Value, json};

use super::config::listener_name;
use crate::ca::node_user;
use crate::cluster::validate::Spec;
use crate::cluster::validate::encryption::Encryption;
use crate::crd::{AuthenticationType, Listener};
use crate::names::{ClusterKey, MANAGER, MIRRORS_VOLUME, Role};

/// Name of the pod volume that holds the certificate of the pod's role.
pub(crate) const VOLUME: &str = "certificates";
/// Mount path of the node certificates.
const CERTIFICATES_DIR: &str = "/etc/milena-certificates";
/// The listeners that only nodes and the operator connect to.
const INTERNAL_LISTENERS: [&str; 2] = ["REPLICATION", "CONTROLLER"];
const OAUTH_LOGIN_MODULE: &str = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule";
const AUTHORIZER: &str = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";

/// Returns the value of `listener.security.protocol.map`.
pub(crate) fn protocols(cluster: &Spec) -> String {
    let inner = if cluster.encryption.connects_with_tls() { "SSL" } else { "PLAINTEXT" };
    let mut protocols: Vec<_> = INTERNAL_LISTENERS.iter().map(|name| format!("{name}:{inner}")).collect();
    protocols
        .extend(cluster.listeners.iter().map(|it| format!("{}:{}", listener_name(&it.name), protocol(it))));
    protocols.join(",")
}

fn protocol(listener: &Listener) -> &'static str {
    let uses_sasl =
        matches!(authentication(listener), Some(AuthenticationType::ScramSha512 | AuthenticationType::OAuth));
    match (listener.tls, uses_sasl) {
        (false, false) => "PLAINTEXT",
        (true, false) => "SSL",
        (false, true) => "SASL_PLAINTEXT",
        (true, true) => "SASL_SSL",
    }
}

fn authentication(listener: &Listener) -> Option<AuthenticationType> {
    listener.authentication.as_ref().map(|authentication| authentication.kind)
}

fn listener_certificate_dir(listener: &Listener) -> String {
    format!("{CERTIFICATES_DIR}-{}", listener.name)
}

/// Returns the security config keys other than the protocol map.
pub(crate) fn keys(cluster: &Spec, role: Role) -> Vec<(String, String)> {
    let mut keys = Vec::new();
    let mut set = |name: String, value: &str| keys.push((name, value.to_owned()));
    if cluster.has_certificates(role) {
        for store in ["keystore", "truststore"] {
            set(format!("ssl.{store}.location"), CERTIFICATES_DIR);
            set(format!("ssl.{store}.type"), "PEM");
        }
        // Allow the names in a certificate to change, because they depend on the brokers, load balancers and issuers.
        set("ssl.allow.dn.changes".to_owned(), "true");
        set("ssl.allow.san.changes".to_owned(), "true");
    }
    if cluster.encryption.has_certificates() {
        for listener in INTERNAL_LISTENERS.map(str::to_lowercase) {
            set(format!("listener.name.{listener}.ssl.client.auth"), "required");
            // Nodes connect by IP address, so host names cannot be verified. A peer's certificate still proves that the peer is a
            // node.
            set(format!("listener.name.{listener}.ssl.endpoint.identification.algorithm"), "");
        }
    }
    if matches!(cluster.encryption, Encryption::Offered | Encryption::Spoken) {
        set("tls.optional.listeners".to_owned(), &INTERNAL_LISTENERS.join(","));
    }
    for listener in cluster.listeners.iter().filter(|_| role == Role::Broker) {
        let prefix = format!("listener.name.{}", listener.name);
        match authentication(listener) {
            Some(AuthenticationType::Tls) => set(format!("{prefix}.ssl.client.auth"), "required"),
            Some(AuthenticationType::ScramSha512) => {
                set(format!("{prefix}.sasl.enabled.mechanisms"), "SCRAM-SHA-512");
            }
            Some(AuthenticationType::OAuth) => {
                oauth_keys(listener).iter().for_each(|(key, value)| set(format!("{prefix}.{key}"), value));
            }
            None => {}
        }
        if provided_secret(&cluster.key, listener).is_some() {
            set(format!("{prefix}.ssl.keystore.location"), &listener_certificate_dir(listener));
        }
    }
    if let Some(super_users) =
        cluster.super_users.as_ref().filter(|_| cluster.encryption == Encryption::Required)
    {
        let own = [&cluster.key.name, MANAGER].map(node_user);
        let users: Vec<_> =
            own.into_iter().chain(super_users.iter().map(|user| format!("User:{user}"))).collect();
        set("authorizer.class.name".to_owned(), AUTHORIZER);
        set("super.users".to_owned(), &users.join(";"));
    }
    keys
}

/// Returns the config keys of an OAuth listener, without the listener's prefix.
fn oauth_keys(listener: &Listener) -> Vec<(&'static str, String)> {
    let Some(oauth) = &listener.authentication else { return Vec::new() };
    let jaas = oauth.tls_trusted_certificates.first().map(|trusted| {
        let path = format!("{CERTIFICATES_DIR}-oauth-{}/{}", listener.name, trusted.certificate);
        format!(
            "{OAUTH_LOGIN_MODULE} required ssl.truststore.type=\"PEM\" ssl.truststore.location=\"{path}\";"
        )
    });
    let keys = [
        ("sasl.enabled.mechanisms", Some("OAUTHBEARER".to_owned())),
        ("sasl.oauthbearer.jwks.endpoint.url", oauth.jwks_endpoint_uri.clone()),
        ("sasl.oauthbearer.expected.issuer", oauth.valid_issuer_uri.clone()),
        ("sasl.oauthbearer.expected.audience", Some(oauth.valid_audiences.join(","))),
        ("sasl.oauthbearer.sub.claim.name", oauth.user_name_claim.clone()),
        ("oauthbearer.sasl.jaas.config", jaas),
    ];
    keys.into_iter().filter_map(|(key, value)| Some((key, value?))).collect()
}

/// The ConfigMap key and file name of the client configuration in broker pods. That configuration uses the node's certificate, so
/// anyone who can run commands in a broker pod can act as a super user.
pub(crate) const CLIENT: &str = "client.properties";

/// Returns the contents of [`CLIENT`] if the brokers connect to each other with TLS.
pub(crate) fn client(cluster: &Spec) -> Option<String> {
    let lines = [
        "security.protocol=SSL".to_owned(),
        format!("ssl.keystore.location={CERTIFICATES_DIR}"),
        format!("ssl.truststore.location={CERTIFICATES_DIR}"),
        "ssl.endpoint.identification.algorithm=\n".to_owned(),
    ];
    cluster.encryption.connects_with_tls().then(|| lines.join("\n"))
}

/// Returns the volumes with certificates and credentials, and their mounts.
pub(crate) fn volumes(cluster: &Spec, role: Role) -> Vec<(Value, Value)> {
    let volume = |name: &str, secret: String, path: &str| {
        let mount = json!({"name": name, "mountPath": path, "readOnly": true});
        (json!({"name": name, "secret": {"secretName": secret}}), mount)
    };
    let mut volumes = Vec::new();
    if cluster.has_certificates(role) {
        volumes.push(volume(VOLUME, cluster.key.pods(role), CERTIFICATES_DIR));
    }
    if cluster.has_mirror_files && role == Role::Broker {
        let (mut files, mount) = volume(MIRRORS_VOLUME, cluster.key.mirrors_secret(), CONFIG_DIR_DEFAULT);
        // A missing Secret must not keep a broker from starting.
        files["secret"]["optional"] = json!(true);
        volumes.push((files, mount));
    }
    for listener in cluster.listeners.iter().filter(|_| role == Role::Broker) {
        let secret = provided_secret(&cluster.key, listener);
        let name = format!("{VOLUME}-{}", listener.name);
        volumes.extend(secret.map(|secret| volume(&name, secret, &listener_certificate_dir(listener))));
        if let Some(trusted) = listener.trusted_certificate() {
            let [name, path] =
                [VOLUME, CERTIFICATES_DIR].map(|prefix| format!("{prefix}-oauth-{}", listener.name));
            volumes.push(volume(&name, trusted.secret_name.clone(), &path));
        }
    }
    volumes
}

/// Returns the name of a listener's certificate Secret, if the certificate is externally provided.
pub(crate) fn provided_secret(key: &ClusterKey, listener: &Listener) -> Option<String> {
    let certificate = listener.certificate.as_ref().filter(|_| listener.tls)?;
    Some(certificate.secret_name.clone().unwrap_or_else(|| format!("{}-tls", key.listener(&listener.name))))
}
