//! The floor for replicated writes: one of three processes that append to a file with group commit.
//!
//! The leader takes all frames that have arrived and sends them to each follower as one frame. It appends and syncs while the
//! followers do the same, and responds when all have finished. A follower is the same program without followers.

use std::fs::File;
use std::io::Write as _;
use std::net::TcpStream;

use milena_tests::frame;
use tokio::io::{AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use tokio::net::tcp::OwnedReadHalf;
use tokio::sync::mpsc;

use super::{Options, read_request, response_to};

const GROUP_FRAMES_MAX: usize = 1024;

struct Received {
    connection: usize,
    frame: Vec<u8>,
}

pub(super) async fn serve(options: &Options) -> anyhow::Result<()> {
    let mut file = File::create(&options.path)?;
    let followers = options.follower.iter().map(|address| frame::connect(address));
    let mut followers = followers.collect::<Result<Vec<_>, _>>()?;
    let listener = TcpListener::bind(options.address.as_str()).await?;
    let (sender, mut queue) = mpsc::channel::<Received>(GROUP_FRAMES_MAX);
    let (mut writers, mut group) = (Vec::new(), Vec::<Received>::new());
    loop {
        tokio::select! {
            accepted = listener.accept() => {
                let (stream, _) = accepted?;
                stream.set_nodelay(true)?;
                let (reader, writer) = stream.into_split();
                tokio::spawn(receive(writers.len(), reader, sender.clone()));
                writers.push(writer);
            }
            _ = queue.recv_many(&mut group, GROUP_FRAMES_MAX) => commit(&group, &mut file, &mut followers, options.sync)?,
        }
        for received in group.drain(..) {
            // A client that has closed its connection needs no response.
            writers[received.connection].write_all(&response_to(&received.frame)).await.ok();
        }
    }
}

/// Queues the frames of one connection until the client closes it.
async fn receive(connection: usize, reader: OwnedReadHalf, queue: mpsc::Sender<Received>) -> Option<()> {
    let mut reader = BufReader::new(reader);
    loop {
        let mut frame = Vec::new();
        read_request(&mut reader, &mut frame).await.ok()?;
        queue.send(Received { connection, frame }).await.ok()?;
    }
}

/// Blocks the only thread. The frames that arrive in this time form the next group.
fn commit(
    group: &[Received],
    file: &mut File,
    followers: &mut [TcpStream],
    sync: bool,
) -> anyhow::Result<()> {
    let size: usize = group.iter().map(|received| received.frame.len()).sum();
    let mut bytes = u32::try_from(size)?.to_be_bytes().to_vec();
    group.iter().for_each(|received| bytes.extend_from_slice(&received.frame));
    followers.iter_mut().try_for_each(|follower| follower.write_all(&bytes))?;
    file.write_all(&bytes)?;
    if sync {
        file.sync_data()?;
    }
    Ok(followers.iter_mut().try_for_each(|follower| frame::read_frame(follower).map(drop))?)
}
