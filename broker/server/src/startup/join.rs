//! Joins the cluster and starts the broker's background tasks, and leaves the cluster again.

use std::sync::Arc;
use std::time::Duration;

use anyhow::anyhow;
use futures::future::join;
use milena_core::clamp;
use milena_core::config::broker::server;
use milena_core::fetch_session::Sessions;
use milena_sync::Mutex;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::{log_ends, waiting};
use crate::balance::reporter::Reporter;
use crate::broker::Broker;
use crate::membership::controller_registration;
use crate::memory::Purpose;
use crate::object_storage::check_logs_are_local;
use crate::object_storage::restore::seed;
use crate::replica::partition::Watcher;
use crate::replica::partition::producer_memory::recount_producers;
use crate::replica::registry::wake_fetches_on_stalls;
use crate::replication::fetcher::{FetcherContext, Followers};
use crate::runtime::task;

impl Broker {
    /// Joins the cluster: registers the broker, recovers the partitions and waits until the broker is unfenced. Afterwards the
    /// broker can serve clients.
    pub(super) async fn join(
        self: &Arc<Self>,
        tasks: &TaskTracker,
        stop: &CancellationToken,
    ) -> anyhow::Result<()> {
        task::spawn_essential("connection limits", follow_limits(self.clone(), stop.clone()));
        let (broker, stopped) = (self.clone(), stop.clone());
        task::spawn_essential("fetch sessions", async move {
            stopped.run_until_cancelled(expire_sessions(&broker.fetch_sessions)).await;
        });
        for dir in self.partitions.dirs() {
            let (wake, stopped) =
                (wake_fetches_on_stalls(self.partitions.clone(), dir.clone()), stop.clone());
            task::spawn_essential("stalled fetches", async move {
                stopped.run_until_cancelled(wake).await;
            });
        }
        let (security, live, stopped) = (self.config.security.clone(), self.live.subscribe(), stop.clone());
        task::spawn_essential("certificates", async move {
            stopped.run_until_cancelled(security.watch_for_changes(live)).await;
        });
        let (broker, stopped) = (self.clone(), stop.clone());
        task::spawn_essential("run markers", async move {
            stopped
                .run_until_cancelled(join(broker.partitions.renew_markers(), waiting::report(&broker)))
                .await;
        });
        if self.config.roles.is_controller {
            self.start_controller_tasks(stop);
        }
        if self.config.roles.is_broker {
            let (quorum, controller) = (&self.quorum, &self.controller);
            let image = self.lifecycle.join(&self.config, quorum, controller, &self.partitions).await?;
            self.config.check_acls_are_enforced(&image)?;
            self.live.apply(&image);
            self.live.warn_of_unused_values(&self.quorum.committed());
            self.secure_listeners(|_| true).await?;
            let (partitions, joined) = (self.partitions.clone(), image.clone());
            task::spawn_blocking(move || partitions.join_history(&joined)).await??;
            let image = seed::seed(&self.partitions, self.remote.as_deref(), quorum, image).await?;
            self.partitions.recover(&image).await?;
            if self.remote.is_none() {
                check_logs_are_local(&self.partitions)?;
            }
            let images = quorum.clone();
            self.partitions.watch_stalls(move || images.committed(), stop);
        }
        self.start_metadata_listener(stop);
        if let Some(remote) = &self.remote {
            remote.start(self.quorum.clone(), stop.clone());
        }
        if self.config.roles.is_broker {
            self.start_controller_updates(tasks, stop);
            let reports = stop.clone().run_until_cancelled_owned(log_ends::report(self.clone()));
            task::spawn_essential("log ends", async { _ = reports.await });
            self.partitions.await_loss_reports(&self.quorum).await;
            self.lifecycle.ready(&self.quorum).await?;
            self.partitions.maintain(tasks, stop);
            if let Some(remote) = &self.remote {
                remote.maintain(self.partitions.clone(), self.channel.clone(), stop.clone());
            }
            self.maintain_coordinators(stop);
            let reports = stop.clone().run_until_cancelled_owned(report_load(self.clone()));
            task::spawn_essential("load reports", async { _ = reports.await });
        }
        self.repairs.start(&self.live, tasks, stop);
        Ok(())
    }

