//! The group lists and the table format of `kafka-share-groups` and `kafka-streams-groups`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;

use super::java_failure;
use crate::Out;
use crate::connect::Cluster;
use crate::failure::Failure;
use crate::options::Options;

/// The columns that are shown only with `--verbose`.
const VERBOSE: [&str; 9] = [
    "ASSIGNMENT-EPOCH",
    "CURRENT-OFFSET",
    "GROUP-EPOCH",
    "LEADER-EPOCH",
    "LOG-END-OFFSET",
    "MEMBER-EPOCH",
    "MEMBER-PROTOCOL",
    "TARGET-ASSIGNMENT-EPOCH",
    "TOPOLOGY-EPOCH",
];

/// The type of the groups that a tool manages.
pub(super) struct GroupType {
    pub(super) name: &'static str,
    /// The valid values of `--state`.
    pub(super) states: &'static [&'static str],
}

impl GroupType {
    /// Returns the state of each group of this type.
    pub(super) async fn group_states(&self, cluster: &Cluster) -> Result<BTreeMap<String, String>, Failure> {
        let groups = cluster.retry(async || cluster.admin.list_groups().await).await.map_err(java_failure)?;
        let groups = groups.into_iter().filter(|it| it.kind.eq_ignore_ascii_case(self.name));
        Ok(groups.map(|it| (it.id, it.state)).collect())
    }

    /// Returns the groups that `--group` or `--all-groups` selects.
    pub(super) async fn selected_groups(
        &self,
        options: &Options,
        cluster: &Cluster,
    ) -> Result<BTreeSet<String>, Failure> {
        match options.has("all-groups") {
            true => Ok(self.group_states(cluster).await?.into_keys().collect()),
            false => Ok(options.values("group").map(ToOwned::to_owned).collect()),
        }
    }

    pub(super) async fn list(
        &self,
        options: &Options,
        cluster: &Cluster,
        out: &mut Out,
    ) -> Result<(), Failure> {
        let argument = options.value("state").unwrap_or_default();
        let requested: Vec<_> =
            argument.split_terminator(',').map(|state| state.trim().to_lowercase()).collect();
        if !requested.iter().all(|state| self.states.iter().any(|valid| valid.eq_ignore_ascii_case(state))) {
            let valid = self.states.join(", ");
            return Err(Failure::Usage(format!(
                "Invalid state list '{argument}'. Valid states are: {valid}"
            )));
        }
        let mut groups = self.group_states(cluster).await?;
        if !options.has("state") {
            return Ok(groups.keys().try_for_each(|group| writeln!(out, "{group}"))?);
        }
        groups.retain(|_, state| requested.is_empty() || requested.contains(&state.to_lowercase()));
        let text = table(options, [("GROUP", 15), ("STATE", 0)], groups.into_iter().map(Into::into));
        Ok(write!(out, "{text}")?)
    }
}

/// Formats a table. Each column has a title and a minimum width. The last column is padded only to its minimum width.
pub(super) fn table<const N: usize>(
    options: &Options,
    columns: [(&str, usize); N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    let rows: Vec<_> = std::iter::once(columns.map(|(title, _)| title.to_owned())).chain(rows).collect();
    let mut widths: [usize; N] = std::array::from_fn(|at| {
        rows.iter().map(|row| row[at].chars().count()).fold(columns[at].1, usize::max)
    });
    widths[N - 1] = columns[N - 1].1;
    let line = |row: &[String; N]| {
        let shown = (0..N).filter(|at| options.has("verbose") || !VERBOSE.contains(&columns[*at].0));
        shown.map(|at| format!("{:<1$}", row[at], widths[at])).collect::<Vec<_>>().join(" ") + "\n"
    };
    rows.iter().map(line).collect()
}
