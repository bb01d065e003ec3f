//! TCP relays that add latency to the links between members.
//!
//! Each member advertises its relay as its peer address, so every connection passes through one. The relay identifies
//! the dialing member from the kernel's socket table.

use anyhow::{Context as _, Result};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::Instant;

/// Maximum number of bytes read at a time.
const CHUNK_BYTES: usize = 64 << 10;
/// Maximum number of chunks in flight in one direction. Beyond that the sender blocks, as on a saturated link.
const MAX_CHUNKS_IN_FLIGHT: usize = 1024;

/// A link between two members that has a different latency from the others.
#[derive(Clone, Copy, Debug)]
pub struct SlowLink {
    /// Indexes of the two members.
    pub members: [usize; 2],
    /// One-way delay. The round-trip time is twice this.
    pub one_way: Duration,
}

impl SlowLink {
    fn connects(&self, from: Option<usize>, to: usize) -> bool {
        from.is_some_and(|from| self.members == [from, to] || self.members == [to, from])
    }
}

/// State shared by the relays of one cluster.
#[derive(Debug, Default)]
pub struct Links {
    /// One-way delay of all links except the slow one.
    default_delay: Duration,
    slow_link: Mutex<Option<SlowLink>>,
    /// PID of each member.
    pids: Mutex<Vec<Option<u32>>>,
    /// Source and destination member of each open connection.
    connections: Mutex<Vec<(Option<usize>, usize)>>,
}

impl Links {
    /// Creates links that each have the delay `one_way`.
    pub fn new(one_way: Duration) -> Self {
        Self {
            default_delay: one_way,
            ..Self::default()
        }
    }

    /// Applies `link` to existing and new connections. Returns the number of existing connections that it affects.
    pub fn set_slow_link(&self, link: SlowLink) -> usize {
        *self.slow_link.lock().unwrap_or_else(PoisonError::into_inner) = Some(link);
        let connections = self.connections.lock().unwrap_or_else(PoisonError::into_inner);
        connections
            .iter()
            .filter(|(from, to)| link.connects(*from, *to))
            .count()
    }

    pub(crate) fn set_pid(&self, member: usize, pid: u32) {
        let mut pids = self.pids.lock().unwrap_or_else(PoisonError::into_inner);
        let length = pids.len().max(member + 1);
        pids.resize(length, None);
        pids[member] = Some(pid);
    }

    fn add_connection(&self, connection: (Option<usize>, usize)) {
        let mut connections = self.connections.lock().unwrap_or_else(PoisonError::into_inner);
        connections.push(connection);
    }

    fn remove_connection(&self, connection: (Option<usize>, usize)) {
        let mut connections = self.connections.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(index) = connections.iter().position(|other| *other == connection) {
            connections.swap_remove(index);
        }
    }

    /// Returns the one-way delay between `from` and `to`.
    fn delay(&self, from: Option<usize>, to: usize) -> Duration {
        let slow_link = *self.slow_link.lock().unwrap_or_else(PoisonError::into_inner);
        slow_link
            .filter(|link| link.connects(from, to))
            .map_or(self.default_delay, |link| link.one_way)
    }

    /// Returns the member that owns the socket from `source` to `target`.
    fn dialer(&self, source: SocketAddr, target: SocketAddr) -> Option<usize> {
        let table = std::fs::read_to_string("/proc/net/tcp").ok()?;
        let inode = inode(&table, source.port(), target.port())?;
        let name = format!("socket:[{inode}]");

        let pids = self.pids.lock().unwrap_or_else(PoisonError::into_inner).clone();
        pids.iter()
            .position(|pid| pid.is_some_and(|pid| owns_socket(pid, &name)))
    }
}

/// Finds the inode of the socket with the given local and remote ports. See proc_net_tcp in the kernel documentation.
fn inode(table: &str, local_port: u16, remote_port: u16) -> Option<u64> {
    let port = |field: &str| u16::from_str_radix(field.rsplit_once(':')?.1, 16).ok();
    table.lines().skip(1).find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let ends = (port(fields.get(1)?)?, port(fields.get(2)?)?);
        let inode = fields.get(9)?.parse().ok().filter(|inode| *inode != 0);
        inode.filter(|_| ends == (local_port, remote_port))
    })
}

/// Returns true if the process `pid` has a file descriptor that links to `socket`.
fn owns_socket(pid: u32, socket: &str) -> bool {
    let Ok(files) = std::fs::read_dir(format!("/proc/{pid}/fd")) else {
        return false;
    };
    let mut links = files.flatten().filter_map(|file| std::fs::read_link(file.path()).ok());
    links.any(|link| link.as_os_str() == socket)
}

