//! Tests for escapes in variables, the defaults that depend on other settings, and the list of errors.

use super::{Config, load, load_error};

#[test]
fn variables_have_the_escapes_of_a_properties_file() {
    for (written, expected) in [
        ("a.B required \\\n  x=\"1\" \\\r\n\ty=\"2\";\n", r#"a.B required x="1" y="2";"#),
        (r#"a.B required \ x=\"1\";"#, r#"a.B required  x="1";"#),
        (r#"x=\"1\""#, r#"x="1""#),
        (r"\\w\:\n\u00e4\ud834\udd1e\q\", "\\w:\nä𝄞q"),
        ("first\n  sécond", "first\n  sécond"),
        (r"^CN=(\w+)\.a$", r"^CN=(\w+)\.a$"),
        (r#"x="a\"b""#, r#"x="a\"b""#),
        (r"a\uäx€", r"a\uäx€"),
    ] {
        for variable in ["KAFKA_SASL_JAAS_CONFIG", "KAFKA_CFG_SASL_JAAS_CONFIG"] {
            let config = load(&[], &[(variable, written)]).unwrap();
            assert_eq!(config.properties.text_for("a", "sasl.jaas.config"), Some(expected));
            let file = Config::properties_from_environment([(variable.into(), written.into())].into_iter());
            let entries = milena_core::config::file::entries(file.unwrap().as_bytes()).unwrap();
            assert_eq!(entries["sasl.jaas.config"].trim(), expected);
        }
    }
    let config = load(&[], &[("KAFKA_CREATE_USERS", r"alice:a\nb")]).unwrap();
    assert_eq!(config.create_users[0].password, r"a\nb");
}

#[test]
fn default_listeners_are_local_unless_other_machines_need_them() {
    let is_local = |overrides: &[&str], environment: &[(&str, &str)]| {
        let config = load(overrides, environment).unwrap();
        config.listeners.iter().all(|listener| listener.bind_host == "localhost")
    };
    assert!(is_local(&["num.partitions=6"], &[("KAFKA_LOG_DIRS", "/data")]));
    assert!(is_local(&[], &[("KAFKA_NODE_ID", "1")]));
    assert!(is_local(&["advertised.listeners=PLAINTEXT://localhost:9092"], &[]));
    assert!(!is_local(&[], &[("MILENA_ALL_INTERFACES", "true")]));
    assert!(!is_local(&[], &[("KAFKA_ADVERTISED_LISTENERS", "PLAINTEXT://kafka:9092")]));
    assert!(!is_local(&["advertised.listeners=PLAINTEXT://kafka:9092"], &[]));
    assert!(!is_local(&["controller.quorum.voters=1@a:9093,2@b:9093"], &[]));
}

#[test]
fn listeners_that_the_user_has_not_configured_are_as_narrow_as_possible() {
    let hosts = |overrides: &[&str], environment: &[(&str, &str)]| {
        Vec::from_iter(load(overrides, environment).unwrap().listeners.into_iter().map(|it| it.bind_host))
    };
    let (local, image) =
        (("KAFKA_ADVERTISED_LISTENERS", "PLAINTEXT://localhost:9092"), ("MILENA_ALL_INTERFACES", "true"));
    assert_eq!(hosts(&[], &[local]), ["localhost", "127.0.0.1"]);
    assert_eq!(hosts(&[], &[local, image]), ["", "127.0.0.1"]);
    assert_eq!(hosts(&[], &[image]), ["", "localhost"]);
    assert_eq!(hosts(&["advertised.listeners=PLAINTEXT://a:9092"], &[]), ["", "localhost"]);
    assert_eq!(hosts(&["advertised.listeners=PLAINTEXT://a:9092,CONTROLLER://a:9093"], &[]), ["", ""]);
}

#[test]
fn other_ports_bind_the_widest_host_of_the_listeners() {
    for (client, controller, expected) in [
        ("localhost", "[::1]", "127.0.0.1"),
        ("127.0.0.2", "10.0.0.1", "10.0.0.1"),
        ("kafka", "localhost", "kafka"),
        ("kafka", "0.0.0.0", "0.0.0.0"),
        ("", "localhost", "0.0.0.0"),
    ] {
        let line = format!("listeners=PLAINTEXT://{client}:1,CONTROLLER://{controller}:2");
        let config = load(&[line.as_str()], &[]).unwrap();
        assert_eq!(crate::config::widest_host(&config.listeners), expected, "{line}");
    }
}

#[test]
fn overrides_keep_the_default_console_unless_they_define_the_node() {
    assert!(load(&["num.partitions=6"], &[]).unwrap().has_default_console);
    assert!(!load(&["node.id=3"], &[]).unwrap().has_default_console);
}

#[test]
fn one_start_reports_all_rejected_keys() {
    let overrides = [
        "num.partitions=0",
        "listener.name.a.ssl.typo=1",
        "create.topic.policy.class.name=a.B",
        "remote.log.storage.system.enable=true",
        "authorizer.class.name=a.B",
        "log.retention.hours=0",
        "log.dirs=/data,/data/",
    ];
    let error = load_error(&overrides, &[("KAFKA_NODEID", "1"), ("KAFKA_NUM_IO_THREADS", "x")]);
    assert!(error.starts_with("9 configuration errors"), "{error}");
    let keys = overrides.iter().map(|entry| entry.split_once('=').unwrap().0);
    for key in keys.chain(["KAFKA_NODEID", "KAFKA_NUM_IO_THREADS"]) {
        assert!(error.contains(key), "{key}: {error}");
    }
    let listeners = [
        "listeners=PLAINTEXT://:1,A://:2,B://:3,CONTROLLER://:4",
        "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,A:SSL,B:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
    ];
    let error = load(&listeners, &[]).unwrap().load_security().unwrap_err().to_string();
    assert!(error.contains("listener A: ") && error.contains("listener B: "), "{error}");
}

#[test]
fn the_report_includes_listeners_and_the_jaas_file_but_no_consequences() {
    let options = [("KAFKA_OPTS", "-Djava.security.auth.login.config=/missing/jaas")];
    let error = load_error(&["num.partitions=0", "listeners=nowhere"], &options);
    for part in ["3 configuration errors", "/missing/jaas", "num.partitions", "nowhere"] {
        assert!(error.contains(part), "{part}: {error}");
    }
    assert!(load_error(&["node.id=x"], &[]).starts_with("--override node.id"));
}

#[test]
fn errors_of_listeners_are_reported_with_the_rejected_keys() {
    let overrides = [
        "create.topic.policy.class.name=a.B",
        "listeners=PLAINTEXT://:1,A://:2,CONTROLLER://:4",
        "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,A:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
    ];
    let error = load_error(&overrides, &[]);
    for part in ["2 configuration errors", "create.topic.policy.class.name", "GSSAPI"] {
        assert!(error.contains(part), "{part}: {error}");
    }
}
