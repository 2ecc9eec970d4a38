//! Tests with a temporary directory, and with an S3 mock on loopback.

use std::fs;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::*;

fn open_directory(path: &std::path::Path) -> Store {
    let settings = BucketSettings { url: format!("file://{}", path.display()), ..BucketSettings::default() };
    Store::open(&settings, &|_| None).unwrap()
}

/// A client and the socket that receives its requests.
struct Mock {
    store: Store,
    listener: TcpListener,
}

impl Mock {
    async fn start() -> Self {
        Self::open("s3://b/p", |name| name.contains("ACCESS_KEY").then(|| "key".to_owned())).await.unwrap()
    }

    async fn open(url: &str, variable: impl Fn(&str) -> Option<String>) -> anyhow::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = Some(format!("http://{}", listener.local_addr().unwrap()));
        let settings = BucketSettings { url: url.into(), endpoint, ..BucketSettings::default() };
        Ok(Self { store: Store::open(&settings, &variable)?, listener })
    }

    /// Responds to the last request of `call`.
    async fn respond<T>(&self, mut call: Reply<T>, head: &str, body: &str) -> Result<T, BucketError> {
        self.respond_once(&mut call, head, body).await;
        call.await
    }

    /// Responds to the next request of `call`. `head` is the status and any further header lines.
    async fn respond_once<T>(&self, call: &mut Reply<T>, head: &str, body: &str) {
        let mut socket = tokio::select! {
            accepted = self.listener.accept() => accepted.unwrap().0,
            result = call => panic!("no request: {:?}", result.err()),
        };
        let mut request = Vec::new();
        while !request.ends_with(b"\r\n\r\n") {
            request.push(socket.read_u8().await.unwrap());
        }
        // Closing a socket with unread bytes would reset the connection.
        let request = String::from_utf8(request).unwrap();
        let length = request.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        socket.read_exact(&mut vec![0; length.unwrap_or(0)]).await.unwrap();
        let response =
            format!("HTTP/1.1 {head}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        socket.write_all(response.as_bytes()).await.unwrap();
    }
}

#[tokio::test]
async fn directory_keeps_the_contract() {
    let temporary = tempfile::tempdir().unwrap();
    let root = temporary.path().join("new bucket");
    let store = open_directory(&root);
    assert!(!root.exists());
    crate::tests::check_contract(&store).await;
    assert!(root.exists());
    store.put("../outside", Vec::new()).await.unwrap_err();
    fs::File::create(root.join("large")).unwrap().set_len(WHOLE_OBJECT_BYTES_MAX + 1).unwrap();
    assert!(matches!(store.get("large", None).await, Err(BucketError::Damaged(_))));
}

#[tokio::test]
async fn other_users_cannot_enter_a_timeline() {
    use std::os::unix::fs::PermissionsExt as _;

    let root = tempfile::tempdir().unwrap();
    let (store, timeline) = (open_directory(root.path()), root.path().join("1"));
    store.put("1/start", Vec::new()).await.unwrap();
    fs::set_permissions(&timeline, fs::Permissions::from_mode(0o2775)).unwrap();
    store.put("1/metadata/2/3", Vec::new()).await.unwrap();
    assert_eq!(timeline.metadata().unwrap().permissions().mode() & 0o7777, 0o2770);
}

#[tokio::test]
async fn listing_skips_unfinished_uploads_and_fails_for_an_unreadable_entry() {
    let root = tempfile::tempdir().unwrap();
    let store = open_directory(root.path());
    fs::write(root.path().join("a#1"), "").unwrap();
    assert_eq!(store.list("", None, 9).await, Ok(Vec::new()));
    std::os::unix::fs::symlink("loop", root.path().join("loop")).unwrap();
    store.list("", None, 9).await.unwrap_err();
    store.list_prefixes("").await.unwrap_err();
}

#[tokio::test]
async fn stalled_directory_call_times_out_and_keeps_its_permit() {
    let root = tempfile::tempdir().unwrap();
    let store = open_directory(root.path());
    let result: Result<(), _> = store.run(Duration::from_millis(1), future::pending()).await;
    assert!(matches!(result, Err(BucketError::Unreachable(_))));
    assert_eq!(store.directory_calls.available_permits(), DIRECTORY_CALLS_MAX - 1);
}

#[tokio::test]
async fn s3_errors_are_classified_without_their_details() {
    let mock = Mock::start().await;
    for (status, code, expected) in [
        ("404", "NoSuchKey", "NotFound"),
        ("404", "NoSuchBucket", "Unreachable"),
        ("403", "AccessDenied", "Denied"),
        ("400", "ExpiredToken", "Denied"),
        ("403", "QuotaExceeded", "Full"),
        ("507", "StorageFull", "Full"),
        ("416", "InvalidRange", "Damaged"),
        ("503", "SlowDown", "Unreachable"),
    ] {
        let body = format!("<Error><Code>{code}</Code><Token-0>secret</Token-0></Error>");
        let error =
            mock.respond(mock.store.get("a", None), &format!("{status} Error"), &body).await.unwrap_err();
        let error = format!("{error:?}");
        assert!(error.starts_with(expected) && !error.contains("secret"), "{code}: {error}");
    }
    let listing = mock.respond(mock.store.list("", None, 9), "404 Not Found", "").await;
    assert!(matches!(listing, Err(BucketError::Unreachable(_))));
    assert_eq!(mock.respond(mock.store.delete("a"), "404 Not Found", "").await, Ok(()));
}

