//! All records of a search as a file, partition after partition. The file is sent while it is read; a failure breaks the
//! connection, so that a browser does not take half a file for the whole.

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
use crate::user::Visitor;

const CHUNK_BYTES: usize = 64 * 1024;
/// A browser that takes no chunk for this long loses its download.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(60);
/// A cell of a spreadsheet holds 32,767 characters.
const CELL_BYTES_MAX: usize = 32_000;

/// The body of a download.
pub(super) struct File(mpsc::Sender<Bytes>);

impl File {
    pub(super) async fn write(&self, bytes: &[u8]) -> Result<(), Failure> {
        for chunk in bytes.chunks(CHUNK_BYTES) {
            let sent = self.0.send_timeout(Bytes::copy_from_slice(chunk), CHUNK_TIMEOUT).await;
            sent.map_err(|_| Failure::unavailable("The browser does not read."))?;
        }
        Ok(())
    }
}

/// A response whose body `fill` writes. It holds `turn` until it ends or the browser leaves.
pub(super) fn attachment<F>(name: &str, turn: OwnedSemaphorePermit, fill: impl FnOnce(File) -> F) -> Response
where
    F: Future<Output = Result<(), Failure>> + Send + 'static,
{
    let (chunks, mut received) = mpsc::channel(2);
    let filled = fill(File(chunks.clone()));
    let task = tokio::spawn(async move {
        let _turn = turn;
        tokio::select! { outcome = filled => outcome, () = chunks.closed() => Ok(()) }
    });
    let end =
        async { task.await.map_err(|error| Failure::unavailable(error.to_string()))?.map(|()| Bytes::new()) };
    let body = stream::poll_fn(move |context| received.poll_recv(context)).map(Ok).chain(stream::once(end));
    // Names of topics have only letters, digits, dots, dashes and underscores.
    let disposition = format!("attachment; filename=\"{name}\"");
    (
        [(CONTENT_TYPE, "application/octet-stream"), (CONTENT_DISPOSITION, &disposition)],
        Body::from_stream(body),
    )
        .into_response()
}

pub(crate) async fn start(visitor: Visitor) -> Result<Response, Failure> {
    let format = visitor.fields.choice("format", &["jsonl", "csv"])?;
    let search = Search::of(&visitor).await?;
    if !search.offline.is_empty() {
        let offline = list(&search.offline);
        return Err(Failure::unavailable(format!(
            "The file would lack the partitions without a leader: {offline}."
        )));
    }
    let cells = (format == "csv").then(|| Decoder::of(&visitor, CELL_BYTES_MAX)).transpose()?;
    let turn = visitor.console.turns.download().await?;
    Ok(attachment(&format!("{}.{format}", search.topic), turn, |file| write(visitor, search, cells, file)))
}

/// Writes CSV with a decoder for its `cells`, else JSON Lines.
async fn write(visitor: Visitor, search: Search, cells: Option<Decoder>, file: File) -> Result<(), Failure> {
    let mode = Mode { read_committed: search.read_committed, reads_all_bytes: true };
    let mut text = if cells.is_some() { lines::CSV_HEAD.to_owned() } else { String::new() };
    for (index, range) in &search.ranges {
        let mut reader = Reader::new(&visitor, (search.topic.clone(), *index), range.clone(), mode);
        while let Some(record) = reader.next().await? {
            match &cells {
                _ if !search.matches(&record) => {}
                Some(cells) => text += &lines::csv(*index, &record, &cells.record(&record).await),
                None => text += &lines::json(*index, &record)?,
            }
            if text.len() >= CHUNK_BYTES {
                file.write(std::mem::take(&mut text).as_bytes()).await?;
            }
        }
    }
    file.write(text.as_bytes()).await
}
