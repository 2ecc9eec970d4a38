//! Makes the mistakes, and decides which records each one may lose.
//!
//! | mistake | records that must survive |
//! |---|---|
//! | some nodes are rolled back or wiped | all, because another in-sync replica has them |
//! | all nodes are rolled back | those in every copy |
//! | all nodes are wiped | those in the last verified point, or in the point of a new `restore.time` |
//! | volumes are not mounted | all, except those acknowledged while a majority ran without its volumes |
//! | objects are lost | those on the disks, and those of the tiered topic if no chunk is lost |
//!
//! If a majority of the nodes or the only voter was rolled back or wiped, a remedy confirms a loss as if all nodes had been.
//! Remedies that empty each node in turn confirm the loss of all records.
//! Without a remedy, such a loss is a violation, although `durability.md` lists it as a limit for the only voter.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use milena_bucket::{Bucket as _, BucketError, MemoryBucket};
use milena_core::remote::RESTORED_KEY;
use milena_sim_runtime::Random;
use milena_storage::disk::Volume;

use super::Mistake;
use super::audit::VerifiedPoint;
use super::clients::TIERED_LANE;
use super::cluster::Cluster;
use super::records::Required;
use super::remedies::Remedy;
use super::volumes::Method;
use crate::clock;
use crate::disk::DATA;

/// Salt for the random stream of the administrator.
const MISTAKES: u64 = 0xad31_0000_0000;
/// After this time, the responses of stopped nodes have reached the producers.
const DELIVERY_MS: u64 = 200;
/// Each of three nodes can need three steps, and the cluster three more.
const REMEDIES_MAX: u32 = 12;
const CLOCK_ERROR_MS_MAX: u64 = 20_000;

/// A copy of all directories and of the bucket.
#[derive(Clone)]
struct ClusterCopy {
    name: String,
    volumes: BTreeMap<(usize, &'static str), Volume>,
    bucket: Option<MemoryBucket>,
    /// Each node of the copy has these records.
    records: Required,
}

/// The directories that a mistake changes.
#[derive(Debug)]
struct Selection {
    ids: Vec<usize>,
    dirs: Vec<&'static str>,
}

pub(super) struct Administrator {
    pub(super) cluster: Cluster,
    second: Option<Cluster>,
    random: Random,
    copies: Vec<ClusterCopy>,
    points: Vec<VerifiedPoint>,
    lacks_objects: bool,
    /// True if this round has used [`Method::Cp`].
    has_overwritten: bool,
    /// The nodes that have lost data in this round.
    changed: Vec<usize>,
    /// The records that must survive if a remedy confirms the loss of the others.
    fallback: Required,
}

impl Administrator {
    pub(super) fn new(cluster: Cluster, seed: u64) -> Self {
        let (random, copies, points) = (Random::new(seed ^ MISTAKES), Vec::new(), Vec::new());
        Self {
            cluster,
            second: None,
            random,
            copies,
            points,
            lacks_objects: false,
            has_overwritten: false,
            changed: Vec::new(),
            fallback: Required::new(),
        }
    }

    pub(super) async fn begin(&mut self) -> Result<(), String> {
        self.cluster.start(&self.cluster.ids());
        self.cluster.start_producers(0);
        self.cluster.await_working().await?;
        self.audit().await
    }

    pub(super) fn can_make(&self, mistake: Mistake) -> bool {
        match mistake {
            Mistake::RestoreTime => self.keeps_points(),
            Mistake::SharedUrl | Mistake::LostObjects | Mistake::NewUrl => {
                self.cluster.shape().tier.is_some()
            }
            Mistake::Rollback | Mistake::Wipe | Mistake::MissingMount | Mistake::WrongClock => true,
            Mistake::OldCopy => false,
        }
    }