    fn start_controller_tasks(self: &Arc<Self>, stop: &CancellationToken) {
        let (broker, stopped) = (self.clone(), stop.clone());
        task::spawn_essential("prober", async move {
            stopped.run_until_cancelled(broker.failure_detector.run(&broker.quorum, &broker.config)).await;
        });
        let (broker, stopped) = (self.clone(), stop.clone());
        task::spawn_essential("balance", async move {
            stopped.run_until_cancelled(broker.balance.run(&broker.quorum)).await;
        });
        let registered = controller_registration::keep_registered(
            self.config.clone(),
            self.quorum.clone(),
            self.controller.clone(),
        );
        let stop = stop.clone();
        task::spawn_essential("controller registration", async move {
            stop.run_until_cancelled(registered).await;
        });
    }

    fn maintain_coordinators(self: &Arc<Self>, stop: &CancellationToken) {
        let count = stop.clone().run_until_cancelled_owned(count_producers(self.clone()));
        task::spawn_essential("producer memory", async { _ = count.await });
        let (broker, stopped) = (self.clone(), stop.clone());
        task::spawn_essential("logs of share coordinators", async move {
            stopped.run_until_cancelled(broker.share_states.keep_pruning(&broker.config.properties)).await;
        });
        let (broker, stopped) = (self.clone(), stop.clone());
        task::spawn_essential("missing coordinators", async move {
            let both = join(broker.transactions.keep_running(), broker.coordinators.keep_running());
            stopped.run_until_cancelled(both).await;
        });
    }

    /// Starts the task that applies each new metadata image.
    fn start_metadata_listener(self: &Arc<Self>, stop: &CancellationToken) {
        let follower = self.clone();
        let followers = Followers::new(
            &self.config,
            &self.live.current(),
            FetcherContext {
                quorum: self.quorum.clone(),
                lifecycle: self.lifecycle.clone(),
                partitions: self.partitions.clone(),
                remote: self.remote.clone(),
                throttle: self.throttles.follower.clone(),
                leader_liveness: self.leader_liveness.clone(),
                stop: stop.clone(),
            },
        );
        let (mirrors, stopped) = (self.mirrors.clone(), stop.clone());
        let reopened = followers.clone().follow_reopened(move || mirrors.on_reopened(&stopped));
        let (stop, stopped) = (stop.clone(), stop.clone());
        task::spawn_essential("reopened replicas", async move {
            stopped.run_until_cancelled(reopened).await;
        });
        // The first delta begins at an empty image, so it lacks the configs that were deleted since `live` was computed.
        let mut is_first = true;
        let follow = self.quorum.clone().follow(move |delta, image| {
            if !image.features().is_empty() && std::mem::take(&mut is_first) || delta.broker_configs_changed()
            {
                follower.live.apply(image);
            }
            follower.quotas.apply(delta, image);
            if follower.config.roles.is_broker {
                follower.metrics.changes.apply(follower.node_id, delta);
                follower.partitions.apply(image);
                followers.apply(delta, image);
                follower.mirrors.apply(delta, image, &stop);
                follower.coordinators.apply(delta, image);
                follower.transactions.apply(delta, image);
                follower.share_states.apply(delta, image);
                crate::growth::apply(&follower, delta, image);
                crate::silence::apply(&follower, delta, image);
            }
        });
        let panicked = self.follower_panicked.clone().drop_guard();
        task::spawn(async move {
            follow.await;
            // The task ended because the quorum stopped, not because of a panic. The quorum reports its own failure.
            panicked.disarm();
        });
    }

    /// Starts the tasks that send updates to the controller: ISR changes of the partitions that this broker leads, and the log
    /// directory of each replica.
    fn start_controller_updates(self: &Arc<Self>, tasks: &TaskTracker, stop: &CancellationToken) {
        let lag_ms = self.config.properties.long(&server::REPLICA_LAG_TIME_MAX_MS);
        let lag = clamp::millis(lag_ms);
        let shrink = self.isr_changes.clone().shrink(self.partitions.clone(), lag, stop.clone());
        task::spawn_essential("replicas that lag", tasks.track_future(shrink));
        let (node_id, lifecycle) = (self.node_id, self.lifecycle.clone());
        let this = move || (node_id, lifecycle.epoch());
        let changes = self.isr_changes.clone();
        let changes = changes.run(self.controller.sender(), this.clone(), stop.clone());
        task::spawn_essential("in-sync replicas", tasks.track_future(changes));
        let assignments = self.partitions.assignments().clone();
        let assignments = assignments.run(self.controller.sender(), this, stop.clone());
        task::spawn_essential("log directories", tasks.track_future(assignments));
    }

