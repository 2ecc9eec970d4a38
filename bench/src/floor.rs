//! The floor: a minimal server on one tokio thread. It shows the lowest cost that any broker on this machine has for the same
//! frames.
//!
//! `produce` receives frames, computes their CRC, writes them to a file and responds. `pread` and `sendfile` respond to every
//! request with the next MiB of a file. [`replica`] also forwards the frames to followers.

mod replica;

use std::cell::Cell;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::rc::Rc;

use anyhow::bail;
use crc_fast::{CrcAlgorithm, checksum};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{LocalSet, spawn_local};

const RESPONSE_BYTES: u64 = 1 << 20;
/// Size of the file that is served.
pub(crate) const FILE_BYTES: u64 = 512 << 20;

#[derive(Debug, Clone, Copy)]
enum Mode {
    Produce,
    Pread,
    Sendfile,
}

/// The command line of a floor process.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    mode: String,
    address: String,
    path: PathBuf,
    /// For `produce`: the number of files. Each gets an equal part of every frame.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    files: u16,
    /// For `replica`: the address of a follower. Can be repeated.
    #[arg(long)]
    follower: Vec<String>,
    /// For `replica`: calls fdatasync before it responds.
    #[arg(long)]
    sync: bool,
}

/// A file and the position of its next write.
struct Log {
    file: File,
    end: Cell<u64>,
}

/// Serves until the process is ended.
pub(crate) fn serve(options: &Options) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mode = match options.mode.as_str() {
        "replica" => return runtime.block_on(replica::serve(options)),
        "produce" => Mode::Produce,
        "pread" => Mode::Pread,
        "sendfile" => Mode::Sendfile,
        mode => bail!("unknown floor program {mode}"),
    };
    let mut logs = Vec::new();
    for index in 0..options.files {
        let path = options.path.with_extension(index.to_string());
        let file = File::options().read(true).write(true).create(true).truncate(true).open(path)?;
        logs.push(Log { file, end: Cell::new(0) });
    }
    if !matches!(mode, Mode::Produce) {
        let part = vec![b'A'; RESPONSE_BYTES as usize];
        (0..FILE_BYTES / RESPONSE_BYTES)
            .try_for_each(|index| logs[0].file.write_all_at(&part, index * RESPONSE_BYTES))?;
    }
    runtime.block_on(LocalSet::new().run_until(accept(mode, &options.address, logs.into())))
}

async fn accept(mode: Mode, address: &str, logs: Rc<[Log]>) -> anyhow::Result<()> {
    let listener = TcpListener::bind(address).await?;
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        let logs = logs.clone();
        // The task ends when the client closes the connection.
        spawn_local(async move {
            match mode {
                Mode::Produce => produce(stream, &logs).await.ok(),
                Mode::Pread => pread(stream, &logs[0].file).await.ok(),
                Mode::Sendfile => sendfile(stream, &logs[0].file).await.ok(),
            }
        });
    }
}

async fn produce(mut stream: TcpStream, logs: &[Log]) -> anyhow::Result<()> {
    let mut frame = Vec::new();
    loop {
        read_request(&mut stream, &mut frame).await?;
        if checksum(CrcAlgorithm::Crc32Iscsi, &frame) == 0 {
            bail!("the checksum is zero");
        }
        for (Log { file, end }, part) in logs.iter().zip(frame.chunks(frame.len().div_ceil(logs.len()))) {
            file.write_all_at(part, end.replace(end.get() + part.len() as u64))?;
        }
        stream.write_all(&response_to(&frame)).await?;
    }
}

/// Returns a frame that contains only the correlation id of `request`.
fn response_to(request: &[u8]) -> [u8; 8] {
    let mut response = [0, 0, 0, 4, 0, 0, 0, 0];
    response[4..].copy_from_slice(&request[4..8]);
    response
}

async fn pread(mut stream: TcpStream, file: &File) -> anyhow::Result<()> {
    let (mut request, mut response) = (Vec::new(), vec![0; RESPONSE_BYTES as usize]);
    for index in 0.. {
        read_request(&mut stream, &mut request).await?;
        file.read_exact_at(&mut response, index * RESPONSE_BYTES % FILE_BYTES)?;
        stream.write_all(&(RESPONSE_BYTES as u32).to_be_bytes()).await?;
        stream.write_all(&response).await?;
    }
    Ok(())
}

async fn sendfile(mut stream: TcpStream, file: &File) -> anyhow::Result<()> {
    let mut request = Vec::new();
    for index in 0.. {
        read_request(&mut stream, &mut request).await?;
        stream.write_all(&(RESPONSE_BYTES as u32).to_be_bytes()).await?;
        let mut position = index * RESPONSE_BYTES % FILE_BYTES;
        let end = position + RESPONSE_BYTES;
        while position < end {
            let count = (end - position) as usize;
            let send = || Ok(rustix::fs::sendfile(&stream, file, Some(&mut position), count)?);
            stream.async_io(Interest::WRITABLE, send).await?;
        }
    }
    Ok(())
}

async fn read_request(stream: &mut (impl AsyncRead + Unpin), frame: &mut Vec<u8>) -> anyhow::Result<()> {
    let size = usize::try_from(stream.read_u32().await?)?;
    frame.resize(size, 0);
    stream.read_exact(frame).await?;
    Ok(())
}
