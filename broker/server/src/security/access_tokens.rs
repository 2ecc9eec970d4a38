//! Configures which access tokens a listener accepts for OAUTHBEARER authentication.
//!
//! Apache Kafka accepts unsigned tokens unless another validator class is configured. Milena accepts them only if they are
//! enabled explicitly with the unsecured validator class. If no JWKS endpoint is set, the unsecured login class or its options
//! also enable them.
//!
//! Without an expected issuer or audience, Kafka starts only if `sasl.oauthbearer.allow.unverified.*` permits it. Milena has the
//! same rule for the issuer. Without an expected audience, it starts and accepts only tokens without an audience.
//!
//! Source: `OAuthBearerValidatorCallbackHandler`, `DefaultJwtValidator` and `OAuthBearerUnsecuredValidatorCallbackHandler` of
//! Apache Kafka.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use milena_client::security::bearer::Presented;
use milena_client::security::jaas::Module;
use milena_client::security::jwt::{AccessToken, Invalid, TokenRules};
use milena_core::config::unsupported::{UNSIGNED_LOGIN, UNSIGNED_VALIDATOR};

use super::provider::{ProviderKeys, Source};

/// The prefix of the JAAS options for unsigned tokens.
const UNSIGNED_OPTION: &str = "unsecured";

/// Validates the access tokens of a listener.
#[derive(Debug)]
pub(super) enum TokenValidator {
    Signed { rules: TokenRules, keys: Arc<ProviderKeys>, ignores_audience: bool },
    Unsigned(TokenRules),
}

impl TokenValidator {
    /// Reads a listener's token settings. Reuses the provider keys of `previous` if their source is unchanged.
    pub(super) fn read<'a>(
        text: &dyn Fn(&str) -> Option<&'a str>,
        module: Option<Module>,
        previous: Option<&Self>,
    ) -> anyhow::Result<Self> {
        let checks_unsigned =
            text("sasl.server.callback.handler.class").map(|class| class == UNSIGNED_VALIDATOR);
        let makes_unsigned = text("sasl.login.callback.handler.class") == Some(UNSIGNED_LOGIN);
        let has_options = module
            .as_ref()
            .is_some_and(|module| module.options.keys().any(|name| name.starts_with(UNSIGNED_OPTION)));
        let url = text("sasl.oauthbearer.jwks.endpoint.url").filter(|url| !url.is_empty());
        match (checks_unsigned, url) {
            (Some(true), _) => unsigned(module.as_ref()),
            (None, None) if makes_unsigned || has_options => unsigned(module.as_ref()),
            (_, None) => bail!(
                "set sasl.oauthbearer.jwks.endpoint.url to the location of the signing keys for access tokens"
            ),
            (_, Some(url)) => signed(text, url, module, previous),
        }
    }

    /// Starts a refresh of the provider's keys if one is due.
    pub(super) fn refresh_if_due(&self) {
        if let Self::Signed { keys, .. } = self {
            keys.refresh_if_due();
        }
    }

    /// Waits until the key that signed the token in `message` is available, or the lookup has ended. Returns true if tokens can
    /// be validated.
    pub(super) async fn await_key(&self, message: &[u8]) -> bool {
        match (self, Presented::parse(message)) {
            (Self::Signed { keys, .. }, Some(presented)) => keys.await_key_of(&presented.token).await,
            _ => true,
        }
    }

    pub(super) fn check(&self, token: &str) -> Result<AccessToken, Invalid> {
        match self {
            Self::Signed { rules, keys, ignores_audience: true } => {
                rules.check_ignoring_audience(token, &keys.current())
            }
            Self::Signed { rules, keys, .. } => rules.check(token, &keys.current()),
            Self::Unsigned(rules) => rules.check_unsigned(token),
        }
    }
}

fn signed<'a>(
    text: &dyn Fn(&str) -> Option<&'a str>,
    url: &str,
    module: Option<Module>,
    previous: Option<&TokenValidator>,
) -> anyhow::Result<TokenValidator> {
    // These keys have defaults and are validated as integers. A negative value counts as zero.
    let number = |name: &str| text(name).and_then(|text| text.parse().ok()).unwrap_or_default();
    let source = Source {
        url: url.to_owned(),
        module,
        refresh: Duration::from_millis(number("sasl.oauthbearer.jwks.endpoint.refresh.ms")),
        backoff: Duration::from_millis(number("sasl.oauthbearer.jwks.endpoint.retry.backoff.ms")),
        backoff_max: Duration::from_millis(number("sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms")),
    };
    ensure!(!source.refresh.is_zero(), "sasl.oauthbearer.jwks.endpoint.refresh.ms must be at least 1");
    let keys = match previous {
        Some(TokenValidator::Signed { keys, .. }) if *keys.source() == source => keys.clone(),
        _ => Arc::new(ProviderKeys::load(source)?),
    };
    let claim = |name: &str| {
        let claim = text(name).filter(|claim| !claim.is_empty());
        claim.map(str::to_owned).with_context(|| format!("{name} must not be empty"))
    };
    let audiences = text("sasl.oauthbearer.expected.audience").unwrap_or_default().split(',');
    let issuer = text("sasl.oauthbearer.expected.issuer").filter(|issuer| !issuer.is_empty());
    let rules = TokenRules {
        audiences: audiences.map(str::trim).filter(|it| !it.is_empty()).map(str::to_owned).collect(),
        issuer: issuer.map(str::to_owned),
        clock_skew: Duration::from_secs(number("sasl.oauthbearer.clock.skew.seconds")),
        user_claim: claim("sasl.oauthbearer.sub.claim.name")?,
        scope_claim: claim("sasl.oauthbearer.scope.claim.name")?,
        scopes: Vec::new(),
    };
    let is_true = |name: &str| text(name).is_some_and(|value| value.trim().eq_ignore_ascii_case("true"));
    let ignores_audience =
        rules.audiences.is_empty() && is_true("sasl.oauthbearer.allow.unverified.audience");
    ensure!(
        issuer.is_some() || is_true("sasl.oauthbearer.allow.unverified.issuer"),
        "set sasl.oauthbearer.expected.issuer to the issuer of your access tokens. To accept tokens of any issuer, set \
         sasl.oauthbearer.allow.unverified.issuer=true"
    );
    if previous.is_none() && rules.audiences.is_empty() && !ignores_audience {
        tracing::warn!(
            "sasl.oauthbearer.expected.audience is not set; accepting only tokens without an audience"
        );
    }
    Ok(TokenValidator::Signed { rules, keys, ignores_audience })
}

fn unsigned(module: Option<&Module>) -> anyhow::Result<TokenValidator> {
    let option = |name: &str| {
        let value = module?.options.get(&format!("{UNSIGNED_OPTION}Validator{name}"))?.trim();
        (!value.is_empty()).then_some(value)
    };
    let skew = option("AllowableClockSkewMs").map(str::parse).transpose();
    let skew = skew.context("unsecuredValidatorAllowableClockSkewMs is not a number of milliseconds")?;
    let scopes = option("RequiredScope").unwrap_or_default().split(' ');
    Ok(TokenValidator::Unsigned(TokenRules {
        audiences: Vec::new(),
        issuer: None,
        clock_skew: Duration::from_millis(skew.unwrap_or_default()),
        user_claim: option("PrincipalClaimName").unwrap_or("sub").to_owned(),
        scope_claim: option("ScopeClaimName").unwrap_or("scope").to_owned(),
        scopes: scopes.filter(|scope| !scope.is_empty()).map(str::to_owned).collect(),
    }))
}
