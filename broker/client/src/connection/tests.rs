//! Tests the connection against a scripted peer on a real socket.

use std::time::Duration;

use bytes::Bytes;
use milena_protocol::frames::{self, RequestFrame};
use milena_protocol::messages::api_versions::ApiVersion;
use milena_protocol::messages::{ApiVersionsResponse, MetadataRequest, MetadataResponse};
use milena_protocol::{ErrorCode, Message, Request};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::*;

/// The broker's end of a connection.
struct Peer {
    stream: TcpStream,
}

impl Peer {
    async fn next(&mut self) -> Option<RequestFrame> {
        let size = self.stream.read_i32().await.ok()?;
        let mut frame = vec![0; usize::try_from(size).unwrap()];
        self.stream.read_exact(&mut frame).await.ok()?;
        Some(frames::parse_request(Bytes::from(frame)).unwrap())
    }

    async fn respond<M: Message>(&mut self, request: &RequestFrame, response: &M) {
        let frame = frames::response_frame(request, response).into_bytes().unwrap();
        self.stream.write_all(&frame).await.unwrap();
    }

    async fn handshake(&mut self) {
        let request = self.next().await.unwrap();
        self.respond(&request, &versions(MetadataRequest::KEY, 0..=9)).await;
    }
}

fn versions(api_key: i16, range: std::ops::RangeInclusive<i16>) -> ApiVersionsResponse {
    let api = ApiVersion { api_key, min_version: *range.start(), max_version: *range.end() };
    ApiVersionsResponse { api_keys: vec![api], ..Default::default() }
}

fn metadata_with_controller(node: i32) -> MetadataResponse {
    MetadataResponse { controller_id: node, ..Default::default() }
}

/// Starts a listener that serves its first connection with `script`, and connects to it.
async fn connect_to_script<F, S>(options: Options, script: S) -> Result<Connection, ClientError>
where
    F: Future<Output = ()> + Send + 'static,
    S: FnOnce(Peer) -> F + Send + 'static,
{
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        let (stream, _) = listener.accept().await.unwrap();
        script(Peer { stream }).await;
    });
    Connection::dial(&address, options).await
}

#[tokio::test]
async fn pipelined_requests_get_their_own_responses() {
    let connection = connect_to_script(Options::default(), |mut peer| async move {
        peer.handshake().await;
        let (first, second) = (peer.next().await.unwrap(), peer.next().await.unwrap());
        peer.respond(&first, &metadata_with_controller(1)).await;
        peer.respond(&second, &metadata_with_controller(2)).await;
        peer.next().await;
    })
    .await
    .unwrap();
    let request = MetadataRequest::default();
    let (first, second) = tokio::join!(connection.send(&request), connection.send(&request));
    assert_eq!((first.unwrap().controller_id, second.unwrap().controller_id), (1, 2));
}

#[tokio::test]
async fn requests_go_out_at_the_highest_common_version() {
    let connection = connect_to_script(Options::default(), |mut peer| async move {
        peer.handshake().await;
        let request = peer.next().await.unwrap();
        peer.respond(&request, &metadata_with_controller(request.version.into())).await;
    })
    .await
    .unwrap();
    assert_eq!(connection.send(&MetadataRequest::default()).await.unwrap().controller_id, 9);
}

#[tokio::test]
async fn api_versions_is_repeated_for_an_older_broker() {
    let connection = connect_to_script(Options::default(), |mut peer| async move {
        let newest = peer.next().await.unwrap();
        let rejection = ApiVersionsResponse {
            error_code: ErrorCode::UnsupportedVersion.code(),
            ..versions(newest.key, 0..=1)
        };
        peer.respond(&RequestFrame { version: 0, ..newest }, &rejection).await;
        let second = peer.next().await.unwrap();
        assert_eq!(second.version, 1);
        peer.respond(&second, &versions(3, 0..=1)).await;
        peer.next().await;
    })
    .await
    .unwrap();
    assert_eq!(connection.versions().highest(3, 0..=13), Some(1));
    assert_eq!(connection.versions().highest(3, 2..=13), None);
}

