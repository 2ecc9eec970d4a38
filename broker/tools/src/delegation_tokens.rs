//! `kafka-delegation-tokens`: creates, renews, expires and describes delegation tokens.

use std::io::Write as _;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytestring::ByteString;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use milena_client::{ClientError, Refused};
use milena_protocol::messages::create_delegation_token::CreatableRenewers;
use milena_protocol::messages::describe_delegation_token::{
    DescribeDelegationTokenOwner, DescribedDelegationToken, DescribedDelegationTokenRenewer,
};
use milena_protocol::messages::{
    CreateDelegationTokenRequest, DescribeDelegationTokenRequest, ExpireDelegationTokenRequest,
    RenewDelegationTokenRequest,
};

use crate::connect::Cluster;
use crate::failure::Failure;
use crate::options::{self, Options, Spec, Takes};
use crate::{Out, java};

const ABOUT: &str = "Create, renew, expire or describe delegation tokens.";
const SPECS: &[Spec] = &[
    options::CLUSTER[0],
    options::CLUSTER[1],
    ("create", Takes::Nothing, "create a token"),
    ("renew", Takes::Nothing, "renew a token"),
    ("expire", Takes::Nothing, "expire a token"),
    ("describe", Takes::Nothing, "show tokens with their secrets"),
    ("owner-principal", Takes::Values, "owner of the token: User:alice"),
    ("renewer-principal", Takes::Values, "another principal that may renew the token"),
    (
        "max-life-time-period",
        Takes::Value,
        "maximum lifetime in milliseconds, including renewals; -1 for the broker's limit",
    ),
    ("renew-time-period", Takes::Value, "milliseconds until the token expires; -1 for the broker's default"),
    ("expiry-time-period", Takes::Value, "milliseconds until the token expires; -1 for immediately"),
    ("hmac", Takes::Value, "the secret of the token"),
];

/// A principal type and name, such as `User` and `alice`.
type Principal = (ByteString, ByteString);

pub(crate) async fn run(arguments: Vec<String>, out: &mut Out) -> Result<(), Failure> {
    let options = Options::parse(arguments, ABOUT, SPECS)?;
    let action = options.one_of(&["create", "renew", "expire", "describe"])?;
    options.required("bootstrap-server")?;
    options.required("command-config")?;
    check(&options)?;
    let cluster = Cluster::from_options(&options, "kafka-delegation-tokens")?;
    match action {
        "create" => create(&options, &cluster, out).await,
        "renew" => renew(&options, &cluster, out).await,
        "expire" => expire(&options, &cluster, out).await,
        _ => describe(&options, &cluster, out).await,
    }
}

