//! Debezium copies the changes of a PostgreSQL table, while the leader of the table's topic is killed and restarted.
//!
//! Connect has its default guarantee, at least once. It may repeat a change, but must not lose or reorder one.

use std::collections::BTreeSet;

use milena_tests::{Process, ReadRecord, TestCluster, eventually, within};
use serde_json::{Value, json};

use self::postgres::Postgres;
use crate::connect::Distributed;
use crate::word_count::{BROKERS, is_healthy};
use crate::{TIMEOUT, installed};

mod postgres;

const PARTITION: (&str, i32) = ("shop.public.orders", 0);
/// A worker that loses its coordinator would otherwise wait five minutes for its tasks. The other settings shorten its start.
const WORKER_SETTINGS: &str = "scheduled.rebalance.max.delay.ms=0\nplugin.discovery=service_load\n\
     offset.storage.partitions=3\n";

struct Fixture {
    worker: Process,
    postgres: Postgres,
    cluster: TestCluster,
    /// The id of the only row in the table.
    row: u32,
    /// All changes so far, in the form of [`describe`].
    expected: Vec<String>,
}

impl Fixture {
    fn start() -> Self {
        let cluster = TestCluster::start(BROKERS as usize, &[("min.insync.replicas", "2")]).unwrap();
        let postgres = Postgres::start();
        postgres.run("CREATE TABLE orders (id int PRIMARY KEY, state text)");
        postgres.run("INSERT INTO orders VALUES (0, 'paid')");
        let settings = format!("{WORKER_SETTINGS}plugin.path={}\n", installed("debezium").display());
        let connect = Distributed::new(&cluster.bootstrap(), BROKERS, &settings);
        let worker = connect.start_worker();
        connect.put_connector("shop", &connector(&postgres));
        Self { worker, postgres, cluster, row: 0, expected: vec!["0 r paid".to_owned()] }
    }

    /// Changes the table until `condition` holds.
    fn change_until(&mut self, description: &str, condition: impl Fn(&Self) -> bool) {
        eventually(description, TIMEOUT, || {
            assert_eq!(self.worker.ended(), None, "Connect exited");
            self.replace_row();
            condition(self).then_some(())
        });
    }

    fn replace_row(&mut self) {
        let (old, new) = (self.row, self.row + 1);
        self.postgres.run(&format!(
            "INSERT INTO orders VALUES ({new}, 'open'); UPDATE orders SET state = 'paid' WHERE id = {new}; \
             DELETE FROM orders WHERE id = {old}"
        ));
        self.expected.extend([format!("{new} c open"), format!("{new} u paid")]);
        self.expected.extend([format!("{old} d -"), format!("{old} tombstone")]);
        self.row = new;
    }

    /// Changes the table until Connect has stored a newer offset, and Debezium has confirmed it to PostgreSQL.
    fn change_until_confirmed(&mut self) {
        let position = self.postgres.run("SELECT pg_current_wal_lsn()");
        let query = format!("SELECT confirmed_flush_lsn > '{position}' FROM pg_replication_slots");
        self.change_until("progress of the replication slot", |it| it.postgres.run(&query) == "t");
    }

    /// Returns the changes in the topic, without repetitions.
    fn copied(&self) -> Option<Vec<String>> {
        let records = self.cluster.leader(PARTITION)?.read(PARTITION).ok()?.ok()?;
        let mut seen = BTreeSet::new();
        Some(records.iter().map(describe).filter(|change| seen.insert(change.clone())).collect())
    }

    fn await_all_changes(&self) {
        let copied = within(TIMEOUT, || self.copied().filter(|it| it.last() == self.expected.last()));
        assert_eq!(copied.or_else(|| self.copied()).unwrap_or_default(), self.expected);
    }
}

fn connector(postgres: &Postgres) -> Value {
    json!({
        "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
        "plugin.name": "pgoutput",
        "database.hostname": "127.0.0.1",
        "database.port": postgres.port.to_string(),
        "database.user": "postgres",
        "database.dbname": "postgres",
        "topic.prefix": "shop",
        "topic.creation.default.partitions": "1",
        "topic.creation.default.replication.factor": BROKERS.to_string(),
        "poll.interval.ms": "20",
        "status.update.interval.ms": "500",
        "key.converter": "org.apache.kafka.connect.json.JsonConverter",
        "key.converter.schemas.enable": "false",
        "value.converter": "org.apache.kafka.connect.json.JsonConverter",
        "value.converter.schemas.enable": "false",
    })
}

/// Returns the row's id, Debezium's letter for the operation, and the row's new state.
fn describe(record: &ReadRecord) -> String {
    let key: Value = serde_json::from_str(record.key.as_deref().unwrap()).unwrap();
    let Some(value) = &record.value else { return format!("{} tombstone", key["id"]) };
    let value: Value = serde_json::from_str(value).unwrap();
    let state = value["after"]["state"].as_str().unwrap_or("-");
    format!("{} {} {state}", key["id"], value["op"].as_str().unwrap())
}

#[test]
fn debezium_copies_every_change_through_a_broker_kill() {
    let mut fixture = Fixture::start();
    // The snapshot would include earlier changes.
    fixture.await_all_changes();
    fixture.change_until_confirmed();

    let leader = fixture.cluster.leader(PARTITION).unwrap().id();
    fixture.cluster.kill(leader);
    fixture.change_until_confirmed();
    fixture.await_all_changes();

    fixture.cluster.launch(leader).unwrap();
    fixture.change_until("full ISRs", |it| is_healthy(&it.cluster));
    fixture.change_until_confirmed();
    fixture.await_all_changes();
}