#[tokio::test]
async fn unsupported_api_fails_in_the_client() {
    let connection = connect_to_script(Options::default(), |mut peer| async move {
        let request = peer.next().await.unwrap();
        peer.respond(&request, &versions(0, 0..=0)).await;
        peer.next().await;
    })
    .await
    .unwrap();
    let error = connection.send(&MetadataRequest::default()).await.unwrap_err();
    assert!(matches!(error, ClientError::Version { api: "MetadataRequest", .. }), "{error}");
}

#[tokio::test]
async fn request_timeout_closes_the_connection() {
    let options = Options { request_timeout: Duration::from_millis(100), ..Options::default() };
    let connection = connect_to_script(options, |mut peer| async move {
        peer.handshake().await;
        while peer.next().await.is_some() {}
    })
    .await
    .unwrap();
    let error = connection.send(&MetadataRequest::default()).await.unwrap_err();
    assert!(matches!(error, ClientError::Timeout { timeout_ms: 100, .. }), "{error}");
    assert!(connection.is_closed());
}

#[tokio::test]
async fn closing_by_the_peer_fails_pending_requests() {
    let connection = connect_to_script(Options::default(), |mut peer| async move {
        peer.handshake().await;
        peer.next().await;
    })
    .await
    .unwrap();
    let error = connection.send(&MetadataRequest::default()).await.unwrap_err();
    assert!(matches!(error, ClientError::Closed { .. }), "{error}");
    assert!(connection.is_closed());
    assert!(connection.send(&MetadataRequest::default()).await.is_err());
}

#[tokio::test]
async fn invalid_sizes_and_unexpected_responses_close_the_connection() {
    let frames: [&[u8]; 4] = [
        &[0x7f, 0xff, 0xff, 0xff, 0],
        &[0xff, 0xff, 0xff, 0xff],
        &[0, 0, 0, 1, 9],
        &[0, 0, 0, 4, 0, 0, 0, 99],
    ];
    for frame in frames {
        let connection = connect_to_script(Options::default(), move |mut peer| async move {
            peer.handshake().await;
            peer.next().await;
            peer.stream.write_all(frame).await.unwrap();
            peer.next().await;
        })
        .await
        .unwrap();
        let error = connection.send(&MetadataRequest::default()).await.unwrap_err();
        assert!(matches!(error, ClientError::Closed { .. }), "{frame:?}: {error}");
    }
}

#[tokio::test]
async fn requests_beyond_the_in_flight_limit_wait() {
    let options = Options { in_flight_max: 1, ..Options::default() };
    let connection = connect_to_script(options, |mut peer| async move {
        peer.handshake().await;
        for node in 1..=2 {
            let request = peer.next().await.unwrap();
            let early = tokio::time::timeout(Duration::from_millis(50), peer.next()).await;
            assert!(early.is_err(), "a second request came before the first response");
            peer.respond(&request, &metadata_with_controller(node)).await;
        }
    })
    .await
    .unwrap();
    let request = MetadataRequest::default();
    let (first, second) = tokio::join!(connection.send(&request), connection.send(&request));
    assert_eq!((first.unwrap().controller_id, second.unwrap().controller_id), (1, 2));
}

#[tokio::test]
async fn connecting_to_a_closed_port_fails() {
    let address = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().to_string();
    let error = Connection::dial(&address, Options::default()).await.unwrap_err();
    assert!(matches!(error, ClientError::Dial { .. }), "{error}");
}

#[test]
fn formats_ipv4_and_ipv6_addresses() {
    let table = [("::1", "[::1]:9092"), ("127.0.0.1", "127.0.0.1:9092"), ("broker-0", "broker-0:9092")];
    for (host, expected) in table {
        assert_eq!(address(host, 9092), expected);
    }
}

#[tokio::test]
async fn timeout_of_a_cancelled_request_closes_the_connection() {
    let connection = connect_to_script(Options::default(), |mut peer| async move {
        peer.handshake().await;
        while peer.next().await.is_some() {}
    });
    let (connection, request) = (connection.await.unwrap(), MetadataRequest::default());
    let sent = connection.send_within(Duration::from_millis(100), &request);
    assert!(futures::FutureExt::now_or_never(sent).is_none());
    let closed = async {
        while !connection.is_closed() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(Duration::from_secs(20), closed).await.unwrap();
}
