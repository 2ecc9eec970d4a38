//! State that must survive a change of the implementation, and a restore.

use std::collections::BTreeMap;

use anyhow::ensure;
use milena_client::admin::PasswordChange;
use milena_client::security::scram::{Hash, SaltedPassword};
use milena_client::security::{Login, Mechanism};
use milena_client::{Admin, Options, Security};
use milena_protocol::PartitionIndex;
use milena_tests::transactional::{self, Producer};
use milena_tests::{TestCluster, client, eventually};

use super::load::create_topic;
use super::retry;
use crate::TIMEOUT;
use crate::retried::{open_transaction, produce, send};

const PASSWORD: &str = "secret";
const QUOTA_KEY: &str = "producer_byte_rate";
const QUOTA: f64 = 5_000_000.0;
const GROUP_OFFSET: i64 = 1;

/// A topic, an open transaction in it, a group with an offset, and a SCRAM user with a quota and an ACL. All have one name.
pub(crate) struct Resources {
    name: &'static str,
    producer: Producer,
}

impl Resources {
    pub(crate) fn create(cluster: &TestCluster, scram_addresses: &[String], name: &'static str) -> Self {
        create_topic(cluster, name, 1);
        retry("create a user", async || create_user(&cluster.admin(), name).await);
        retry("commit an offset", async || {
            let offsets = BTreeMap::from([((name.to_owned(), PartitionIndex(0)), GROUP_OFFSET)]);
            cluster
                .admin()
                .alter_group_offsets(name, &offsets)
                .await?
                .into_values()
                .collect::<Result<(), _>>()?;
            Ok(())
        });
        let resources = Self { name, producer: open_transaction(cluster, name) };
        resources.check(cluster, scram_addresses);
        resources
    }

    /// Checks everything except the transaction, through every node.
    pub(crate) fn check(&self, cluster: &TestCluster, scram_addresses: &[String]) {
        let name = self.name;
        for (node, scram_address) in cluster.nodes().iter().zip(scram_addresses) {
            retry(&format!("find {name} on node {} ({:?})", node.id(), node.flavor()), async || {
                let login = Login::new(Mechanism::Scram(Hash::Sha512), name.to_owned(), PASSWORD.to_owned());
                let security = Security { login: Some(login), ..Security::default() };
                let user = Admin::new([scram_address.clone()], Options { security, ..Options::default() });
                let visible: Vec<String> = user.list_topics().await?.into_keys().collect();
                ensure!(visible == [name], "the user may describe the topics {visible:?}");

                let admin = Admin::new([node.bootstrap()], Options::default());
                let quotas = admin.describe_user_quotas().await?;
                let quota = quotas.get(name).and_then(|user| user.get(QUOTA_KEY));
                ensure!(quota == Some(&QUOTA), "the quotas are {quotas:?}");
                let offsets: Vec<i64> =
                    admin.group_offsets(name).await?.values().map(|it| it.offset.0).collect();
                ensure!(offsets == [GROUP_OFFSET], "the group's offsets are {offsets:?}");
                Ok(())
            });
        }
    }

    /// Checks that the transaction is still open and that its batch is deduplicated. Then adds a record and commits.
    pub(super) fn commit_transaction(&self, cluster: &TestCluster) {
        let Self { name, producer } = *self;
        let fetched = send(cluster, 12, &transactional::read_committed(name), |response| {
            response.responses[0].partitions[0].error_code
        });
        assert_eq!(
            fetched.responses[0].partitions[0].last_stable_offset, 0,
            "the transaction {name} is not open"
        );
        produce(cluster, name, producer, 0);
        produce(cluster, name, producer, 1);
        send(cluster, 3, &transactional::end(name, producer, true), |response| response.error_code);
        let records = eventually(&format!("the records of the transaction {name}"), TIMEOUT, || {
            cluster.read_committed((name, 0)).ok().filter(|records| !records.is_empty())
        });
        assert_eq!(records.iter().map(|record| record.offset.0).collect::<Vec<_>>(), [0, 1], "{name}");
    }
}

async fn create_user(admin: &Admin, name: &str) -> anyhow::Result<()> {
    let password = PasswordChange::Set(SaltedPassword::new(Hash::Sha512, PASSWORD, 4096));
    let passwords = BTreeMap::from([(name.to_owned(), password)]);
    admin.alter_passwords(&passwords).await?.into_values().collect::<Result<(), _>>()?;
    let quotas = BTreeMap::from([(name.to_owned(), BTreeMap::from([(QUOTA_KEY.to_owned(), Some(QUOTA))]))]);
    admin.alter_user_quotas(&quotas).await?.into_values().collect::<Result<(), _>>()?;
    let may_read_topic = client::allow(&format!("User:{name}"), 3, (2, name));
    admin.create_acls(&[may_read_topic]).await?.into_iter().collect::<Result<(), _>>()?;
    Ok(())
}
