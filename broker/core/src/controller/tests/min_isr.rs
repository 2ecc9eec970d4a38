//! Tests of the `min.insync.replicas` that the controller stores.

use super::brokers::Cluster;
use super::*;
use crate::config::min_isr::FILE_FEATURE;

const KEY: &str = "min.insync.replicas";

impl Cluster {
    /// Starts or restarts a broker whose file has the value `in_file`, or none if that is 0.
    fn start_with_file(&mut self, id: i32, in_file: i16) {
        self.now += 1;
        let previous_broker_epoch = self.image().broker(NodeId(id)).map_or(-1, |broker| broker.epoch);
        let mut request = BrokerRegistrationRequest { previous_broker_epoch, ..incarnation(id, self.now) };
        let name = FILE_FEATURE.into();
        request.features.push(Feature { name, min_supported_version: 0, max_supported_version: in_file });
        self.register(request).unwrap();
        self.unfence(id);
    }

    /// Runs the controller's due work, and returns the value that applies to the topic `t`.
    fn min_isr(&mut self) -> i32 {
        let (controller, now) = (&mut self.quorum.0, Timestamp(self.now));
        for round in 0.. {
            assert!(round < 5, "the controller keeps changing the value");
            if controller.next_deadline().is_none_or(|due| due > now) {
                break;
            }
            controller.on_deadline(now).records.iter().for_each(|record| controller.replay(record));
        }
        self.image().topic_config(NodeId(1), "t", &Properties::default()).min_insync_replicas
    }
}

fn mk_cluster(replicas: &[i32]) -> Cluster {
    let mut cluster = Cluster::new(0);
    (1..=3).for_each(|id| cluster.start_with_file(id, 0));
    cluster.quorum.create(manual("t", &[(0, replicas)])).unwrap();
    cluster
}

#[test]
fn default_follows_the_replicas_that_are_not_being_copied() {
    let mut cluster = mk_cluster(&[1]);
    assert_eq!(cluster.min_isr(), 1);
    cluster.reassign(0, Some(&[1, 2, 3]), true).unwrap();
    assert_eq!(cluster.min_isr(), 1);
    cluster.alter(cluster.mk_alteration(0, &[1, 2, 3])).1.unwrap();
    assert_eq!(cluster.min_isr(), 2);
    cluster.reassign(0, Some(&[1, 2]), true).unwrap();
    assert_eq!(cluster.min_isr(), 1);
}

#[test]
fn smaller_partition_lowers_the_default_only_while_its_single_replica_is_copied() {
    let mut cluster = Cluster::new(0);
    (1..=3).for_each(|id| cluster.start_with_file(id, 0));
    cluster.quorum.create(manual("t", &[(0, &[1, 2, 3]), (1, &[1, 2, 3])])).unwrap();
    cluster.reassign(0, Some(&[1]), true).unwrap();
    assert_eq!(cluster.min_isr(), 2);
    cluster.reassign(0, Some(&[1, 2, 3]), true).unwrap();
    assert_eq!(cluster.min_isr(), 1);
}

#[test]
fn value_that_a_client_sends_back_is_not_a_users() {
    for (kind, name, replicas, sent) in
        [(ResourceType::Broker, "", [1, 2, 3].as_slice(), "2"), (ResourceType::Topic, "t", &[1, 2], "1")]
    {
        let mut cluster = mk_cluster(replicas);
        assert_eq!(cluster.min_isr().to_string(), sent);
        cluster.quorum.replace(kind as i8, name, &[(KEY, Some(sent))]).unwrap();
        cluster.start_with_file(1, 3);
        assert_eq!(cluster.min_isr(), 3);
    }
}

#[test]
fn users_value_stays_although_it_equals_that_of_the_files() {
    let mut cluster = mk_cluster(&[1, 2, 3]);
    cluster.start_with_file(1, 2);
    cluster.quorum.alter(ResourceType::Broker, "", &set(KEY, "2")).unwrap();
    assert_eq!(cluster.min_isr(), 2);
    cluster.start_with_file(1, 1);
    assert_eq!(cluster.min_isr(), 2);
}

#[test]
fn highest_value_of_the_files_applies_until_it_is_removed() {
    let mut cluster = mk_cluster(&[1, 2]);
    for (id, in_file, expected) in [(1, 2, 2), (2, 1, 2), (1, 0, 1), (2, 3, 3), (2, 0, 1)] {
        cluster.start_with_file(id, in_file);
        assert_eq!(cluster.min_isr(), expected, "{in_file} in the file of broker {id}");
    }
}

#[test]
fn dynamic_values_of_a_user_stay() {
    for (kind, name) in [(ResourceType::Broker, ""), (ResourceType::Topic, "t")] {
        let mut cluster = mk_cluster(&[1, 2, 3]);
        assert_eq!(cluster.min_isr(), 2);
        cluster.quorum.alter(kind, name, &set(KEY, "1")).unwrap();
        assert_eq!(cluster.min_isr(), 1);
        cluster.start_with_file(1, 3);
        assert_eq!(cluster.min_isr(), 1);
    }
}
