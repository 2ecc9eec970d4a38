//! A minimal S3 server on loopback, which leaves the cores and the disk to the brokers.
//!
//! It checks no signature and keeps only the end of each object, which is enough for footers and metadata. A request for
//! discarded bytes closes the connection. A listing has one page, and keys must need no escaping.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

const KEPT_BYTES_MAX: usize = 1 << 20;
const BUFFER_BYTES: usize = 256 << 10;
const MODIFIED: &str = "<LastModified>2026-01-01T00:00:00Z</LastModified>";

type Objects = BTreeMap<String, Object>;

struct Object {
    size: usize,
    tail: Vec<u8>,
}

/// A server that accepts connections until it is dropped.
pub(super) struct Sink {
    pub(super) port: u16,
    listener: Arc<TcpListener>,
}

impl Sink {
    pub(super) fn start() -> io::Result<Self> {
        let listener = Arc::new(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?);
        let sink = Self { port: listener.local_addr()?.port(), listener: listener.clone() };
        let objects = Arc::new(Mutex::new(Objects::new()));
        thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let objects = objects.clone();
                thread::spawn(move || serve(&stream, &objects));
            }
        });
        Ok(sink)
    }
}

impl Drop for Sink {
    fn drop(&mut self) {
        // After this last connection, `accept` fails and the listener's thread ends.
        self.listener.set_nonblocking(true).ok();
        TcpStream::connect((Ipv4Addr::LOCALHOST, self.port)).ok();
    }
}

/// Serves a connection until it is closed or a request fails.
fn serve(mut stream: &TcpStream, objects: &Mutex<Objects>) -> Option<()> {
    stream.set_nodelay(true).ok()?;
    let mut input = BufReader::with_capacity(BUFFER_BYTES, stream);
    loop {
        let response = exchange(&mut input, objects)?;
        stream.write_all(&response).ok()?;
    }
}

/// Reads one request and returns its response.
fn exchange(input: &mut impl BufRead, objects: &Mutex<Objects>) -> Option<Vec<u8>> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        input.read_line(&mut head).ok().filter(|count| *count > 0)?;
    }
    let size: usize = header(&head, "content-length").unwrap_or("0").parse().ok()?;
    let mut tail = vec![0; size.min(KEPT_BYTES_MAX)];
    io::copy(&mut input.by_ref().take((size - tail.len()) as u64), &mut io::sink()).ok()?;
    input.read_exact(&mut tail).ok()?;

    let mut words = head.split(' ');
    let (method, target) = (words.next()?, words.next()?);
    let mut objects = objects.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some((_, query)) = target.split_once('?') {
        return Some(response("200 OK", list(&objects, query).as_bytes()));
    }
    let (_bucket, key) = target.strip_prefix('/')?.split_once('/')?;
    match method {
        "PUT" => objects.insert(key.to_owned(), Object { size, tail }),
        "DELETE" => objects.remove(key),
        "GET" => return get(objects.get(key), header(&head, "range")),
        _ => return None,
    };
    Some(response("200 OK", b""))
}

fn header<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    let mut headers = head.lines().filter_map(|line| line.split_once(':'));
    headers.find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
}

fn get(object: Option<&Object>, range: Option<&str>) -> Option<Vec<u8>> {
    let Some(Object { size, tail }) = object else {
        return Some(response("404 Not Found", b"<Error><Code>NoSuchKey</Code></Error>"));
    };
    let discarded = size - tail.len();
    let Some(range) = range else { return (discarded == 0).then(|| response("200 OK", tail)) };
    let (first, last) = range.strip_prefix("bytes=")?.split_once('-')?;
    let (first, last) = (first.parse::<usize>().ok()?, last.parse::<usize>().ok()?);
    let body = tail.get(first.checked_sub(discarded)?..=last.checked_sub(discarded)?)?;
    Some(response(&format!("206 Partial Content\r\nContent-Range: bytes {first}-{last}/{size}"), body))
}

fn list(objects: &Objects, query: &str) -> String {
    let query = query.replace("%2F", "/");
    let [prefix, after, delimiter] = ["prefix=", "start-after=", "delimiter="]
        .map(|name| query.split('&').find_map(|pair| pair.strip_prefix(name)).unwrap_or_default());
    let found = objects.range(prefix.to_owned()..).take_while(|(key, _)| key.starts_with(prefix));
    let mut entries = BTreeSet::new();
    for (key, Object { size, .. }) in found.filter(|(key, _)| key.as_str() > after) {
        entries.insert(match key[prefix.len()..].split_once('/').filter(|_| delimiter == "/") {
            Some((name, _)) => format!("<CommonPrefixes><Prefix>{prefix}{name}/</Prefix></CommonPrefixes>"),
            None => format!("<Contents><Key>{key}</Key><Size>{size}</Size>{MODIFIED}</Contents>"),
        });
    }
    format!("<ListBucketResult>{}</ListBucketResult>", entries.into_iter().collect::<String>())
}

/// `status` can be followed by headers.
fn response(status: &str, body: &[u8]) -> Vec<u8> {
    let head = format!("HTTP/1.1 {status}\r\nETag: \"0\"\r\nContent-Length: {}\r\n\r\n", body.len());
    [head.as_bytes(), body].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_object_is_listed_with_its_size_and_only_its_end_is_readable() {
        let objects = Mutex::new(Objects::new());
        let send = |call: &str, header: &str, body: &str| {
            let request = format!("{call} HTTP/1.1\r\n{header}content-length: {}\r\n\r\n{body}", body.len());
            exchange(&mut request.as_bytes(), &objects).map(|bytes| String::from_utf8(bytes).unwrap())
        };
        send("PUT /b/p/q/1", "", &("x".repeat(2_000_000) + "end")).unwrap();
        let footer = send("GET /b/p/q/1", "range: bytes=2000000-2000002\r\n", "").unwrap();
        assert!(footer.ends_with("\r\n\r\nend"));
        assert_eq!(send("GET /b/p/q/1", "range: bytes=0-2\r\n", ""), None);
        let listing = |query: &str| send(&format!("GET /b?list-type=2&prefix=p%2F{query}"), "", "").unwrap();
        assert!(listing("").contains("<Key>p/q/1</Key><Size>2000003</Size>"));
        assert!(listing("&delimiter=%2F").contains("<Prefix>p/q/</Prefix>"));
        assert!(!listing("&start-after=p%2Fq%2F1").contains("<Key>"));
    }
}
