//! The sockets below QUIC. They send its datagrams over UDP or over a [`PacketStream`].
//!
//! To a server, each TCP connection is one more remote address. A client that changes its transport therefore performs
//! an ordinary connection migration (RFC 9000, section 9), and keeps its streams.

use crate::interface::Transport;
use crate::packet_stream::{Datagram, PacketStream};
use parking_lot::{Mutex, RwLock};
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, Runtime as _, TokioRuntime, UdpPoller};
use std::collections::HashMap;
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV6, UdpSocket};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Notify, mpsc};
use tokio_util::sync::CancellationToken;

/// The address that QUIC sees for the other end of every [`Path`], because a server's address must not change.
pub(super) const PEER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 1);
/// Scope ID that marks the address of a TCP peer. No interface has this index, so a UDP sender cannot forge it.
const TCP_SCOPE: u32 = u32::MAX;
/// Maximum number of received datagrams that wait for an endpoint. At the limit, TCP connections are not read.
const INBOX_MAX: usize = 1024;
/// Maximum number of datagrams in one buffer, as for UDP on Linux. An endpoint sizes its buffers only once, so one that
/// starts on TCP must have space for UDP.
const SEGMENTS_MAX: usize = 64;

/// Returns the transport of a remote address of a [`ServerSocket`], and the peer's real address.
pub(super) fn decode_remote(remote: SocketAddr) -> (Transport, SocketAddr) {
    match remote {
        SocketAddr::V6(v6) if v6.scope_id() == TCP_SCOPE => {
            (Transport::Tcp, (v6.ip().to_canonical(), v6.port()).into())
        }
        udp => (Transport::Quic, udp),
    }
}

fn datagrams<'a>(transmit: &Transmit<'a>) -> std::slice::Chunks<'a, u8> {
    transmit.contents.chunks(transmit.segment_size.unwrap_or(usize::MAX))
}

/// Moves waiting datagrams into `bufs`, and returns their number.
fn receive(
    inbox: &Mutex<mpsc::Receiver<Datagram>>,
    cx: &mut Context<'_>,
    bufs: &mut [IoSliceMut<'_>],
    meta: &mut [RecvMeta],
) -> usize {
    let mut inbox = inbox.lock();
    let mut count = 0;
    for (buf, meta) in bufs.iter_mut().zip(meta) {
        let Poll::Ready(Some((addr, datagram))) = inbox.poll_recv(cx) else {
            break;
        };
        let len = datagram.len().min(buf.len());
        buf[..len].copy_from_slice(&datagram[..len]);
        *meta = RecvMeta {
            addr,
            len,
            stride: len,
            ..RecvMeta::default()
        };
        count += 1;
    }
    count
}

/// A TCP connection at a server.
#[derive(Debug)]
pub(crate) struct TcpPeer {
    pub(crate) stream: PacketStream,
    /// Notified periodically while an accepted QUIC connection uses this TCP connection.
    pub(crate) used: Notify,
    remote: SocketAddr,
    /// Source address for replies after a move to UDP. It matters on a host with several addresses.
    local: Option<IpAddr>,
}

/// A server's UDP socket together with its TCP connections.
#[derive(Debug)]
pub(crate) struct ServerSocket {
    udp: Arc<dyn AsyncUdpSocket>,
    is_wildcard: bool,
    peers: RwLock<HashMap<SocketAddr, Arc<TcpPeer>>>,
    next_peer: AtomicU32,
    deliver: mpsc::Sender<Datagram>,
    inbox: Mutex<mpsc::Receiver<Datagram>>,
    /// Closes all TCP connections.
    pub(super) closed: CancellationToken,
}

impl ServerSocket {
    pub(super) fn new(udp: UdpSocket) -> io::Result<Self> {
        let (deliver, inbox) = mpsc::channel(INBOX_MAX);
        Ok(Self {
            is_wildcard: udp.local_addr()?.ip().is_unspecified(),
            udp: TokioRuntime.wrap_udp_socket(udp)?,
            peers: RwLock::default(),
            next_peer: AtomicU32::new(0),
            deliver,
            inbox: Mutex::new(inbox),
            closed: CancellationToken::new(),
        })
    }

    /// Returns the state for a TCP connection from `remote` to `local`.
    pub(crate) fn new_peer(&self, remote: SocketAddr, local: IpAddr) -> Arc<TcpPeer> {
        let ip = match remote.ip() {
            IpAddr::V4(ip) => ip.to_ipv6_mapped(),
            IpAddr::V6(ip) => ip,
        };
        // Behind several load balancers, an address and a port are not unique.
        let flow = self.next_peer.fetch_add(1, Ordering::Relaxed);
        Arc::new(TcpPeer {
            stream: PacketStream::new(self.closed.child_token()),
            used: Notify::new(),
            remote: SocketAddrV6::new(ip, remote.port(), flow, TCP_SCOPE).into(),
            local: Some(local.to_canonical()).filter(|local| self.is_wildcard && !local.is_loopback()),
        })
    }

    /// Exchanges datagrams with `peer` until its stream is closed.
    pub(crate) async fn serve(&self, peer: &Arc<TcpPeer>, io: impl AsyncRead + AsyncWrite) {
        self.peers.write().insert(peer.remote, Arc::clone(peer));
        peer.stream.run(io, peer.remote, &self.deliver).await;
        self.peers.write().remove(&peer.remote);
    }

    pub(super) fn peer(&self, remote: SocketAddr) -> Option<Arc<TcpPeer>> {
        self.peers.read().get(&remote).cloned()
    }
}

impl AsyncUdpSocket for ServerSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.udp).create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        if decode_remote(transmit.destination).0 == Transport::Quic {
            // A connection may have begun on TCP with the other version of IP.
            let is_ipv4 = |ip: IpAddr| ip.to_canonical().is_ipv4();
            let src_ip = transmit
                .src_ip
                .filter(|ip| is_ipv4(*ip) == is_ipv4(transmit.destination.ip()));
            return self.udp.try_send(&Transmit { src_ip, ..*transmit });
        }
        if let Some(peer) = self.peer(transmit.destination) {
            peer.stream.send(datagrams(transmit));
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        // TCP gets at most half of the buffers, so that neither transport can starve the other.
        let half = bufs.len().div_ceil(2);
        let tcp = receive(&self.inbox, cx, &mut bufs[..half], meta);
        for meta in &mut meta[..tcp] {
            meta.dst_ip = self.peer(meta.addr).and_then(|peer| peer.local);
        }
        if tcp == bufs.len() {
            return Poll::Ready(Ok(tcp));
        }
        match self.udp.poll_recv(cx, &mut bufs[tcp..], &mut meta[tcp..]) {
            Poll::Pending if tcp > 0 => Poll::Ready(Ok(tcp)),
            polled => polled.map_ok(|udp| tcp + udp),
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.udp.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.udp.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.udp.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.udp.may_fragment()
    }
}

