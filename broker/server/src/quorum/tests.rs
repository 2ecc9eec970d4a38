//! Tests of the quorum on an in-memory disk: acknowledged changes survive any crash.

use std::path::Path;
use std::sync::Arc;

use milena_core::controller::{BrokerRegistration, CreateTopics, IncrementalAlterConfigs};
use milena_core::metadata::{ConfigResource, MetadataImage, MetadataLoader, ResourceType};
use milena_core::raft::{FetchContent, FetchRequest, LogEnd, PeerRequest, PeerResponse, ReplicaKey};
use milena_protocol::messages::broker_heartbeat::BrokerHeartbeatRequest;
use milena_protocol::messages::create_topics::CreatableTopic;
use milena_protocol::messages::incremental_alter_configs::{AlterConfigsResource, AlterableConfig};
use milena_protocol::records::batches;
use milena_protocol::{NodeId, Offset, PartitionIndex, STRING_BYTES_MAX, Uuid};
use milena_storage::{Disk, MemDisk, Survival};

use super::QuorumHandle;
use crate::config::Config;
use crate::disk_io::DirIo;
use crate::membership::registration::Incarnation;

mod levels;
mod reconcile;
mod restore;
mod snapshots;
mod stalls;
mod voters;

pub(super) fn config(overrides: &[&str]) -> Arc<Config> {
    let overrides: Vec<String> = overrides.iter().map(|entry| (*entry).to_owned()).collect();
    let mut config = Config::load(None, &overrides, std::iter::empty()).unwrap();
    config.log_dirs = vec!["/memory/data".into()];
    config.metadata_dir = "/memory/data".into();
    Arc::new(config)
}

async fn open(config: Arc<Config>, disk: Arc<dyn Disk>) -> anyhow::Result<QuorumHandle> {
    let dir = DirIo::new(&config.metadata_dir);
    super::start(config, disk, dir).await
}

async fn start(config: &Arc<Config>, disk: &Arc<MemDisk>) -> QuorumHandle {
    let quorum = open(config.clone(), disk.clone()).await.unwrap();
    tokio::spawn(quorum.clone().follow(|_, _| {}));
    register_broker(config, &quorum).await.unwrap();
    quorum
}

/// Registers this node's broker and gets it unfenced. Returns `None` if the quorum has stopped.
async fn register_broker(config: &Config, quorum: &QuorumHandle) -> Option<()> {
    let request = crate::membership::registration::registration(
        config,
        quorum,
        Incarnation { id: milena_protocol::Uuid::new_v4(), previous_epoch: -1, dirs: vec![data_id(quorum)] },
    );
    let broker_id = request.broker_id;
    let registration = BrokerRegistration { request, tells_previous_epoch: true };
    let broker_epoch = quorum.submit(registration).await.flatten().ok()?;
    let heartbeat = BrokerHeartbeatRequest {
        broker_id,
        broker_epoch,
        current_metadata_offset: broker_epoch,
        ..BrokerHeartbeatRequest::default()
    };
    let response = quorum.submit(heartbeat).await.flatten().ok()?;
    (!response.is_fenced).then_some(())
}

/// Returns the id of the only partition log directory.
fn data_id(quorum: &QuorumHandle) -> milena_protocol::Uuid {
    quorum.identity().directories[0].id.unwrap()
}

fn epoch(quorum: &QuorumHandle) -> i64 {
    quorum.image().broker(NodeId(1)).map_or(-1, |broker| broker.epoch)
}

async fn create(quorum: &QuorumHandle, name: &str) -> bool {
    let topic = CreatableTopic {
        name: name.into(),
        num_partitions: 2,
        replication_factor: 1,
        ..CreatableTopic::default()
    };
    let results = quorum.submit(CreateTopics { topics: vec![topic], validate_only: false }).await.unwrap();
    results[0].1.is_ok()
}

