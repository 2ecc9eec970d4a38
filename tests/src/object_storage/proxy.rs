//! An HTTP/1.1 proxy for an S3 server on 127.0.0.1. It records, delays and fails requests.
//!
//! Requests are forwarded unchanged, so their signatures stay valid. A body needs a `Content-Length`, and a client must not
//! pipeline requests.

use std::io::{self, BufRead, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use milena_sync::Mutex;

const BUFFER_BYTES: usize = 256 << 10;

/// A failure of the bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// Connections close without a response.
    Down,
    /// Writes get the status 507. Reads and deletions work.
    Full,
    /// All requests get the status 403.
    Denied,
}

/// A kind of S3 request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    /// PutObject.
    Put,
    /// GetObject or HeadObject.
    Get,
    /// One page of ListObjectsV2.
    List,
    /// CopyObject.
    Copy,
    /// DeleteObject.
    Delete,
}

/// A request that the proxy has received.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct S3Request {
    /// The kind of the request.
    pub operation: Operation,
    /// The path and the query.
    pub target: String,
    /// The `Range` header.
    pub range: Option<String>,
    /// The size of the request's body.
    pub body_bytes: u64,
}

impl S3Request {
    fn parse(head: &str) -> Option<Self> {
        let header = |name: &str| {
            let mut headers = head.lines().filter_map(|line| line.split_once(':'));
            headers.find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim().to_owned())
        };
        let mut words = head.split(' ');
        let (method, target) = (words.next()?, words.next()?.to_owned());
        let operation = match method {
            "PUT" if header("x-amz-copy-source").is_some() => Operation::Copy,
            "PUT" => Operation::Put,
            "GET" if target.contains("list-type=") => Operation::List,
            "GET" | "HEAD" => Operation::Get,
            "DELETE" => Operation::Delete,
            _ => return None,
        };
        let body_bytes = header("content-length").map_or(Some(0), |length| length.parse().ok())?;
        Some(Self { operation, target, range: header("range"), body_bytes })
    }
}

#[derive(Debug, Default)]
struct State {
    latency: Duration,
    fault: Option<Fault>,
    requests: Vec<S3Request>,
    is_closed: bool,
}

/// A proxy that accepts connections until it is dropped.
#[derive(Debug)]
pub struct FaultProxy {
    port: u16,
    state: Arc<Mutex<State>>,
}

impl FaultProxy {
    /// Starts a proxy without latency and faults.
    pub fn start(server_port: u16) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let proxy = Self { port: listener.local_addr()?.port(), state: Arc::default() };
        let state = proxy.state.clone();
        thread::spawn(move || {
            for client in listener.incoming().take_while(|_| !state.lock().is_closed).flatten() {
                let state = state.clone();
                // The client sees an error as a closed connection.
                thread::spawn(move || serve(&client, server_port, &state).ok());
            }
        });
        Ok(proxy)
    }

    /// Returns the port for clients.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Delays each later request.
    pub fn set_latency(&self, latency: Duration) {
        self.state.lock().latency = latency;
    }

    /// Sets or removes the fault of later requests.
    pub fn set_fault(&self, fault: Option<Fault>) {
        self.state.lock().fault = fault;
    }

    /// Returns the requests since the previous call, including the failed ones.
    pub fn take_requests(&self) -> Vec<S3Request> {
        std::mem::take(&mut self.state.lock().requests)
    }
}

impl Drop for FaultProxy {
    fn drop(&mut self) {
        self.state.lock().is_closed = true;
        // Wakes the listener's thread.
        TcpStream::connect((Ipv4Addr::LOCALHOST, self.port)).ok();
    }
}

fn serve(client: &TcpStream, server_port: u16, state: &Mutex<State>) -> io::Result<()> {
    let server = TcpStream::connect((Ipv4Addr::LOCALHOST, server_port))?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    thread::scope(|scope| {
        scope.spawn(|| {
            let (mut responses, mut output) = (BufReader::with_capacity(BUFFER_BYTES, &server), client);
            io::copy(&mut responses, &mut output).ok();
            client.shutdown(Shutdown::Both).ok();
        });
        let result = forward_requests(client, &server, state);
        server.shutdown(Shutdown::Both).and(result)
    })
}

fn forward_requests(mut client: &TcpStream, mut server: &TcpStream, state: &Mutex<State>) -> io::Result<()> {
    let mut input = BufReader::with_capacity(BUFFER_BYTES, client);
    loop {
        let head = read_head(&mut input)?;
        let request = S3Request::parse(&head).ok_or(io::ErrorKind::InvalidData)?;
        let is_write = matches!(request.operation, Operation::Put | Operation::Copy);
        let mut body = input.by_ref().take(request.body_bytes);
        let (latency, fault) = {
            let mut state = state.lock();
            state.requests.push(request);
            (state.latency, state.fault)
        };
        thread::sleep(latency);
        let (status, code) = match fault {
            Some(Fault::Down) => return Ok(()),
            Some(Fault::Denied) => ("403 Forbidden", "AccessDenied"),
            Some(Fault::Full) if is_write => ("507 Insufficient Storage", "InsufficientStorage"),
            Some(Fault::Full) | None => {
                server.write_all(head.as_bytes())?;
                io::copy(&mut body, &mut server)?;
                continue;
            }
        };
        io::copy(&mut body, &mut io::sink())?;
        let error = format!("<Error><Code>{code}</Code></Error>");
        write!(client, "HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n{error}", error.len())?;
    }
}

fn read_head(input: &mut impl BufRead) -> io::Result<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if input.read_line(&mut head)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(head)
}
