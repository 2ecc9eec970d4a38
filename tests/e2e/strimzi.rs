//! Tests that converted Strimzi clusters serve their clients at the old name, with the old password and CA.

mod slow {
    use anyhow::{Result, ensure};
    use milena_tests::ca::TestCa;
    use milena_tests::strimzi::{MANIFESTS, ca_secrets, convert, manifest};

    use crate::fixture::{Fixture, LIMIT};
    use crate::kafka::Kafka;

    const LOGIN: [&str; 5] = [
        "security.protocol=sasl_ssl",
        "ssl.ca.location=/secrets/shop-cluster-ca-cert/ca.crt",
        "sasl.mechanism=SCRAM-SHA-512",
        "sasl.username=alice",
        "sasl.password=hush",
    ];

    #[test]
    fn converted_clusters_serve_records_at_the_old_bootstrap_name() -> Result<()> {
        for name in MANIFESTS {
            Fixture::without_client(name)?.check(|fixture| {
                let converted = convert(manifest(name)? + &ca_secrets(&TestCa::new("old")?), &[])?;
                ensure!(converted.code == Some(0), "{}", converted.findings);
                fixture.namespace.apply(&converted.yaml)?;
                fixture.namespace.wait("kafkacluster/shop-milena", "Ready", LIMIT * 2)?;
                fixture.namespace.wait("kafkatopic/orders", "Ready", LIMIT)?;
                let mut kafka = Kafka::new(fixture.namespace.clone(), "shop-kafka-bootstrap:9092".to_owned());
                if name == "secured" {
                    fixture.namespace.wait("kafkauser/alice", "Ready", LIMIT)?;
                    fixture.start_client_with(&["shop-cluster-ca-cert", "kafka-alice"])?;
                    kafka = kafka.with(&LOGIN);
                } else {
                    fixture.start_client()?;
                }
                kafka.produce("orders", name, 10)?;
                kafka.has_exactly("orders", &[(name, 10)])
            })?;
        }
        Ok(())
    }
}
