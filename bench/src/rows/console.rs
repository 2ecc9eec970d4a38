//! Measures the console: page latency and size in a large cluster, the effect on a producer, and idle memory. Apache Kafka has no
//! console, so the floor is the same broker without a console user, or without a console.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use milena_client::admin::NewTopic;
use milena_client::{Admin, Options, Producer, ProducerOptions, ProducerRecord, patiently};
use milena_protocol::PartitionIndex;
use milena_tests::{http, within};

use super::Bench;
use super::latency::OPEN_LOOP;
use crate::load::open_loop::OpenLoop;
use crate::report::{ABSENT, Goal, Round};
use crate::server::{Peer, Server, free_port};
use crate::stats::Spread;
use crate::usage::status_mib;

const TOPICS: usize = 20_000;
const GROUPS: usize = 2000;
const JSON_RECORDS: usize = 1000;
const LARGE_BYTES: usize = 60_000_000;
const TIMEOUT: Duration = Duration::from_secs(120);
/// Shorter than the interval of a human user.
const CLICK_INTERVAL: Duration = Duration::from_millis(500);
const ROUNDS: usize = 3;
const LOAD: OpenLoop =
    OpenLoop { duration: Duration::from_secs(20), warm_up: Duration::from_secs(1), ..OPEN_LOOP };
const PAGES: [&str; 21] = [
    "",
    "graphs",
    "topics",
    "topics?sort=size",
    "topics?sort=records",
    "topics?search=1999",
    "topic?name=topic-7",
    "records?topic=load",
    "records?topic=topic-7",
    "records?topic=topic-7&field=customer.id%3D7",
    "records?topic=large",
    "record?topic=large&partition=0&offset=0",
    "groups?sort=lag",
    "group?id=group-7",
    "reset?id=group-7",
    "transactions",
    "moves",
    "configuration",
    "users",
    "rules",
    "quotas",
];

/// A page request: the page, the latency in milliseconds and the size in bytes.
type Click = (&'static str, f64, usize);

pub(super) fn console(bench: &mut Bench) -> anyhow::Result<()> {
    let [address, unused] = [free_port()?, free_port()?].map(|port| format!("127.0.0.1:{port}"));
    let start = |listen: &str| {
        Server::start_with(Peer::Milena, &bench.data, &["--console-listen", listen], |_| String::new())
    };
    let (broker, idle, bare) = (start(&address)?, start(&unused)?, start("")?);
    broker.create_topic("load", LOAD.partitions)?;
    tokio::runtime::Runtime::new()?.block_on(fill(&broker.address))?;
    let lists_all_groups = || {
        http::send_request(&address, "GET /groups", "Accept: application/json\r\n", b"")
            .ok()
            .filter(|it| it.body.contains(&format!("\"count\":{GROUPS},")))
    };
    within(TIMEOUT, lists_all_groups).context("the console does not list all groups")?;

    let (mut alone, mut visited, mut clicks) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        alone.push(produce(&broker, || Ok(()))?);
        visited.push(produce(&broker, || {
            click(&address, PAGES[clicks.len() % PAGES.len()]).map(|it| clicks.push(it))
        })?);
    }
    let mut record = |label: &str, milena, floor, goal| {
        bench.report.push(
            &format!("console: {label}"),
            goal,
            Round { kafka: None, milena: Some(milena), floor },
        );
    };
    for page in PAGES {
        let slowest = clicks.iter().filter(|click| click.0 == page).map(|click| click.1).fold(0.0, f64::max);
        record(&format!("slowest `/{page}`, ms"), slowest, None, Goal::AtMost(50.0));
    }
    record(
        "p99 of a produce while the console is in use, ms",
        median(visited),
        Some(median(alone)),
        Goal::AtMostTimesFloor(1.2),
    );
    let sizes: Vec<_> = clicks.iter().map(|click| click.2 as f64 / 1024.0).collect();
    record("largest page, KiB", sizes.iter().copied().fold(0.0, f64::max), None, Goal::None);
    record("median page, KiB", median(sizes), None, Goal::None);
    let assets = click(&address, "style.css")?.2 + click(&address, "tail.js")?.2;
    record("style sheet and script, KiB", assets as f64 / 1024.0, None, Goal::None);
    let more = |name: &str| anyhow::Ok(status_mib(idle.id(), name)? - status_mib(bare.id(), name)?);
    record("additional anonymous memory of an idle broker, MiB", more("RssAnon:")?, None, Goal::AtMost(1.0));
    record("additional file pages of an idle broker, MiB", more("RssFile:")?, None, Goal::None);
    Ok(())
}

async fn fill(address: &str) -> anyhow::Result<()> {
    let admin = Arc::new(Admin::new([address.to_owned()], Options::default()));
    let topic =
        |name| NewTopic { name, partitions: Some(1), replication_factor: Some(1), configs: [].into() };
    let configs = [("max.message.bytes".to_owned(), (2 * LARGE_BYTES).to_string())].into();
    let mut topics: Vec<_> = (0..TOPICS).map(|number| topic(format!("topic-{number}"))).collect();
    topics.push(NewTopic { configs, ..topic("large".to_owned()) });
    for chunk in topics.chunks(1000) {
        admin.create_topics(chunk, false).await?.into_values().try_for_each(|result| result.map(drop))?;
    }
    for number in 0..GROUPS {
        let topics = (number..TOPICS).step_by(GROUPS);
        let offsets = topics.map(|topic| ((format!("topic-{topic}"), PartitionIndex(0)), 0)).collect();
        let group = format!("group-{number}");
        patiently(TIMEOUT, || async {
            Ok(admin
                .alter_group_offsets(&group, &offsets)
                .await?
                .into_values()
                .try_for_each(|result| result)?)
        })
        .await?;
    }
    let producer =
        Producer::new(admin, ProducerOptions { buffer_bytes: 2 * LARGE_BYTES, ..ProducerOptions::default() });
    let large = ProducerRecord {
        topic: "large".to_owned(),
        value: Some("x".repeat(LARGE_BYTES).into()),
        ..Default::default()
    };
    let mut deliveries = vec![producer.send(large).await?];
    for number in 0..JSON_RECORDS {
        let value = format!(
            r#"{{"order":{number},"paid":true,"customer":{{"id":{},"country":"DE"}}}}"#,
            number % 100
        );
        let record =
            ProducerRecord { topic: "topic-7".to_owned(), value: Some(value.into()), ..Default::default() };
        deliveries.push(producer.send(record).await?);
    }
    for delivery in deliveries {
        delivery.outcome().await?;
    }
    Ok(())
}

/// Runs the load while calling `meanwhile` repeatedly. Returns the p99 latency in milliseconds.
fn produce(broker: &Server, mut meanwhile: impl FnMut() -> anyhow::Result<()>) -> anyhow::Result<f64> {
    rustix::fs::sync();
    thread::scope(|scope| {
        let load = scope.spawn(|| LOAD.run(&[&broker.address], "load"));
        while !load.is_finished() {
            meanwhile()?;
            thread::sleep(CLICK_INTERVAL);
        }
        Ok(load.join().ok().context("the load panicked")??.p99)
    })
}

fn click(address: &str, page: &'static str) -> anyhow::Result<Click> {
    let began = Instant::now();
    let response = http::send_request(address, &format!("GET /{page}"), "", b"")?;
    ensure!(response.status == 200, "{page}: {response:?}");
    Ok((page, began.elapsed().as_secs_f64() * 1000.0, response.body.len()))
}

fn median(values: Vec<f64>) -> f64 {
    Spread::of(values).map_or(ABSENT, |spread| spread.median)
}
