//! The audit log records authentications, denials, changes and uses, each with its client, and contains no secrets.

use std::fs;
use std::process::Command;
use std::sync::Arc;

use milena_client::security::{Login, Mechanism};
use milena_client::{
    Admin, ClientError, Connection, Options, Producer, ProducerOptions, ProducerRecord, Refused, Security,
    patiently,
};
use milena_protocol::messages::alter_user_scram_credentials::ScramCredentialUpsertion;
use milena_protocol::messages::create_acls::AclCreation;
use milena_protocol::messages::*;
use milena_tests::ports::free_port;
use milena_tests::{Process, paths, request};
use serde_json::Value;
use tempfile::TempDir;

use crate::TIMEOUT;
use crate::modern_groups::streams::{changelog, join};

const PASSWORD: &str = "a-secret";

struct Fixture {
    _process: Process,
    dir: TempDir,
    plaintext_address: String,
    sasl_address: String,
}

impl Fixture {
    fn start() -> Self {
        let dir = TempDir::new().unwrap();
        let [open, guarded, controller] = [(); 3].map(|()| format!("localhost:{}", free_port().unwrap()));
        let class = "org.apache.kafka.common.security.plain.PlainLoginModule";
        let settings = [
            "process.roles=broker,controller".to_owned(),
            "node.id=1".to_owned(),
            "offsets.topic.num.partitions=1".to_owned(),
            "offsets.topic.replication.factor=1".to_owned(),
            format!("listeners=PLAINTEXT://{open},LOGIN://{guarded},CONTROLLER://{controller}"),
            "controller.listener.names=CONTROLLER".to_owned(),
            "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,LOGIN:SASL_PLAINTEXT"
                .to_owned(),
            "sasl.enabled.mechanisms=PLAIN".to_owned(),
            format!("listener.name.login.plain.sasl.jaas.config={class} required user_alice=\"{PASSWORD}\";"),
            "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer".to_owned(),
            "super.users=User:ANONYMOUS".to_owned(),
            format!("log.dirs={}", dir.path().join("data").display()),
        ];
        let mut command = Command::new(paths::binary("milena-broker"));
        command.args(settings.iter().flat_map(|setting| ["--override", setting]));
        command.args(["--http-listen", "127.0.0.1:0", "--audit-exclude", "User:absent; User:prober"]);
        command.env("MILENA_AUDIT_LOG", dir.path().join("audit.log")).env("MILENA_READY_LINE", "it serves");
        let mut process = Process::start(command).unwrap();
        process.line_with("it serves", TIMEOUT);
        Self { _process: process, dir, plaintext_address: open, sasl_address: guarded }
    }

    fn options(password: &str) -> Options {
        let (user, password) = ("alice".to_owned(), password.to_owned());
        let login = Some(Login::new(Mechanism::Plain, user, password));
        Options {
            client_id: "shop".into(),
            security: Security { login, ..Security::default() },
            ..Options::default()
        }
    }

    fn text(&self) -> String {
        fs::read_to_string(self.dir.path().join("audit.log")).unwrap()
    }

    /// Returns the lines without the fields that differ between runs.
    fn lines(&self) -> Vec<String> {
        let line = |line: &str| {
            let mut line: Value = serde_json::from_str(line).unwrap();
            let fields = line.as_object_mut().unwrap();
            assert!(fields.remove("time").unwrap().as_str().unwrap().ends_with('Z'));
            assert_eq!(fields.remove("address").unwrap(), "127.0.0.1");
            fields.remove("reason");
            let fields = fields.iter().map(|(name, value)| format!("{name}={value}"));
            fields.collect::<Vec<_>>().join(" ").replace('"', "")
        };
        self.text().lines().map(line).collect()
    }

    /// Waits for a line with these fields.
    fn expect(&self, expected: &str) {
        let found = || self.lines().iter().any(|line| line == expected).then_some(());
        if milena_tests::within(TIMEOUT, found).is_none() {
            panic!("no line {expected}\nin {:#?}", self.lines());
        }
    }
}

