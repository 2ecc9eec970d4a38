//! Where sockets come from: the kernel, or the virtual network of the simulation.
//!
//! Everything else names these types and never tokio's. What only a kernel's socket can do is a function here, so that
//! both builds differ in this folder alone.

pub(crate) mod host_name;
#[cfg(not(feature = "simulation"))]
mod kernel;
#[cfg(not(feature = "simulation"))]
mod listener;
mod options;
#[cfg(feature = "simulation")]
mod simulated;
mod stream;

#[cfg(not(feature = "simulation"))]
pub(crate) use kernel::{TcpStream, first_byte, left, lookup_host, poll_send_file, prepare};
#[cfg(not(feature = "simulation"))]
pub(crate) use listener::{TcpListener, listen};
pub(crate) use options::{SocketOptions, replica_receive_buffer_bytes};
#[cfg(feature = "simulation")]
pub(crate) use simulated::{
    TcpListener, TcpStream, first_byte, left, listen, lookup_host, poll_send_file, prepare,
};
pub(crate) use stream::Stream;
