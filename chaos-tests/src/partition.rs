//! TCP proxy that can simulate a network partition between two servers. Once it is cut, it silently drops all traffic.

use anyhow::{Context as _, Result};
use std::net::SocketAddr;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

/// Proxy that forwards traffic until [`PartitionProxy::cut`] is called. It lives as long as the async runtime.
#[derive(Debug)]
pub struct PartitionProxy(watch::Sender<bool>);

impl PartitionProxy {
    /// Listens on `address` and forwards connections to `target`.
    ///
    /// # Errors
    ///
    /// Returns an error if `address` cannot be bound.
    pub async fn open(address: SocketAddr, target: SocketAddr) -> Result<Self> {
        let listener = TcpListener::bind(address)
            .await
            .with_context(|| format!("listen on {address}"))?;
        let cut = watch::Sender::new(false);
        let cut_rx = cut.subscribe();
        tokio::spawn(async move {
            while let Ok((incoming, _)) = listener.accept().await {
                tokio::spawn(forward(incoming, target, cut_rx.clone()));
            }
        });
        Ok(Self(cut))
    }

    /// Stops forwarding, without closing any connection.
    pub fn cut(&self) {
        self.0.send_replace(true);
    }
}

async fn forward(mut incoming: TcpStream, target: SocketAddr, mut cut: watch::Receiver<bool>) {
    let copy = async {
        // If the target is down, the client sees its connection close.
        let Ok(mut outgoing) = TcpStream::connect(target).await else {
            return;
        };
        if incoming
            .set_nodelay(true)
            .and_then(|()| outgoing.set_nodelay(true))
            .is_ok()
        {
            let _ended = tokio::io::copy_bidirectional(&mut incoming, &mut outgoing)
                .await
                .is_ok();
        }
    };
    let mut copy = std::pin::pin!(copy);
    tokio::select! {
        biased;
        _cut = cut.wait_for(|cut| *cut) => {}
        () = &mut copy => return,
    }
    // Keep both connections open without forwarding.
    std::future::pending::<()>().await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    #[tokio::test]
    async fn cut_proxy_drops_traffic_but_keeps_connections_open() {
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = SocketAddr::from(([127, 0, 0, 1], hanse_testkit::lease_port()));
        let proxy = PartitionProxy::open(address, server.local_addr().unwrap())
            .await
            .unwrap();
        let mut client = TcpStream::connect(address).await.unwrap();
        client.write_all(b"a").await.unwrap();
        let (mut upstream, _) = server.accept().await.unwrap();
        assert_eq!(upstream.read_u8().await.unwrap(), b'a');
        proxy.cut();
        // The proxy's task may not have seen the cut yet, so these bytes may still get through.
        client.write_all(b"b").await.unwrap();
        let mut late = TcpStream::connect(address).await.unwrap();
        late.write_all(b"c").await.unwrap();
        let silent = tokio::time::timeout(Duration::from_millis(200), server.accept()).await;
        assert!(silent.is_err(), "a new connection crossed the partition");
        assert!(
            tokio::time::timeout(Duration::from_millis(50), client.read_u8())
                .await
                .is_err()
        );
    }
}
