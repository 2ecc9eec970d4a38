//! Reads a whole topic back and counts the copies of each record.

use std::collections::BTreeMap;

use anyhow::{Context, anyhow};

use super::clients::PARTITIONS;
use crate::cluster::Cluster;

/// Returns how often each record number occurs in the topic.
pub(super) fn copies(cluster: &Cluster, topic: &str) -> anyhow::Result<BTreeMap<u64, usize>> {
    let mut copies = BTreeMap::new();
    for index in 0..PARTITIONS as i32 {
        let leader = cluster.leader((topic, index)).context("a partition has no leader")?;
        for record in
            leader.read((topic, index))?.map_err(|code| anyhow!("read {topic}-{index}: {code:?}"))?
        {
            *copies
                .entry(record.value.as_deref().and_then(number).context("a record has no number")?)
                .or_default() += 1;
        }
    }
    Ok(copies)
}

/// Parses the record number at the start of a value.
fn number(value: &str) -> Option<u64> {
    value.split(|character: char| !character.is_ascii_digit()).next()?.parse().ok()
}
