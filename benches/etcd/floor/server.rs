//! The processes of the floor.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::oneshot;

use crate::load::Data;

/// The log is a ring of this size, so that an fsync never has metadata to write.
const LOG_BYTES: u64 = 64 << 20;

#[derive(clap::Args)]
pub struct Args {
    #[arg(long)]
    listen: SocketAddr,
    /// A follower of this process. A process without followers is a follower.
    #[arg(long)]
    follower: Vec<SocketAddr>,
    #[arg(long)]
    log: PathBuf,
    #[arg(long)]
    value_bytes: usize,
}

type Put = (Vec<u8>, oneshot::Sender<()>);

struct Log {
    file: File,
    end: u64,
}

impl Log {
    fn create(path: &Path) -> io::Result<Self> {
        let mut file = File::create(path)?;
        // Large writes would create large pages in the page cache, which every fsync would then write whole.
        (0..LOG_BYTES >> 12).try_for_each(|_| file.write_all(&[0; 1 << 12]))?;
        file.sync_all().map(|()| Self { file, end: 0 })
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let offset = if self.end + bytes.len() as u64 > LOG_BYTES { 0 } else { self.end };
        self.end = offset + bytes.len() as u64;
        self.file.write_all_at(bytes, offset).and_then(|()| self.file.sync_data())
    }
}

pub async fn run(args: &Args) -> io::Result<()> {
    let log = Log::create(&args.log)?;
    if args.follower.is_empty() {
        return follow(&TcpListener::bind(args.listen)?, log);
    }
    let followers = args.follower.iter().map(|address| connect(*address)).collect::<io::Result<_>>()?;
    let (puts, queue) = mpsc::channel();
    std::thread::spawn(move || replicate(&queue, followers, log));
    let value = Data { keys: 1, value_bytes: args.value_bytes }.value();
    let listener = tokio::net::TcpListener::bind(args.listen).await?;
    loop {
        tokio::spawn(serve(listener.accept().await?.0, puts.clone(), value.clone()));
    }
}

fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    for _ in 0..1_000 {
        match TcpStream::connect(address) {
            Ok(stream) => return stream.set_nodelay(true).map(|()| stream),
            Err(_) => std::thread::sleep(Duration::from_millis(20)),
        }
    }
    Err(io::ErrorKind::TimedOut.into())
}

async fn serve(mut stream: tokio::net::TcpStream, puts: mpsc::Sender<Put>, value: Bytes) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut request = Vec::with_capacity(value.len() + 1024);
    while stream.read_buf(&mut request).await? > 0 {
        match request.split_first_chunk().map(|(length, rest)| (u32::from_be_bytes(*length) as usize, rest)) {
            Some((0, _)) => stream.write_all(&value).await?,
            Some((length, put)) if put.len() == length => {
                let (done, committed) = oneshot::channel();
                puts.send((put.to_vec(), done)).map_err(io::Error::other)?;
                committed.await.map_err(io::Error::other)?;
                stream.write_all(&[1]).await?;
            }
            _ => continue,
        }
        request.clear();
    }
    Ok(())
}

/// Commits all waiting puts as one batch. A batch is committed by the leader and the first follower; the others may lag.
fn replicate(queue: &mpsc::Receiver<Put>, mut followers: Vec<TcpStream>, mut log: Log) -> io::Result<()> {
    followers.iter().skip(1).try_for_each(|follower| {
        let mut acknowledgements = follower.try_clone()?;
        std::thread::spawn(move || io::copy(&mut acknowledgements, &mut io::sink()));
        io::Result::Ok(())
    })?;
    let mut batch = Vec::new();
    while let Ok(first) = queue.recv() {
        let puts: Vec<Put> = std::iter::once(first).chain(queue.try_iter()).collect();
        batch.clear();
        batch.extend((puts.iter().map(|(put, _)| put.len()).sum::<usize>() as u32).to_be_bytes());
        puts.iter().for_each(|(put, _)| batch.extend_from_slice(put));
        followers.iter_mut().try_for_each(|follower| follower.write_all(&batch))?;
        log.append(&batch)?;
        followers[0].read_exact(&mut [0])?;
        for (_, done) in puts {
            let _ = done.send(());
        }
    }
    Ok(())
}

fn follow(listener: &TcpListener, mut log: Log) -> io::Result<()> {
    let (mut leader, mut batch) = (listener.accept()?.0, Vec::new());
    leader.set_nodelay(true)?;
    loop {
        let mut length = [0; 4];
        leader.read_exact(&mut length)?;
        batch.resize(u32::from_be_bytes(length) as usize, 0);
        leader.read_exact(&mut batch)?;
        log.append(&batch)?;
        leader.write_all(&[1])?;
    }
}
