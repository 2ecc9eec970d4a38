//! The naming rule for new topics applies to every way of creating a topic. Kafka's internal topics are exempt.

use milena_protocol::ErrorCode;
use milena_tests::broker::Flavor;
use milena_tests::{TestBroker, eventually, frame, request};

use crate::TIMEOUT;

const RULE: [(&str, &str); 3] = [
    ("topic.names", "[a-z]+[.]v[0-9]+"),
    ("topic.names.words", "<name>.v<version>"),
    ("auto.create.topics.enable", "true"),
];

#[test]
fn names_of_new_topics_follow_the_rule() {
    let broker = TestBroker::start_with(Flavor::Milena, &RULE).unwrap();
    let mut stream = frame::connect(&broker.bootstrap()).unwrap();
    let request =
        request::create_topics(["gps.v1", "gps"].map(|name| request::topic(name, 1, 1, &[])), 30_000);
    let created = frame::exchange(&mut stream, 7, &request).unwrap().topics;
    let codes: Vec<_> = created.iter().map(|topic| ErrorCode::from(topic.error_code)).collect();
    assert_eq!(codes, [ErrorCode::None, ErrorCode::PolicyViolation]);
    let message = "Topic 'gps' does not follow the rule for names: <name>.v<version>";
    assert_eq!(created[1].error_message.as_deref(), Some(message));

    let looked_up = frame::exchange(&mut stream, 12, &request::metadata("trucks", true)).unwrap().topics;
    assert_eq!(ErrorCode::from(looked_up[0].error_code), ErrorCode::PolicyViolation);

    eventually("a coordinator, whose topic is exempt", TIMEOUT, || {
        let request = request::find_coordinator(0, "group");
        let found = frame::exchange(&mut stream, 4, &request).unwrap();
        (found.coordinators[0].error_code == 0).then_some(())
    });
}
