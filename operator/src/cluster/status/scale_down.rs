//! What the status says of brokers that leave: how much has yet to move, and how long that may take. Pure.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use milena_protocol::NodeId;

use crate::cluster::observe::kafka::ClusterView;
use crate::cluster::plan::nodes::Present;
use crate::cluster::plan::scale_down;
use crate::cluster::validate::ValidatedCluster;
use crate::crd::Leaving;

/// `before` is what the status says already: the time that is left follows from when it began.
pub(crate) fn status(
    cluster: &ValidatedCluster,
    view: &ClusterView,
    present: Present,
    (before, now): (Option<&Leaving>, Timestamp),
) -> Option<Leaving> {
    // Kept until those that stay after all take new partitions again.
    if scale_down::take_back(cluster, view, present).is_some() {
        return before.cloned();
    }
    let leaving = scale_down::leaving(cluster, view, present);
    if leaving.is_empty() {
        return None;
    }
    // What came in the way later leaves brokers cordoned, which somebody has to remember.
    if scale_down::obstacle(cluster, view, &leaving).is_some() {
        return before.cloned();
    }
    let is_there = |id: &NodeId| leaving.contains(id);
    let there = view.partitions.iter().filter(|partition| partition.replicas.iter().any(is_there));
    let partitions = i64::try_from(there.count()).unwrap_or(i64::MAX);
    if let Some(before) = before.filter(|it| it.from == cluster.brokers && it.partitions == partitions) {
        return Some(before.clone());
    }
    let bytes = view.room(&leaving).map_or(0, |(size, _)| i64::try_from(size).unwrap_or(i64::MAX));
    let before = before.filter(|it| it.from == cluster.brokers && it.bytes_at_first >= bytes);
    let (since, bytes_at_first) =
        before.map_or((Time(now), bytes), |it| (it.since.clone(), it.bytes_at_first));
    let (passed, moved) = (now.as_second() - since.0.as_second(), bytes_at_first - bytes);
    let seconds_left = (moved > 0).then(|| i128::from(passed) * i128::from(bytes) / i128::from(moved));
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

    const PRESENT: Present =
        Present { pods: 2, volumes: 2, controllers: 0, combined: true, leaving_from: Some(1) };

    /// A broker stays, and another one has these partitions of a kilobyte each.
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
            validate(&cluster, "image", Layout::of_new(&[])).unwrap()
        };
        let at = |second| Timestamp::from_second(second).unwrap();
        let first = status(&cluster(1), &view(8), PRESENT, (None, at(100))).unwrap();
        assert_eq!((first.partitions, first.bytes, first.seconds_left), (8, 8192, None));
        let half = status(&cluster(1), &view(2), PRESENT, (Some(&first), at(160))).unwrap();
        assert_eq!((half.partitions, half.seconds_left), (2, Some(20)));
        let same = status(&cluster(1), &view(2), PRESENT, (Some(&half), at(170)));
        assert_eq!(same.as_ref(), Some(&half), "nothing is written while nothing has moved");
        assert_eq!(
            status(&cluster(2), &view(2), PRESENT, (Some(&half), at(180))),
            Some(half.clone()),
            "still cordoned"
        );
        let mut wide = view(2);
        wide.partitions[0].replicas.push(NodeId(0));
        assert_eq!(
            status(&cluster(1), &wide, PRESENT, (Some(&half), at(175))),
            Some(half.clone()),
            "refused"
        );
        assert_eq!(status(&cluster(1), &wide, PRESENT, (None, at(175))), None, "nothing had begun");
        let mut open = view(2);
        open.disks.clear();
        assert_eq!(status(&cluster(2), &open, PRESENT, (None, at(190))), None);
    }
}