/// Validates the combination of options.
fn check(options: &Options) -> Result<(), Failure> {
    let (renewal, expiry, lifetime) = ("renew-time-period", "expiry-time-period", "max-life-time-period");
    let rules: [(&str, &[&str], &[&'static str]); 4] = [
        ("create", &[lifetime], &["hmac", renewal, expiry]),
        ("renew", &["hmac", renewal], &["renewer-principal", lifetime, expiry, "owner-principal"]),
        ("expire", &["hmac", expiry], &[lifetime, renewal, "owner-principal"]),
        ("describe", &[], &[renewal, lifetime, "hmac", expiry]),
    ];
    for (action, needed, excluded) in rules.iter().filter(|(action, ..)| options.has(action)) {
        needed.iter().try_for_each(|name| options.required(name).map(drop))?;
        options.exclude(action, excluded)?;
    }
    Ok(())
}

async fn create(options: &Options, cluster: &Cluster, out: &mut Out) -> Result<(), Failure> {
    let (owners, renewers) =
        (principals(options, "owner-principal")?, principals(options, "renewer-principal")?);
    let lifetime_ms = number(options, "max-life-time-period")?;
    let formatted = format_list(renewers.iter().cloned());
    writeln!(
        out,
        "Calling create token operation with renewers :{formatted} , max-life-time-period :{lifetime_ms}"
    )?;
    let (owner_principal_type, owner_principal_name) = owners.into_iter().next().unzip();
    let request_renewers = renewers.iter().cloned();
    let request_renewers = request_renewers
        .map(|(principal_type, principal_name)| CreatableRenewers { principal_type, principal_name });
    let request = CreateDelegationTokenRequest {
        owner_principal_type,
        owner_principal_name,
        renewers: request_renewers.collect(),
        max_lifetime_ms: lifetime_ms,
    };
    let response = cluster.admin.connection().await.map_err(exception)?.send(&request).await;
    let response = response.map_err(exception)?;
    Refused::check(response.error_code, None).map_err(exception)?;
    writeln!(out, "Created delegation token with tokenId : {}", response.token_id)?;
    let renewers = renewers.into_iter().map(|(principal_type, principal_name)| {
        DescribedDelegationTokenRenewer { principal_type, principal_name }
    });
    let token = DescribedDelegationToken {
        principal_type: response.principal_type,
        principal_name: response.principal_name,
        token_requester_principal_type: response.token_requester_principal_type,
        token_requester_principal_name: response.token_requester_principal_name,
        issue_timestamp: response.issue_timestamp_ms,
        expiry_timestamp: response.expiry_timestamp_ms,
        max_timestamp: response.max_timestamp_ms,
        token_id: response.token_id,
        hmac: response.hmac,
        renewers: renewers.collect(),
    };
    print(&[token], out)
}

async fn renew(options: &Options, cluster: &Cluster, out: &mut Out) -> Result<(), Failure> {
    let (text, hmac) = secret(options)?;
    let renew_period_ms = number(options, "renew-time-period")?;
    writeln!(out, "Calling renew token operation with hmac :{text} , renew-time-period :{renew_period_ms}")?;
    let request = RenewDelegationTokenRequest { hmac, renew_period_ms };
    let response = cluster.retry(async || cluster.admin.connection().await?.send(&request).await).await;
    let response = response.map_err(exception)?;
    Refused::check(response.error_code, None).map_err(exception)?;
    write!(out, "Completed renew operation. New expiry date : {}", date(response.expiry_timestamp_ms))?;
    Ok(())
}

async fn expire(options: &Options, cluster: &Cluster, out: &mut Out) -> Result<(), Failure> {
    let (text, hmac) = secret(options)?;
    let expiry_time_period_ms = number(options, "expiry-time-period")?;
    writeln!(
        out,
        "Calling expire token operation with hmac :{text} , expire-time-period :{expiry_time_period_ms}"
    )?;
    let request = ExpireDelegationTokenRequest { hmac, expiry_time_period_ms };
    let response = cluster.admin.connection().await.map_err(exception)?.send(&request).await;
    let response = response.map_err(exception)?;
    Refused::check(response.error_code, None).map_err(exception)?;
    write!(out, "Completed expire operation. New expiry date : {}", date(response.expiry_timestamp_ms))?;
    Ok(())
}

async fn describe(options: &Options, cluster: &Cluster, out: &mut Out) -> Result<(), Failure> {
    let owners = principals(options, "owner-principal")?;
    match owners.is_empty() {
        true => writeln!(out, "Calling describe token operation for current user.")?,
        false => writeln!(
            out,
            "Calling describe token operation for owners: {}",
            format_list(owners.iter().cloned())
        )?,
    }
    let owners = owners.into_iter().map(|(principal_type, principal_name)| DescribeDelegationTokenOwner {
        principal_type,
        principal_name,
    });
    let owners: Vec<_> = owners.collect();
    let request = DescribeDelegationTokenRequest { owners: (!owners.is_empty()).then_some(owners) };
    let response = cluster.retry(async || cluster.admin.connection().await?.send(&request).await).await;
    let response = response.map_err(exception)?;
    Refused::check(response.error_code, None).map_err(exception)?;
    write!(out, "Total number of tokens : {}", response.tokens.len())?;
    print(&response.tokens, out)
}

fn print(tokens: &[DescribedDelegationToken], out: &mut Out) -> Result<(), Failure> {
    let mut row = |cells: [&str; 8]| {
        let [id, hmac, owner, requester, renewers, issued, expires, latest] = cells;
        writeln!(
            out,
            "\n{id:<15} {hmac:<30} {owner:<15} {requester:<15} {renewers:<25} {issued:<15} {expires:<15} {latest:<15}"
        )
    };
    row(["TOKENID", "HMAC", "OWNER", "REQUESTER", "RENEWERS", "ISSUEDATE", "EXPIRYDATE", "MAXDATE"])?;
    for token in tokens {
        let (kind, name) = (&token.token_requester_principal_type, &token.token_requester_principal_name);
        let renewers = token.renewers.iter();
        row([
            &token.token_id,
            &BASE64_STANDARD.encode(&token.hmac),
            &format!("{}:{}", token.principal_type, token.principal_name),
            &format!("{kind}:{name}"),
            &format_list(renewers.map(|it| (it.principal_type.clone(), it.principal_name.clone()))),
            &date(token.issue_timestamp),
            &date(token.expiry_timestamp),
            &date(token.max_timestamp),
        ])?;
    }
    Ok(())
}

fn principals(options: &Options, name: &str) -> Result<Vec<Principal>, Failure> {
    let parse = |text: &str| {
        let (kind, name) = text
            .trim()
            .split_once(':')
            .filter(|(kind, name)| !kind.is_empty() && !name.is_empty())
            .ok_or_else(|| {
                let expected = "expected a string in format principalType:principalName but got";
                Failure::Failed(format!("{expected} {text}"))
            })?;
        Ok((kind.into(), name.into()))
    };
    options.values(name).map(parse).collect()
}

/// Formats principals as Java prints a list.
fn format_list(principals: impl Iterator<Item = Principal>) -> String {
    let principals: Vec<String> = principals.map(|(kind, name)| format!("{kind}:{name}")).collect();
    format!("[{}]", principals.join(", "))
}

fn number(options: &Options, name: &str) -> Result<i64, Failure> {
    options.required(name)?;
    Ok(options.number(name)?.unwrap_or_default())
}

/// Returns the token's HMAC, both as given on the command line and decoded.
fn secret(options: &Options) -> Result<(&str, bytes::Bytes), Failure> {
    let text = options.required("hmac")?;
    let hmac = BASE64_STANDARD.decode(text);
    let hmac = hmac.map_err(|error| Failure::Failed(format!("{text} is not a valid token HMAC: {error}")))?;
    Ok((text, hmac.into()))
}

/// Formats a timestamp in the local time zone, to the minute.
fn date(ms: i64) -> String {
    let time = Timestamp::from_millisecond(ms).unwrap_or(Timestamp::MAX);
    time.to_zoned(TimeZone::system()).strftime("%Y-%m-%dT%H:%M").to_string()
}

/// Formats an error as Java prints the corresponding exception.
fn exception(error: impl Into<ClientError>) -> Failure {
    Failure::Failed(java::cause(&error.into()))
}
