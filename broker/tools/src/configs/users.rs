//! `kafka-configs --entity-type users`: changes and shows SCRAM credentials.

use std::io::Write as _;

use milena_client::Refused;
use milena_client::security::Mechanism;
use milena_client::security::scram::ITERATIONS_MIN;
use milena_protocol::ErrorCode;
use milena_protocol::messages::alter_user_scram_credentials::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use milena_protocol::messages::describe_user_scram_credentials::UserName;
use milena_protocol::messages::{AlterUserScramCredentialsRequest, DescribeUserScramCredentialsRequest};

use crate::Out;
use crate::connect::Cluster;
use crate::failure::Failure;

/// Returns whether a config key names a SCRAM mechanism rather than a quota.
pub(super) fn is_mechanism(name: &str) -> bool {
    mechanism(name).is_ok()
}

/// Returns the SCRAM mechanism with this name, and its wire code.
fn mechanism(name: &str) -> Result<(Mechanism, i8), Failure> {
    match Mechanism::from_name(name) {
        Some(mechanism @ Mechanism::Scram(hash)) => Ok((mechanism, hash as i8)),
        _ => Err(Failure::Failed(format!("{name} is not a SCRAM mechanism"))),
    }
}

pub(super) async fn alter(
    cluster: &Cluster,
    user: &str,
    added: &[(String, String)],
    deleted: &[String],
    out: &mut Out,
) -> Result<(), Failure> {
    let deletions = deleted.iter().map(|name| {
        let (_, mechanism) = mechanism(name)?;
        Ok(ScramCredentialDeletion { name: user.into(), mechanism })
    });
    let upsertions = added.iter().map(|(name, value)| {
        let (Mechanism::Scram(hash), number) = mechanism(name)? else {
            unreachable!("only SCRAM is accepted")
        };
        let option = |key: &str| {
            let pairs = value.split(',').filter_map(|pair| pair.split_once('='));
            pairs.filter(|(name, _)| name.trim() == key).map(|(_, value)| value.trim()).next()
        };
        let invalid = |what: &str| Failure::Failed(format!("Invalid credential property {value}: {what}"));
        let iterations = option("iterations").map_or(Ok(ITERATIONS_MIN), str::parse);
        let iterations = iterations.map_err(|_| invalid("iterations is not a number"))?;
        let password = option("password").ok_or_else(|| invalid("no password"))?;
        let credential = hash.new_credential("");
        Ok(ScramCredentialUpsertion {
            name: user.into(),
            mechanism: number,
            iterations: i32::try_from(iterations).unwrap_or(i32::MAX),
            salted_password: hash.salted_password(password, &credential.salt, iterations).into(),
            salt: credential.salt.into(),
        })
    });
    let request = AlterUserScramCredentialsRequest {
        deletions: deletions.collect::<Result<_, Failure>>()?,
        upsertions: upsertions.collect::<Result<_, Failure>>()?,
    };
    let response = cluster.admin.connection().await?.send(&request).await?;
    for result in response.results {
        Refused::check(result.error_code, result.error_message.as_ref())?;
    }
    Ok(writeln!(out, "Completed updating config for user {user}.")?)
}

pub(super) async fn describe(cluster: &Cluster, user: Option<&str>, out: &mut Out) -> Result<(), Failure> {
    let users = user.map(|user| vec![UserName { name: user.into() }]);
    let request = DescribeUserScramCredentialsRequest { users };
    let response = cluster.retry(async || cluster.admin.connection().await?.send(&request).await).await?;
    Refused::check(response.error_code, response.error_message.as_ref())?;
    // A user may have quotas but no credentials.
    for result in response.results.iter().filter(|it| it.error_code != ErrorCode::ResourceNotFound.code()) {
        Refused::check(result.error_code, result.error_message.as_ref())?;
        let formatted = result.credential_infos.iter().filter_map(|info| {
            let has_code =
                |it: &Mechanism| matches!(it, Mechanism::Scram(hash) if *hash as i8 == info.mechanism);
            let mechanism = Mechanism::ALL.into_iter().find(has_code)?;
            Some(format!("{}=iterations={}", mechanism.name(), info.iterations))
        });
        let formatted: Vec<_> = formatted.collect();
        writeln!(
            out,
            "SCRAM credential configs for user-principal '{}' are {}",
            result.user,
            formatted.join(", ")
        )?;
    }
    Ok(())
}