/// A socket that leads to one peer. Dropping it closes it.
#[derive(Debug)]
pub(crate) enum Path {
    Udp(Arc<dyn AsyncUdpSocket>, SocketAddr),
    Tcp(Arc<PacketStream>, Mutex<mpsc::Receiver<Datagram>>),
}

impl Path {
    /// Returns a path over `io`, whose peer has been authenticated.
    pub(super) fn over_stream(io: impl AsyncRead + AsyncWrite + Send + 'static) -> Self {
        let stream = Arc::new(PacketStream::new(CancellationToken::new()));
        stream.set_authenticated();
        let running = Arc::clone(&stream);
        let (deliver, inbox) = mpsc::channel(INBOX_MAX);
        // Like the library's own tasks, this one ends with the endpoint.
        TokioRuntime.spawn(Box::pin(async move { running.run(io, PEER, &deliver).await }));
        Self::Tcp(stream, Mutex::new(inbox))
    }

    pub(super) fn transport(&self) -> Transport {
        match self {
            Self::Udp(..) => Transport::Quic,
            Self::Tcp(..) => Transport::Tcp,
        }
    }

    /// Returns a token that is cancelled when the path has ended, which never happens to UDP.
    pub(super) fn ended(&self) -> CancellationToken {
        match self {
            Self::Udp(..) => CancellationToken::new(),
            Self::Tcp(stream, _) => stream.closed.clone(),
        }
    }
}

impl Drop for Path {
    fn drop(&mut self) {
        self.ended().cancel();
    }
}

#[derive(Debug)]
struct AlwaysWritable;

impl UdpPoller for AlwaysWritable {
    fn poll_writable(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

impl AsyncUdpSocket for Path {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        match &*self {
            Self::Udp(udp, _) => Arc::clone(udp).create_io_poller(),
            Self::Tcp(..) => Box::pin(AlwaysWritable),
        }
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        match self {
            Self::Udp(udp, destination) => udp.try_send(&Transmit {
                destination: *destination,
                ..*transmit
            }),
            Self::Tcp(stream, _) => {
                stream.send(datagrams(transmit));
                Ok(())
            }
        }
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let count = match self {
            Self::Udp(udp, _) => ready!(udp.poll_recv(cx, bufs, meta))?,
            Self::Tcp(_, inbox) => match receive(inbox, cx, bufs, meta) {
                0 => return Poll::Pending,
                count => count,
            },
        };
        for meta in &mut meta[..count] {
            if let Self::Udp(_, peer) = self
                && (meta.addr.ip(), meta.addr.port()) != (peer.ip(), peer.port())
            {
                // Discard the datagrams of other senders.
                meta.len = 0;
            }
            meta.addr = PEER;
        }
        Poll::Ready(Ok(count))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok((Ipv4Addr::UNSPECIFIED, 0).into())
    }

    fn max_transmit_segments(&self) -> usize {
        match self {
            Self::Udp(udp, _) => udp.max_transmit_segments(),
            Self::Tcp(..) => SEGMENTS_MAX,
        }
    }

    fn max_receive_segments(&self) -> usize {
        SEGMENTS_MAX
    }

    fn may_fragment(&self) -> bool {
        match self {
            Self::Udp(udp, _) => udp.may_fragment(),
            // This disables MTU discovery, whose result would be wrong after a move to UDP.
            Self::Tcp(..) => true,
        }
    }
}