fn names(image: &MetadataImage) -> Vec<String> {
    image.topics().map(|topic| topic.name.to_string()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_directory_becomes_a_cluster_of_one() {
    let disk = Arc::new(MemDisk::new());
    let quorum = start(&config(&[]), &disk).await;
    let image = quorum.image();
    assert_eq!(
        image.features().iter().map(|(n, l)| (n.to_string(), *l)).collect::<Vec<_>>(),
        [
            ("eligible.leader.replicas.version".into(), 1),
            ("group.version".into(), 1),
            ("metadata.version".into(), 33),
            ("share.version".into(), 2),
            ("streams.version".into(), 1),
            ("transaction.version".into(), 2)
        ]
    );
    let broker = image.broker(NodeId(1)).unwrap();
    assert!(!broker.fenced);
    assert_eq!(broker.log_dirs, [data_id(&quorum)]);
    assert_eq!(
        broker.endpoint("PLAINTEXT").map(|e| (e.host.to_string(), e.port)),
        Some(("localhost".into(), 9092))
    );
    assert_eq!(image.controllers().count(), 1);
    for name in [
        "bootstrap.checkpoint",
        "meta.properties",
        "__cluster_metadata-0/00000000000000000000-0000000000.checkpoint",
    ] {
        assert!(disk.read(&Path::new("/memory/data").join(name)).is_ok(), "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_changes_survive_a_machine_crash() {
    for voters in [&[][..], &["controller.quorum.voters=1@localhost:9093"]] {
        let config = config(voters);
        let disk = Arc::new(MemDisk::new());
        let quorum = start(&config, &disk).await;
        assert!(create(&quorum, "a").await && create(&quorum, "b").await);
        assert!(!create(&quorum, "a").await, "the topic already exists");
        let (identity, epoch_before) = (quorum.identity().clone(), epoch(&quorum));
        let disk = Arc::new(disk.crash(Survival::None));
        quorum.stop().await;
        let quorum = start(&config, &disk).await;
        assert_eq!(names(&quorum.image()), ["a", "b"]);
        assert_eq!(quorum.identity().cluster_id, identity.cluster_id);
        assert_eq!(quorum.identity().directories, identity.directories);
        assert!(epoch(&quorum) > epoch_before);
        assert_eq!(quorum.image().leader("a", PartitionIndex(1)), Some(NodeId(1)));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reply_waits_until_the_broker_has_acted_on_it() {
    let disk = Arc::new(MemDisk::new());
    let config = config(&[]);
    let quorum = open(config.clone(), disk).await.unwrap();
    let acted = Arc::new(milena_sync::Mutex::new(Vec::new()));
    let recorder = acted.clone();
    tokio::spawn(quorum.clone().follow(move |delta, _| {
        recorder.lock().extend(delta.created_topics.iter().map(|topic| topic.name.to_string()));
    }));
    register_broker(&config, &quorum).await.unwrap();
    assert!(create(&quorum, "a").await);
    assert_eq!(*acted.lock(), ["a"]);
    assert_eq!(names(&quorum.image()), ["a"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn panic_while_applying_an_image_reaches_the_following_task() {
    let quorum = open(config(&[]), Arc::new(MemDisk::new())).await.unwrap();
    register_broker(&config(&[]), &quorum).await.unwrap();
    let following = tokio::spawn(quorum.follow(|_, _| panic!("cannot apply")));
    assert!(following.await.unwrap_err().is_panic());
}

#[test]
fn formatted_node_becomes_an_initial_voter_only_without_metadata() {
    let joining = [
        "cluster.id=MkU3OEVBNTcwNTJENDM2Qk",
        "controller.quorum.bootstrap.servers=localhost:9093,other:9093",
        "object.storage.url=file:///memory/bucket",
    ];
    let initial = [&joining[..], &["initial.controllers=1@localhost:9093,2@other:9093"]].concat();
    for log in ["", "records"] {
        let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
        let open = |keys: &[&str]| {
            super::format::LogDir::open(&config(keys), &disk, milena_protocol::Timestamp(0)).unwrap()
        };
        disk.replace(&open(&joining).metadata.join("00000000000000000000.log"), log.as_bytes(), true)
            .unwrap();
        let meta = open(&initial).meta;
        assert_eq!(meta.directory_id == super::format::derived_id(&meta.cluster_id, 1), log.is_empty());
    }
}

#[test]
fn first_snapshot_without_voters_does_not_count_as_metadata() {
    let (disk, now): (Arc<dyn Disk>, _) = (Arc::new(MemDisk::new()), milena_protocol::Timestamp(0));
    let joining = [
        "cluster.id=MkU3OEVBNTcwNTJENDM2Qk",
        "controller.quorum.bootstrap.servers=localhost:9093,other:9093",
        "object.storage.url=file:///memory/bucket",
    ];
    let open = |keys: &[&str]| {
        super::format::LogDir::open(&config(&[&joining[..], keys].concat()), &disk, now).unwrap()
    };
    let records = Vec::from_iter(milena_core::controller::feature_records().take(1));
    let first = open(&[]).metadata.join("00000000000000000000-0000000000.checkpoint");
    disk.replace(&first, &super::snapshot::bootstrap(&records, now), true).unwrap();
    // The second start finds voters in the snapshot, so the directory keeps its id.
    for directory in ["", ":MkU3OEVBNTcwNTJENDM2Qg"] {
        let key = format!("initial.controllers=1@localhost:9093{directory},2@other:9093");
        let dir = open(&[key.as_str()]);
        assert_eq!(dir.meta.directory_id, super::format::derived_id(&dir.meta.cluster_id, 1));
        assert_eq!(super::snapshot::read(&*disk, &dir.bootstrap).unwrap().unwrap().records, records);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn initial_controllers_of_a_given_cluster_derive_their_directory_ids() {
    let identity = async |overrides: &[&str]| {
        let disk = Arc::new(MemDisk::new());
        open(config(overrides), disk).await.unwrap().identity().clone()
    };
    let cluster = "cluster.id=MkU3OEVBNTcwNTJENDM2Qk";
    let initial = [cluster, "initial.controllers=1@localhost:9093"];
    let (one, again) = (identity(&initial).await, identity(&initial).await);
    assert_eq!((&*one.cluster_id, &one.directories), ("MkU3OEVBNTcwNTJENDM2Qk", &again.directories));
    let other = [cluster, "node.id=2", "initial.controllers=2@localhost:9093"];
    assert_ne!(identity(&other).await.directories, one.directories);
    assert_ne!(
        identity(&[cluster]).await.directories,
        one.directories,
        "the node may have lost its directory"
    );
    assert_ne!(identity(&[]).await.directories, identity(&[]).await.directories);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_of_another_node_is_rejected() {
    let disk = Arc::new(MemDisk::new());
    open(config(&[]), disk.clone()).await.unwrap().stop().await;
    let error = open(config(&["node.id=2"]), disk).await.err().expect("startup fails");
    assert_eq!(error.to_string(), "log directory /memory/data belongs to node.id=1, this node has node.id=2");
}

/// Returns the image that an observer builds by fetching the whole log.
async fn observed(quorum: &QuorumHandle) -> MetadataImage {
    let (mut loader, mut log_end) = (MetadataLoader::default(), LogEnd::default());
    while log_end.offset < quorum.committed().next_offset() {
        let request = FetchRequest {
            replica: ReplicaKey { id: NodeId(2), directory_id: Uuid::from_u128(2) },
            epoch: quorum.leader().borrow().epoch,
            log_end,
            high_watermark: Offset::NONE,
            wait_ms_max: 0,
        };
        let response = quorum.handle_peer_request(PeerRequest::Fetch(request)).await;
        let Some(PeerResponse::Fetch { content: FetchContent::Records(bytes), .. }) = response else {
            panic!("{response:?}")
        };
        assert!(bytes.len() <= 8 << 20, "replicas reject a response of {} bytes", bytes.len());
        for batch in batches(bytes) {
            let batch = batch.unwrap();
            let header = batch.header();
            let records = super::snapshot::metadata_records(&batch).unwrap();
            for (offset, record) in (header.base_offset.0..).map(Offset).zip(&records) {
                loader.replay(offset, record).unwrap();
            }
            log_end = LogEnd { offset: header.next_offset(), epoch: header.leader_epoch };
            loader.skip_to(log_end.offset);
        }
    }
    loader.published().clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_of_many_megabytes_reaches_other_replicas() {
    let quorum = start(&config(&[]), &Arc::new(MemDisk::new())).await;
    let metrics = || AlterableConfig {
        name: "metrics".into(),
        config_operation: 0,
        value: Some("m".repeat(STRING_BYTES_MAX).into()),
    };
    let subscription = |number: i32| AlterConfigsResource {
        resource_type: ResourceType::ClientMetrics as i8,
        resource_name: number.to_string().into(),
        configs: vec![metrics()],
    };
    let resources = (0..600).map(subscription).collect();
    let results = quorum.submit(IncrementalAlterConfigs { resources, validate_only: false }).await.unwrap();
    assert!(results.iter().all(|(_, _, result)| result.is_ok()));
    let image = observed(&quorum).await;
    let has = |number: i32| {
        let resource = ConfigResource::new(ResourceType::ClientMetrics, number.to_string());
        image.config(&resource).is_some_and(|values| values["metrics"].len() == STRING_BYTES_MAX)
    };
    assert!((0..600).all(has));
    quorum.stop().await;
}

/// Prepares a directory with these feature levels, as another formatting tool would.
fn formatted(disk: &MemDisk, levels: &[(&str, i16)]) {
    use milena_protocol::Timestamp;
    use milena_protocol::messages::metadata_records::FeatureLevelRecord;

    disk.create_dir_all(Path::new("/memory/data")).unwrap();
    let properties = milena_storage::MetaProperties {
        cluster_id: "MkU3OEVBNTcwNTJENDM2Qk".into(),
        node_id: NodeId(1),
        directory_id: milena_protocol::Uuid::from_u128(700),
    };
    properties.write(disk, Path::new("/memory/data")).unwrap();
    let level = |(name, level): &(&str, i16)| {
        FeatureLevelRecord { name: (*name).into(), feature_level: *level }.into()
    };
    let levels: Vec<_> = levels.iter().map(level).collect();
    let bootstrap = Path::new("/memory/data/bootstrap.checkpoint");
    disk.replace(bootstrap, &super::snapshot::bootstrap(&levels, Timestamp(1)), true).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_with_unsupported_feature_levels_is_rejected_and_left_unchanged() {
    let (disk, config) = (Arc::new(MemDisk::new()), config(&[]));
    for (name, level) in
        [("group.version", 2), ("nope.version", 1), ("metadata.version", 20), ("metadata.version", 34)]
    {
        formatted(&disk, &[("metadata.version", 30), (name, level)]);
        for _ in 0..2 {
            let error = open(config.clone(), disk.clone()).await.err().expect("startup fails");
            let expected =
                format!("the cluster has finalized {name}={level}, which this version does not support");
            assert!(format!("{error:#}").ends_with(&expected), "{error:#}");
        }
    }
    formatted(&disk, &[("metadata.version", 30)]);
    start(&config, &disk).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn formatted_feature_levels_are_kept() {
    let (disk, config) = (Arc::new(MemDisk::new()), config(&[]));
    let levels = [("metadata.version", 30), ("streams.version", 1), ("transaction.version", 2)];
    formatted(&disk, &levels);
    for _ in 0..2 {
        let quorum = start(&config, &disk).await;
        let image = quorum.image();
        let retained: Vec<_> = image.features().iter().map(|(name, level)| (&**name, *level)).collect();
        assert_eq!(retained, levels);
        quorum.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_metadata_log_may_have_a_directory_of_its_own() {
    let disk = Arc::new(MemDisk::new());
    let with = |dir: &str| {
        let mut config = Arc::unwrap_or_clone(config(&[]));
        config.metadata_dir = dir.into();
        Arc::new(config)
    };
    let config = with("/memory/metadata");
    let quorum = start(&config, &disk).await;
    assert!(create(&quorum, "a").await);
    let (identity, image) = (quorum.identity().clone(), quorum.image());
    quorum.stop().await;
    let read = |dir: &str| milena_storage::MetaProperties::read(&*disk, Path::new(dir)).unwrap().unwrap();
    let (data, metadata) = (read("/memory/data"), read("/memory/metadata"));
    assert_eq!((&data.cluster_id, data.node_id), (&metadata.cluster_id, metadata.node_id));
    assert_ne!(data.directory_id, metadata.directory_id);
    assert_eq!(identity.directories[0].id, Some(data.directory_id));
    assert_eq!(image.broker(NodeId(1)).unwrap().log_dirs, [data.directory_id]);
    assert!(disk.list(Path::new("/memory/data/__cluster_metadata-0")).is_err());
    let again = start(&config, &disk).await;
    assert_eq!((names(&again.image()), data_id(&again)), (vec!["a".to_owned()], data.directory_id));
    again.stop().await;
    let error = open(with("/memory/elsewhere"), disk.clone()).await.err().expect("startup fails").to_string();
    let expected = "/memory/elsewhere is not: the metadata log of this cluster is missing";
    assert!(error.contains(expected), "{error}");
}
