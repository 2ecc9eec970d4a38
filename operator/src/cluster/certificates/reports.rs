//! Reads from the pods' metrics which certificates they have loaded.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::Pod;

use crate::cluster::observe::pages;

/// Maximum number of pods listed by name in a message.
const NAMED_MAX: usize = 3;
const PRESENTED_METRIC: &str = "milena_certificate_info";
const TRUSTED_METRIC: &str = "milena_trusted_certificate_expiry_timestamp_seconds";

/// The fingerprints of the certificates that a pod has loaded.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Report {
    /// The certificates that the pod presents, except on listeners with an externally provided certificate.
    pub(crate) presented: BTreeSet<String>,
    /// The CA certificates that all listeners of the pod trust.
    pub(crate) trusted: BTreeSet<String>,
}

/// Reports by pod name. `None` for a pod that did not respond.
pub(crate) type Reports = BTreeMap<String, Option<Report>>;

/// Lists the pods for which `is_done` is not true yet, as text. Returns `None` if all pods are done. Without `reports`, all pods
/// count as pending.
pub(crate) fn pending_pods(reports: Option<&Reports>, is_done: impl Fn(&Report) -> bool) -> Option<String> {
    let Some(reports) = reports else { return Some("all pods".to_owned()) };
    let lacking = reports.iter().filter(|(_, report)| !report.as_ref().is_some_and(&is_done));
    let mut names: Vec<_> = lacking.map(|(pod, _)| pod.as_str()).collect();
    let more = names.len().saturating_sub(NAMED_MAX);
    names.truncate(NAMED_MAX);
    let names = names.join(", ");
    match more {
        0 => (!names.is_empty()).then_some(names),
        more => Some(format!("{names} and {more} more pods")),
    }
}

/// Fetches the report of each pod. `provided_listeners` lists the listeners that have an externally provided certificate, named
/// as in the broker config.
pub(crate) async fn fetch(
    pods: impl Iterator<Item = &Pod>,
    provided_listeners: &BTreeSet<String>,
) -> Reports {
    let pages = pages::fetch(pods.collect(), "/metrics/certificates").await;
    pages.into_iter().map(|(name, page)| (name, page.map(|page| read(&page, provided_listeners)))).collect()
}

fn read(page: &str, provided_listeners: &BTreeSet<String>) -> Report {
    let mut report = Report::default();
    let mut trusted: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for line in page.lines() {
        let Some((name, rest)) = line.split_once('{') else { continue };
        let label =
            |label: &str| Some(rest.split_once(&format!("{label}=\""))?.1.split_once('"')?.0.to_owned());
        let Some((listener, fingerprint)) = label("listener").zip(label("sha256")) else { continue };
        match name {
            PRESENTED_METRIC if !provided_listeners.contains(&listener) => {
                report.presented.insert(fingerprint);
            }
            TRUSTED_METRIC => drop(trusted.entry(listener).or_default().insert(fingerprint)),
            _ => {}
        }
    }
    let common = trusted.into_values().reduce(|all, listener| &all & &listener);
    Report { trusted: common.unwrap_or_default(), ..report }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_are_parsed_into_presented_and_trusted_certificates() {
        let page = "# HELP milena_certificate_info Always 1.\n\
            milena_certificate_info{listener=\"REPLICATION\",sha256=\"aa\"} 1\n\
            milena_certificate_info{listener=\"OUTER\",sha256=\"bb\"} 1\n\
            milena_certificate_stale{listener=\"OUTER\"} 0\n\
            milena_trusted_certificate_expiry_timestamp_seconds{listener=\"OUTER\",sha256=\"cc\"} 7\n\
            milena_trusted_certificate_expiry_timestamp_seconds{listener=\"OUTER\",sha256=\"dd\"} 7\n\
            milena_trusted_certificate_expiry_timestamp_seconds{listener=\"REPLICATION\",sha256=\"cc\"} 7\n# EOF\n";
        let set = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<BTreeSet<_>>();
        let report = read(page, &set(&["OUTER"]));
        assert_eq!(report, Report { presented: set(&["aa"]), trusted: set(&["cc"]) });
        assert_eq!(read(page, &set(&[])).presented, set(&["aa", "bb"]));
    }

    #[test]
    fn pods_that_do_not_respond_are_pending() {
        let report = |trusts: &str| Some(Report { trusted: [trusts.to_owned()].into(), ..Report::default() });
        let reports = |all: &[(&str, Option<Report>)]| -> Reports {
            all.iter().map(|(name, report)| ((*name).to_owned(), report.clone())).collect()
        };
        let lacking =
            |reports: &Reports| pending_pods(Some(reports), |report| report.trusted.contains("new"));
        assert_eq!(lacking(&reports(&[])), None);
        assert_eq!(lacking(&reports(&[("a", report("new"))])), None);
        assert_eq!(lacking(&reports(&[("a", report("old")), ("b", None)])).unwrap(), "a, b");
        let many = ["a", "b", "c", "d", "e"].map(|name| (name, None));
        assert_eq!(lacking(&reports(&many)).unwrap(), "a, b, c and 2 more pods");
        assert_eq!(super::pending_pods(None, |_| true).unwrap(), "all pods");
    }
}
