//! How full the volumes of the log directories are.

use std::fmt;

use crate::broker::Broker;
use crate::metrics::{Family, Page, family};
use crate::replica::registry::absolute;

const FREE: Family = family("milena_log_directory_free_bytes", "What may still be written to its volume");
const TOTAL: Family = family("milena_log_directory_total_bytes", "Size of its volume");

pub(super) fn write(broker: Option<&Broker>, page: &mut Page<'_>) -> fmt::Result {
    let dirs = broker.map(|broker| broker.partitions.dirs()).unwrap_or_default();
    let volume = |folder: &std::path::Path| crate::replica::registry::volume_bytes(folder).ok();
    let rows: Vec<_> = dirs
        .iter()
        .filter_map(|dir| Some((absolute(&dir.folder).to_string_lossy().into_owned(), volume(&dir.folder)?)))
        .collect();
    page.gauges(FREE, rows.iter().map(|(folder, (_, free))| ([("directory", &**folder)], *free)))?;
    page.gauges(TOTAL, rows.iter().map(|(folder, (total, _))| ([("directory", &**folder)], *total)))
}
