//! Applies a metadata image in two steps, so that a stalled directory does not stop the others.
//!
//! 1. Under the registry's lock and without disk calls: stores the image, removes the unassigned partitions, and queues the
//!    [`Updates`] of each directory.
//! 2. In the job of each directory ([`super::dir_job`]): changes roles and configurations, deletes logs and creates logs. The job
//!    uses the newest image, so one round covers all images that arrived during a stall.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::sync::Arc;

use anyhow::anyhow;
use milena_core::config::effective::TopicConfig;
use milena_core::metadata::{MetadataDelta, MetadataImage, PartitionImage, TopicImage};
use milena_protocol::{PartitionIndex, TopicId};

use super::hosting::LogToOpen;
use super::{HostedPartitions, Inner, LogDir, Partitions, live_replica};
use crate::replica::partition::{Following, Partition};
use crate::rpc::update_queue::Key;

/// Maximum number of new logs that are published together.
const CREATED_LOGS_MAX: usize = 1_000;

/// The metadata changes that a directory has yet to apply. Each set has at most one entry for each replica or topic.
#[derive(Default)]
pub(super) struct Updates {
    changed: BTreeSet<Key>,
    configured: BTreeSet<TopicId>,
    has_changed_brokers: bool,
    pub(super) deleted: Vec<Arc<Partition>>,
    /// An entry stays until its replica is hosted or offline, so that the replica is not placed twice.
    pub(super) created: BTreeSet<Key>,
}

impl Updates {
    pub(super) fn is_empty(&self) -> bool {
        self.changed.is_empty()
            && self.configured.is_empty()
            && !self.has_changed_brokers
            && self.deleted.is_empty()
            && self.created.is_empty()
    }
}

impl Partitions {
    /// Updates the local partitions to match `image`. Blocks until each directory has applied it or is stalled. Computes its own
    /// delta, because only the registry knows the image for which the logs were last opened or updated.
    pub(crate) fn apply(&self, image: &MetadataImage) {
        self.0.change_hosted(|hosted| self.0.queue_image(hosted, image));
        self.dirs().iter().for_each(|dir| self.start_job(dir));
        self.dirs().iter().for_each(|dir| self.0.wait_for_job(dir));
        self.0.publish(|hosted| hosted.previous = None);
    }
}

impl Inner {
    pub(super) fn queue_image(&self, hosted: &mut HostedPartitions, image: &MetadataImage) {
        let delta = MetadataDelta::between(&hosted.image, image);
        hosted.previous = Some(std::mem::replace(&mut hosted.image, image.clone()));
        for topic in &delta.deleted_topics {
            for partition in hosted.remove(topic) {
                self.queue_for(&partition, |updates| updates.deleted.push(partition.clone()));
            }
            self.traffic.remove(topic.id);
        }
        self.delete_unassigned(image);
        self.clear_lost_logs(image);
        for (topic, index, assigned) in delta.changed_partitions() {
            self.queue_partition(hosted, topic, index, assigned);
        }
        let configured: Vec<TopicId> = if delta.topic_defaults_changed {
            image.topics().map(|topic| topic.id).collect()
        } else {
            delta.changed_topic_configs().filter_map(|name| Some(image.topic(name)?.id)).collect()
        };
        let has_changed_brokers = !delta.changed_brokers.is_empty();
        for dir in self.dirs.all() {
            self.job(dir).with_updates(|updates| {
                updates.has_changed_brokers |= has_changed_brokers;
                updates.configured.extend(&configured);
                delta.deleted_topics.iter().for_each(|topic| _ = updates.configured.remove(&topic.id));
            });
            if has_changed_brokers && dir.io.status().is_unstable {
                self.report_replicas_in(dir, hosted, image, |_| true);
            }
        }
    }

    fn queue_partition(
        &self,
        hosted: &mut HostedPartitions,
        topic: &TopicImage,
        index: PartitionIndex,
        assigned: &PartitionImage,
    ) {
        let id = (topic.id, index);
        match (hosted.get(&id).cloned(), assigned.replicas.contains(&self.node_id)) {
            (Some(partition), true) => {
                self.queue_for(&partition, |updates| _ = updates.changed.insert(id));
                self.report_assigned(&hosted.image, &partition, assigned);
            }
            (Some(partition), false) => {
                hosted.remove_partition(&partition);
                self.queue_for(&partition, |updates| updates.deleted.push(partition.clone()));
            }
            (None, true) => {
                if let Some(dir) =
                    self.creating_dir(&id).cloned().or_else(|| self.place(topic, index, assigned))
                {
                    self.job(&dir).with_updates(|updates| updates.created.insert(id));
                    self.report_uncreated(&dir, &hosted.image, id, assigned);
                }
            }
            (None, false) => {}
        }
    }

