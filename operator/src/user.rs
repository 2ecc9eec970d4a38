//! The users of one cluster, together: observe -> plan -> note -> apply -> status.
//!
//! What a resource is about to write to the cluster is noted in its status first. Its part in the pass ends there, and the pass that
//! the noted status brings about goes on: the caches never lack what was written.

mod acl;
mod apply;
mod certificate;
mod issuer;
mod member;
mod observe;
mod password;
mod plan;
mod rejection;
mod secret;
mod status;
mod validate;

use futures::StreamExt;
use k8s_openapi::jiff::Timestamp;
use milena_client::admin::PasswordChange;
use milena_client::security::scram::{Hash, SaltedPassword};
use milena_client::{Admin, ClientError};
use thiserror::Error;

use self::apply::Batch;
use self::issuer::Issuer;
use self::member::{Member, Work};
use self::plan::{ITERATIONS, PasswordStep};
use self::secret::Held;
use self::status::Tried;
use self::validate::{Login, principal};
use crate::conditions::Outlook;
use crate::crd::{KafkaCluster, KafkaUser};
use crate::finalizer;
use crate::names::ClusterKey;
use crate::operator::{Operator, all, is_paused, side_by_side};
use crate::queue::Again;
use crate::report::{self, ReportError};

/// Why a pass over users did not reach its end. The variant's name is the metric's label.
#[derive(Debug, Error)]
pub(crate) enum UserError {
    #[error("the cluster cannot be reached: {0}")]
    ClusterUnreachable(#[from] ClientError),
    #[error(transparent)]
    Finalizer(#[from] finalizer::FinalizerError),
    #[error(transparent)]
    Report(#[from] ReportError),
}

impl UserError {
    pub(crate) fn reason(&self) -> &'static str {
        match self {
            Self::ClusterUnreachable(_) => "ClusterUnreachable",
            Self::Finalizer(_) => "FinalizerFailed",
            Self::Report(_) => "ReportFailed",
        }
    }
}

/// One pass over all users that name the cluster `key`.
pub(crate) async fn reconcile(operator: &Operator, key: &ClusterKey) -> Result<Again, UserError> {
    let users = operator.caches.users.filter(|user| user.cluster() == *key);
    let cluster = operator.caches.clusters.get(&key.namespace, &key.name);
    let standings = validate::standings(key, cluster.as_deref(), &users);
    let (mut members, mut others) = (Vec::new(), Vec::new());
    for (resource, standing) in users.into_iter().zip(standings) {
        match Member::new(&resource, standing) {
            Ok(member) => members.push(member),
            Err(outlook) => others.push((resource, outlook)),
        }
    }
    let is_left_alone = |member: &Member| is_paused(&*member.resource) && !member.is_going();
    let (paused, members): (Vec<_>, Vec<_>) = members.into_iter().partition(is_left_alone);
    let others = others.iter().map(|(user, outlook)| without_cluster(operator, user, outlook));
    let others = all(others.collect()).await;
    let paused = all(paused.iter().map(|it| report::pause(operator, &*it.resource)).collect()).await;
    let again = match cluster {
        Some(cluster) if !members.is_empty() => with_cluster(operator, key, &cluster, members).await,
        _ => {
            operator.close_unused(key);
            Ok(Again::Never)
        }
    };
    others.and(paused.map_err(UserError::from)).and(again)
}

/// A resource that has nothing in the cluster holds nobody up: it has no finalizer.
async fn without_cluster(operator: &Operator, user: &KafkaUser, outlook: &Outlook) -> Result<(), UserError> {
    let is_going = user.metadata.deletion_timestamp.is_some();
    if is_paused(user) && !is_going {
        return Ok(report::pause(operator, user).await?);
    }
    if !finalizer::set(operator, user, false).await? || is_going {
        return Ok(());
    }
    Ok(report::outlook(operator, user, outlook).await?)
}

async fn with_cluster(
    operator: &Operator,
    key: &ClusterKey,
    cluster: &KafkaCluster,
    members: Vec<Member>,
) -> Result<Again, UserError> {
    let issuer = Issuer::of(operator, key);
    // Certificates do not wait for the brokers.
    let certified = side_by_side(members.into_iter().map(|it| certify(operator, it, &issuer)).collect());
    let members: Vec<_> = certified.collect().await;
    let wait = async |reason, message| {
        let outlook = Outlook::progressing(reason, message);
        all(members.iter().map(|member| report::wait(operator, &*member.resource, &outlook)).collect()).await
    };
    let is_up = cluster.status.as_ref().is_some_and(|status| status.ready_brokers > 0);
    if !is_up && !operator.sessions.is_overridden() {
        wait("ClusterNotReady", format!("waits until KafkaCluster {key} has a ready broker")).await?;
        return Ok(Again::Never);
    }
    let admin = operator.admin(key, cluster.brokers());
    let again = in_kafka(operator, &admin, &members, &issuer).await;
    if let Err(UserError::ClusterUnreachable(source)) = &again {
        admin.move_on().await;
        wait("ClusterUnreachable", format!("KafkaCluster {key}: {source}")).await?;
    }
    again
}

/// Sees to the certificate of a member that logs in by one.
async fn certify(operator: &Operator, member: Member, issuer: &Issuer) -> Member {
    let Login::Certificate(validity) = *member.login() else { return member };
    let followed = member.resource.status.as_ref().and_then(status::followed);
    let held = certificate::show(operator, &member.resource, (validity, followed), issuer).await;
    Member { certificate: held.map(Some).map_err(|error| error.outlook()), ..member }
}

/// The part of a pass that talks to Kafka.
async fn in_kafka(
    operator: &Operator,
    admin: &Admin,
    members: &[Member],
    issuer: &Issuer,
) -> Result<Again, UserError> {
    let observed = observe::observe(admin, members).await?;
    let planned = members.iter().map(|member| member.plan(operator, observed.user(&member.name), issuer));
    // What fails for one holds nobody else up.
    let (mut noted, mut outcome) = (Vec::new(), Ok(()));
    for work in side_by_side(planned.map(|work| note(operator, work)).collect()).collect::<Vec<_>>().await {
        match work {
            Ok(work) => noted.extend(work),
            Err(error) => outcome = outcome.and(Err(error)),
        }
    }
    let prepared = side_by_side(noted.into_iter().map(|work| prepare(operator, work, issuer)).collect());
    let prepared: Vec<(Work<'_>, _, _)> = prepared.collect().await;
    let mut batch = Batch::default();
    for (work, change, _) in &prepared {
        batch.add(&work.member.name, &work.plan, change.clone());
    }
    let mut refusals = batch.run(admin).await?;
    let concluded = prepared.into_iter().map(|(Work { member, observed, plan, .. }, _, held)| {
        let refused = refusals.remove(&principal(&member.name));
        conclude(operator, member, Tried { plan, observed, held, refused })
    });
    let mut again = Again::After(operator.options.drift_interval);
    for is_well in side_by_side(concluded.collect()).collect::<Vec<_>>().await {
        match is_well {
            Ok(true) => {}
            Ok(false) => again = Again::Backoff,
            Err(error) => outcome = outcome.and(Err(error)),
        }
    }
    outcome.map(|()| again)
}

/// Notes what the resource is about to write, and sees to it that the resource stays until that is taken back. `None` when it had
/// to: the newer version of the resource is on its way here, and its pass with it.
async fn note<'a>(operator: &Operator, work: Work<'a>) -> Result<Option<Work<'a>>, UserError> {
    let (member, claimed) = (work.member, &work.plan.claimed);
    if member.is_going() || claimed.is_empty() {
        return Ok(Some(work));
    }
    if !finalizer::set(operator, &*member.resource, true).await? {
        return Ok(None);
    }
    if *claimed == member.written {
        return Ok(Some(work));
    }
    let mut status = member.resource.status.clone().unwrap_or_default();
    status.written = claimed.into();
    status.principal = Some(principal(&member.name));
    report::status(operator, &*member.resource, status, None).await?;
    Ok(None)
}

/// Does what has to be done about the Secret. Yields what becomes of the password in Kafka, and what clients log in with.
async fn prepare<'a>(
    operator: &Operator,
    work: Work<'a>,
    issuer: &Issuer,
) -> (Work<'a>, Option<PasswordChange>, Result<Option<Held>, Outlook>) {
    let member = work.member;
    let user = &*member.resource;
    let followed = || user.status.as_ref().and_then(status::followed);
    let (change, held) = match (work.plan.password, member.login()) {
        _ if let Some(refusal) = &work.refusal => (None, Err(refusal.outlook())),
        (PasswordStep::Write, Login::Password(from)) => {
            match password::show(operator, user, from.as_ref(), issuer).await {
                Ok((password, held)) => (Some(hashed(password).await), Ok(Some(held))),
                Err(error) => (None, Err(error.outlook())),
            }
        }
        (_, Login::Password(_)) => (None, Ok(followed())),
        (step, login) => {
            let change = (step == PasswordStep::Delete).then_some(PasswordChange::Delete(Hash::Sha512));
            let has_none = *login == Login::Elsewhere && member.wanted.is_some();
            let removed = if has_none { secret::remove(operator, user).await } else { Ok(()) };
            (change, removed.map_err(|error| error.outlook()).and_then(|()| member.certificate.clone()))
        }
    };
    (work, change, held)
}

async fn hashed(password: String) -> PasswordChange {
    let hashed = move || SaltedPassword::new(Hash::Sha512, &password, ITERATIONS);
    // It takes milliseconds for each.
    PasswordChange::Set(tokio::task::spawn_blocking(hashed).await.expect("hashing does not panic"))
}

/// Lets a resource go whose traces are gone, and reports on all others. False where something is to be tried again.
async fn conclude(operator: &Operator, member: &Member, tried: Tried) -> Result<bool, UserError> {
    let user = &*member.resource;
    if member.is_going() && tried.refused.is_none() {
        if let Some(left) = tried.left_behind() {
            report::left_behind(operator, user, &left).await;
        }
        finalizer::set(operator, user, false).await?;
        return Ok(true);
    }
    let outlook = status::outlook(member, &tried);
    let status = status::status(member, &tried, &outlook, Timestamp::now());
    let is_bound = !status.written.is_empty();
    report::status(operator, user, status, Some(&outlook)).await?;
    finalizer::set(operator, user, is_bound).await?;
    Ok(!matches!(outlook, Outlook::Failing { .. }))
}
