//! A TCP proxy between two servers that injects network faults.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

/// Maximum number of reads that wait for delivery in one direction.
const MAX_DELAYED_READS: usize = 32;

/// TCP proxy from one server to another. While it is cut, it forwards no bytes and new connections hang.
pub struct Link {
    pub address: SocketAddr,
    /// Number of connections accepted.
    pub connections: Arc<AtomicUsize>,
    /// Bytes forwarded to the target.
    pub bytes: Arc<AtomicU64>,
    /// Number of bytes after which a connection is closed, counted from the last time this happened.
    pub breaks_after: Arc<AtomicU64>,
    /// Total number of bytes at which the link is cut.
    pub cuts_at: Arc<AtomicU64>,
    /// Time that each connection takes for a byte to the target, in nanoseconds.
    pub nanos_per_byte: Arc<AtomicU64>,
    cut: watch::Sender<bool>,
    mute: watch::Sender<bool>,
    hold: watch::Sender<bool>,
    delay: watch::Sender<Duration>,
    /// Incremented to close all current connections.
    broken: watch::Sender<u32>,
    listening: tokio::task::AbortHandle,
}

impl Link {
    pub async fn start(target: SocketAddr) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let cut = watch::Sender::new(false);
        let state = cut.subscribe();
        let connections = Arc::<AtomicUsize>::default();
        let count = Arc::clone(&connections);
        let broken = watch::Sender::new(0);
        let breaks = broken.clone();
        let bytes = Arc::<AtomicU64>::default();
        let breaks_after = Arc::new(AtomicU64::new(u64::MAX));
        let cuts_at = Arc::new(AtomicU64::new(u64::MAX));
        let nanos_per_byte = Arc::<AtomicU64>::default();
        let mute = watch::Sender::new(false);
        let muted = mute.subscribe();
        let (delay, delayed) = watch::channel(Duration::ZERO);
        let (hold, held) = watch::channel(false);
        let counter = ByteCounter {
            bytes: Arc::clone(&bytes),
            breaks_after: Arc::clone(&breaks_after),
            broke_at: Arc::default(),
            cuts_at: Arc::clone(&cuts_at),
            nanos_per_byte: Arc::clone(&nanos_per_byte),
            cut: cut.clone(),
        };
        let listening = tokio::spawn(async move {
            while let Ok((near, _)) = listener.accept().await {
                count.fetch_add(1, Ordering::SeqCst);
                let state = state.clone();
                let muted = muted.clone();
                let mut broken = breaks.subscribe();
                let counter = counter.clone();
                let delayed = delayed.clone();
                let held = held.clone();
                tokio::spawn(async move {
                    wait_until_open(&state).await?;
                    let far = TcpStream::connect(target).await.ok()?;
                    // As on the servers' own sockets. Otherwise, a small message may wait 40 ms for a delayed ACK.
                    near.set_nodelay(true).and(far.set_nodelay(true)).ok()?;
                    let (near_in, near_out) = near.into_split();
                    let (far_in, far_out) = far.into_split();
                    tokio::select! {
                        // A closed connection must not deliver what it was holding back.
                        biased;
                        _ = broken.changed() => {}
                        _ = pump(near_in, far_out, vec![state.clone(), held], Some(counter), &delayed) => {}
                        _ = pump(far_in, near_out, vec![state, muted], None, &delayed) => {}
                    }
                    Some(())
                });
            }
        });
        Self {
            address,
            connections,
            bytes,
            breaks_after,
            cuts_at,
            nanos_per_byte,
            cut,
            mute,
            hold,
            delay,
            broken,
            listening: listening.abort_handle(),
        }
    }

    /// Closes all current connections. New ones are still accepted.
    pub fn close_connections(&self) {
        self.broken.send_modify(|count| *count += 1);
    }

    /// Stops listening, so that new connections are refused. Open connections are unaffected.
    pub fn stop_listening(&self) {
        self.listening.abort();
    }

    pub fn cut(&self, cut: bool) {
        self.cut.send_replace(cut);
    }

    /// Delays the bytes in each direction by `one_way`.
    pub fn delay(&self, one_way: Duration) {
        self.delay.send_replace(one_way);
    }

    /// Holds back the bytes to the target while `hold` is true.
    pub fn hold(&self, hold: bool) {
        self.hold.send_replace(hold);
    }

    /// Holds back the bytes from the target while `mute` is true.
    pub fn mute(&self, mute: bool) {
        self.mute.send_replace(mute);
    }
}

async fn wait_until_open(state: &watch::Receiver<bool>) -> Option<()> {
    state.clone().wait_for(|cut| !cut).await.ok().map(|_| ())
}

/// Counts a link's bytes and injects the faults that depend on them.
#[derive(Clone)]
struct ByteCounter {
    bytes: Arc<AtomicU64>,
    breaks_after: Arc<AtomicU64>,
    broke_at: Arc<AtomicU64>,
    cuts_at: Arc<AtomicU64>,
    nanos_per_byte: Arc<AtomicU64>,
    cut: watch::Sender<bool>,
}

impl ByteCounter {
    /// Waits for as long as the link takes to carry `bytes`.
    async fn pace(&self, bytes: usize) {
        let nanos = self.nanos_per_byte.load(Ordering::SeqCst) * bytes as u64;
        if nanos > 0 {
            tokio::time::sleep(Duration::from_nanos(nanos)).await;
        }
    }

    /// Counts bytes. Returns `None` if the connection must be closed.
    fn count(&self, more: usize) -> Option<()> {
        let bytes = self.bytes.fetch_add(more as u64, Ordering::SeqCst) + more as u64;
        if bytes >= self.cuts_at.load(Ordering::SeqCst) {
            self.cut.send_replace(true);
        }
        if bytes - self.broke_at.load(Ordering::SeqCst) < self.breaks_after.load(Ordering::SeqCst) {
            return Some(());
        }
        self.broke_at.store(bytes, Ordering::SeqCst);
        None
    }
}

async fn pump(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    states: Vec<watch::Receiver<bool>>,
    counter: Option<ByteCounter>,
    delay: &watch::Receiver<Duration>,
) -> Option<()> {
    let (sender, mut receiver) = mpsc::channel(MAX_DELAYED_READS);
    let read = async move {
        let mut buffer = vec![0; 64 * 1024];
        while let Ok(read @ 1..) = from.read(&mut buffer).await {
            let due = Instant::now() + *delay.borrow();
            if sender.send((due, buffer[..read].to_vec())).await.is_err() {
                break;
            }
        }
        // The writer ends the connection, after it has delivered the rest.
        drop(sender);
        std::future::pending().await
    };
    let write = async {
        loop {
            let (due, bytes) = receiver.recv().await?;
            if due > Instant::now() {
                tokio::time::sleep_until(due).await;
            }
            for state in &states {
                wait_until_open(state).await?;
            }
            to.write_all(&bytes).await.ok()?;
            if let Some(counter) = &counter {
                counter.count(bytes.len())?;
                counter.pace(bytes.len()).await;
            }
        }
    };
    tokio::select! {
        ended = read => ended,
        ended = write => ended,
    }
}
