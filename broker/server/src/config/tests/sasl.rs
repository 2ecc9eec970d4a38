//! Tests for listeners whose SASL configuration is unsupported or incomplete.

use super::load;

const BASE: [&str; 7] = [
    "listeners=PLAINTEXT://localhost:9092,LOGIN://localhost:9094,CONTROLLER://localhost:9093",
    "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,LOGIN:SASL_PLAINTEXT",
    "controller.listener.names=CONTROLLER",
    "controller.quorum.bootstrap.servers=localhost:9093",
    "process.roles=broker,controller",
    "sasl.enabled.mechanisms=OAUTHBEARER",
    "sasl.oauthbearer.expected.issuer=provider",
];
const KEYS: &str = "sasl.oauthbearer.jwks.endpoint.url=http://localhost:1/keys";
const HANDLER: &str = "listener.name.login.oauthbearer.sasl.server.callback.handler.class";
const PACKAGE: &str = "org.apache.kafka.common.security.oauthbearer";

/// Loads the security configuration of the listeners. Returns the error message if it is invalid.
fn load_security(lines: &[&str]) -> Result<(), String> {
    let lines: Vec<&str> = BASE.iter().chain(&["node.id=1"]).chain(lines).copied().collect();
    let mut config = load(&lines, &[]).map_err(|error| format!("{error:#}"))?;
    config.load_security().map_err(|error| format!("{error:#}"))
}

#[test]
fn access_tokens_need_keys_unless_unsigned_tokens_are_enabled() {
    let jaas = |option: &str| {
        let key = "listener.name.login.oauthbearer.sasl.jaas.config";
        format!("{key}={PACKAGE}.OAuthBearerLoginModule required {option};")
    };
    let class = |name: &str| format!("{HANDLER}={PACKAGE}.{name}");
    let unsigned = "internals.unsecured.OAuthBearerUnsecuredValidatorCallbackHandler";
    for (lines, expected) in [
        (vec![KEYS.to_owned()], ""),
        (vec![KEYS.to_owned(), class("OAuthBearerValidatorCallbackHandler")], ""),
        (vec![KEYS.to_owned(), class("secured.OAuthBearerValidatorCallbackHandler")], ""),
        (vec![class(unsigned)], ""),
        (vec![jaas("unsecuredLoginStringClaim_sub=\"admin\"")], ""),
        (vec![], "set sasl.oauthbearer.jwks.endpoint.url"),
        (vec![jaas("")], "set sasl.oauthbearer.jwks.endpoint.url"),
        (vec![class("OAuthBearerValidatorCallbackHandler")], "set sasl.oauthbearer.jwks.endpoint.url"),
        (
            vec![KEYS.to_owned(), format!("{HANDLER}=com.example.Handler")],
            "com.example.Handler is not one of",
        ),
        (
            vec![
                KEYS.to_owned(),
                format!("sasl.oauthbearer.jwt.validator.class={PACKAGE}.ClientJwtValidator"),
            ],
            "ClientJwtValidator is not one of",
        ),
        (vec!["sasl.oauthbearer.jwks.endpoint.url=file:///none".to_owned()], "/none: No such file"),
        (vec!["sasl.oauthbearer.jwks.endpoint.url=ftp://a/b".to_owned()], "not an http, https or file URL"),
        (vec![KEYS.to_owned(), "sasl.oauthbearer.sub.claim.name=".to_owned()], "must not be empty"),
    ] {
        let error =
            load_security(&lines.iter().map(String::as_str).collect::<Vec<_>>()).err().unwrap_or_default();
        assert!(error.contains(expected) && error.is_empty() == expected.is_empty(), "{lines:?}: {error}");
    }
}

#[test]
fn nodes_and_other_mechanisms_have_no_access_tokens() {
    let among_nodes =
        ["inter.broker.listener.name=LOGIN", "sasl.mechanism.inter.broker.protocol=OAUTHBEARER", KEYS];
    let error = load_security(&among_nodes).unwrap_err();
    assert!(error.contains("nodes must authenticate to each other with PLAIN or SCRAM"), "{error}");
    let scram = "sasl.enabled.mechanisms=SCRAM-SHA-256";
    load_security(&[scram]).unwrap();
    let class = format!("{PACKAGE}.OAuthBearerValidatorCallbackHandler");
    let class = format!("listener.name.login.scram-sha-256.sasl.server.callback.handler.class={class}");
    let error = load_security(&[scram, &class]).unwrap_err();
    assert!(error.contains("is not supported for SCRAM-SHA-256"), "{error}");
    assert!(
        load_security(&["sasl.enabled.mechanisms=GSSAPI"]).unwrap_err().contains("GSSAPI is not supported")
    );
}