    pub(super) async fn round(&mut self, mistake: Mistake) -> Result<(), String> {
        self.take_copy().await?;
        if let [id, _, ..] = self.shuffled_ids()[..]
            && self.random.one_in(4)
        {
            self.cluster.await_writes().await?;
            self.cluster.cycle_power(id).await;
        }
        if self.random.one_in(2) {
            self.cluster.disturb(self.random.below(5_000)).await;
        }
        self.cluster.wait(self.random.below(4_000)).await;
        self.cluster.await_writes().await?;
        if mistake == Mistake::Wipe {
            self.points.extend(self.cluster.audit_backup(self.lacks_objects).await?);
        }
        self.changed.clear();
        self.has_overwritten = false;
        self.cluster.restored.clear();
        self.cluster.record_step(&format!("| {}", mistake.name()));
        match mistake {
            Mistake::Rollback => self.roll_back().await,
            Mistake::Wipe => self.wipe().await,
            Mistake::MissingMount => self.forget_mounts().await,
            Mistake::RestoreTime => self.restore_time().await,
            Mistake::SharedUrl => self.share_url().await,
            Mistake::LostObjects => self.lose_objects().await.expect("the bucket has no faults"),
            Mistake::NewUrl => self.change_url().await,
            Mistake::WrongClock => self.set_clocks().await,
            Mistake::OldCopy => unreachable!("it has its own rounds"),
        }
        self.start_in_any_order(true).await;
        self.recover().await?;
        self.audit().await
    }

    /// Applies remedies until the cluster works.
    async fn recover(&mut self) -> Result<(), String> {
        let has_lost_only_voter = self.cluster.shape().controllers == 1 && self.changed.contains(&1);
        let confirms_loss = self.are_majority(&self.changed) || has_lost_only_voter;
        let mut emptied = BTreeSet::new();
        for _ in 0..REMEDIES_MAX {
            let Err(problem) = self.cluster.await_working().await else { return Ok(()) };
            // The manual asks for an empty directory if the cluster does not work after `cp -a`.
            let again = || std::mem::take(&mut self.has_overwritten).then_some(Remedy::RestoreAllAgain);
            let Some(remedy) = self.cluster.find_remedy().or_else(again) else { return Err(problem) };
            let empties_unchanged = remedy == Remedy::EmptyAll
                || matches!(remedy, Remedy::EmptyNode(id) if !self.changed.contains(&id));
            if empties_unchanged && !confirms_loss {
                return Err(format!("the only remedy is {remedy:?}, which discards intact data: {problem}"));
            }
            self.cluster.apply(remedy).await;
            if confirms_loss {
                self.permit_loss_except(&self.fallback);
            }
            if let Remedy::EmptyNode(id) | Remedy::EmptyDirectory(id, _) = remedy {
                emptied.insert(id);
            }
            if confirms_loss && emptied.len() == self.cluster.ids().len() {
                self.permit_loss_except(&Required::new());
            }
            if remedy == Remedy::EmptyAll {
                self.permit_loss_except(&self.backed_up());
            }
        }
        self.cluster.await_working().await
    }

    async fn audit(&mut self) -> Result<(), String> {
        self.cluster.audit_replicas(self.lacks_objects).await?;
        for point in self.points.iter().filter(|_| self.keeps_points()) {
            self.cluster.audit_point(point).await?;
        }
        self.points.extend(self.cluster.audit_backup(self.lacks_objects).await?);
        Ok(())
    }

    fn keeps_points(&self) -> bool {
        self.cluster.backup_tier().is_some_and(|tier| !tier.keys.contains_key("backup.retention.ms"))
    }

    fn backed_up(&self) -> Required {
        self.points.last().map(|point| point.records.clone()).unwrap_or_default()
    }

    async fn take_copy(&mut self) -> Result<(), String> {
        self.cluster.await_writes().await?;
        let (ids, records, is_cold) = (self.cluster.ids(), self.cluster.required(), self.random.one_in(2));
        if is_cold {
            self.cluster.stop(&ids, true).await;
        }
        let name = format!("{} copy {}", if is_cold { "cold" } else { "hot" }, self.copies.len() + 1);
        self.copies.push(self.copy(name, records));
        self.cluster.start(&ids);
        Ok(())
    }

    fn copy(&self, name: String, records: Required) -> ClusterCopy {
        let dirs = self
            .cluster
            .ids()
            .into_iter()
            .flat_map(|id| self.cluster.dirs().iter().map(move |dir| (id, *dir)));
        let volumes =
            dirs.map(|(id, dir)| ((id, dir), self.cluster.node(id).disk.volume(Path::new(dir)))).collect();
        ClusterCopy {
            name,
            volumes,
            bucket: self.cluster.shape().tier.map(|tier| tier.bucket.snapshot()),
            records,
        }
    }