    /// Queues an update of an open partition. A move can complete at any time, so its target gets the update too. Only the directory
    /// that has the log applies it.
    fn queue_for(&self, partition: &Partition, queue: impl Fn(&mut Updates)) {
        // A completing move changes the directory before it removes the copy.
        let (target, dir) = (partition.future_dir(), partition.dir());
        if let Some(target) = target.filter(|target| !Arc::ptr_eq(target, &dir)) {
            self.job(&target).with_updates(&queue);
        }
        self.job(&dir).with_updates(queue);
    }

    /// Returns the directory in which the log of a replica is about to be created.
    pub(super) fn creating_dir(&self, id: &Key) -> Option<&Arc<LogDir>> {
        self.dirs.all().iter().find(|dir| self.job(dir).with_updates(|updates| updates.created.contains(id)))
    }

    /// Runs one round of a directory's job. Blocks.
    pub(super) fn update_dir(&self, dir: &Arc<LogDir>) {
        let _changes = dir.changes.lock();
        let (hosted, updates) = self.take_updates(dir);
        self.update_replicas(dir, &hosted, &updates);
        // A new topic may reuse the name of a deleted one, so the old directories are renamed first.
        self.delete(dir, updates.deleted);
        self.rename_deleted(dir);
        let mut configs = BTreeMap::new();
        for ids in Vec::from_iter(updates.created).chunks(CREATED_LOGS_MAX) {
            self.create(dir, &hosted.image, ids, &mut configs);
        }
        self.accept_incomplete(dir);
    }

    fn take_updates(&self, dir: &LogDir) -> (Arc<HostedPartitions>, Updates) {
        let _changes = self.changes.lock();
        let hosted = self.hosted.load_full();
        let updates = self.job(dir).with_updates(|updates| {
            let unassigned =
                updates.created.extract_if(.., |id| self.assignment(&hosted.image, id).is_none());
            unassigned.for_each(|_| dir.decrement_log_count());
            let taken = take(updates);
            updates.created.clone_from(&taken.created);
            taken
        });
        (hosted, updates)
    }

    fn update_replicas(&self, dir: &LogDir, hosted: &HostedPartitions, updates: &Updates) {
        let image = &hosted.image;
        for id in &updates.changed {
            if let (Some(partition), Some((_, assigned))) =
                (hosted.get_in(dir, id), self.assignment(image, id))
            {
                self.take_role(image, partition, assigned);
            }
        }
        if updates.has_changed_brokers {
            for partition in hosted.partitions().filter(|it| it.is_in(dir) && it.progress().is_leader) {
                let assignment = self.assignment(image, &partition.id());
                partition.update_live_brokers(&|node| live_replica(image, assignment?.1, node));
                if let Some((_, assigned)) = assignment.filter(|_| Following::of(partition).awaits_replica())
                {
                    self.confirm_or_hand_over(image, partition, assigned);
                }
            }
        }
        for topic in updates.configured.iter().filter_map(|id| hosted.by_id.get(id)) {
            let mut config = None;
            for partition in topic.values().filter(|it| it.is_in(dir)) {
                partition.configure(
                    config.get_or_insert_with(|| self.topic_config(image, partition.topic())).clone(),
                );
                partition.mark_changed();
            }
        }
    }

    fn create(
        &self,
        dir: &Arc<LogDir>,
        image: &MetadataImage,
        ids: &[Key],
        configs: &mut BTreeMap<TopicId, Arc<TopicConfig>>,
    ) {
        let mut logs = Vec::with_capacity(ids.len());
        for id in ids {
            let Some((topic, _)) = self.assignment(image, id) else { continue };
            let config =
                configs.entry(topic.id).or_insert_with(|| self.topic_config(image, &topic.name)).clone();
            let log = LogToOpen {
                topic,
                index: id.1,
                config,
                dir: dir.clone(),
                recovery: None,
                trust: Default::default(),
            };
            let opened = if self.is_opening(&log.key()) {
                Err(anyhow!("cannot create the log: a deleted log still uses its name"))
            } else {
                self.open_partition(&log)
            };
            logs.push((log, opened));
        }
        self.start_serving(dir, |_| {
            self.job(dir).with_updates(|updates| ids.iter().for_each(|id| _ = updates.created.remove(id)));
            let served =
                logs.into_iter().filter_map(|(log, opened)| self.serve_or_take_offline(&log, opened));
            served.inspect(|partition| self.add_new_log(dir, partition)).collect()
        });
    }
}
