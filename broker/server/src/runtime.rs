//! Sockets and tasks. With the feature `simulation` they come from `milena-sim-runtime` instead of tokio.

pub(crate) mod mailbox;
pub(crate) mod net;
pub(crate) mod order;
pub(crate) mod task;
pub(crate) mod turn;
