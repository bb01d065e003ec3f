//! The process of a server with all its controllers, and its files.

use super::coverage;
use super::state::{OPERATOR, REGIONS, START, fleet};
use crate::world::{HOSTS, PORT, machine, member};
use anyhow::Result;
use futures::future::BoxFuture;
use hanse_api::Timestamp;
use hanse_api::access::access_key::access_key;
use hanse_base::clock::{Clock, SystemClock};
use hanse_base::supervisor::Supervisor;
use hanse_crypto::pki::{Ca, LeafSpec, sha256_hex};
use hanse_fakes::FaultyStore;
use hanse_os::fs::{FileMode, write_atomic};
use hanse_server::{ServerConfig, simulated};
use hanse_state::Store;
use hanse_tunnel::Identity;
use serde_json::json;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

/// The secret of the operator's access key.
const OPERATOR_SECRET: &str = "simulated";
/// Length to which the CA's certificate is padded, because that of its signature is random.
const CA_BYTES: usize = 1024;

/// A wall clock that can be wrong.
struct SkewedClock {
    inner: SystemClock,
    skew_millis: Arc<AtomicI64>,
}

impl Clock for SkewedClock {
    fn wall(&self) -> Timestamp {
        let elapsed = turmoil::sim_elapsed().unwrap_or_default();
        Timestamp::from_millis(START.plus(elapsed).as_millis() + self.skew_millis.load(Ordering::Relaxed))
    }

    fn mono(&self) -> Duration {
        self.inner.mono()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.inner.sleep(duration)
    }
}

/// Writes the keys of all servers, and gives the operator theirs.
pub(super) fn install() -> Result<()> {
    let write = |path: &str, content: &[u8]| write_atomic(Path::new(path), content, FileMode::Exact(0o600));
    let ca = Ca::generate("hanse", 3650, START)?;
    // A delivery has the certificate in JSON, in which a line break takes two bytes.
    let width = CA_BYTES - ca.cert_pem().lines().count();
    write("ca.pem", format!("{:width$}", ca.cert_pem()).as_bytes())?;
    write("ca.key", ca.key_pair().key.as_bytes())?;

    for name in &HOSTS[..REGIONS] {
        let identity = Identity::Server((*name).to_owned());
        let spec = LeafSpec {
            common_name: identity.to_string(),
            uris: vec![identity.uri()],
            client: true,
            server: true,
            days: 90,
            ..LeafSpec::default()
        };
        let pair = ca.issue(&spec, START)?;
        std::fs::create_dir(name)?;
        write(&format!("{name}.pem"), pair.cert.as_bytes())?;
        write(&format!("{name}.key"), pair.key.as_bytes())?;
        // A server deletes this file with its first key.
        write(&format!("{name}.seal"), &[7; 32])?;
    }

    fleet(|fleet| fleet.keys.insert(OPERATOR, access_key(OPERATOR, OPERATOR_SECRET)));
    Ok(())
}

/// Returns the configuration of a server. Everything that it leaves out has the production default.
fn config(host: usize) -> Result<ServerConfig> {
    let name = HOSTS[host];
    let members = (0..REGIONS).map(|host| {
        let name = HOSTS[host];
        json!({
            "id": host + 1, "name": name, "region": name,
            "gateway": format!("https://{name}:8443"), "raft": member(host).address, "tunnel": format!("{name}:8445"),
        })
    });

    let mut raft = json!({ "listen": format!("0.0.0.0:{PORT}") });
    if fleet(|fleet| fleet.has_rare_heartbeats) {
        raft["heartbeat_ms"] = json!(500);
        raft["election_ms"] = json!(1500);
    }

    Ok(serde_json::from_value(json!({
        "name": name, "id": host + 1, "region": name, "data_dir": name,
        "tls": {
            "ca": "ca.pem", "ca_key": "ca.key", "seal_key": format!("{name}.seal"),
            "cert": format!("{name}.pem"), "key": format!("{name}.key"),
        },
        "gateway": { "listen": "0.0.0.0:8443", "external_url": "https://hanse.example" },
        "raft": raft,
        "tunnel": { "listen": "0.0.0.0:8445" },
        "member": Vec::from_iter(members),
        "bootstrap": { "admin_key_id": OPERATOR, "admin_key_sha256": sha256_hex(OPERATOR_SECRET.as_bytes()) },
    }))?)
}

/// Runs the server of `host` until it fails.
pub(super) async fn run(host: usize, supervisor: Supervisor) -> Result<()> {
    let commits = fleet(|fleet| Arc::clone(&fleet.commits[host]));
    let wrap_registry = move |store: Arc<dyn Store>| -> Arc<dyn Store> {
        let store = FaultyStore::new(store, Arc::clone(&commits));
        machine(host, |machine| {
            if let Some(fault) = machine.process.registry_fault {
                store.set(fault);
            }
            machine.process.registries.push(Arc::downgrade(&store));
        });
        store
    };

    let providers = fleet(|fleet| fleet.cloud.providers());
    let parts = machine(host, |machine| simulated::Machine {
        engine: Arc::clone(&machine.engine) as _,
        hub: Arc::clone(&machine.process.hub) as _,
        clock: Arc::new(SkewedClock {
            inner: SystemClock::new(),
            skew_millis: Arc::clone(&machine.clock_skew),
        }),
        providers,
        wrap_registry: Arc::new(wrap_registry),
        supervisor,
    });

    let on_start = |endpoints: simulated::Endpoints| {
        if host == 0 {
            coverage::observe(&endpoints);
        }
        machine(host, |machine| machine.process.endpoints = Some(endpoints));
    };
    match Box::pin(simulated::run(&config(host)?, parts, on_start)).await? {}
}
