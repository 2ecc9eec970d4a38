//! Decides whether a restore may discard the journals after its point without the user's choice.
//!
//! Brokers never stop at the same instant, so the last journals of a lost cluster are usually not a point. A longer time without a
//! point has another cause, such as an offline partition. The other partitions have then continued to upload records.
//!
//! | The journals after the point span | Result |
//! |---|---|
//! | at most `restore.discard.max.ms` and the point's margin | discarded; for an offline partition, the key's default is 0 |
//! | at most a minute | discarded if `restore.partial` would restore no further records, except those of internal topics |
//! | more than a minute | error |

use milena_core::config::Properties;
use milena_core::config::broker::tier::RESTORE_DISCARD_MAX_MS;
use milena_core::remote::{NO_LEADER, PartitionCut, Plan, Point};
use milena_protocol::Offset;

use super::search::{DISCARDED_MS_MAX, Search};
use super::{BackupError, EARLIEST, RestoreSettings, format_time, partial};

/// Fails, and names the choices, if a restore of `point` would discard too much. Without a point, all journals of the timeline are
/// discarded. `origin` is the plan of the restore that began the timeline.
pub(super) async fn check_discarded(
    search: &mut Search,
    point: Option<&Point>,
    origin: Option<&Plan>,
    settings: &RestoreSettings,
) -> Result<(), BackupError> {
    let from = point.map_or(search.horizon.unwrap_or(EARLIEST), |point| point.time.plus_ms(1));
    let (Some(first), Some(last)) = (search.oldest(from).await?, search.newest().await?) else {
        return Ok(());
    };
    let span_ms = last.ms_since(first);
    let is_offline = search.reason.ends_with(NO_LEADER);
    let default_ms = if is_offline { 0 } else { Properties::default().long(&RESTORE_DISCARD_MAX_MS) };
    if span_ms
        <= settings
            .discard_ms_max
            .unwrap_or(default_ms)
            .saturating_add(point.map_or(0, |point| point.margin_ms))
    {
        return Ok(());
    }
    let reason = search.reason.clone();
    let choice = match point {
        Some(point) => {
            let time = search.restore_time(point.time).await?;
            // This is the choice that the message would offer.
            if search.limit <= time {
                return Ok(());
            }
            format!("restore.time={}", format_time(time))
        }
        None => "restore.timeline to an older timeline, or restore.enable=false,".to_owned(),
    };
    let example = if span_ms > DISCARDED_MS_MAX {
        String::new()
    } else {
        let restored = point.or(origin.map(|plan| &plan.point));
        let Some(offsets) = later_offsets(search, restored).await? else { return Ok(()) };
        format!(", but it has later records, such as {offsets}")
    };
    let alternative = if settings.is_partial {
        ""
    } else {
        ", or restore.partial=true to restore all that exist, although transactions can then be incomplete"
    };
    let (first, last) = (format_time(first), format_time(last));
    Err(search.backup.rejected(format!(
        "has no complete backup from {first} to {last} ({reason}){example}; set {choice} to discard these records{alternative}"
    )))
}

/// Describes the uploaded offsets of one partition that `restored` lacks, if there are any. Ignores the internal topics, because
/// older group offsets only repeat records.
async fn later_offsets(search: &Search, restored: Option<&Point>) -> Result<Option<String>, BackupError> {
    // This needs its own search, which skips damaged journals.
    let mut search = Search::open(search.backup.clone(), Some(search.limit)).await?;
    let Some(mut uploaded) = search.partial().await? else { return Ok(None) };
    let image = search.image(uploaded.metadata).await?;
    partial::extend(&search.backup, &mut uploaded, &image, search.limit).await?;
    Ok(uploaded.partitions.iter().find_map(|(key, cut)| {
        let topic = image.topic_by_id(key.topic_id).filter(|topic| !topic.is_internal())?;
        let kept = restored.and_then(|point| point.partitions.get(key));
        let first = kept.map_or(Offset::ZERO, PartitionCut::restored_end).max(cut.log_start);
        (first < cut.end)
            .then(|| format!("offsets {} to {} of {}-{}", first.0, cut.end.0 - 1, topic.name, key.partition))
    }))
}
