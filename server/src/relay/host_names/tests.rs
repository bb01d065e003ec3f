use super::*;
use futures::FutureExt as _;
use hanse_base::clock::testing::ManualClock;
use hanse_testkit::eventually;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, DuplexStream, duplex};

/// Gives every tenant the same route, and an API server that echoes.
#[async_trait]
impl Tenants for Mutex<Option<Route>> {
    async fn route(&self, _tenant: &str) -> Option<Route> {
        self.lock().clone()
    }

    async fn dial(&self, _cluster: &str, _tenant: &str) -> Result<TunnelIo, DialError> {
        let (read, write) = duplex(64);
        Ok(TunnelIo::new(tokio::io::join(read, write)))
    }

    async fn keep_awake(&self, _tenant: &str) -> io::Result<Box<dyn Send>> {
        Ok(Box::new(()))
    }
}

fn setup() -> (Arc<HostNames>, Arc<Mutex<Option<Route>>>, Arc<ManualClock>) {
    let clock = Arc::new(ManualClock::new(hanse_api::Timestamp::default()));
    let route = Arc::new(Mutex::new(Some(Route::default())));
    let domain = TenantDomain::try_from("example.com".to_owned()).unwrap();
    let relay = HostNames::new(domain, route.clone(), clock.clone(), &Registry::default());
    (Arc::new(relay), route, clock)
}

/// Returns the open connection, or the alert with which it was rejected.
async fn connect(relay: &Arc<HostNames>, tenant: &'static str, client: &str) -> Result<DuplexStream, AlertDescription> {
    let (mut near, far) = duplex(64);
    let relay = Arc::clone(relay);
    let client = client.parse().unwrap();
    let mut bytes = [0; 7];
    near.write_all(&bytes).await.unwrap();
    tokio::spawn(async move { relay.serve(tenant, client, TunnelIo::new(far), &|_| ()).await });
    near.read_exact(&mut bytes).await.unwrap();
    if bytes == [0; 7] {
        Ok(near)
    } else {
        Err(bytes[6].into())
    }
}

#[tokio::test]
async fn open_connection_ends_when_it_is_no_longer_allowed() {
    let with = |change: fn(&mut Route)| {
        let mut route = Route::default();
        change(&mut route);
        Some(route)
    };
    let restricted = with(|route| route.settings.allowed_sources = vec!["10.0.0.0/8".parse().unwrap()]);
    for (changed, alert) in [
        (None, Some(UNKNOWN.1)),
        (restricted, Some(DENIED.1)),
        (with(|route| route.is_suspended = true), Some(SUSPENDED.1)),
        (with(|route| route.is_asleep = true), Some(ASLEEP.1)),
        (with(|route| route.host.1 += 1), None),
    ] {
        let (relay, route, clock) = setup();
        let mut open = connect(&relay, "a", "192.0.2.1").await.unwrap();
        clock.advance(CHECK_INTERVAL);
        for byte in [1, 2] {
            open.write_u8(byte).await.unwrap();
            assert_eq!(open.read_u8().await.unwrap(), byte);
        }
        *route.lock() = changed;
        clock.advance(CHECK_INTERVAL);
        let is_closed = async || open.read_u8().now_or_never().is_some();
        eventually("the end of the connection", is_closed).await.unwrap();
        assert_eq!(connect(&relay, "a", "192.0.2.1").await.err(), alert);
    }
}

#[tokio::test]
async fn flood_from_one_network_leaves_capacity_for_other_clients_and_tenants() {
    let (relay, _, clock) = setup();
    for host in 0..CONNECTIONS_OF_HOST.per_customer {
        connect(&relay, "a", &format!("2001:db8::{host}")).await.unwrap();
    }
    assert_eq!(connect(&relay, "a", "2001:db8::f").await.err(), Some(LIMITED.1));
    connect(&relay, "a", "192.0.2.1").await.unwrap();
    connect(&relay, "b", "2001:db8::f").await.unwrap();
    clock.advance(MIN_CHARGE);
    let is_admitted = async || connect(&relay, "a", "2001:db8::f").await.is_ok();
    eventually("a connection", is_admitted).await.unwrap();
}
