//! A UDP or TCP relay that can be cut, to simulate a server whose host loses power.

use crate::interface::Transport;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::watch;

pub(super) struct Relay {
    pub(super) address: SocketAddr,
    target: watch::Sender<Option<SocketAddr>>,
    task: tokio::task::JoinHandle<()>,
}

impl Relay {
    pub(super) async fn over(transport: Transport, server: SocketAddr) -> Self {
        if transport == Transport::Quic {
            return Self::to(server).await;
        }
        let front = TcpListener::bind(super::any_port()).await.unwrap();
        let address = front.local_addr().unwrap();
        let (target, current) = watch::channel(Some(server));
        let task = tokio::spawn(async move {
            while let Ok((client, _)) = front.accept().await {
                tokio::spawn(forward_stream(client, current.clone()));
            }
        });
        Self { address, target, task }
    }

    pub(super) async fn to(server: SocketAddr) -> Self {
        let front = Arc::new(UdpSocket::bind(super::any_port()).await.unwrap());
        let address = front.local_addr().unwrap();
        let target = watch::Sender::new(Some(server));
        let task = tokio::spawn(forward(front, target.subscribe()));
        Self { address, target, task }
    }

    /// Drops all datagrams from now on.
    pub(super) fn cut(&self) {
        self.target.send_replace(None);
    }

    /// Forwards all datagrams to `server` from now on. Existing TCP connections are closed.
    pub(super) fn redirect_to(&self, server: SocketAddr) {
        self.target.send_replace(Some(server));
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn forward_stream(mut client: TcpStream, mut target: watch::Receiver<Option<SocketAddr>>) -> Option<()> {
    let server = (*target.wait_for(Option::is_some).await.ok()?)?;
    let mut server = TcpStream::connect(server).await.ok()?;
    client.set_nodelay(true).and(server.set_nodelay(true)).ok()?;
    tokio::select! {
        biased;
        _changed = target.changed() => {}
        _ended = tokio::io::copy_bidirectional(&mut client, &mut server) => return None,
    }
    // A cut connection stays open and silent.
    target.wait_for(Option::is_some).await.ok().map(drop)
}

async fn forward(front: Arc<UdpSocket>, target: watch::Receiver<Option<SocketAddr>>) {
    let mut backs: HashMap<SocketAddr, Arc<UdpSocket>> = HashMap::new();
    let mut buffer = vec![0; 65536];
    loop {
        let (len, client) = front.recv_from(&mut buffer).await.unwrap();
        let Some(server) = *target.borrow() else { continue };
        if let Entry::Vacant(entry) = backs.entry(client) {
            let back = Arc::new(UdpSocket::bind(super::any_port()).await.unwrap());
            entry.insert(Arc::clone(&back));
            tokio::spawn(forward_replies(Arc::clone(&front), back, client, target.clone()));
        }
        // A failed send is treated as packet loss.
        let _sent = backs[&client].send_to(&buffer[..len], server).await.is_ok();
    }
}

async fn forward_replies(
    front: Arc<UdpSocket>,
    back: Arc<UdpSocket>,
    client: SocketAddr,
    mut target: watch::Receiver<Option<SocketAddr>>,
) {
    let mut buffer = vec![0; 65536];
    loop {
        tokio::select! {
            // Stop when the relay is dropped.
            changed = target.changed() => if changed.is_err() { return },
            got = back.recv_from(&mut buffer) => {
                let Ok((len, from)) = got else { continue };
                if *target.borrow() == Some(from) {
                    let _sent = front.send_to(&buffer[..len], client).await.is_ok();
                }
            }
        }
    }
}
