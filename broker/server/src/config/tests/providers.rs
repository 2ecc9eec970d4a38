//! Tests for config providers and their allow lists.

use std::fs;

use tempfile::TempDir;

use super::{Config, load};

/// Files inside and outside the allowed directory `in`.
fn files() -> TempDir {
    let dir = TempDir::new().unwrap();
    fs::create_dir(dir.path().join("in")).unwrap();
    for (name, text) in [
        ("in/a", "key=sésame\nwith\\:colon=2\nnested=${env:sésame}\ntext=${a:b}\nphrase=open sésame\n"),
        ("in/windows", "\u{feff}key=sésame \r\n"),
        ("in/password", "\u{feff}sésame\r\n"),
        ("inner", "key=sésame"),
    ] {
        fs::write(dir.path().join(name), text).unwrap();
    }
    std::os::unix::fs::symlink("../inner", dir.path().join("in/link")).unwrap();
    dir
}

/// Loads a configuration with one line, in which `@` stands for the allowed directory.
fn load_line(dir: &TempDir, line: &str) -> anyhow::Result<Config> {
    let allowed = dir.path().join("in").display().to_string();
    let class = |kind: &str| format!("org.apache.kafka.common.config.provider.{kind}ConfigProvider");
    load(
        &[&line.replace('@', &allowed), "plugin.password=${vault:a:b}"],
        &[
            ("KAFKA_CONFIG_PROVIDERS", "file,dir,env,vault,bare"),
            ("KAFKA_CONFIG_PROVIDERS_FILE_CLASS", &class("File")),
            ("KAFKA_CONFIG_PROVIDERS_FILE_PARAM_ALLOWED_PATHS", &allowed),
            ("KAFKA_CONFIG_PROVIDERS_DIR_CLASS", &class("Directory")),
            ("KAFKA_CONFIG_PROVIDERS_DIR_PARAM_ALLOWED_PATHS", &allowed),
            ("KAFKA_CONFIG_PROVIDERS_ENV_CLASS", &class("EnvVar")),
            ("KAFKA_CONFIG_PROVIDERS_ENV_PARAM_ALLOWLIST_PATTERN", "PA.*|HO"),
            ("KAFKA_CONFIG_PROVIDERS_VAULT_CLASS", "a.Vault"),
        ],
    )
}

#[test]
fn references_to_listed_providers_are_replaced() {
    let (dir, path) = (files(), std::env::var("PATH").unwrap());
    for (written, expected) in [
        ("<${file:@/a:key}${file:@/a:with:colon}>", "<sésame2>"),
        ("${file:@/windows:key}", "sésame"),
        ("<${dir:@:password}>", "<sésame>"),
        ("${env:PATH}", path.as_str()),
        ("${file:@/a:text}", "${a:b}"),
        ("${other:a}${env}${env:PATH", "${other:a}${env}${env:PATH"),
    ] {
        let config = load_line(&dir, &format!("broker.rack={written}")).unwrap();
        assert_eq!(config.rack.as_deref(), Some(expected));
    }
}

#[test]
fn errors_name_the_cause_and_hide_provided_values() {
    let dir = files();
    for (line, expected) in [
        ("broker.rack=${file:@/../inner:key}", "is outside config.providers.file.param.allowed.paths"),
        ("broker.rack=${file:@/link:key}", "is outside"),
        ("broker.rack=${dir:@/..:inner}", "is outside"),
        ("broker.rack=${dir:@:../inner}", "does not have this file"),
        ("broker.rack=${file:@/none:key}", "No such file"),
        ("broker.rack=${file:@/a:none}", "does not have this key"),
        ("broker.rack=${file:@/a:nested}", "contains another reference"),
        ("broker.rack=${file:key}", "the path is missing"),
        ("broker.rack=${env:HOME}", "HOME does not match"),
        ("broker.rack=${env:PA_UNSET}", "${env:PA_UNSET}: the variable is not set"),
        ("broker.rack=${env:a:PATH}", "has no path"),
        ("broker.rack=${vault:a:b}", "a.Vault is not supported"),
        ("broker.rack=${bare:a}", "set config.providers.bare.class"),
        ("num.partitions=${file:@/a:key}", "num.partitions: Not a number"),
        ("super.users=${file:@/a:key}", "super.users: the value from the config provider"),
        ("sasl.jaas.config=a.B required password=${file:@/a:phrase};", "the JAAS entry is invalid"),
        ("authorizer.class.name=${file:@/a:key}", "authorizer.class.name=[hidden]"),
        ("listeners=${file:@/a:key}", "listeners: [hidden] is not NAME://host:port"),
    ] {
        let error = format!("{:#}", load_line(&dir, line).expect_err(line));
        assert!(error.contains(expected) && !error.contains("same"), "{line}: {error}");
    }
}

#[test]
fn derived_settings_use_provided_values() {
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("node");
    fs::write(&file, "id=0\nport=9095\n").unwrap();
    let reference = |key: &str| format!("${{file:{}:{key}}}", file.display());
    let (id, advertised) = (reference("id"), format!("PLAINTEXT://kafka:{}", reference("port")));
    let variables = [
        ("KAFKA_CONFIG_PROVIDERS", "file"),
        ("KAFKA_CONFIG_PROVIDERS_FILE_CLASS", "org.apache.kafka.common.config.provider.FileConfigProvider"),
        ("KAFKA_NODE_ID", id.as_str()),
        ("KAFKA_ADVERTISED_LISTENERS", advertised.as_str()),
    ];
    let config = load(&[], &variables).unwrap();
    assert_eq!((config.node_id.0, config.listeners[0].port), (0, 9095));
}