    fn put_back(&mut self, copy: &ClusterCopy, id: usize, dirs: &[&'static str], method: Method) {
        self.cluster.record_step(&format!("{method:?} of {} on {id}", copy.name));
        for dir in dirs {
            self.cluster.restored.insert((id, dir), copy.volumes[&(id, *dir)].clone());
            method.restore(&self.cluster.node(id).disk, Path::new(dir), &copy.volumes[&(id, *dir)], false);
            if method == Method::Mount {
                self.cluster.declare_snapshot(id, dir);
            }
        }
    }

    async fn roll_back(&mut self) {
        let Selection { ids, dirs } = self.stop_some().await;
        let (method, mut copy) = (pick(&mut self.random, &Method::ALL), pick(&mut self.random, &self.copies));
        self.fallback = copy.records.clone();
        self.has_overwritten = method == Method::Cp;
        for &id in &ids {
            self.put_back(&copy, id, &dirs, method);
            self.fallback.retain(|record| copy.records.contains(record));
            if self.random.one_in(4) {
                copy = pick(&mut self.random, &self.copies);
            }
        }
        self.record_loss(ids);
    }

    async fn wipe(&mut self) {
        let Selection { ids, dirs } = self.stop_some().await;
        self.cluster.wipe(&ids, &dirs);
        // Only a cluster without metadata restores its backup.
        self.fallback = if dirs.contains(&DATA) { self.backed_up() } else { Required::new() };
        self.record_loss(ids);
    }

    fn record_loss(&mut self, ids: Vec<usize>) {
        if self.are_all_nodes(&ids) {
            self.permit_loss_except(&self.fallback);
        }
        self.changed = ids;
    }

    async fn forget_mounts(&mut self) {
        let Selection { ids, dirs } = self.stop_some().await;
        let volumes = self.copy("the volumes".to_owned(), self.cluster.required());
        self.cluster.wipe(&ids, &dirs);
        // Other faults could remove the only replica with its volume from the ISR.
        self.start_in_any_order(false).await;
        self.cluster.wait(self.random.below(8_000)).await;
        self.stop_together(&ids).await;
        ids.iter().for_each(|id| self.put_back(&volumes, *id, &dirs, Method::Mount));
        if self.are_majority(&ids) {
            self.permit_loss_except(&volumes.records);
        }
    }

    async fn restore_time(&mut self) {
        let Some(point) = self.random.pick(&self.points).cloned() else { return };
        self.stop_together(&self.cluster.ids()).await;
        self.cluster.wipe(&self.cluster.ids(), self.cluster.dirs());
        self.cluster.configure(|tier| drop(tier.keys.insert("restore.time", clock::format(point.time))));
        self.cluster.records.borrow_mut().required = point.records;
    }

    async fn share_url(&mut self) {
        let second = self.second.get_or_insert_with(|| self.cluster.second(self.random.one_in(2)));
        second.start(&second.ids());
        self.cluster.disturb(self.random.between(500, 10_000)).await;
        second.stop(&second.ids(), self.random.one_in(2)).await;
    }

    async fn lose_objects(&mut self) -> Result<(), BucketError> {
        let Some(bucket) = self.cluster.shape().tier.map(|tier| tier.bucket) else { return Ok(()) };
        let (part, one_in) = pick(&mut self.random, &[("/", 1), ("/", 4), ("/", 30), ("/start", 1)]);
        self.cluster.record_step(&format!("delete 1 in {one_in} keys with {part}"));
        let mut lacks_chunks = false;
        for key in bucket.keys().iter().filter(|key| key.contains(part) && self.random.one_in(one_in)) {
            lacks_chunks |= key.contains("/chunks/");
            bucket.delete(key).await?;
        }
        let copy = pick(&mut self.random, &self.copies);
        if let Some(objects) = copy.bucket.filter(|_| self.random.one_in(2)) {
            self.cluster.record_step(&format!("objects of {}", copy.name));
            for key in objects.keys() {
                bucket.put(&key, vec![objects.get(&key, None).await?]).await?;
            }
        }
        self.permit_loss_of_objects(lacks_chunks, self.is_restored());
        if self.random.one_in(2) {
            self.stop_together(&self.cluster.ids()).await;
        }
        Ok(())
    }

    async fn change_url(&mut self) {
        let (number, is_restored) = (self.random.draw(), self.is_restored());
        self.stop_together(&self.cluster.ids()).await;
        let bucket = MemoryBucket::new(number);
        self.cluster.configure(|tier| {
            tier.keys.insert("object.storage.url", format!("file:///{number}"));
            tier.bucket = bucket.clone();
        });
        self.permit_loss_of_objects(true, is_restored);
    }

    async fn set_clocks(&mut self) {
        let hosts: Vec<_> = self.some_ids().into_iter().map(|id| self.cluster.node(id).host).collect();
        let error_ms =
            self.random.below(2 * CLOCK_ERROR_MS_MAX).cast_signed() - CLOCK_ERROR_MS_MAX.cast_signed();
        self.cluster.record_step(&format!("{} clocks by {error_ms} ms", hosts.len()));
        hosts.iter().for_each(|host| milena_sim_runtime::skew(*host, error_ms));
        self.cluster.disturb(self.random.below(5_000)).await;
        hosts.iter().for_each(|host| milena_sim_runtime::skew(*host, 0));
        // `backup.md` lists the limits of a restore before the clocks have reached their earlier time.
        self.points.clear();
        self.cluster.wait(error_ms.max(0).cast_unsigned()).await;
    }

    fn is_restored(&self) -> bool {
        self.cluster
            .image()
            .is_some_and(|it| it.configs().any(|(_, values)| values.contains_key(RESTORED_KEY)))
    }

    fn permit_loss_of_objects(&mut self, lacks_chunks: bool, is_restored: bool) {
        self.lacks_objects = true;
        self.points.clear();
        let is_lost = |lane| is_restored || (lacks_chunks && lane == TIERED_LANE);
        self.cluster.records.borrow_mut().required.retain(|(value, _)| !is_lost(value.lane));
    }

    fn permit_loss_except(&self, kept: &Required) {
        self.cluster.records.borrow_mut().permit_loss_except(kept);
    }

    /// Selects directories, and stops their nodes. Often stops the other nodes too.
    async fn stop_some(&mut self) -> Selection {
        let (ids, mut dirs) = (self.some_ids(), self.cluster.dirs().to_vec());
        if self.random.one_in(3) {
            dirs = vec![pick(&mut self.random, &dirs)];
        }
        self.cluster.record_step(&format!("{} of {ids:?}", dirs.join(" and ")));
        let stops_all = self.random.one_in(2);
        // If a majority stopped last, it could acknowledge records that no other node has.
        if !stops_all || self.are_majority(&ids) {
            self.stop_together(&ids).await;
        }
        if stops_all && !self.are_all_nodes(&ids) {
            self.stop_together(&self.cluster.ids()).await;
        }
        Selection { ids, dirs }
    }

    async fn stop_together(&mut self, ids: &[usize]) {
        let is_clean = self.random.one_in(2);
        self.cluster.record_step(&format!("{} {ids:?}", if is_clean { "stop" } else { "kill" }));
        self.cluster.stop(ids, is_clean).await;
        self.cluster.wait(DELIVERY_MS).await;
    }

    async fn start_in_any_order(&mut self, may_have_faults: bool) {
        let (delay_ms_max, has_faults) = (pick(&mut self.random, &[0, 1_000, 12_000]), self.random.one_in(3));
        for id in self.shuffled_ids() {
            self.cluster.start(&[id]);
            match self.random.below(delay_ms_max) {
                delay_ms if may_have_faults && has_faults => self.cluster.disturb(delay_ms).await,
                delay_ms => self.cluster.wait(delay_ms).await,
            }
        }
    }

    fn some_ids(&mut self) -> Vec<usize> {
        let mut ids = self.shuffled_ids();
        ids.truncate(self.random.between(1, ids.len() as u64) as usize);
        ids.sort_unstable();
        ids
    }

    fn shuffled_ids(&mut self) -> Vec<usize> {
        let mut ids = self.cluster.ids();
        ids.sort_by_cached_key(|_| self.random.draw());
        ids
    }

    fn are_all_nodes(&self, ids: &[usize]) -> bool {
        ids.len() == self.cluster.ids().len()
    }

    fn are_majority(&self, ids: &[usize]) -> bool {
        2 * ids.len() > self.cluster.ids().len()
    }
}

fn pick<T: Clone>(random: &mut Random, items: &[T]) -> T {
    random.pick(items).expect("the list is not empty").clone()
}
