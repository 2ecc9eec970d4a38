//! What a listener is configured with for logins: mechanisms, users of PLAIN, and the login of this node itself.
//!
//! A node authenticates to other nodes with the `username` and `password` of its JAAS entry. The controller and inter-broker
//! listeners also accept these for SCRAM while the user has no stored credential, because stored credentials are metadata, which
//! controllers must fetch from each other first. All other listeners accept stored SCRAM credentials only.
//!
//! Source: `JaasContext`, `ChannelBuilders` and `PlainServerCallbackHandler` of Apache Kafka.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use milena_client::security::jaas::{self, Module, Sections};
use milena_client::security::jwt::AccessToken;
use milena_client::security::scram::{Credential, Hash};
use milena_client::security::{Login, Mechanism, is_same_secret};
use milena_core::config::Properties;

use super::Wanted;
use super::access_tokens::Accepted;

/// The section of a file with the logins of a server.
const SECTION: &str = "KafkaServer";
/// How the options begin that hold the users of PLAIN.
const USER_OPTION: &str = "user_";
/// The mechanism that Apache Kafka has, and that is not built.
const UNBUILT: &str = "GSSAPI";
/// Keys that name the Java classes of a mechanism.
const HANDLERS: [&str; 2] = ["sasl.server.callback.handler.class", "sasl.login.callback.handler.class"];

#[derive(Debug, Default)]
pub(crate) struct Logins {
    /// Those that clients may choose, with the time for which a login holds.
    mechanisms: BTreeMap<Mechanism, Option<Duration>>,
    /// Passwords by user.
    plain: BTreeMap<String, String>,
    /// The SCRAM credentials of this node. Empty on listeners that only clients use.
    own: Vec<(String, Hash, Credential)>,
    /// Where OAUTHBEARER may be chosen.
    access_tokens: Option<Accepted>,
    to_others: Option<Login>,
}

impl Logins {
    /// Reads what `properties`, or the sections of a file, say of a listener. What was fetched for `former` stays.
    pub(super) fn read(
        properties: &Properties,
        wanted: &Wanted,
        sections: &Sections,
        former: Option<&Self>,
    ) -> anyhow::Result<Self> {
        let name = &wanted.name;
        let mut logins = Self::default();
        let enabled = properties.text_for(name, "sasl.enabled.mechanisms").unwrap_or_default();
        for enabled in enabled.split(',').map(str::trim).filter(|_| wanted.is_served) {
            let mechanism = mechanism("sasl.enabled.mechanisms", enabled)?;
            let text = |key: &str| {
                of_mechanism(properties, name, mechanism, key).or_else(|| properties.text_for(name, key))
            };
            let lifetime = text("connections.max.reauth.ms").and_then(|text| text.parse().ok());
            let lifetime = lifetime.filter(|ms| *ms > 0).map(Duration::from_millis);
            logins.mechanisms.insert(mechanism, lifetime);
            let module = module(properties, name, mechanism, sections)?;
            match mechanism {
                Mechanism::Plain => {
                    check_handlers(properties, name, mechanism)?;
                    let module = module.with_context(|| missing(name, mechanism))?;
                    let users = module.options.iter().filter_map(|(key, value)| {
                        Some((key.strip_prefix(USER_OPTION)?.to_owned(), value.clone()))
                    });
                    logins.plain = users.collect();
                }
                Mechanism::Scram(hash) => {
                    check_handlers(properties, name, mechanism)?;
                    let option = |name: &str| module.as_ref()?.options.get(name);
                    if (wanted.is_dialled || wanted.is_of_controllers)
                        && let (Some(user), Some(password)) = (option("username"), option("password"))
                    {
                        logins.own.push((user.clone(), hash, hash.new_credential(password)));
                    }
                }
                Mechanism::OAuthBearer => {
                    let former = former.and_then(|former| former.access_tokens.as_ref());
                    logins.access_tokens = Some(Accepted::read(&text, module, former)?);
                }
            }
        }
        if wanted.is_dialled {
            logins.to_others = Some(logins.login_to_others(properties, wanted, sections)?);
        }
        Ok(logins)
    }

    fn login_to_others(
        &self,
        properties: &Properties,
        wanted: &Wanted,
        sections: &Sections,
    ) -> anyhow::Result<Login> {
        let name = &wanted.name;
        let key = if wanted.is_of_controllers {
            "sasl.mechanism.controller.protocol"
        } else {
            "sasl.mechanism.inter.broker.protocol"
        };
        let mechanism = mechanism(key, properties.text_for(name, key).unwrap_or_default())?;
        ensure!(
            mechanism != Mechanism::OAuthBearer,
            "{key}=OAUTHBEARER is not built: nodes log in at each other by PLAIN or SCRAM"
        );
        ensure!(
            !wanted.is_served || self.mechanisms.contains_key(&mechanism),
            "{key}={} is not among sasl.enabled.mechanisms, by which other nodes accept this one",
            mechanism.name()
        );
        let module = module(properties, name, mechanism, sections)?;
        let login = module.and_then(|module| Login::of_module(mechanism, &module));
        login.with_context(|| {
            let set = missing(name, mechanism);
            format!("{set}, with the username and password by which this node logs in")
        })
    }

