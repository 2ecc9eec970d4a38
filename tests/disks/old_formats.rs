//! Recovery must not treat a record in format v1 as damage.

use std::fs;

use milena_tests::{TestCluster, eventually, legacy, request};

use crate::TIMEOUT;

#[test]
fn segment_with_a_v1_record_is_unchanged_after_either_stop() {
    for stop in [TestCluster::stop, TestCluster::kill] {
        let mut cluster = TestCluster::start(1, &[("log.retention.ms", "-1")]).unwrap();
        cluster.node(1).send(7, &request::create_topics([request::topic("t", 1, 1, &[])], 60_000)).unwrap();
        for value in ["old", "new"] {
            cluster.append(("t", 0), &[value.to_owned()]);
        }
        stop(&mut cluster, 1);
        let segment = cluster.node(1).dir().join("data/t-0/00000000000000000000.log");
        legacy::replace_first_batch(&segment).unwrap();
        let staged = fs::read(&segment).unwrap();

        cluster.restart(1).unwrap();
        assert_eq!(eventually("an open log", TIMEOUT, || cluster.node(1).log_end(("t", 0)).ok()?.ok()), 2);
        cluster.stop(1);
        assert_eq!(fs::read(&segment).unwrap(), staged);
    }
}
