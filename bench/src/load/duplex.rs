//! A blocking connection, with or without TLS, on which one thread sends while another receives.

use std::io::{self, ErrorKind, Read, Write as _};
use std::net::{Shutdown, TcpStream};
use std::sync::{Mutex, MutexGuard, PoisonError};

use milena_tests::frame;
use tokio_rustls::rustls::ClientConnection;

use super::Target;

pub(super) struct Duplex {
    stream: TcpStream,
    /// Never locked during a wait for the socket.
    tls: Option<Mutex<ClientConnection>>,
}

impl Duplex {
    pub(super) fn connect(target: Target<'_>) -> anyhow::Result<Self> {
        let mut stream = frame::connect(target.address)?;
        let Some(connector) = target.tls else { return Ok(Self { stream, tls: None }) };
        let mut tls = ClientConnection::new(connector.config().clone(), target.server_name()?)?;
        tls.set_buffer_limit(None);
        while tls.is_handshaking() || tls.wants_write() {
            tls.complete_io(&mut stream)?;
        }
        Ok(Self { stream, tls: Some(Mutex::new(tls)) })
    }

    pub(super) fn send(&self, bytes: &[u8]) -> io::Result<()> {
        let mut stream = &self.stream;
        let Some(tls) = &self.tls else { return stream.write_all(bytes) };
        let (mut tls, mut encrypted) = (lock(tls), Vec::<u8>::new());
        tls.writer().write_all(bytes)?;
        while tls.wants_write() {
            tls.write_tls(&mut encrypted)?;
        }
        drop(tls);
        stream.write_all(&encrypted)
    }

    /// Reads one frame into `buffer`, without its size prefix.
    pub(super) fn receive(&self, buffer: &mut Vec<u8>) -> io::Result<()> {
        let (mut reader, mut size) = (self, [0; 4]);
        reader.read_exact(&mut size)?;
        buffer.resize(usize::try_from(i32::from_be_bytes(size)).map_err(io::Error::other)?, 0);
        reader.read_exact(buffer)
    }

    /// Makes all waiting calls fail.
    pub(super) fn close(&self) {
        self.stream.shutdown(Shutdown::Both).ok();
    }
}

impl Read for &Duplex {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut stream = &self.stream;
        let Some(tls) = &self.tls else { return stream.read(buffer) };
        loop {
            let result = lock(tls).reader().read(buffer);
            if !matches!(&result, Err(error) if error.kind() == ErrorKind::WouldBlock) {
                return result;
            }
            stream.peek(&mut [0])?;
            let mut tls = lock(tls);
            tls.read_tls(&mut stream)?;
            tls.process_new_packets().map_err(io::Error::other)?;
        }
    }
}

fn lock(tls: &Mutex<ClientConnection>) -> MutexGuard<'_, ClientConnection> {
    tls.lock().unwrap_or_else(PoisonError::into_inner)
}
