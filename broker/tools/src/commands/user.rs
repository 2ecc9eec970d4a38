//! `milena user`: users with SCRAM passwords.

use std::collections::BTreeMap;

use clap::Subcommand;
use milena_client::Refused;
use milena_client::admin::PasswordChange;
use milena_client::security::Mechanism;
use milena_client::security::scram::{Hash, ITERATIONS_MIN, SaltedPassword};
use milena_protocol::messages::DescribeUserScramCredentialsRequest;

use super::confirm::ConfirmArgs;
use super::password;
use super::table::{Format, Table};
use crate::Out;
use crate::connect::Cluster;
use crate::failure::Failure;

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// List the users and their SCRAM mechanisms
    List,
    /// Create a user for both SCRAM mechanisms. The password is read from the terminal or from standard input
    Create { user: String },
    /// Change the password of a user, for all its mechanisms
    Password { user: String },
    /// Delete the passwords of a user. Its ACLs and quotas remain
    Delete {
        user: String,
        #[command(flatten)]
        consent: ConfirmArgs,
    },
}

pub(super) async fn run(
    cluster: &Cluster,
    command: Command,
    format: Format,
    out: &mut Out,
) -> Result<(), Failure> {
    let users = users(cluster).await?;
    let hashes =
        |user: &str| users.get(user).ok_or_else(|| Failure::Failed(format!("user {user} does not exist")));
    match command {
        Command::List => {
            let mut table = Table::new(["user", "mechanisms"]);
            for (user, hashes) in &users {
                table.row([
                    user.as_str().into(),
                    hashes.iter().map(|hash| Mechanism::Scram(*hash).name()).collect(),
                ]);
            }
            table.print(format, out)?;
        }
        Command::Create { user } if users.contains_key(&user) => {
            return Err(Failure::Failed(format!(
                "user {user} already exists; to change it: milena user password {user}"
            )));
        }
        Command::Create { user } => {
            alter(cluster, &user, &[Hash::Sha256, Hash::Sha512], Some(&password::read(&user)?)).await?;
            eprintln!("Created user {user}.");
        }
        Command::Password { user } => {
            alter(cluster, &user, hashes(&user)?, Some(&password::read(&user)?)).await?;
            eprintln!("Changed the password of user {user}.");
        }
        Command::Delete { user, consent } => {
            let hashes = hashes(&user)?;
            if consent.confirm(&format!("delete the user {user}"))? {
                alter(cluster, &user, hashes, None).await?;
                eprintln!("Deleted user {user}.");
            }
        }
    }
    Ok(())
}

/// Returns the mechanisms of each user.
async fn users(cluster: &Cluster) -> Result<BTreeMap<String, Vec<Hash>>, Failure> {
    let request = DescribeUserScramCredentialsRequest { users: None };
    let response = cluster.retry(async || cluster.admin.connection().await?.send(&request).await).await?;
    Refused::check(response.error_code, response.error_message.as_ref())?;
    let mut users = BTreeMap::new();
    for result in response.results {
        Refused::check(result.error_code, result.error_message.as_ref())?;
        let mut hashes: Vec<Hash> =
            result.credential_infos.iter().filter_map(|info| Hash::from_repr(info.mechanism)).collect();
        hashes.sort();
        users.insert(result.user.to_string(), hashes);
    }
    Ok(users)
}

/// Sets the password for each mechanism, or deletes it if `password` is `None`. A request can change a user only once.
async fn alter(
    cluster: &Cluster,
    user: &str,
    hashes: &[Hash],
    password: Option<&str>,
) -> Result<(), Failure> {
    for &hash in hashes {
        let salted = password.map(|password| SaltedPassword::new(hash, password, ITERATIONS_MIN));
        let changes = BTreeMap::from([(
            user.to_owned(),
            salted.map_or(PasswordChange::Delete(hash), PasswordChange::Set),
        )]);
        let failed = |failure: Failure| {
            Failure::Failed(format!(
                "{} of user {user}: {}",
                Mechanism::Scram(hash).name(),
                failure.message()
            ))
        };
        let results = cluster.retry(async || cluster.admin.alter_passwords(&changes).await).await;
        for result in results.map_err(|error| failed(error.into()))?.into_values() {
            result.map_err(|rejection| failed(rejection.into()))?;
        }
    }
    Ok(())
}
