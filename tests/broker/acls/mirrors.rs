//! Permissions for mirrors, log checks and the balance, and the visibility of a mirror's credentials. Apache Kafka has none of them.

use milena_client::admin::ConfigResource;
use milena_core::balance::messages::{BalanceRequest, ReportLoadRequest};
use milena_core::check_logs::CheckLogsRequest;
use milena_core::controller::ReportLogEndsRequest;
use milena_core::group::FindUnreadRequest;
use milena_core::health::DescribeHealthRequest;
use milena_core::mirror::verify::{QUICK, VerifyMirrorRequest};

use super::calls::cluster;
use super::*;

/// The configuration resource type of brokers.
const BROKER: i8 = 4;

fn create(state: &str) -> CreateTopicsRequest {
    let topic = request::topic("copy", 1, 1, &[("mirror.name", "m"), ("mirror.state", state)]);
    CreateTopicsRequest { topics: vec![topic], timeout_ms: 10_000, validate_only: true }
}

fn mirror_calls() -> Vec<Call> {
    let ([alter_configs], [alter]) = (cluster(ALTER_CONFIGS), cluster(ALTER));
    vec![
        call(&cluster(DESCRIBE), BalanceRequest::default()),
        call(&cluster(DESCRIBE), BalanceRequest { enable: 1, validate_only: true, ..Default::default() }),
        call(&[alter], BalanceRequest { rate_bytes: 1 << 20, ..Default::default() }),
        call(&cluster(CLUSTER_ACTION), ReportLoadRequest::default()).at_controller(),
        call(&cluster(CLUSTER_ACTION), ReportLogEndsRequest::default()).at_controller(),
        call(&cluster(CLUSTER_ACTION), FindUnreadRequest::default()),
        call(&cluster(DESCRIBE), DescribeHealthRequest {}),
        call(&cluster(DESCRIBE), CheckLogsRequest::default()),
        call(&[alter], CheckLogsRequest { begins_check: true, ..Default::default() }),
        call(&[alter], CheckLogsRequest { accepted_losses: vec![Default::default()], ..Default::default() }),
        call(&cluster(DESCRIBE), VerifyMirrorRequest::default()),
        call(
            &[cluster(DESCRIBE), [alter_configs]].concat(),
            VerifyMirrorRequest { mode: QUICK, ..Default::default() },
        ),
        call(&cluster(DESCRIBE), DescribeMirrorsRequest::default()),
        call(
            &cluster(CLUSTER_ACTION),
            DescribeMirrorsRequest { names: None, local_only: true, topic_to_detach: None },
        ),
        call(&[(TOPIC, CREATE, "copy"), alter_configs], create("following")),
        call(&[(TOPIC, CREATE, "copy")], create("promoted")),
        call(
            &[(TOPIC, ALTER_CONFIGS, "there"), alter_configs],
            request::set_config(TOPIC, "there", "mirror.state", "stopped"),
        ),
        call(&[alter_configs], request::set_config(BROKER, "", "mirror.new.acls", "false")),
        call(&[alter_configs, alter], request::set_config(BROKER, "", "mirror.new.acls", " TRUE ")),
        call(&[alter_configs, alter], request::set_config(BROKER, "", "mirror.m.topics", "(")),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn mirrors_need_permissions_on_the_cluster_and_hide_their_credentials() {
    // The source never responds, so the mirror copies nothing.
    let source = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = source.local_addr().unwrap().to_string();
    let settings = [
        ("bootstrap.servers", address.as_str()),
        ("acls", "true"),
        ("ssl.keystore.certificate.chain", "hunter2"),
    ];
    let settings = BTreeMap::from(settings.map(|(key, value)| (key.to_owned(), value.to_owned())));
    for layout in [Layout::Combined(Flavor::Milena), Layout::Separate] {
        let fixture = Fixture::start(layout).await;
        let admin = Admin::new([fixture.admin.address().to_owned()], Options::default());
        admin.set_mirror("m", &settings).await.unwrap();
        let described = admin.describe_configs(&[ConfigResource::all_brokers()]).await.unwrap();
        assert!(
            described[&ConfigResource::all_brokers()].as_ref().unwrap()["mirror.m.ssl.keystore.certificate.chain"]
                .sensitive
        );
        assert!(!format!("{described:?}").contains("hunter2"));
        assert_eq!(fixture.run_calls(mirror_calls()).await.1, Vec::<String>::new());
        admin.delete_mirror("m").await.unwrap();
        assert_eq!(admin.describe_mirrors(None).await.unwrap(), Vec::new());
    }
}
