//! The heartbeats of one member in one group generation.
//!
//! `poll` sends the heartbeats and handles their errors. While the caller does not poll, a task sends them instead. The task
//! pauses after the rebalance timeout (`max.poll.interval.ms`), so that a member that makes no progress loses its partitions.

use std::sync::Arc;
use std::time::Duration;

use milena_protocol::messages::HeartbeatRequest;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::GroupOptions;
use crate::net::spawn;
use crate::{Admin, ClientError, Connection, Refused};

/// Gives Kafka's default interval of three seconds with the default session timeout.
const HEARTBEATS_PER_SESSION: u32 = 15;

/// The heartbeat schedule. Dropping it ends the task.
pub(super) struct Heartbeats {
    request: HeartbeatRequest,
    interval: Duration,
    /// When `poll` last sent a heartbeat.
    sent_at: watch::Sender<Instant>,
}

impl Heartbeats {
    pub(super) fn start(admin: Arc<Admin>, request: HeartbeatRequest, options: &GroupOptions) -> Self {
        let (interval, idle_max) =
            (options.session_timeout / HEARTBEATS_PER_SESSION, options.rebalance_timeout);
        let (sent_at, mut observed) = watch::channel(Instant::now());
        let heartbeats = Self { request: request.clone(), interval, sent_at };
        spawn(async move {
            let mut connection = None;
            while !matches!(timeout(interval * 2, observed.changed()).await, Ok(Err(_))) {
                let idle = observed.borrow().elapsed();
                if (interval * 2..idle_max).contains(&idle) {
                    // After an error, look up the coordinator again. If the error lasts, the next poll gets it too.
                    connection = send(&admin, connection, &request).await.ok();
                }
            }
        });
        heartbeats
    }

    pub(super) fn due_at(&self) -> Instant {
        *self.sent_at.borrow() + self.interval
    }

    /// Returns the request if a heartbeat is due. The caller must send it.
    pub(super) fn take_due(&self) -> Option<HeartbeatRequest> {
        let now = Instant::now();
        if now < self.due_at() {
            return None;
        }
        self.sent_at.send_replace(now);
        Some(self.request.clone())
    }
}

/// Sends one heartbeat, and returns the connection for the next one.
async fn send(
    admin: &Admin,
    connection: Option<Connection>,
    request: &HeartbeatRequest,
) -> Result<Connection, ClientError> {
    let connection = match connection {
        Some(connection) => connection,
        None => admin.dial(&admin.coordinator(&request.group_id).await?).await?,
    };
    Refused::check(connection.send(request).await?.error_code, None)?;
    Ok(connection)
}
