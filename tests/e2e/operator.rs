//! Installs and controls the operator as users do: as a Helm release in a dedicated namespace.

use std::sync::OnceLock;
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Result, anyhow, ensure};

use crate::kubernetes::{Namespace, eventually, run};

/// `make demo` uses the same release name and namespace, so that two releases never conflict over the CRDs.
const RELEASE: &str = "milena";
const NAMESPACE: &str = "milena-system";
const DEPLOYMENT: &str = "deployment/milena-operator";
const PODS: &str = "--selector=app.kubernetes.io/component=operator";
const TIMEOUT: Duration = Duration::from_secs(90);

/// Returns the operator's namespace.
pub(crate) fn namespace() -> Namespace {
    Namespace::new(NAMESPACE)
}

/// Installs the chart if needed, and waits for its pods. The first call replaces older pods, so they run the current image.
pub(crate) fn install() -> Result<()> {
    static FIRST_ANNOTATION: OnceLock<String> = OnceLock::new();
    apply_chart(FIRST_ANNOTATION.get_or_init(timestamp_annotation))
}

/// Upgrades the chart with a change that replaces the operator's pods, and waits for the new ones.
pub(crate) fn upgrade() -> Result<()> {
    apply_chart(&timestamp_annotation())
}

fn timestamp_annotation() -> String {
    let moment = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis());
    format!("podAnnotations.e2e=at-{moment}")
}

fn apply_chart(annotation: &str) -> Result<()> {
    roll_back_failed_uninstall()?;
    let chart =
        ["upgrade", "--install", RELEASE, "charts/milena", "--namespace", NAMESPACE, "--create-namespace"];
    let options = ["--set", annotation, "--wait", "--timeout=90s", "--hide-notes"];
    run("helm", &[&chart[..], &options[..]].concat()).map(drop)
}

/// Rolls back a release whose uninstall was rejected. Helm keeps it in the state `uninstalling` and cannot upgrade it until then.
fn roll_back_failed_uninstall() -> Result<()> {
    let status = run("helm", &["list", "--uninstalling", "--short", "--namespace", NAMESPACE])?;
    if status.trim() != RELEASE {
        return Ok(());
    }
    run("helm", &["rollback", RELEASE, "--namespace", NAMESPACE, "--wait", "--timeout=90s"]).map(drop)
}

/// Uninstalls the chart. Fails with the uninstall guard's message if the guard rejects it.
pub(crate) fn uninstall() -> Result<()> {
    run("helm", &["uninstall", RELEASE, "--namespace", NAMESPACE, "--wait", "--timeout=90s"]).map(drop)
}

/// Scales the operator's Deployment and waits until that has taken effect.
pub(crate) fn scale(replicas: usize) -> Result<()> {
    namespace().kubectl(&["scale", DEPLOYMENT, &format!("--replicas={replicas}")])?;
    if replicas > 0 {
        return namespace().kubectl(&["rollout", "status", DEPLOYMENT, "--timeout=90s"]).map(drop);
    }
    wait_until_gone()
}

/// Runs `step` and kills the operator's pods after `delay`, as a node failure would. The new pod must continue the work.
pub(crate) fn killed_after<T>(delay: Duration, step: impl FnOnce() -> Result<T>) -> Result<T> {
    thread::scope(|scope| {
        let killer = scope.spawn(|| {
            // This sleep sets the random time of the kill; it does not wait for a condition.
            thread::sleep(delay);
            namespace().kubectl(&["delete", "pod", PODS, "--grace-period=0", "--force"])
        });
        let outcome = step();
        killer.join().map_err(|_| anyhow!("the killer panicked"))??;
        outcome
    })
}

/// Waits until no pod of the operator is left.
pub(crate) fn wait_until_gone() -> Result<()> {
    eventually(TIMEOUT, "the operator's pods are gone", || {
        let pods = namespace().kubectl(&["get", "pods", PODS, "--output=name"])?;
        ensure!(pods.is_empty(), "still there: {pods}");
        Ok(Some(()))
    })
}
