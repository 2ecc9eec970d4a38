//! Rejects the Java options that enable a protection which Milena would drop.
//!
//! Source: `kafka-run-class.sh` and `kafka-server-start.sh` of Apache Kafka; the JSSE Reference Guide.

use milena_core::config::Properties;

/// The only variable whose system properties are applied.
pub(super) const APPLIED: &str = "KAFKA_OPTS";
/// The variables whose options reach Kafka's JVM.
pub(super) const VARIABLES: [&str; 10] = [
    APPLIED,
    "EXTRA_ARGS",
    "JAVA_TOOL_OPTIONS",
    "JDK_JAVA_OPTIONS",
    "KAFKA_GC_LOG_OPTS",
    "KAFKA_HEAP_OPTS",
    "KAFKA_JMX_OPTS",
    "KAFKA_JVM_PERFORMANCE_OPTS",
    "KAFKA_LOG4J_OPTS",
    "_JAVA_OPTIONS",
];

/// Returns a message for each option in the value of `variable` that must not be ignored.
pub(super) fn errors(variable: &str, value: &str, properties: &Properties) -> Vec<String> {
    let uses_tls = uses_tls(properties);
    let error = |option: &str| {
        let option = option.replace(['"', '\''], "");
        if uses_tls && (option.starts_with('@') || option.starts_with("-XX:VMOptionsFile=")) {
            return Some(format!("{option} in {variable} would be ignored; move its options to {APPLIED}"));
        }
        let property = option.strip_prefix("-D")?;
        let (name, value) = property.split_once('=').unwrap_or((property, ""));
        let reason = match name {
            "java.security.manager" if !value.ends_with("allow") => {
                "Milena has no security manager: remove the option"
            }
            "org.apache.kafka.automatic.config.providers" if variable != APPLIED => "move it to KAFKA_OPTS",
            _ if !uses_tls => return None,
            "javax.net.ssl.trustStore" if variable != APPLIED && uses_java_trust_store(properties) => {
                "move it to KAFKA_OPTS"
            }
            "com.sun.net.ssl.checkRevocation" if value.eq_ignore_ascii_case("true") => {
                "Milena does not check revocation: deny the revoked principals with ACLs, and remove the option"
            }
            "java.security.properties" => {
                "its restrictions of TLS and certificates do not apply: remove the option"
            }
            "jdk.tls.namedGroups"
            | "jdk.tls.client.cipherSuites"
            | "jdk.tls.client.SignatureSchemes"
            | "jdk.tls.server.cipherSuites"
            | "jdk.tls.server.SignatureSchemes" => {
                "only ssl.cipher.suites and ssl.enabled.protocols restrict TLS: set them, and remove the option"
            }
            _ => return None,
        };
        Some(format!("-D{name} in {variable} would be ignored; {reason}"))
    };
    value.split_ascii_whitespace().filter_map(error).collect()
}

/// Returns true if `javax.net.ssl.trustStore` can have an effect.
pub(super) fn uses_java_trust_store(properties: &Properties) -> bool {
    let has_trust_store = properties.iter().any(|(name, value)| {
        matches!(name, "ssl.truststore.location" | "ssl.truststore.certificates") && !value.trim().is_empty()
    });
    uses_tls(properties) && !has_trust_store
}

fn uses_tls(properties: &Properties) -> bool {
    let is_set = |part: &str| {
        properties.iter().any(|(name, _)| name.contains(part))
            || properties.listener_values().any(|(name, _)| name.contains(part))
    };
    is_set("ssl.keystore.") || is_set("ssl.truststore.") || is_set("jwks.endpoint.url")
}