async fn prepare(admin: &Connection) {
    admin.send(&request::create_topics([request::topic("orders", 1, 1, &[])], 10_000)).await.unwrap();
    let acl = |operation, permission_type| AclCreation {
        resource_pattern_type: 4,
        permission_type,
        ..request::allow("User:alice", operation, (2, "ord"))
    };
    // Alice is allowed to write but not to delete.
    admin.send(&CreateAclsRequest { creations: vec![acl(4, 3), acl(6, 2)] }).await.unwrap();
    let upsertions = vec![ScramCredentialUpsertion {
        name: "bob".into(),
        mechanism: 1,
        iterations: 4096,
        salt: "salt".into(),
        salted_password: PASSWORD.into(),
    }];
    admin.send(&AlterUserScramCredentialsRequest { upsertions, ..Default::default() }).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn audit_log_names_each_login_denial_change_and_use() {
    let fixture = Fixture::start();
    let admin = Connection::dial(&fixture.plaintext_address, Options::default()).await.unwrap();
    prepare(&admin).await;
    let acls = "Allow User:alice from * to Write on Topic Prefixed:ord,Deny User:alice from * to Delete on Topic Prefixed:ord";
    fixture.expect("client_id=milena errors=[] event=change listener=PLAINTEXT principal=User:ANONYMOUS request=CreateTopics resources=[Topic:orders]");
    fixture.expect(&format!("client_id=milena errors=[] event=change listener=PLAINTEXT principal=User:ANONYMOUS request=CreateAcls resources=[{acls}]"));
    fixture.expect("client_id=milena errors=[] event=change listener=PLAINTEXT principal=User:ANONYMOUS request=AlterUserScramCredentials resources=[User:bob]");

    let alice = Connection::dial(&fixture.sasl_address, Fixture::options(PASSWORD)).await.unwrap();
    fixture.expect("client_id=shop event=login listener=LOGIN principal=User:alice");
    alice.send(&request::delete_topic("orders", 10_000)).await.unwrap();
    fixture.expect(
        "client_id=shop event=denied listener=LOGIN operation=Delete principal=User:alice request=DeleteTopics \
         resources=[Topic:orders] rule=Deny User:alice from * to Delete on Topic Prefixed:ord",
    );
    fixture.expect(
        "client_id=shop errors=[TOPIC_AUTHORIZATION_FAILED] event=change listener=LOGIN principal=User:alice \
         request=DeleteTopics resources=[Topic:orders]",
    );

    let admin = Arc::new(Admin::new([fixture.sasl_address.clone()], Fixture::options(PASSWORD)));
    let producer = Producer::new(admin, ProducerOptions::default());
    for _ in 0..2 {
        let record =
            ProducerRecord { topic: "orders".into(), value: Some("one".into()), ..Default::default() };
        producer.send(record).await.unwrap().outcome().await.unwrap();
    }
    let used = "client_id=shop event=use listener=LOGIN operation=Write principal=User:alice resources=[Topic:orders]";
    fixture.expect(used);
    assert_eq!(fixture.lines().iter().filter(|line| *line == used).count(), 1);

    assert!(Connection::dial(&fixture.sasl_address, Fixture::options("wrong")).await.is_err());
    fixture.expect("client_id=shop event=login failed listener=LOGIN principal=User:alice");
    assert!(!fixture.text().contains(PASSWORD) && !fixture.text().contains("wrong"), "{}", fixture.text());
}

/// Joins a streams group with two changelog topics, one of which needs more brokers than the cluster has.
async fn join_streams_group(connection: &Connection) -> Result<(), ClientError> {
    let find = request::find_coordinator(0, "app");
    connection.send(&find).await?;
    let mut invalid = changelog("sums");
    invalid.replication_factor = 3;
    let joined = connection.send(&join("orders", vec![changelog("counts"), invalid])).await?;
    Ok(Refused::check(joined.error_code, None)?)
}

#[tokio::test(flavor = "multi_thread")]
async fn audit_log_names_the_topics_that_the_broker_creates_for_a_client() {
    let fixture = Fixture::start();
    let admin = Connection::dial(&fixture.plaintext_address, Options::default()).await.unwrap();
    let change = "event=change listener=PLAINTEXT principal=User:ANONYMOUS request=CreateTopics";
    admin.send(&request::metadata("orders", true)).await.unwrap();
    fixture.expect(&format!("client_id=milena errors=[] {change} resources=[Topic:orders]"));

    patiently(TIMEOUT, || join_streams_group(&admin)).await.unwrap();
    fixture.expect(&format!(
        "client_id=milena errors=[INVALID_REPLICATION_FACTOR] {change} resources=[Topic:counts,Topic:sums]"
    ));
    assert!(!fixture.text().contains("__consumer_offsets"), "{}", fixture.text());
}
