//! Sockets, tasks and the wall clock. With the feature `simulation`, sockets and tasks come from `milena-sim-runtime`.

#[cfg(feature = "default")]
pub(crate) mod allocator;
pub(crate) mod backoff;
pub(crate) mod clock;
pub(crate) mod mailbox;
pub(crate) mod net;
pub(crate) mod probe;
pub(crate) mod task;
pub(crate) mod turn;

/// Sets the name and the allocator settings of a runtime's threads.
pub(crate) fn with_broker_threads(mut builder: tokio::runtime::Builder) -> tokio::runtime::Builder {
    #[cfg(feature = "default")]
    builder.on_thread_start(allocator::prepare_thread);
    builder.thread_name("broker");
    builder
}
