//! Tests the check that the chart runs before an upgrade.

use std::process::Command;

use anyhow::{Context as _, Result};
use milena_tests::paths;
use serde_json::{Value, json};

use crate::cluster::small;
use crate::fixture::Fixture;

#[tokio::test]
async fn upgrade_stops_until_a_cluster_with_open_ports_has_the_printed_line() -> Result<()> {
    let fixture = Fixture::new("upgrade-check").await?;
    let check = || {
        let output = fixture.command(&["upgrade-check"])?;
        anyhow::Ok((output.status.success(), String::from_utf8(output.stderr)?))
    };
    // Version 0.3.0 wrote this rule.
    let open = json!({"ports": [{"port": 9092}, {"port": 9644}, {"port": 9645}]});
    fixture
        .apply("NetworkPolicy", "demo-broker", json!({"spec": {"podSelector": {}, "ingress": [open]}}))
        .await?;
    fixture.apply("KafkaCluster", "demo", small()).await?;
    let (passed, message) = check()?;
    assert!(
        !passed && message.contains(&format!("{}/demo: the listener plain", fixture.namespace)),
        "{message}"
    );
    assert!(message.contains("the console"), "{message}");
    let line = message.lines().find(|line| line.starts_with("  listeners:")).context("a line to add")?;
    fixture.change(serde_saphyr::from_str(line.trim())?).await?;
    assert_eq!(check()?, (true, String::new()));
    fixture.change(json!({"approval": "Manual"})).await?;
    assert!(check()?.1.contains("approve the plan"));

    fixture.remove("NetworkPolicy", "demo-broker").await?;
    fixture.change(json!({"approval": null, "listeners": null})).await?;
    let _operator = fixture.operator(None)?;
    fixture.await_object("NetworkPolicy", "demo-broker").await;
    assert_eq!(check()?, (true, String::new()), "later upgrades close nothing");
    Ok(())
}

#[test]
fn chart_runs_the_check_only_before_an_upgrade() -> Result<()> {
    for (flags, expected) in [
        (&["--is-upgrade"][..], json!([["upgrade-check"]])),
        (&["--is-upgrade", "--set=upgradeCheck=null"], json!([["upgrade-check"]])),
        (&["--is-upgrade", "--set=upgradeCheck.enabled=false"], json!([])),
        (&[], json!([])),
    ] {
        let mut helm = Command::new(paths::cache().join("kubernetes/bin/helm"));
        let output =
            helm.arg("template").args(flags).arg(paths::repository().join("charts/milena")).output()?;
        assert!(output.status.success(), "{output:?}");
        let objects: Vec<Value> = serde_saphyr::from_str_multiple(&String::from_utf8(output.stdout)?)?;
        let hooks =
            objects.iter().filter(|it| it["metadata"]["annotations"]["helm.sh/hook"] == "pre-upgrade");
        let arguments = hooks.map(|it| &it["spec"]["template"]["spec"]["containers"][0]["args"]);
        assert_eq!(json!(Vec::from_iter(arguments)), expected, "{flags:?}");
    }
    Ok(())
}