/// Listens on `address` and relays connections to member `to` at `target`, for as long as the async runtime lives.
///
/// # Errors
///
/// Returns an error if `address` cannot be bound.
pub async fn relay(links: Arc<Links>, to: usize, address: SocketAddr, target: SocketAddr) -> Result<()> {
    let listener = TcpListener::bind(address)
        .await
        .with_context(|| format!("listen on {address}"))?;

    tokio::spawn(async move {
        while let Ok((incoming, source)) = listener.accept().await {
            tokio::spawn(relay_connection(links.clone(), incoming, source, to, address, target));
        }
    });
    Ok(())
}

/// Relays the connection that `source` has made to `address`, until it closes.
async fn relay_connection(
    links: Arc<Links>,
    incoming: TcpStream,
    source: SocketAddr,
    to: usize,
    address: SocketAddr,
    target: SocketAddr,
) {
    let dialed_at = Instant::now();
    let from = links.dialer(source, address);
    // Simulate the round trip of the TCP handshake, which the kernel completed immediately.
    tokio::time::sleep_until(dialed_at + links.delay(from, to) * 2).await;

    // If the member is down, the dialer sees its connection close, as behind a load balancer.
    let Ok(outgoing) = TcpStream::connect(target).await else {
        return;
    };
    if incoming.set_nodelay(true).is_err() || outgoing.set_nodelay(true).is_err() {
        return;
    }

    let (in_read, in_write) = incoming.into_split();
    let (out_read, out_write) = outgoing.into_split();
    links.add_connection((from, to));
    tokio::join!(
        copy_delayed(&links, (from, to), in_read, out_write),
        copy_delayed(&links, (from, to), out_read, in_write),
    );
    links.remove_connection((from, to));
}

/// Copies one direction with a delay, until either end closes.
async fn copy_delayed(
    links: &Links,
    (from, to): (Option<usize>, usize),
    mut read: OwnedReadHalf,
    mut write: OwnedWriteHalf,
) {
    let (sender, mut chunks) = mpsc::channel::<(Instant, Vec<u8>)>(MAX_CHUNKS_IN_FLIGHT);
    let reader = async move {
        let mut buffer = vec![0; CHUNK_BYTES];
        while let Ok(length) = read.read(&mut buffer).await {
            let due = Instant::now() + links.delay(from, to);
            if length == 0 || sender.send((due, buffer[..length].to_vec())).await.is_err() {
                break;
            }
        }

        // The end of the stream is delayed like the data.
        sender
            .send((Instant::now() + links.delay(from, to), Vec::new()))
            .await
            .ok();
    };

    let writer = async move {
        while let Some((due, bytes)) = chunks.recv().await {
            if due > Instant::now() {
                tokio::time::sleep_until(due).await;
            }
            if write.write_all(&bytes).await.is_err() {
                break;
            }
        }
    };

    tokio::join!(reader, writer);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_slow_link_is_delayed_and_no_data_is_lost() {
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = server.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((stream, _)) = server.accept().await {
                let (mut read, mut write) = stream.into_split();
                tokio::spawn(async move { tokio::io::copy(&mut read, &mut write).await });
            }
        });
        let address = SocketAddr::from(([127, 0, 0, 1], hanse_testkit::lease_port()));
        let links = Arc::new(Links::default());
        // This process acts as member 1, which dials member 0.
        links.set_pid(1, std::process::id());
        relay(links.clone(), 0, address, target).await.unwrap();
        let mut client = TcpStream::connect(address).await.unwrap();
        let mut round_trip = async |text: &[u8]| {
            let started = Instant::now();
            client.write_all(text).await.unwrap();
            let mut echo = vec![0; text.len()];
            client.read_exact(&mut echo).await.unwrap();
            assert_eq!(echo, text);
            started.elapsed()
        };
        round_trip(b"first").await;
        let one_way = Duration::from_millis(150);
        assert_eq!(
            links.set_slow_link(SlowLink {
                members: [0, 1],
                one_way
            }),
            1
        );
        let elapsed = round_trip(&[7; 300_000]).await;
        assert!(elapsed >= one_way * 2, "{elapsed:?}");
        let started = Instant::now();
        let mut brief = TcpStream::connect(address).await.unwrap();
        brief.shutdown().await.unwrap();
        assert_eq!(brief.read(&mut [0]).await.unwrap(), 0);
        assert!(
            started.elapsed() >= one_way * 4,
            "the handshake and the close take one round trip each"
        );
        assert_eq!(
            links.set_slow_link(SlowLink {
                members: [0, 2],
                one_way
            }),
            0
        );
        assert_eq!(links.delay(Some(1), 0), Duration::ZERO);
        round_trip(b"last").await;
    }

    #[test]
    fn sockets_are_matched_by_local_and_remote_port() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n   \
            0: 0100007F:9C40 0100007F:0050 01 00000000:00000000 00:00000000 00000000     0        0 12345 1 0\n   \
            1: 0100007F:0050 0100007F:9C40 01 00000000:00000000 00:00000000 00000000     0        0 54321 1 0\n";
        assert_eq!(inode(table, 40000, 80), Some(12345));
        assert_eq!(inode(table, 80, 40000), Some(54321));
        assert_eq!(inode(table, 80, 81), None);
    }
}
