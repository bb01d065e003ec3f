//! Serves one tenant's key space from a local store through the etcd API, in plaintext. Usage:
//! `serve <address> [<directory>]`. Without a directory, the data is kept in memory.
//!
//! Use it to try real clients (kube-apiserver, etcdctl, load generators) by hand, and to compare with etcd.

use hanse_base::clock::SystemClock;
use hanse_base::rng::SystemRng;
use hanse_base::supervisor::Supervisor;
use hanse_state::engine::{LogWriter, MemoryEngine, RocksEngine, RocksOptions, SharedEngine, WriterOptions};
use hanse_state::{Access, GroupId, LocalStore, LocalStoreDeps};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut args = std::env::args().skip(1);
    let address = args.next().ok_or("usage: serve <address> [<directory>]")?;
    let engine: SharedEngine = match args.next() {
        Some(dir) => Arc::new(RocksEngine::open(Path::new(&dir), &RocksOptions::default())?),
        None => Arc::new(MemoryEngine::new()),
    };

    let supervisor = Supervisor::default();
    let deps = LocalStoreDeps {
        writer: LogWriter::start(engine, WriterOptions::default())?,
        clock: SystemClock::shared(),
        rng: SystemRng::shared(),
        supervisor: supervisor.clone(),
    };
    let writer = deps.writer.clone();
    let store = LocalStore::open(GroupId::TENANTS, deps)?;

    let listener = tokio::net::TcpListener::bind(&address).await?;
    println!("ready to serve client requests on {}", listener.local_addr()?);

    let end = async {
        let mut terminated = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate()).ok();
        let terminated = async {
            match &mut terminated {
                Some(signal) => signal.recv().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = terminated => {}
            _ = tokio::signal::ctrl_c() => {}
        }
    };

    let failed = supervisor.shutdown_token();
    let ended = async {
        tokio::select! {
            () = end => {}
            () = failed.cancelled() => {}
        }
    };
    let access = Access::tenant("serve");
    hanse_etcd::serve_plain(listener, store.clone(), access, ended).await?;

    supervisor.shut_down(Duration::from_secs(5)).await;
    drop(store);
    tokio::task::spawn_blocking(move || writer.close()).await?;
    match supervisor.failure() {
        Some(failure) => Err(failure.into()),
        None => Ok(()),
    }
}