#[tokio::test]
async fn s3_names_are_relative_and_bodies_have_the_requested_length() {
    let mock = Mock::start().await;
    let listing = "<ListBucketResult><Contents><Key>p/a/2</Key><Size>5</Size>\
        <LastModified>2026-01-01T00:00:00Z</LastModified></Contents>\
        <CommonPrefixes><Prefix>p/a/b/</Prefix></CommonPrefixes></ListBucketResult>";
    let objects = mock.respond(mock.store.list("a/", Some("1"), 9), "200 OK", listing).await;
    assert_eq!(objects.unwrap(), [Object { name: "2".into(), size_bytes: 5 }]);
    assert_eq!(mock.respond(mock.store.list_prefixes("a/"), "200 OK", listing).await.unwrap(), ["b"]);
    let head = "206 Partial Content\r\ncontent-range: bytes 1-2/5";
    assert_eq!(mock.respond(mock.store.get("a/2", Some(1..3)), head, "12").await.unwrap(), "12");
    assert_eq!(
        mock.respond(mock.store.get_parts("a/2", 1, vec![1, 1]), head, "12").await.unwrap(),
        ["1", "2"]
    );
    for body in ["1", "123"] {
        mock.respond(mock.store.get_parts("a/2", 1, vec![1, 1]), head, body).await.unwrap_err();
        mock.respond(mock.store.get("a/2", Some(1..3)), head, body).await.unwrap_err();
    }
}

#[tokio::test]
async fn huge_announced_body_is_an_error_and_is_not_allocated() {
    let (mock, size) = (Mock::start().await, 1_u64 << 60);
    let head = format!("206 Partial Content\r\ncontent-range: bytes 0-{}/{size}", size - 1);
    mock.respond(mock.store.get("a", Some(0..size)), &head, "1").await.unwrap_err();
}

#[tokio::test]
async fn invalid_listing_with_status_200_is_an_error() {
    let mock = Mock::start().await;
    for body in [
        "<html><body>Maintenance</body></html>",
        "<Error><Code>InternalError</Code></Error>",
        "<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>",
        "<ListBucketResult><IsTruncated>true</IsTruncated>\
         <NextContinuationToken></NextContinuationToken></ListBucketResult>",
    ] {
        mock.respond(mock.store.list("", None, 9), "200 OK", body).await.unwrap_err();
        mock.respond(mock.store.list_prefixes(""), "200 OK", body).await.unwrap_err();
    }
}

#[tokio::test]
async fn error_page_is_reported_without_the_query() {
    let mock = Mock::start().await;
    let result = mock.respond(mock.store.get("a", None), "502 Error", "cannot get /a?sig=secret").await;
    assert_eq!(result, Err(other("HTTP 502 cannot get /a")));
    let body = "<Error><Code>Failed</Code><Message>/a?sig=secret</Message></Error>";
    let result = mock.respond(mock.store.get("a", None), "502 Error", body).await;
    assert_eq!(result, Err(other("HTTP 502 Failed /a")));
}

#[tokio::test]
async fn invalid_google_key_is_not_repeated() {
    for set in ["GOOGLE_SERVICE_ACCOUNT_KEY", "GOOGLE_APPLICATION_CREDENTIALS"] {
        let result = Mock::open("gs://b", |name| (name == set).then(|| "\"secret\"".to_owned())).await;
        let error = format!("{:#}", result.map(drop).unwrap_err());
        assert!(error.contains(set) && !error.contains("secret"), "{error}");
    }
}

#[tokio::test]
async fn azure_copy_is_a_download_and_an_upload() {
    let mock =
        Mock::open("az://b", |name| name.contains("_ACCOUNT_").then(|| "abcd".to_owned())).await.unwrap();
    let head = "200 OK\r\netag: 1\r\nlast-modified: Thu, 01 Jan 2026 00:00:00 GMT";
    let mut copy = mock.store.copy("a", "b");
    mock.respond_once(&mut copy, head, "").await;
    assert_eq!(mock.respond(copy, head, "").await, Ok(()));
}

#[tokio::test]
async fn azure_deletion_has_the_status_of_its_part_of_the_batch() {
    let mock =
        Mock::open("az://b", |name| name.contains("_ACCOUNT_").then(|| "abcd".to_owned())).await.unwrap();
    let head = "202 Accepted\r\ncontent-type: multipart/mixed; boundary=b";
    for (status, is_deleted) in [("202 Accepted", true), ("404 Not Found", true), ("403 Forbidden", false)] {
        let part = format!("HTTP/1.1 {status}\r\nx-ms-version: 2023-11-03\r\n\r\n");
        let body = format!("--b\r\nContent-Type: application/http\r\nContent-ID: 0\r\n\r\n{part}--b--\r\n");
        let result = mock.respond(mock.store.delete("a"), head, &body).await;
        assert_eq!(result.is_ok(), is_deleted, "{status}: {result:?}");
    }
}
