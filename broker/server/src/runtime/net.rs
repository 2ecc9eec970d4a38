//! Sockets: either the kernel's, or those of the simulation's virtual network.
//!
//! All other code uses these types instead of tokio's. Operations that only a kernel socket supports are functions of this
//! module, so that the two builds differ only in this directory.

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
pub(crate) use kernel::{TcpStream, first_byte, lookup_host, peer_closed, poll_send_file, prepare};
#[cfg(not(feature = "simulation"))]
pub(crate) use listener::{TcpListener, listen};
pub(crate) use options::{SocketOptions, UNSENT_BYTES_MAX, replica_receive_buffer_bytes};
#[cfg(feature = "simulation")]
pub(crate) use simulated::{
    TcpListener, TcpStream, first_byte, listen, lookup_host, peer_closed, poll_send_file, prepare,
};
pub(crate) use stream::Stream;
