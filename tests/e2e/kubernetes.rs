//! Helpers that run kubectl and helm: apply manifests, wait with a deadline, and list all objects.

use std::collections::BTreeSet;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

/// Interval between two checks of a condition.
const POLL: Duration = Duration::from_millis(200);

/// Kinds that are left out of comparisons: those that Kubernetes creates and removes by itself, and CRDs, which are kept on
/// purpose. Each group of custom resources has an APIService that exists as long as its CRDs.
const NOT_COMPARED: [&str; 5] = [
    "events",
    "events.events.k8s.io",
    "customresourcedefinitions.apiextensions.k8s.io",
    "apiservices.apiregistration.k8s.io",
    "componentstatuses",
];

/// The root of the repository.
pub(crate) fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("tests/ is in the repository").to_owned()
}

/// Runs a command and returns its standard output. On failure, the error contains all of its output.
pub(crate) fn run(program: &str, arguments: &[&str]) -> Result<String> {
    run_with_input(program, arguments, "")
}

/// `run` with text on standard input.
pub(crate) fn run_with_input(program: &str, arguments: &[&str], input: &str) -> Result<String> {
    let mut child = Command::new(program)
        .args(arguments)
        .current_dir(repository())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .with_context(|| format!("start {program}"))?;
    let mut stdin = child.stdin.take().context("take standard input")?;
    let input = input.to_owned();
    // Write from a thread, because the command may fill its output pipe before it has read all input. A write error is ignored:
    // if the command exits early, its exit status reports that.
    let writer = thread::spawn(move || drop(stdin.write_all(input.as_bytes())));
    let output = child.wait_with_output().with_context(|| format!("run {program}"))?;
    drop(writer.join());
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success(),
        "{program} {}: {}\n{stdout}{stderr}",
        arguments.join(" "),
        output.status
    );
    Ok(stdout)
}

/// Calls `check` until it returns a value. After the deadline, fails with the error of the last call.
pub(crate) fn eventually<T>(
    limit: Duration,
    what: &str,
    mut check: impl FnMut() -> Result<Option<T>>,
) -> Result<T> {
    let deadline = Instant::now() + limit;
    loop {
        let result = check();
        if let Ok(Some(value)) = result {
            return Ok(value);
        }
        if Instant::now() >= deadline {
            let seconds = limit.as_secs();
            return match result {
                Err(error) => Err(error.context(format!("{what}: not within {seconds} s"))),
                Ok(_) => bail!("{what}: not within {seconds} s"),
            };
        }
        thread::sleep(POLL);
    }
}

/// Lists all objects as `apiVersion kind namespace/name`, except the kinds in `NOT_COMPARED`.
pub(crate) fn objects() -> Result<BTreeSet<String>> {
    let kinds = run("kubectl", &["api-resources", "--verbs=list", "--output=name"])?;
    let kinds: Vec<&str> = kinds.lines().filter(|kind| !NOT_COMPARED.contains(kind)).collect();
    let template =
        "{range .items[*]}{.apiVersion} {.kind} {.metadata.namespace}/{.metadata.name}{\"\\n\"}{end}";
    let output = format!("--output=jsonpath={template}");
    let listing = run("kubectl", &["get", &kinds.join(","), "--all-namespaces", &output])?;
    Ok(listing.lines().filter(|line| !line.is_empty()).map(str::to_owned).collect())
}

/// Waits until exactly the objects of `before` exist; the error lists the difference.
pub(crate) fn wait_for_objects(limit: Duration, before: &BTreeSet<String>) -> Result<()> {
    eventually(limit, "exactly the earlier objects exist", || {
        let now = objects()?;
        let left: Vec<_> = now.difference(before).collect();
        let lost: Vec<_> = before.difference(&now).collect();
        ensure!(left.is_empty() && lost.is_empty(), "left behind: {left:#?}\nlost: {lost:#?}");
        Ok(Some(()))
    })
}

/// A namespace of the cluster.
#[derive(Debug, Clone)]
pub(crate) struct Namespace {
    pub(crate) name: String,
}

impl Namespace {
    pub(crate) fn new(name: impl Into<String>) -> Self {
        Self { name: name.into() }
    }

    /// Runs kubectl in this namespace.
    pub(crate) fn kubectl(&self, arguments: &[&str]) -> Result<String> {
        self.kubectl_with_input(arguments, "")
    }

    pub(crate) fn kubectl_with_input(&self, arguments: &[&str], input: &str) -> Result<String> {
        let all: Vec<&str> = ["--namespace", &self.name].iter().chain(arguments).copied().collect();
        run_with_input("kubectl", &all, input)
    }

    pub(crate) fn apply(&self, manifest: &str) -> Result<()> {
        self.kubectl_with_input(&["apply", "--filename=-"], manifest).map(drop)
    }

    /// Returns a field of an object by JSONPath, or an empty string if the field is missing.
    pub(crate) fn field(&self, object: &str, path: &str) -> Result<String> {
        self.kubectl(&["get", object, &format!("--output=jsonpath={path}")])
    }

    /// Waits for a condition of an object that exists.
    pub(crate) fn wait(&self, object: &str, condition: &str, limit: Duration) -> Result<()> {
        let condition = format!("--for=condition={condition}");
        let timeout = format!("--timeout={}s", limit.as_secs());
        match self.kubectl(&["wait", &condition, &timeout, object]) {
            Ok(_) => Ok(()),
            Err(error) => {
                let status = self.field(object, "{.status}").unwrap_or_default();
                Err(error.context(format!("{object} has the status {status}")))
            }
        }
    }

    /// Creates the namespace, after deleting any namespace with this name from an earlier run.
    pub(crate) fn create(&self) -> Result<()> {
        self.delete()?;
        run("kubectl", &["create", "namespace", &self.name])?;
        eventually(Duration::from_secs(30), "the default service account", || {
            self.kubectl(&["get", "serviceaccount/default"]).map(Some)
        })?;
        Ok(())
    }

    /// Deletes the namespace if it exists, and waits until it is gone.
    pub(crate) fn delete(&self) -> Result<()> {
        run("kubectl", &["delete", "namespace", &self.name, "--ignore-not-found", "--timeout=120s"]).map(drop)
    }
}
