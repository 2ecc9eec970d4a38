//! Graphs of the last hour for the cluster and this broker. They do not need Prometheus.

use std::time::{Duration, Instant};

use maud::{Markup, html};
use milena_core::acl::Operation;
use milena_sync::Mutex;
use serde::Serialize;

use crate::chart::{Chart, Unit};
use crate::failure::Failure;
use crate::form::Forms;
use crate::page::Page;
use crate::series::{self, STEP_SECONDS, Series};
use crate::user::ConsoleUser;
use crate::{Sample, View};

/// Two samples, and the time between them.
struct Step {
    earlier: Sample,
    later: Sample,
    seconds: f64,
}

impl Step {
    fn rate(&self, counter: fn(&Sample) -> f64) -> f64 {
        (counter(&self.later) - counter(&self.earlier)) / self.seconds
    }
}

type Measure = (&'static str, Unit, fn(&Step) -> f64);

const MEASURES: [Measure; 8] = [
    ("Received per second", Unit::Bytes, |step| step.rate(|it| it.received_bytes as f64)),
    ("Sent per second", Unit::Bytes, |step| step.rate(|it| it.sent_bytes as f64)),
    ("Requests per second", Unit::Number, |step| step.rate(|it| it.requests as f64)),
    ("Errors per second", Unit::Number, |step| step.rate(|it| it.errors as f64)),
    ("Mean produce time, ms", Unit::Number, |step| {
        let produces = step.rate(|it| it.produces as f64);
        if produces > 0.0 { step.rate(|it| it.produce_seconds) * 1000.0 / produces } else { 0.0 }
    }),
    ("Connections", Unit::Number, |step| step.later.connections as f64),
    ("CPU, % of a core", Unit::Number, |step| step.rate(|it| it.processor_seconds) * 100.0),
    ("Memory", Unit::Bytes, |step| step.later.resident_bytes as f64),
];

/// A series for each of [`MEASURES`].
#[derive(Debug, Default)]
pub(crate) struct History(Mutex<[Series; MEASURES.len()]>);

impl History {
    /// Samples the broker's metrics in an endless loop.
    pub(crate) async fn record(&self, view: &dyn View) {
        loop {
            let (earlier, since) = (view.sample(), Instant::now());
            tokio::time::sleep(Duration::from_secs(STEP_SECONDS.into())).await;
            let step = Step { earlier, later: view.sample(), seconds: since.elapsed().as_secs_f64() };
            let mut all = self.0.lock();
            for (series, (_, _, measure)) in all.iter_mut().zip(MEASURES) {
                series.push(series::now(), measure(&step));
            }
        }
    }

    fn charts(&self) -> Vec<Chart> {
        let all = self.0.lock().clone();
        let chart =
            |(points, (title, unit, _)): (_, Measure)| Chart { title: title.to_owned(), unit, points };
        all.into_iter().zip(MEASURES).map(chart).collect()
    }
}

#[derive(Debug, Serialize)]
pub(crate) struct Graphs {
    cluster: Vec<Chart>,
    node: i32,
    broker: Vec<Chart>,
}

pub(crate) async fn show(user: ConsoleUser) -> Result<Graphs, Failure> {
    user.require_cluster(Operation::Describe)?;
    let console = &user.console;
    let cluster = console.stats.latest().await.charts();
    Ok(Graphs { cluster, node: console.settings.node.0, broker: console.history.charts() })
}

impl Page for Graphs {
    fn title(&self) -> String {
        "Graphs".to_owned()
    }

    fn body(&self, _: &Forms) -> Markup {
        html! {
            h2 { "Cluster" }
            div class="charts" { @for chart in &self.cluster { (chart) } }
            h2 { "Broker " (self.node) }
            div class="charts" { @for chart in &self.broker { (chart) } }
        }
    }
}
