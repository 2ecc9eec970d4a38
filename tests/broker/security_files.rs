//! Certificates, stores, JAAS, JWKS and config providers have the same meaning as in Apache Kafka.
//!
//! `security_files/run.py` makes the files, starts a broker for each row and compares it with Kafka's recorded verdicts.

use std::process::Command;

use milena_tests::{paths, ports};

mod slow {
    use super::*;

    #[test]
    fn security_files_get_the_recorded_verdicts_of_kafka() {
        let ports = (0..4).map(|_| ports::free_port().unwrap().to_string());
        let mut command = Command::new(paths::repository().join("tests/broker/security_files/run.py"));
        command.arg(paths::binary("milena-broker")).arg("--ports").args(ports);
        assert!(command.status().unwrap().success(), "the output lists the rows that differ");
    }
}
