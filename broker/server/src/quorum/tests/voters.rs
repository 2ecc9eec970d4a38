//! Tests of a voter whose log has other voters than its configuration.

use milena_core::machine::CallId;
use milena_core::raft::{Input, VoteRequest, Voter};
use milena_protocol::{LeaderEpoch, Timestamp};
use milena_storage::{Evidence, RunMarker};

use super::*;
use crate::quorum::format::LogDir;
use crate::quorum::node::{Action, Node};

const NOW: Timestamp = Timestamp(1);

fn start_node(overrides: &[&str], disk: &Arc<dyn Disk>) -> Node {
    let config = config(overrides);
    let dir = LogDir::open(&config, disk, NOW).unwrap();
    let evidence = Evidence::read(&**disk, &config.metadata_dir).unwrap();
    let mut node = Node::open(config.clone(), disk.clone(), LogDir { evidence, ..dir }, 1, NOW).unwrap();
    evidence.replace(&**disk, &config.metadata_dir, RunMarker { number: 1, ..RunMarker::NEW }).unwrap();
    node.step(NOW, Input::Start).unwrap();
    node
}

fn key(id: i32) -> ReplicaKey {
    ReplicaKey { id: NodeId(id), directory_id: Uuid::max() }
}

/// Returns true if the node votes for voter 2, whose log is as long as its own.
fn grants_vote(node: &mut Node) -> bool {
    let (epoch, log_end) = (LeaderEpoch(node.raft.epoch().0 + 1), node.log.end());
    let vote = VoteRequest { candidate: key(2), epoch, voter: None, log_end, pre_vote: false };
    node.step(NOW, Input::Request { call_id: CallId(1), request: PeerRequest::Vote(vote) }).unwrap();
    let is_granted =
        |action: &Action| matches!(action, Action::Respond { response: PeerResponse::Vote(_, true), .. });
    node.take_actions().iter().any(is_granted)
}

#[test]
fn restored_voter_of_a_grown_quorum_does_not_vote_while_another_log_is_unknown() {
    let with_peers = [
        "controller.quorum.bootstrap.servers=localhost:9093,localhost:9094",
        "initial.controllers=1@localhost:9093",
        "cluster.id=MkU3OEVBNTcwNTJENDM2Qg",
    ];
    for overrides in [with_peers.as_slice(), &[]] {
        let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
        let mut node = start_node(overrides, &disk);
        let added = |id| Voter { key: key(id), ..node.raft.voters().voters[0].clone() };
        let voters = node.raft.voters().with(added(2)).with(added(3));
        node.log.append_voters(&voters, voters.kraft_version, node.raft.epoch(), NOW).unwrap();
        node.log.flush(NOW).unwrap();
        drop(node);
        assert!(grants_vote(&mut start_node(overrides, &disk)));

        let meta = Path::new("/memory/data/meta.properties");
        disk.replace(meta, &disk.read(meta).unwrap(), true).unwrap();
        assert!(!grants_vote(&mut start_node(overrides, &disk)), "{overrides:?}");
    }
}