    /// The login of this node.
    pub(super) fn to_others(&self) -> Option<Login> {
        self.to_others.clone()
    }

    /// The names of what clients may choose.
    pub(crate) fn mechanisms(&self) -> impl Iterator<Item = Mechanism> {
        self.mechanisms.keys().copied()
    }

    /// For how long a login holds.
    pub(crate) fn lifetime(&self, mechanism: Mechanism) -> Option<Duration> {
        self.mechanisms.get(&mechanism).copied().flatten()
    }

    /// Whether a user of PLAIN has this password.
    pub(super) fn has(&self, user: &str, password: &str) -> bool {
        self.plain.get(user).is_some_and(|known| is_same_secret(known, password))
    }

    /// Begins to read the keys that sign access tokens if it is time for that.
    pub(super) fn tend(&self) {
        if let Some(accepted) = &self.access_tokens {
            accepted.tend();
        }
    }

    /// Which access tokens are accepted.
    pub(super) fn access_tokens(&self) -> Option<&Accepted> {
        self.access_tokens.as_ref()
    }

    /// The user and the end of an access token that this listener accepts.
    pub(crate) fn check_token(&self, token: &str) -> Option<AccessToken> {
        self.access_tokens()?.check(token).ok()
    }

    /// Resolves once the key is there that signed the access token in a message, or nobody looks for it any more. Whether the
    /// message can be judged.
    pub(crate) async fn await_key(&self, message: &[u8]) -> bool {
        match &self.access_tokens {
            Some(accepted) => accepted.await_key(message).await,
            None => true,
        }
    }

    /// The credential of this node itself, if it is called `user`.
    pub(super) fn own(&self, user: &str, hash: Hash) -> Option<Credential> {
        let mut own = self.own.iter().filter(|(name, of, _)| name == user && *of == hash);
        own.next().map(|(_, _, credential)| credential.clone())
    }
}

fn mechanism(key: &str, name: &str) -> anyhow::Result<Mechanism> {
    let known = Mechanism::ALL.map(Mechanism::name).join(", ");
    match Mechanism::from_name(name.trim()) {
        Some(mechanism) => Ok(mechanism),
        None if name.trim() == UNBUILT => bail!("{key}={name} is not built: choose among {known}"),
        None => bail!("{key}: {name} is not one of {known}"),
    }
}

/// Refuses classes for a mechanism that has none.
fn check_handlers(properties: &Properties, listener: &str, mechanism: Mechanism) -> anyhow::Result<()> {
    for key in HANDLERS {
        if let Some(class) = of_mechanism(properties, listener, mechanism, key) {
            bail!("{key}={class} is not built for {}: remove this line", mechanism.name());
        }
    }
    Ok(())
}

fn missing(listener: &str, mechanism: Mechanism) -> String {
    let (listener, mechanism) = (listener.to_lowercase(), mechanism.name().to_lowercase());
    format!("set listener.name.{listener}.{mechanism}.sasl.jaas.config")
}

fn of_mechanism<'a>(
    properties: &'a Properties,
    listener: &str,
    mechanism: Mechanism,
    key: &str,
) -> Option<&'a str> {
    properties.of_listener(listener, &format!("{}.{key}", mechanism.name().to_lowercase()))
}

/// The entry of a mechanism: its own key, else the sections of the file.
fn module(
    properties: &Properties,
    listener: &str,
    mechanism: Mechanism,
    sections: &Sections,
) -> anyhow::Result<Option<Module>> {
    if let Some(text) = of_mechanism(properties, listener, mechanism, "sasl.jaas.config") {
        let module = jaas::module(text).map_err(anyhow::Error::msg);
        let module = module.with_context(|| missing(listener, mechanism).replacen("set ", "", 1))?;
        let (class, expected) = (&module.class, mechanism.login_module());
        ensure!(
            class == expected,
            "{}: {class} is not {expected}",
            missing(listener, mechanism).replacen("set ", "", 1)
        );
        return Ok(Some(module));
    }
    let names = [format!("{}.{SECTION}", listener.to_lowercase()), SECTION.to_owned()];
    let modules = names.iter().find_map(|name| sections.get(name));
    let found = modules.into_iter().flatten().find(|module| module.class == mechanism.login_module());
    Ok(found.cloned())
}
