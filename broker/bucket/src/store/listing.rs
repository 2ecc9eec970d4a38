//! An HTTP client that rejects invalid responses to listings.
//!
//! `object_store` reads any XML with the status 200 as a listing, so a proxy's error page would look like an empty bucket.

use futures::future::BoxFuture;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody,
    HttpService, ReqwestConnector,
};

use super::REQUEST_TIMEOUT;
use super::errors::element;
use super::transfer_timeout::KIB_MIN;

/// The query parameters that identify a list request: the first for S3 and Google, the second for Azure.
const PARAMETERS: [&str; 2] = ["list-type=2", "comp=list"];
/// Prefixes of the name of a listing's root XML element. The full name differs between compatible servers.
const ROOTS: [&str; 3] = ["<ListBucket", "<ListObjects", "<EnumerationResults"];

#[derive(Debug)]
pub(super) struct CheckingConnector;

impl HttpConnector for CheckingConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(CheckingClient(ReqwestConnector::default().connect(options)?)))
    }
}

#[derive(Debug)]
struct CheckingClient(HttpClient);

impl HttpService for CheckingClient {
    fn call<'client, 'call>(
        &'client self,
        request: HttpRequest,
    ) -> BoxFuture<'call, Result<HttpResponse, HttpError>>
    where
        'client: 'call,
        Self: 'call,
    {
        let is_listing =
            request.uri().query().unwrap_or_default().split('&').any(|pair| PARAMETERS.contains(&pair));
        // The caller limits the time of uploads, and of the bodies of downloads.
        if request.body().content_length() as u64 >= KIB_MIN << 10 {
            return Box::pin(self.0.execute(request));
        }
        let checked = async move {
            let response = self.0.execute(request).await?;
            if !is_listing || !response.status().is_success() {
                return Ok(response);
            }
            let (head, body) = response.into_parts();
            let body = body.bytes().await?;
            check(&String::from_utf8_lossy(&body))?;
            Ok(HttpResponse::from_parts(head, HttpResponseBody::from(body)))
        };
        Box::pin(async move {
            tokio::time::timeout(REQUEST_TIMEOUT, checked)
                .await
                .map_err(|error| HttpError::new(HttpErrorKind::Timeout, error))?
        })
    }
}

fn check(body: &str) -> Result<(), HttpError> {
    let has_token = element(body, "<NextContinuationToken>").is_some_and(|token| !token.is_empty());
    let reason = if !ROOTS.iter().any(|root| body.contains(root)) {
        "the response is not a listing"
    } else if body.contains("<IsTruncated>true<") && !has_token {
        "the listing is truncated and has no continuation token; the server must support ListObjectsV2"
    } else {
        return Ok(());
    };
    Err(HttpError::new(HttpErrorKind::Decode, std::io::Error::other(reason)))
}
