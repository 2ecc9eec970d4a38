//! Tests the keys that `kafka-producer-perf-test` writes.

use std::collections::BTreeSet;

use milena_tests::{Flavor, TestBroker};

use super::Shell;

#[test]
fn keys_follow_the_distribution_and_the_seed() {
    let (shell, broker) = (Shell::new(), TestBroker::start_with(Flavor::Milena, &[]).unwrap());
    let server = format!("--bootstrap-server {}", broker.bootstrap());
    let perf = format!("kafka-producer-perf-test {server} --num-records 30 --throughput -1 --record-size 1");
    let read = format!("kafka-console-consumer {server} --partition 0 --from-beginning --max-messages 30");
    let only_keys = "--formatter-property print.key=true --formatter-property print.value=false";
    let keys = |topic: &str, distribution: &str| {
        shell.check(&format!("kafka-topics {server} --create --topic {topic} --partitions 1"), 0, "");
        let options = format!("--record-key-range 3 --key-distribution {distribution}");
        shell.check(&format!("{perf} --topic {topic} {options}"), 0, "");
        shell.check(&format!("{read} --topic {topic} {only_keys}"), 0, "")
    };
    assert_eq!(keys("a", "range"), "0\n1\n2\n".repeat(10));
    let random = keys("b", "random");
    assert_eq!(BTreeSet::from_iter(random.lines()), BTreeSet::from(["0", "1", "2"]));
    assert_eq!(keys("c", "random --random-seed 0"), random);
    assert_ne!(keys("d", "random --random-seed -1"), random);
    for (options, error) in [
        ("--key-distribution range --record-key-range 0", "greater than zero"),
        ("--key-distribution random", "is required"),
        ("--record-key-range 3", "is specified"),
    ] {
        shell.check(&format!("{perf} --topic a {options}"), 1, error);
    }
}
