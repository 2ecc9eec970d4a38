//! Measures the effect of a broker failure on clients. Compares Milena with Apache Kafka: three processes each, with default
//! settings for brokers and clients.
//!
//! Each round runs every case once, while a Java producer and a librdkafka producer each write at a steady rate to twelve
//! partitions with three replicas. A case first moves the leaders to the nodes that it needs. It ends when every partition
//! acknowledges records again. Then the failed node is restored. At the end, all acknowledged records are read back.

mod case;
mod clients;
mod history;
pub(crate) mod hung_disk;
mod readback;
mod table;

use std::ops::Range;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, bail, ensure};
use milena_tests::Network;

use self::case::{CASES, Fault, Victim};
use self::clients::{Client, PARTITIONS};
use self::history::Impact;
use self::table::Table;
use crate::cluster::{Cluster, NODES, Setup, wait_for};
use crate::load::client::FAMILIES;
use crate::server::Peer;

/// How long a paused or disconnected process stays unreachable.
const OUTAGE: Duration = Duration::from_secs(20);
/// How long clients produce before the first case, so that the client and broker JVMs are warm.
const WARM_UP: Duration = Duration::from_secs(10);
/// Time without faults before and after each case.
const REST: Duration = Duration::from_secs(2);
/// Maximum number of rounds for the cases that take half a minute.
const SLOW_ROUNDS_MAX: usize = 2;

/// The result of running one case once.
#[derive(Debug)]
struct CaseRun {
    case: usize,
    /// From the fault until every partition was acknowledged again, in microseconds since 1970.
    time: Range<i64>,
    /// Time until another broker no longer reported the failed node as a leader or as the controller.
    replaced_ms: f64,
}

/// Runs the named cases (all cases if none is named) for the given number of rounds per peer, and prints the table.
pub(crate) fn run(
    case_keys: &[&str],
    rounds: impl Fn(Peer) -> usize,
    peers: &[Peer],
    data: &Path,
) -> anyhow::Result<()> {
    if let Some(name) = case_keys.iter().find(|name| CASES.iter().all(|case| case.key != **name)) {
        bail!("unknown case {name}");
    }
    let mut table = Table::default();
    for peer in peers {
        let run = measure(*peer, case_keys, rounds(*peer), data, &mut table);
        run.with_context(|| format!("with {}", peer.name()))?;
    }
    println!("{}", table.markdown());
    Ok(())
}

fn measure(
    peer: Peer,
    case_keys: &[&str],
    rounds: usize,
    data: &Path,
    table: &mut Table,
) -> anyhow::Result<()> {
    ensure!(rustix::process::geteuid().is_root(), "network namespaces require root");
    let setup = Setup { network: Some(Network::start(NODES as usize)), ..Setup::default() };
    let mut cluster = Cluster::start_with(peer, data, setup, |_| String::new())?;
    FAMILIES.iter().try_for_each(|family| cluster.create_topic(family, PARTITIONS))?;
    let mut clients =
        FAMILIES.map(|family| Client::start(family, &cluster)).into_iter().collect::<Result<Vec<_>, _>>()?;
    clients.iter_mut().try_for_each(|client| client.await_acks(0))?;
    thread::sleep(WARM_UP);
    let started = Instant::now();
    let mut case_runs = Vec::new();
    // Run the slow cases first, so that a client's five-minute metadata refresh cannot shorten one of them.
    let mut cases: Vec<_> = CASES.iter().enumerate().collect();
    cases.sort_by_key(|(_, case)| case.fault.ends_process());
    for round in 0..rounds {
        for &(index, case) in &cases {
            let is_slow = !case.fault.ends_process();
            if (case_keys.is_empty() || case_keys.contains(&case.key))
                && !(is_slow && round >= SLOW_ROUNDS_MAX)
            {
                eprintln!("[{:4.0} s] {}: {}", started.elapsed().as_secs_f64(), peer.name(), case.name);
                case_runs.push(run_case(index, &mut cluster, &mut clients)?);
            }
        }
    }
    clients.iter_mut().try_for_each(Client::finish)?;
    for client in &clients {
        let copies = readback::copies(&cluster, client.family)?;
        let history = client.history();
        let impacts: Vec<Impact> =
            case_runs.iter().map(|case_run| history.impact(&case_run.time, &copies)).collect();
        table.add(peer, client.family, &case_runs, &impacts);
        table.add_totals(peer, client.family, history.count(), history.impact(&(0..i64::MAX), &copies));
        history.reasons().iter().for_each(|reason| eprintln!("{}, {}: {reason}", peer.name(), client.family));
    }
    Ok(())
}

/// Runs one case and then restores the cluster.
fn run_case(index: usize, cluster: &mut Cluster, clients: &mut [Client]) -> anyhow::Result<CaseRun> {
    let case = &CASES[index];
    let controller = cluster.active_controller()?;
    let victim = if case.victim == Victim::Leader { controller % NODES + 1 } else { controller };
    let leader = |partition: i32| match case.victim {
        Victim::Controller => (controller + partition % (NODES - 1)) % NODES + 1,
        Victim::Leader | Victim::Both => partition % NODES + 1,
    };
    FAMILIES.iter().try_for_each(|family| cluster.lead(family, leader))?;
    // A client may still be in reconnect backoff for a broker that was down in the previous case.
    let led_us = now_us();
    clients.iter_mut().try_for_each(|client| client.await_acks(led_us))?;
    thread::sleep(REST);
    let (start_us, started) = (now_us(), Instant::now());
    inject(case.fault, victim, cluster)?;
    if case.victim != Victim::Leader {
        wait_for("another controller", || {
            cluster.other(victim).controller().ok()?.filter(|id| *id != victim)
        })?;
    }
    for family in FAMILIES {
        wait_for("other leaders", || cluster.has_replaced(family, victim).then_some(()))?;
    }
    let replaced_ms = started.elapsed().as_secs_f64() * 1000.0;
    if !case.fault.ends_process() {
        thread::sleep(OUTAGE.saturating_sub(started.elapsed()));
        end_fault(case.fault, victim, cluster)?;
    }
    let healed_us = now_us();
    clients.iter_mut().try_for_each(|client| client.await_acks(healed_us))?;
    thread::sleep(REST);
    let time = start_us..now_us();
    if case.fault.ends_process() {
        cluster.await_end(victim)?;
        cluster.launch(victim)?;
    }
    cluster.await_ready()?;
    FAMILIES.iter().try_for_each(|family| cluster.await_in_sync(family))?;
    Ok(CaseRun { case: index, time, replaced_ms })
}

fn inject(fault: Fault, victim: i32, cluster: &mut Cluster) -> anyhow::Result<()> {
    match fault {
        Fault::Stop => cluster.process(victim)?.signal("TERM"),
        Fault::Kill => cluster.kill(victim),
        Fault::Pause => cluster.process(victim)?.signal("STOP"),
        Fault::Cut => cluster.network().context("no network")?.set_connected(victim, false),
    }
    Ok(())
}

fn end_fault(fault: Fault, victim: i32, cluster: &Cluster) -> anyhow::Result<()> {
    match fault {
        Fault::Pause => cluster.process(victim)?.signal("CONT"),
        Fault::Cut => cluster.network().context("no network")?.set_connected(victim, true),
        Fault::Stop | Fault::Kill => {}
    }
    Ok(())
}

fn now_us() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_micros()).unwrap_or(i64::MAX)
}
