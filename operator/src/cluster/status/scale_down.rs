//! Computes the scale-down progress for the status: the data left to move and the estimated time. This module does no I/O.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use milena_protocol::NodeId;

use crate::cluster::approve::ApprovedSpec;
use crate::cluster::observe::kafka::ClusterView;
use crate::cluster::observe::nodes::CurrentNodes;
use crate::cluster::plan::scale_down;
use crate::crd::Leaving;

/// Returns the progress of the scale-down. `before` is the previous status, whose start time is used to estimate the remaining
/// time.
pub(crate) fn status(
    cluster: &ApprovedSpec,
    view: &ClusterView,
    current: CurrentNodes,
    before: Option<&Leaving>,
    now: Timestamp,
) -> Option<Leaving> {
    // After a cancelled scale-down, keep the status until the brokers are uncordoned.
    if scale_down::uncordon_retained(cluster, view, current).is_some() {
        return before.cloned();
    }
    let leaving = scale_down::leaving(cluster, view, current);
    if leaving.is_empty() {
        return None;
    }
    // If a running scale-down becomes blocked, keep the status.
    if scale_down::blocker(cluster, view, &leaving).is_some() {
        return before.cloned();
    }
    let is_leaving = |id: &NodeId| leaving.contains(id);
    let affected = view.partitions.iter().filter(|partition| partition.replicas.iter().any(is_leaving));
    let partitions = i64::try_from(affected.count()).unwrap_or(i64::MAX);
    if let Some(before) = before.filter(|it| it.from == cluster.brokers && it.partitions == partitions) {
        return Some(before.clone());
    }
    let bytes =
        view.required_and_free_bytes(&leaving).map_or(0, |(size, _)| i64::try_from(size).unwrap_or(i64::MAX));
    let before = before.filter(|it| it.from == cluster.brokers && it.bytes_at_first >= bytes);
    let (since, bytes_at_first) =
        before.map_or((Time(now), bytes), |it| (it.since.clone(), it.bytes_at_first));
    let (elapsed, moved) = (now.as_second() - since.0.as_second(), bytes_at_first - bytes);
    let seconds_left = (moved > 0).then(|| i128::from(elapsed) * i128::from(bytes) / i128::from(moved));
    let seconds_left = seconds_left.and_then(|seconds| i64::try_from(seconds).ok());
    Some(Leaving { from: cluster.brokers, partitions, bytes, seconds_left, since, bytes_at_first })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::cluster::observe::kafka::{BrokerView, PartitionView};
    use crate::cluster::observe::log_dirs::Disk;
    use crate::cluster::validate::layout::Layout;
    use crate::cluster::validate::validate;
    use crate::crd::KafkaCluster;

    const PRESENT: CurrentNodes =
        CurrentNodes { pods: 2, volumes: 2, controllers: 0, combined: true, leaving_from: Some(1) };

    /// Returns a view in which broker 0 stays and broker 1 holds `partitions` partitions of 1 KiB each.
    fn view(partitions: i32) -> ClusterView {
        let partition =
            |index| PartitionView { index, replicas: vec![NodeId(1)], ..PartitionView::default() };
        let partitions: Vec<_> = (0..partitions).map(partition).collect();
        let sizes = partitions.iter().map(|partition| (partition.key(), 1024)).collect();
        let free = Some(1 << 30);
        ClusterView {
            brokers: [0, 1].map(|id| (NodeId(id), BrokerView::default())).into(),
            disks: [
                (NodeId(0), Disk { free, ..Disk::default() }),
                (NodeId(1), Disk { free, sizes, is_cordoned: true }),
            ]
            .into(),
            partitions,
            ..ClusterView::default()
        }
    }

    #[test]
    fn the_time_that_is_left_follows_from_what_has_moved() {
        let cluster = |brokers: i32| {
            let spec = json!({"brokers": brokers, "storage": {"size": "1Gi"}});
            let cluster = KafkaCluster::new("demo", serde_json::from_value(spec).unwrap());
            validate(&cluster, "uid", "image", Layout::for_new_cluster(&[])).unwrap().into()
        };
        let at = |second| Timestamp::from_second(second).unwrap();
        let first = status(&cluster(1), &view(8), PRESENT, None, at(100)).unwrap();
        assert_eq!((first.partitions, first.bytes, first.seconds_left), (8, 8192, None));
        let half = status(&cluster(1), &view(2), PRESENT, Some(&first), at(160)).unwrap();
        assert_eq!((half.partitions, half.seconds_left), (2, Some(20)));
        let same = status(&cluster(1), &view(2), PRESENT, Some(&half), at(170));
        assert_eq!(same.as_ref(), Some(&half), "nothing is written while nothing has moved");
        assert_eq!(
            status(&cluster(2), &view(2), PRESENT, Some(&half), at(180)),
            Some(half.clone()),
            "still cordoned"
        );
        let mut wide = view(2);
        wide.partitions[0].replicas.push(NodeId(0));
        assert_eq!(
            status(&cluster(1), &wide, PRESENT, Some(&half), at(175)),
            Some(half.clone()),
            "a blocked scale-down keeps its status"
        );
        assert_eq!(status(&cluster(1), &wide, PRESENT, None, at(175)), None, "the scale-down never started");
        let mut open = view(2);
        open.disks.clear();
        assert_eq!(status(&cluster(2), &open, PRESENT, None, at(190)), None);
    }
}
