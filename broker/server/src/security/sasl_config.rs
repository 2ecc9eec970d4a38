//! A listener's SASL settings: the mechanisms, the PLAIN users, and this node's own credentials.
//!
//! A node authenticates to other nodes with the `username` and `password` of its JAAS entry. The controller and inter-broker
//! listeners also accept this name and password for SCRAM while the user has no stored credential. This fallback is needed
//! because stored credentials are part of the metadata, which controllers can fetch only after they have authenticated to each
//! other. All other listeners accept stored SCRAM credentials only.
//!
//! Source: `JaasContext`, `ChannelBuilders` and `PlainServerCallbackHandler` of Apache Kafka.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use milena_client::security::jaas::{self, Module, Sections};
use milena_client::security::jwt::AccessToken;
use milena_client::security::scram::{Credential, Hash};
use milena_client::security::{Login, Mechanism, fingerprint, is_same_secret};
use milena_core::config::Properties;
use milena_core::metadata::MetadataImage;

use super::ListenerSpec;
use super::access_tokens::TokenValidator;

/// The name of the server section in a JAAS file.
const SECTION: &str = "KafkaServer";
/// The prefix of the JAAS options that define PLAIN users.
const USER_OPTION: &str = "user_";
/// The only mechanism of Apache Kafka that Milena does not support.
const UNSUPPORTED: &str = "GSSAPI";
/// Config keys for the Java callback handler classes of a mechanism.
const HANDLERS: [&str; 2] = ["sasl.server.callback.handler.class", "sasl.login.callback.handler.class"];

#[derive(Debug, Default)]
pub(crate) struct SaslConfig {
    /// The enabled mechanisms, each with its maximum session lifetime.
    mechanisms: BTreeMap<Mechanism, Option<Duration>>,
    /// Passwords by user.
    plain: BTreeMap<String, String>,
    /// The SCRAM credentials of this node. Empty on listeners that only clients use.
    own: BTreeMap<Hash, OwnCredential>,
    /// The token validator, if OAUTHBEARER is enabled.
    access_tokens: Option<TokenValidator>,
    to_others: Option<Login>,
}

/// A node's own SCRAM credential. Each reload gives it a new salt, so only `fingerprint` shows a changed password.
#[derive(Debug)]
struct OwnCredential {
    user: String,
    credential: Credential,
    fingerprint: String,
}

impl SaslConfig {
    /// Reads a listener's SASL settings from `properties` or from the sections of a JAAS file. Reuses the keys that `previous`
    /// has already fetched.
    pub(super) fn read(
        properties: &Properties,
        spec: &ListenerSpec,
        sections: &Sections,
        previous: Option<&Self>,
    ) -> anyhow::Result<Self> {
        let name = &spec.name;
        let mut sasl = Self::default();
        let enabled = properties.text_for(name, "sasl.enabled.mechanisms").unwrap_or_default();
        for enabled in enabled.split(',').map(str::trim).filter(|_| spec.is_served) {
            let mechanism = mechanism("sasl.enabled.mechanisms", enabled)?;
            let text = |key: &str| {
                mechanism_config(properties, name, mechanism, key).or_else(|| properties.text_for(name, key))
            };
            let lifetime = text("connections.max.reauth.ms").and_then(|text| text.parse().ok());
            let lifetime = lifetime.filter(|ms| *ms > 0).map(Duration::from_millis);
            sasl.mechanisms.insert(mechanism, lifetime);
            let module = module(properties, name, mechanism, sections)?;
            match mechanism {
                Mechanism::Plain => {
                    check_handlers(properties, name, mechanism)?;
                    let module = module.with_context(|| missing(name, mechanism))?;
                    let users = module.options.iter().filter_map(|(key, value)| {
                        Some((key.strip_prefix(USER_OPTION)?.to_owned(), value.clone()))
                    });
                    sasl.plain = users.collect();
                }
                Mechanism::Scram(hash) => {
                    check_handlers(properties, name, mechanism)?;
                    let option = |name: &str| module.as_ref()?.options.get(name);
                    if (spec.is_outbound || spec.is_controller)
                        && let (Some(user), Some(password)) = (option("username"), option("password"))
                    {
                        let own = OwnCredential {
                            user: user.clone(),
                            credential: hash.new_credential(password),
                            fingerprint: fingerprint(password.as_bytes()),
                        };
                        sasl.own.insert(hash, own);
                    }
                }
                Mechanism::OAuthBearer => {
                    let previous = previous.and_then(|previous| previous.access_tokens.as_ref());
                    sasl.access_tokens = Some(TokenValidator::read(&text, module, previous)?);
                }
            }
        }
        if spec.is_outbound {
            sasl.to_others = Some(sasl.outbound_credentials(properties, spec, sections)?);
        }
        Ok(sasl)
    }

