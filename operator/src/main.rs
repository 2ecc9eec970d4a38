//! The operator: turns `KafkaCluster`, `KafkaTopic` and `KafkaUser` resources into brokers, topics and users.
//!
//! What it may do in the namespaces that it serves; `charts/milena/templates/rbac.yaml` grants this and nothing else, and
//! the tests run the operator with that very grant:
//!
//! | group | resources | verbs | for |
//! |---|---|---|---|
//! | kafka.milena.dev | kafkaclusters, kafkatopics, kafkausers | list, watch | |
//! | kafka.milena.dev | kafkatopics, kafkausers | patch | the finalizer |
//! | kafka.milena.dev | kafkaclusters/status, kafkatopics/status, kafkausers/status | patch | |
//! | kafka.milena.dev | kafkaclusters/finalizers | update | owner references that block the owner's deletion |
//! | apps, core, networking.k8s.io, policy | what a cluster consists of | get, list, watch, create, patch, delete | `get` before a name is taken for the first time; `delete` of what the spec no longer asks for |
//! | core | pods | list, watch, patch | the zone, and changed addresses |
//! | core | persistentvolumeclaims | list, watch, patch, delete | volumes that grow, of nodes that left, of another class |
//! | core | pods/eviction | create | |
//! | core | secrets | get, list, watch, create, patch, delete | certificates, and what users log in with; `get` of those that listeners and users name |
//! | cert-manager.io | certificates | get, list, create, patch, delete | listeners with an `issuerRef` |
//! | gateway.networking.k8s.io | tlsroutes, httproutes | get, list, create, patch, delete | listeners and consoles with a `gateway` |
//! | events.k8s.io | events | list, create, patch | why Kubernetes creates no pods |
//!
//! And in its own namespace: leases of coordination.k8s.io, create; the one of its release, get and update; its own Deployment, get.
//! What a cluster owns goes with it, volumes by the StatefulSet's retention policy.

mod ca;
mod cache;
mod cli;
mod cluster;
mod conditions;
mod crd;
mod finalizer;
mod http;
mod kafka;
mod lease;
mod metrics;
mod names;
mod operator;
mod quantity;
mod queue;
mod replicas;
mod report;
mod run;
mod shutdown;
mod topic;
mod uninstall;
mod user;

use std::io::Write;
use std::path::Path;

use anyhow::Context;
use clap::Parser;
use tracing_subscriber::EnvFilter;

use cli::{Cli, Command, LogFormat};

/// It gives memory back that a pass over many topics needed.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    match Cli::parse().command {
        Command::Run(options) => {
            log_in(options.log_format);
            run::run(*options).await
        }
        Command::Crds { write: None } => print_crds(),
        Command::Crds { write: Some(folder) } => write_crds(&folder),
        Command::UninstallCheck(scope) => uninstall::check(&scope).await,
    }
}

fn log_in(format: LogFormat) {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("info"));
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr);
    match format {
        LogFormat::Text => log.init(),
        LogFormat::Json => log.json().init(),
    }
}

fn print_crds() -> anyhow::Result<()> {
    let mut out = std::io::stdout().lock();
    for (_, definition) in crd::definitions() {
        out.write_all(crd::yaml(&definition)?.as_bytes())?;
    }
    Ok(())
}

fn write_crds(folder: &Path) -> anyhow::Result<()> {
    for (name, definition) in crd::definitions() {
        let path = folder.join(name);
        std::fs::write(&path, crd::yaml(&definition)?)
            .with_context(|| format!("write {}", path.display()))?;
    }
    Ok(())
}
