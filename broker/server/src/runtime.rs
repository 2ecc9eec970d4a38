//! Sockets, tasks and the wall clock. With the feature `simulation`, sockets and tasks come from `milena-sim-runtime`.

pub(crate) mod clock;
pub(crate) mod mailbox;
pub(crate) mod net;
pub(crate) mod task;
pub(crate) mod turn;
