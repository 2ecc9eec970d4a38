//! Exports all records of a search as a file, one partition after another. The file is streamed while the records are read. A
//! failure aborts the connection, so that the browser does not treat a partial file as complete.

use std::time::Duration;

use axum::body::Body;
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use futures::{StreamExt as _, stream};
use milena_protocol::Bytes;
use tokio::sync::{OwnedSemaphorePermit, mpsc};

use super::lines;
use super::reader::{Mode, Reader};
use super::search::Search;
use crate::decode::Decoder;
use crate::failure::Failure;
use crate::text::list;
use crate::user::ConsoleUser;

const CHUNK_BYTES: usize = 64 * 1024;
/// A download is aborted if the browser reads no chunk for this long.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(60);
/// A spreadsheet cell holds at most 32,767 characters.
const CELL_BYTES_MAX: usize = 32_000;

/// The body of a download.
pub(super) struct File(mpsc::Sender<Bytes>);

impl File {
    pub(super) async fn write(&self, bytes: &[u8]) -> Result<(), Failure> {
        for chunk in bytes.chunks(CHUNK_BYTES) {
            let sent = self.0.send_timeout(Bytes::copy_from_slice(chunk), CHUNK_TIMEOUT).await;
            sent.map_err(|_| Failure::unavailable("The browser stopped reading the download."))?;
        }
        Ok(())
    }
}

/// Returns a download response whose body is written by `fill`. Holds `permit` until the body ends or the browser disconnects.
pub(super) fn attachment<F>(
    name: &str,
    permit: OwnedSemaphorePermit,
    fill: impl FnOnce(File) -> F,
) -> Response
where
    F: Future<Output = Result<(), Failure>> + Send + 'static,
{
    let (chunks, mut received) = mpsc::channel(2);
    let filled = fill(File(chunks.clone()));
    let task = tokio::spawn(async move {
        let _permit = permit;
        tokio::select! { outcome = filled => outcome, () = chunks.closed() => Ok(()) }
    });
    let end =
        async { task.await.map_err(|error| Failure::unavailable(error.to_string()))?.map(|()| Bytes::new()) };
    let body = stream::poll_fn(move |context| received.poll_recv(context)).map(Ok).chain(stream::once(end));
    // No escaping is needed: topic names contain only letters, digits, dots, dashes and underscores.
    let disposition = format!("attachment; filename=\"{name}\"");
    (
        [(CONTENT_TYPE, "application/octet-stream"), (CONTENT_DISPOSITION, &disposition)],
        Body::from_stream(body),
    )
        .into_response()
}

pub(crate) async fn start(user: ConsoleUser) -> Result<Response, Failure> {
    let format = user.fields.choice("format", &["jsonl", "csv"])?;
    let search = Search::from_request(&user).await?;
    if !search.offline.is_empty() {
        let offline = list(&search.offline);
        return Err(Failure::unavailable(format!(
            "Cannot export, because there are partitions without a leader: {offline}."
        )));
    }
    let cells = (format == "csv").then(|| Decoder::from_request(&user, CELL_BYTES_MAX)).transpose()?;
    let permit = user.console.permits.download().await?;
    Ok(attachment(&format!("{}.{format}", search.topic), permit, |file| write(user, search, cells, file)))
}

/// Writes CSV if `cells` holds a decoder, otherwise JSON Lines.
async fn write(user: ConsoleUser, search: Search, cells: Option<Decoder>, file: File) -> Result<(), Failure> {
    let mode = Mode { read_committed: search.read_committed, reads_all_bytes: true };
    let mut text = if cells.is_some() { lines::CSV_HEAD.to_owned() } else { String::new() };
    for (index, range) in &search.ranges {
        let mut reader = Reader::new(&user, (search.topic.clone(), *index), range.clone(), mode);
        while let Some(record) = reader.next().await? {
            if !search.matches(&record).await {
                if search.oversized() + search.undecoded() > 0 && !user.fields.is_on("skip_unreadable") {
                    return Err(Failure::bad_request("The field filter cannot read a value."));
                }
                continue;
            }
            match &cells {
                Some(cells) => {
                    let [key, value] = cells.record(&record).await;
                    text += &lines::csv(*index, &record, &key, &value);
                }
                None => text += &lines::json(*index, &record)?,
            }
            if text.len() >= CHUNK_BYTES {
                file.write(std::mem::take(&mut text).as_bytes()).await?;
            }
        }
    }
    file.write(text.as_bytes()).await
}
