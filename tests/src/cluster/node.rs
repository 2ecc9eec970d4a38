//! One process of a cluster, and the requests that tests send to it.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;
use milena_protocol::messages::describe_quorum::{RequestPartitionData, RequestTopicData};
use milena_protocol::messages::metadata::{MetadataRequestTopic, MetadataResponsePartition};
use milena_protocol::messages::{DescribeQuorumRequest, MetadataRequest, MetadataResponse};
use milena_protocol::{NodeId, Request};

use super::Role;
use crate::broker::{Flavor, spawn, spawn_command};
use crate::java::Release;
use crate::network::Host;
use crate::{Process, frame, http};

/// One process of a cluster.
#[derive(Debug)]
pub struct Node {
    pub(super) id: NodeId,
    pub(super) role: Role,
    pub(super) flavor: Flavor,
    /// The release that runs while the flavor is Kafka.
    pub(super) release: Release,
    /// The program and its arguments. If empty, the flavor selects them.
    pub(super) command_line: Vec<OsString>,
    /// The node's separate host, or `None` if it runs directly on this machine.
    pub(super) host: Option<Host>,
    pub(super) dir: PathBuf,
    pub(super) port: u16,
    pub(super) controller_port: u16,
    /// Settings of only this node. They override the cluster's settings.
    pub(super) settings: Vec<(String, String)>,
    pub(super) process: Option<Process>,
    /// The output of this node's previous processes.
    pub(super) previous_output: Vec<String>,
}

impl Node {
    /// Returns the node id.
    pub fn id(&self) -> i32 {
        self.id.0
    }

    /// Returns the broker implementation.
    pub fn flavor(&self) -> Flavor {
        self.flavor
    }

    fn address(&self) -> &str {
        self.host.as_ref().map_or("127.0.0.1", Host::address)
    }

    /// Returns the node's separate host, if it has one.
    pub fn host(&self) -> Option<&Host> {
        self.host.as_ref()
    }

    /// Returns the `host:port` for clients.
    pub fn bootstrap(&self) -> String {
        format!("{}:{}", self.address(), self.port)
    }

    /// Returns the `host:port` of the controller listener.
    pub fn controller_address(&self) -> String {
        format!("{}:{}", self.address(), self.controller_port)
    }

    /// Returns the directory with the node's properties and data.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the process, if the node is running.
    pub fn process(&self) -> Option<&Process> {
        self.process.as_ref()
    }

    /// Returns the output of all of the node's processes so far.
    pub fn lines(&self) -> Vec<String> {
        let running = self.process.iter().flat_map(Process::lines);
        self.previous_output.iter().cloned().chain(running).collect()
    }

    /// Sends a request to the node's client listener.
    pub fn send<R: Request>(&self, version: i16, request: &R) -> io::Result<R::Response> {
        frame::exchange(&mut frame::connect(&self.bootstrap())?, version, request)
    }

    /// Returns the node's Metadata response for `topics`.
    pub fn metadata(&self, topics: &[&str]) -> io::Result<MetadataResponse> {
        let topic = |name: &&str| MetadataRequestTopic { name: Some((*name).into()), ..Default::default() };
        let topics = Some(topics.iter().map(topic).collect());
        self.send(12, &MetadataRequest { topics, allow_auto_topic_creation: false, ..Default::default() })
    }

    /// Returns true if the node's Metadata response lists partitions of `topic`, and `is_expected` holds for each.
    pub fn reports_all(&self, topic: &str, is_expected: impl Fn(&MetadataResponsePartition) -> bool) -> bool {
        let topic = self.metadata(&[topic]).ok().and_then(|mut response| response.topics.pop());
        topic.is_some_and(|topic| !topic.partitions.is_empty() && topic.partitions.iter().all(is_expected))
    }

    /// Returns the ids of the brokers in the node's Metadata response.
    pub fn brokers(&self) -> io::Result<BTreeSet<i32>> {
        Ok(self.metadata(&[])?.brokers.iter().map(|broker| broker.node_id).collect())
    }

    /// Returns the quorum leader that the node reports on its client listener.
    pub fn controller(&self) -> io::Result<Option<i32>> {
        Self::leader_of_quorum(&self.bootstrap())
    }

    /// Returns true if this node's controller is the quorum leader. Queries the controller listener, which responds immediately,
    /// whereas a broker first searches for the leader.
    pub fn is_active_controller(&self) -> bool {
        Self::leader_of_quorum(&self.controller_address()).is_ok_and(|leader| leader == Some(self.id.0))
    }

    fn leader_of_quorum(address: &str) -> io::Result<Option<i32>> {
        let partitions = vec![RequestPartitionData { partition_index: 0 }];
        let topics = vec![RequestTopicData { topic_name: "__cluster_metadata".into(), partitions }];
        let request = DescribeQuorumRequest { topics };
        let response = frame::exchange(&mut frame::connect(address)?, 1, &request)?;
        let leaders = response.topics.iter().flat_map(|topic| &topic.partitions);
        let mut leaders = leaders.filter(|partition| partition.error_code == 0 && partition.leader_id >= 0);
        Ok(leaders.next().map(|partition| partition.leader_id))
    }

    /// Returns the address of the node's HTTP endpoints.
    pub fn http(&self) -> anyhow::Result<String> {
        let line = self.lines().into_iter().rev().find(|line| line.contains("serving metrics and health"));
        let line = line.context("only Milena nodes have HTTP endpoints")?;
        Ok(line.split("address=").nth(1).context("an address")?.trim().to_owned())
    }

    /// Returns the status and body of one of Milena's HTTP endpoints.
    pub fn page(&self, path: &str) -> anyhow::Result<(u16, String)> {
        let response = http::send_request(&self.http()?, &format!("GET {path}"), "", b"")?;
        Ok((response.status, response.body))
    }

    pub(super) fn launch(&mut self, variables: &[(&str, &str)]) -> io::Result<()> {
        self.end(Process::kill);
        let host = self.host.as_ref();
        self.process = Some(match self.command_line.split_first() {
            None => spawn(self.flavor, self.release, &self.dir, variables, host)?,
            Some((program, arguments)) => {
                let mut command = Command::new(program);
                command.args(arguments);
                spawn_command(command, &self.dir, variables, host)?
            }
        });
        Ok(())
    }

    pub(super) fn end(&mut self, end: impl FnOnce(&mut Process)) {
        if let Some(mut process) = self.process.take() {
            end(&mut process);
            self.previous_output.extend(process.lines());
        }
    }
}
