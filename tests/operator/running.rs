//! Test fixture: the cluster `demo` with real brokers under the simulated kubelet.

use anyhow::Result;
use kube::core::DynamicObject;
use milena_client::{Admin, Options};
use milena_tests::Process;
use serde_json::{Value, json};

use crate::cluster::with;
use crate::fixture::Fixture;
use crate::kubelet::{Kubelet, Network};

pub(crate) struct Running {
    pub(crate) fixture: Fixture,
    pub(crate) kubelet: Kubelet,
    pub(crate) manifest: Value,
    _operator: Process,
}

impl Running {
    /// Starts the smallest cluster with these additional fields, and waits until it is ready.
    pub(crate) async fn start(name: &str, fields: Value) -> Result<Self> {
        let (fixture, _operator) = Fixture::with_operator(name, None).await?;
        let mut manifest = with("console", json!({"enabled": false}));
        manifest["spec"]["config"] = json!({"remote.log.manager.task.interval.ms": 200});
        for (field, value) in fields.as_object().into_iter().flatten() {
            manifest["spec"][field] = value.clone();
        }
        fixture.apply("KafkaCluster", "demo", manifest.clone()).await?;
        let kubelet = Kubelet::start(&fixture, Network::new())?;
        fixture.await_ready("KafkaCluster", "demo").await;
        Ok(Self { fixture, kubelet, manifest, _operator })
    }

    pub(crate) fn admin(&self) -> Admin {
        Admin::new([self.kubelet.broker(0, 9092)], Options::default())
    }

    /// Waits until the cluster is Degraded for this reason, and returns the message.
    pub(crate) async fn await_degraded(&self, reason: &str) -> String {
        self.fixture.await_condition("KafkaCluster", "demo", ("Degraded", "True", reason)).await
    }

    /// Waits until the cluster is ready, and returns its status.
    pub(crate) async fn await_ready(&self) -> Value {
        self.fixture.await_ready("KafkaCluster", "demo").await.data["status"].take()
    }

    /// Counts the pods that have not been replaced.
    pub(crate) async fn kept(&self, pods: &[DynamicObject]) -> Result<usize> {
        let now = self.fixture.list("Pod").await?;
        Ok(pods.iter().filter(|pod| now.iter().any(|it| it.metadata.uid == pod.metadata.uid)).count())
    }
}
