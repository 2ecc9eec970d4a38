//! Allocates ports on 127.0.0.1 for the processes that tests start.
//!
//! A broker gets its ports before it binds them, and they are unbound during a restart. Test programs run in parallel, so each
//! program reserves whole blocks of ports. It does so by keeping a UDP socket on the first port of a block until it exits.

use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::Range;

use milena_sync::Mutex;

/// All blocks are below Linux's ephemeral port range.
const FIRST_PORT: u16 = 10_000;
const BLOCKS: u16 = 200;
const PORTS_PER_BLOCK: u16 = 100;

static RESERVED: Mutex<Blocks> = Mutex::new(Blocks::new());

/// Returns a port that no socket listens on. No other test on this machine gets it while this process runs.
pub fn free_port() -> io::Result<u16> {
    RESERVED.lock().free_port()
}

/// The port blocks that one process has reserved.
struct Blocks {
    reservations: Vec<UdpSocket>,
    unused: Range<u16>,
}

impl Blocks {
    const fn new() -> Self {
        Self { reservations: Vec::new(), unused: 0..0 }
    }

    fn free_port(&mut self) -> io::Result<u16> {
        loop {
            match self.unused.find(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok()) {
                Some(port) => return Ok(port),
                None => self.reserve()?,
            }
        }
    }

    /// Reserves another block. Starts at a random block, because the clients of a test that has just ended may still connect to
    /// its ports.
    fn reserve(&mut self) -> io::Result<()> {
        let random = (RandomState::new().hash_one(()) % u64::from(BLOCKS)) as u16;
        let (first, reservation) = (random..BLOCKS)
            .chain(0..random)
            .map(|block| FIRST_PORT + block * PORTS_PER_BLOCK)
            .find_map(|first| Some((first, UdpSocket::bind((Ipv4Addr::LOCALHOST, first)).ok()?)))
            .ok_or(io::ErrorKind::AddrInUse)?;
        self.reservations.push(reservation);
        self.unused = first..first + PORTS_PER_BLOCK;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn programs_side_by_side_never_get_the_same_port() {
        let mut programs: Vec<_> = (0..40).map(|_| Blocks::new()).collect();
        let mut ports = BTreeSet::new();
        for program in &mut programs {
            for _ in 0..=PORTS_PER_BLOCK {
                assert!(ports.insert(program.free_port().unwrap()));
            }
        }
    }
}