    fn outbound_credentials(
        &self,
        properties: &Properties,
        spec: &ListenerSpec,
        sections: &Sections,
    ) -> anyhow::Result<Login> {
        let name = &spec.name;
        let key = if spec.is_controller {
            "sasl.mechanism.controller.protocol"
        } else {
            "sasl.mechanism.inter.broker.protocol"
        };
        let mechanism = mechanism(key, properties.text_for(name, key).unwrap_or_default())?;
        ensure!(
            mechanism != Mechanism::OAuthBearer,
            "{key}=OAUTHBEARER is not supported: nodes must authenticate to each other with PLAIN or SCRAM"
        );
        ensure!(
            !spec.is_served || self.mechanisms.contains_key(&mechanism),
            "{key}={} must be in sasl.enabled.mechanisms, or other nodes will reject this node",
            mechanism.name()
        );
        let module = module(properties, name, mechanism, sections)?;
        // In Java, all modules of a section add their credentials to one login, whichever mechanism it uses.
        let uses_file = mechanism_config(properties, name, mechanism, "sasl.jaas.config").is_none();
        let others = section(name, sections).iter().filter(|_| uses_file);
        let login = module.iter().chain(others).find_map(|module| Login::of_module(mechanism, module));
        login.with_context(|| {
            let set = missing(name, mechanism);
            format!("{set}, with the username and password that this node uses to authenticate")
        })
    }

    /// Returns the credentials with which this node authenticates to other nodes.
    pub(super) fn to_others(&self) -> Option<Login> {
        self.to_others.clone()
    }

    /// Returns the enabled mechanisms.
    pub(crate) fn mechanisms(&self) -> impl Iterator<Item = Mechanism> {
        self.mechanisms.keys().copied()
    }

    /// Returns the maximum session lifetime for a mechanism, if it is limited.
    pub(crate) fn lifetime(&self, mechanism: Mechanism) -> Option<Duration> {
        self.mechanisms.get(&mechanism).copied().flatten()
    }

    /// Returns true if `password` is correct for the PLAIN user.
    pub(crate) fn verify_plain(&self, user: &str, password: &str) -> bool {
        self.plain.get(user).is_some_and(|known| is_same_secret(known, password))
    }

    /// Returns a value that changes with the password that `mechanism` accepts for `user`, or `None` if it accepts none.
    pub(crate) fn password_fingerprint(
        &self,
        user: &str,
        mechanism: Mechanism,
        image: &MetadataImage,
    ) -> Option<String> {
        let stored = |hash: Hash| image.credential(user, hash as i8);
        match mechanism {
            Mechanism::Plain => self.plain.get(user).map(|password| fingerprint(password.as_bytes())),
            Mechanism::Scram(hash) if stored(Hash::Sha256).or(stored(Hash::Sha512)).is_some() => {
                stored(hash).map(|record| fingerprint(&record.stored_key))
            }
            Mechanism::Scram(hash) => {
                self.own.get(&hash).filter(|own| own.user == user).map(|own| own.fingerprint.clone())
            }
            Mechanism::OAuthBearer => None,
        }
    }

    /// Starts a refresh of the signing keys for access tokens if one is due.
    pub(super) fn refresh_keys_if_due(&self) {
        if let Some(validator) = &self.access_tokens {
            validator.refresh_if_due();
        }
    }