    /// Runs the controlled shutdown: moves leaderships to other brokers while still serving clients. Has a time limit.
    pub(super) async fn leave(&self) {
        self.lifecycle.leave(&self.config, &self.quorum.committed()).await;
    }

    /// Stops the coordinators and the quorum.
    pub(super) async fn stop_quorum(&self) {
        self.shares.stop();
        self.share_states.stop().await;
        self.transactions.stop().await;
        self.coordinators.stop().await;
        self.quorum.stop().await;
    }

    /// Flushes every log to disk and writes the clean shutdown marker.
    pub(super) async fn close(&self) -> anyhow::Result<()> {
        self.partitions.close(self.lifecycle.epoch()).await
    }

    /// Waits for a fatal failure of this broker and returns its cause. Never completes while the broker is healthy.
    pub(super) async fn failed(&self) -> anyhow::Error {
        tokio::select! {
            failure = self.quorum.failed() => failure,
            failure = self.lifecycle.failed() => failure,
            failure = self.partitions.watch_dirs(|id| self.lifecycle.dir_failed(id), &self.quorum) => failure,
            () = self.follower_panicked.cancelled() => anyhow!("the task that applies metadata changes panicked"),
            Err(failure) = self.watch_acls(), if self.config.rejects_acls() => failure,
        }
    }

    /// A node that is only a controller starts without a quorum. The ACLs on its disk can be outdated, so it checks them when it
    /// has caught up. A broker keeps checking, because ACLs can be created while it is fenced.
    async fn watch_acls(&self) -> anyhow::Result<()> {
        self.quorum.loaded().await;
        if self.config.roles.is_broker {
            self.quorum.committed_where(|image| image.acl_records().next().is_some()).await;
        }
        self.config.check_acls_are_enforced(&self.quorum.committed())
    }
}

async fn report_load(broker: Arc<Broker>) {
    let Broker { config, quorum, lifecycle, partitions, balance, .. } = &*broker;
    let controller = broker.controller.with_separate_connection();
    Reporter { config, quorum, controller, lifecycle, partitions, remote: broker.remote.as_deref(), balance }
        .run()
        .await;
}

/// Removes idle fetch sessions periodically. The lock is released after each session, so that a Fetch request never waits for the
/// whole cleanup.
async fn expire_sessions(sessions: &Mutex<Sessions<Watcher>>) {
    const INTERVAL: Duration = Duration::from_secs(60);
    let expire_one = || sessions.lock().expire_one(crate::runtime::clock::now());
    loop {
        tokio::time::sleep(INTERVAL).await;
        while expire_one() {
            tokio::task::yield_now().await;
        }
    }
}

/// Periodically releases the memory of expired producers, and charges the node for those that no client has caused here.
async fn count_producers(broker: Arc<Broker>) {
    const INTERVAL: Duration = Duration::from_secs(30);
    let mut stored = broker.memory.charge(Purpose::Producers, 0);
    loop {
        stored.resize(recount_producers(broker.partitions.all()).await);
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Applies dynamic changes of the connection limits.
async fn follow_limits(broker: Arc<Broker>, stop: CancellationToken) {
    let (mut live, mut quotas) = (broker.live.subscribe(), broker.quotas.subscribe());
    live.mark_changed();
    loop {
        let changed = tokio::select! {
            changed = live.changed() => changed,
            changed = quotas.changed() => changed,
            () = stop.cancelled() => return,
        };
        if changed.is_err() {
            return;
        }
        let (properties, config) = (live.borrow_and_update().clone(), broker.config.clone());
        let quotas = quotas.borrow_and_update().clone();
        // Runs on a blocking thread because it resolves host names.
        let limits = task::spawn_blocking(move || {
            [false, true]
                .map(|controller_limits| config.connection_limits(&properties, &quotas, controller_limits))
        });
        let Ok([client_limits, controller_limits]) = limits.await else { continue };
        broker.connections.clients.limit(client_limits);
        broker.connections.controller.limit(controller_limits);
    }
}
