//! The operator: reconciles `KafkaCluster`, `KafkaTopic`, `KafkaUser` and `KafkaMirror` resources.
//!
//! The table lists its permissions in the watched namespaces. `charts/milena/templates/rbac.yaml` grants exactly these, and the
//! tests run the operator with the same RBAC rules:
//!
//! | group | resources | verbs | purpose |
//! |---|---|---|---|
//! | kafka.milena.dev | kafkaclusters, kafkatopics, kafkausers, kafkamirrors | get, list, watch | `get` reads the status of a resource that cannot be decoded |
//! | kafka.milena.dev | kafkatopics, kafkausers, kafkamirrors | patch | the finalizer |
//! | kafka.milena.dev | kafkaclusters/status, kafkatopics/status, kafkausers/status, kafkamirrors/status | patch | |
//! | kafka.milena.dev | kafkaclusters/finalizers | update | owner references that block the owner's deletion |
//! | apps, core, networking.k8s.io, policy | the objects of a cluster | get, list, watch, create, patch, delete | `get` checks the owner before the first apply; `delete` removes unused objects |
//! | core | pods | list, watch, create, patch, delete | setting the zone label, refreshing changed addresses, testing a new storage class |
//! | core | persistentvolumeclaims | get, list, watch, create, patch, delete | expanding volumes, removing nodes, testing and changing the storage class |
//! | core | pods/status | patch | removing a fenced broker from its Services |
//! | core | pods/eviction | create | |
//! | core | secrets | get, list, watch, create, patch, delete | certificates and user credentials; `get` reads the Secrets that listeners, users and mirrors refer to |
//! | cert-manager.io | certificates | get, list, create, patch, delete | listeners with an `issuerRef` |
//! | gateway.networking.k8s.io | tlsroutes, httproutes | get, list, create, patch, delete | listeners and consoles with a `gateway` |
//! | events.k8s.io | events | list, create, patch | `list` finds out why pods are not created |
//!
//! It may get and list nodes. If it watches all namespaces, it may also get and patch PersistentVolumes. In its own namespace, it may create
//! Events and Leases (coordination.k8s.io), get and update the Lease of its release, and get and scale its Deployment. Objects that
//! a cluster owns are deleted with it; PVCs follow the StatefulSet's retention policy.

mod ca;
mod cache;
mod cleanup;
mod cli;
mod cluster;
mod conditions;
mod crd;
mod deletion;
mod error;
mod finalizer;
mod http;
mod kafka;
mod lease;
mod manifests;
mod metrics;
mod mirror;
mod names;
mod operator;
mod ownership;
mod pods;
mod queue;
mod report;
mod run;
mod shutdown;
mod topic;
mod uninstall;
mod upgrade;
mod user;

use std::io::Write;
use std::path::Path;

use anyhow::Context;
use clap::Parser;
use tracing_subscriber::EnvFilter;

use cli::{Cli, Command, LogFormat};

/// The operator uses jemalloc because it returns freed memory to the operating system after a reconcile of many topics.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    match Cli::parse().command {
        Command::Run(options) => {
            init_logging(options.log_format);
            run::run(*options).await
        }
        Command::Crds { write: None } => print_crds(),
        Command::Crds { write: Some(dir) } => write_crds(&dir),
        Command::Validate => manifests::validate(),
        Command::UninstallCheck(scope) => {
            init_logging(LogFormat::Text);
            uninstall::check(&scope).await
        }
        Command::UpgradeCheck(scope) => {
            init_logging(LogFormat::Text);
            upgrade::check(&scope).await
        }
        Command::PrepareUninstall { options } => {
            init_logging(options.log_format);
            uninstall::check(&options.scope).await?;
            uninstall::prepare(&options).await
        }
    }
}

fn init_logging(format: LogFormat) {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("info"));
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr);
    match format {
        LogFormat::Text => log.init(),
        LogFormat::Json => log.json().with_span_list(false).init(),
    }
}

fn print_crds() -> anyhow::Result<()> {
    let mut out = std::io::stdout().lock();
    for (_, definition) in crd::definitions() {
        out.write_all(crd::yaml(&definition)?.as_bytes())?;
    }
    Ok(())
}

fn write_crds(dir: &Path) -> anyhow::Result<()> {
    for (name, definition) in crd::definitions() {
        let path = dir.join(name);
        std::fs::write(&path, crd::yaml(&definition)?)
            .with_context(|| format!("write {}", path.display()))?;
    }
    Ok(())
}