    /// Returns the validator for access tokens, if OAUTHBEARER is enabled.
    pub(super) fn access_tokens(&self) -> Option<&TokenValidator> {
        self.access_tokens.as_ref()
    }

    /// Validates an access token. Returns its user and expiry time if this listener accepts it.
    pub(crate) fn check_token(&self, token: &str) -> Option<AccessToken> {
        self.access_tokens()?.check(token).ok()
    }

    /// Waits until the key that signed the access token in `message` is available, or the lookup has ended. Returns true if the
    /// message can be validated.
    pub(crate) async fn await_key(&self, message: &[u8]) -> bool {
        match &self.access_tokens {
            Some(validator) => validator.await_key(message).await,
            None => true,
        }
    }

    /// Returns this node's own SCRAM credential if its user name is `user`.
    pub(super) fn own(&self, user: &str, hash: Hash) -> Option<Credential> {
        self.own.get(&hash).filter(|own| own.user == user).map(|own| own.credential.clone())
    }
}

fn mechanism(key: &str, name: &str) -> anyhow::Result<Mechanism> {
    let known = Mechanism::ALL.map(Mechanism::name).join(", ");
    match Mechanism::from_name(name.trim()) {
        Some(mechanism) => Ok(mechanism),
        None if name.trim() == UNSUPPORTED => bail!("{key}={name} is not supported: use one of {known}"),
        None => bail!("{key}: {name} is not one of {known}"),
    }
}

/// Rejects callback handler classes for a mechanism that does not support them.
fn check_handlers(properties: &Properties, listener: &str, mechanism: Mechanism) -> anyhow::Result<()> {
    for key in HANDLERS {
        if let Some(class) = mechanism_config(properties, listener, mechanism, key) {
            bail!("{key}={class} is not supported for {}: remove this line", mechanism.name());
        }
    }
    Ok(())
}

fn missing(listener: &str, mechanism: Mechanism) -> String {
    let (listener, mechanism) = (listener.to_lowercase(), mechanism.name().to_lowercase());
    format!("set listener.name.{listener}.{mechanism}.sasl.jaas.config")
}

fn mechanism_config<'a>(
    properties: &'a Properties,
    listener: &str,
    mechanism: Mechanism,
    key: &str,
) -> Option<&'a str> {
    properties.listener_value(listener, &format!("{}.{key}", mechanism.name().to_lowercase()))
}

/// Returns a mechanism's JAAS entry from its `sasl.jaas.config` key, or otherwise from the JAAS file. The modules of a
/// section that have the same class are merged, and the first value of each option is used.
fn module(
    properties: &Properties,
    listener: &str,
    mechanism: Mechanism,
    sections: &Sections,
) -> anyhow::Result<Option<Module>> {
    if let Some(text) = mechanism_config(properties, listener, mechanism, "sasl.jaas.config") {
        let module = jaas::module(text);
        let module = module.with_context(|| missing(listener, mechanism).replacen("set ", "", 1))?;
        let (class, expected) = (&module.class, mechanism.login_module());
        ensure!(
            class == expected,
            "{}: the login module must be {expected}, not {class}",
            missing(listener, mechanism).replacen("set ", "", 1)
        );
        return Ok(Some(module));
    }
    let modules =
        section(listener, sections).iter().filter(|module| module.class == mechanism.login_module());
    Ok(modules.cloned().reduce(|earlier, mut later| {
        later.options.extend(earlier.options);
        later
    }))
}

/// Returns a listener's modules in the JAAS file. Java treats an empty section as a missing one.
fn section<'a>(listener: &str, sections: &'a Sections) -> &'a [Module] {
    let names = [format!("{}.{SECTION}", listener.to_lowercase()), SECTION.to_owned()];
    let modules = names.iter().filter_map(|name| sections.get(name)).find(|modules| !modules.is_empty());
    modules.map(Vec::as_slice).unwrap_or_default()
}
