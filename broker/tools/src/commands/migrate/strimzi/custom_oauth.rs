//! Rewrites the OAuth of a listener in v1, which has the type `custom` and a JAAS entry, to the type `oauth` of v1beta2.
//!
//! Source: the options of Strimzi Kafka OAuth. Their names are those of the fields, with dots in place of capital letters.

use milena_client::security::jaas;
use serde_json::{Map, Value, json};

const VALIDATOR: &str = "io.strimzi.kafka.oauth.server.JaasServerOauthValidatorCallbackHandler";
const PRINCIPAL_BUILDER: (&str, &str) =
    ("principal.builder.class", "io.strimzi.kafka.oauth.server.OAuthKafkaPrincipalBuilder");

/// Rewrites the listeners of a Kafka resource. Other `custom` authentication stays as it is.
pub(super) fn rewrite(resource: &mut Value) {
    let Some(kafka) = resource.pointer_mut("/spec/kafka") else { return };
    let (template, mut has_oauth) = (kafka["template"].clone(), false);
    for listener in kafka.get_mut("listeners").and_then(Value::as_array_mut).into_iter().flatten() {
        if let Some(fields) = oauth(&listener["authentication"], &template) {
            (listener["authentication"], has_oauth) = (fields.into(), true);
        }
    }
    if let Some(config) = kafka.get_mut("config").and_then(Value::as_object_mut).filter(|_| has_oauth) {
        config.retain(|key, value| (key.as_str(), value.as_str().unwrap_or_default()) != PRINCIPAL_BUILDER);
    }
}

/// A setting that is not converted keeps its name, and is reported later.
fn oauth(custom: &Value, template: &Value) -> Option<Map<String, Value>> {
    let mut fields = custom.as_object()?.clone();
    let mut config = fields.remove("listenerConfig")?.as_object()?.clone();
    let is_oauth = fields.remove("sasl")? == true
        && fields.insert("type".to_owned(), json!("oauth"))? == "custom"
        && config.remove("sasl.enabled.mechanisms")?.as_str()?.eq_ignore_ascii_case("OAUTHBEARER")
        && config.remove("oauthbearer.sasl.server.callback.handler.class")? == VALIDATOR;
    let entry = config.remove("oauthbearer.sasl.jaas.config").filter(|_| is_oauth)?;
    // The value of a config provider is unknown here.
    let entry = entry.as_str().filter(|it| !it.contains("${"))?;
    let mut options = jaas::module(&entry.replace("\\\n", "\n")).ok()?.options;
    // Kafka needs this option only to start.
    options.remove("unsecuredLoginStringClaim_sub");
    if options.get("oauth.ssl.truststore.type").is_some_and(|it| it == "PEM")
        && let Some(file) =
            options.get("oauth.ssl.truststore.location").and_then(|it| secret_file(it, template))
    {
        options.retain(|name, _| {
            !["oauth.ssl.truststore.type", "oauth.ssl.truststore.location"].contains(&name.as_str())
        });
        fields.insert("tlsTrustedCertificates".to_owned(), json!([file]));
    }
    for (name, value) in options {
        let mut words =
            name.trim_start_matches("oauth.").split('.').map(|it| it.replace("username", "userName"));
        let capitalised = |word: String| {
            word.get(..1).unwrap_or_default().to_uppercase() + word.get(1..).unwrap_or_default()
        };
        let field = words.next().into_iter().chain(words.map(capitalised)).collect();
        fields.insert(field, value.parse::<bool>().map_or(json!(value), Value::from));
    }
    for (key, value) in config {
        let ms = value.as_u64().or_else(|| value.as_str()?.parse().ok());
        match ms.filter(|_| key.trim_start_matches("oauthbearer.") == "connections.max.reauth.ms") {
            Some(ms) => {
                _ = fields.insert("maxSecondsWithoutReauthentication".to_owned(), json!(ms.div_ceil(1000)))
            }
            None if (key.as_str(), value.as_str().unwrap_or_default()) == PRINCIPAL_BUILDER => {}
            None => _ = fields.insert(key, value),
        }
    }
    Some(fields)
}

/// Finds the Secret and its key for a path in the broker's container.
fn secret_file(path: &str, template: &Value) -> Option<Value> {
    let (directory, file) = path.rsplit_once('/')?;
    let mount = template["kafkaContainer"]["volumeMounts"]
        .as_array()?
        .iter()
        .find(|it| it["mountPath"] == directory)?;
    let volume = template["pod"]["volumes"].as_array()?.iter().find(|it| it["name"] == mount["name"])?;
    let name = volume["secret"]["secretName"].as_str().filter(|_| volume["secret"]["items"].is_null())?;
    Some(json!({"secretName": name, "certificate": file}))
}
