//! Live status of all servers. It combines their Server objects with the status that they report over the Raft port.

use crate::diagnostics;
use crate::keys::rotation::KeyReport;
use crate::kit::KitService;
use crate::membership::objects;
use crate::membership::repair::Offers;
use crate::membership::shared_settings::{SettingDigests, differing};
use crate::ping::{self, PingExtra};
use crate::revocations;
use async_trait::async_trait;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use hanse_api::fleet::diagnostics::facts::{Check, Health};
use hanse_api::fleet::diagnostics::rules;
use hanse_api::fleet::repair_choice::RepairOffer;
use hanse_api::fleet::storage::ServerStorageStatus;
use hanse_api::fleet::store_group::StoreGroup;
use hanse_api::fleet::{ReplicaStatus, RoundTrip, Server, ServerStatus};
use hanse_api::services::top::{SampleQuery, Samples};
use hanse_base::clock::SharedClock;
use hanse_base::rng::SharedRng;
use hanse_consensus::{ClusterMembership, GROUPS, GroupId, MemberStatus, Node, NodeId};
use hanse_gateway::{ClusterStatus, MembershipError, StorageService};
use hanse_state::Store as _;
use hanse_state::objects::{Objects, Stored};
use hanse_telemetry::metrics::{self, Registry};
use hanse_tunnel::AgentHub;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, watch};
use tokio_util::sync::CancellationToken;

/// Maximum number of agents in a status response, to bound its size.
const MAX_REPORTED_AGENTS: usize = 10_000;
/// Interval at which a server compares its shared settings with those of the others.
const SETTINGS_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Number of such checks after which a difference is logged again.
const CHECKS_PER_LOG: u64 = 30;
/// Time for which all watches of servers share one sample.
const SAMPLE_LIFETIME: Duration = Duration::from_secs(2);

/// Provides the gateway with server status and membership changes.
pub struct LiveStatus {
    /// This server's consensus node.
    pub node: Node,
    /// The registry.
    pub objects: Objects,
    /// Source of randomness.
    pub rng: SharedRng,
    /// Cancelled once this server no longer waits for agents. See [`crate::readiness`].
    pub agents_ready: CancellationToken,
    /// The tunnel hub, which blocks every agent while a drill isolates this server.
    pub hub: Arc<dyn AgentHub>,
    /// Source of time.
    pub clock: SharedClock,
    /// The sample that watches share.
    pub sample: SharedSample,
    /// The source of the facts for the plan of a repair.
    pub(crate) offers: Arc<Offers>,
    /// The source of the facts about the recovery kit.
    pub(crate) kits: Arc<KitService>,
    /// The source of the facts about the built-in storage.
    pub(crate) storage: Arc<dyn StorageService>,
}

/// A sample that is complete or being taken. Every waiter drives it, so a client that stops reading delays no other.
type Sample = Shared<BoxFuture<'static, Vec<Server>>>;

/// The latest sample of the status of all servers, with the monotonic time at which it was started.
#[derive(Default)]
pub struct SharedSample(Mutex<Option<(Duration, Sample)>>);

impl SharedSample {
    /// Returns the latest sample, or the result of `take` if that is older than [`SAMPLE_LIFETIME`].
    async fn get(&self, now: Duration, take: BoxFuture<'static, Vec<Server>>) -> Vec<Server> {
        let sample = {
            let mut latest = self.0.lock().await;
            latest.take_if(|(started, _)| now.saturating_sub(*started) >= SAMPLE_LIFETIME);
            latest.get_or_insert_with(|| (now, take.shared())).1.clone()
        };
        sample.await
    }
}

/// Returns all Server objects with their live status.
pub(crate) async fn servers(node: &Node, objects: &Objects) -> Vec<Server> {
    describe_servers(node, objects, node.cluster_status()).await
}

/// Like [`servers`], but from pings. Each status has only the fields `online`, `role`, `address`, `version` and
/// `groups`.
pub(crate) async fn pinged_servers(node: &Node, objects: &Objects) -> Vec<Server> {
    describe_servers(node, objects, node.ping_members()).await
}

async fn describe_servers(
    node: &Node,
    objects: &Objects,
    live: impl Future<Output = Vec<MemberStatus>>,
) -> Vec<Server> {
    let registered = objects.api().local().select(|_| true).await.unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot list the servers");
        Vec::new()
    });

    let mut mirrored = Vec::from(GROUPS.map(|group| group.0));
    let is_mirrored = |group: &StoreGroup| group.status.established && !group.spec.is_regional();
    match objects.api().local().select(is_mirrored).await {
        Ok(groups) => mirrored.extend(groups.iter().map(|group| group.status.id)),
        Err(error) => tracing::warn!(%error, "cannot list the store groups"),
    }

    let live = live.await;
    let membership = node.membership();
    let describe = |server: Stored<Server>| with_live_status(server.object, &live, &membership, &mirrored);
    registered.into_iter().map(describe).collect()
}

#[async_trait]
impl ClusterStatus for LiveStatus {
    async fn servers(&self) -> Vec<Server> {
        servers(&self.node, &self.objects).await
    }

    async fn sampled_servers(&self) -> Vec<Server> {
        let node = self.node.clone();
        let objects = self.objects.clone();
        let take = async move { servers(&node, &objects).await };
        self.sample.get(self.clock.mono(), take.boxed()).await
    }

    fn is_awaiting_agents(&self) -> bool {
        !self.agents_ready.is_cancelled()
    }

    fn is_isolated(&self) -> bool {
        self.hub.is_isolated()
    }

    async fn diagnostics(&self) -> Option<serde_json::Value> {
        let mut facts = diagnostics::collect(&self.node, &self.objects, &self.clock).await;
        match self.kits.facts().await {
            Ok(kit) => facts.kit = Some(kit),
            Err(error) => facts.problems.push(diagnostics::failed_check(Check::Kit, &*error)),
        }

        let mut report = serde_json::json!(facts);
        report["findings"] = serde_json::json!(rules::evaluate(&facts, self.clock.wall()));
        Some(report)
    }

    async fn confirm_revision(&self, name: &str, revision: i64) -> bool {
        revocations::confirm_revision(&self.node, &self.clock, name, revision).await
    }

    async fn end_autonomy(&self, name: &str) -> bool {
        revocations::end_autonomy(&self.node, &self.clock, name).await
    }

    async fn repair_offers(&self, group: &StoreGroup) -> Result<Vec<RepairOffer>, String> {
        self.offers.collect(group).await
    }

    async fn built_in_storage(&self) -> Result<Vec<ServerStorageStatus>, String> {
        let status = self.storage.status().await.map_err(|error| error.message)?;
        Ok(status.servers)
    }

    async fn load_samples(&self, query: &SampleQuery) -> Samples {
        crate::top::samples(&self.node, &self.clock, query).await
    }

    async fn remove(&self, objects: &Objects, name: &str, id: u64) -> Result<(), MembershipError> {
        objects::remove(&self.node, objects, self.rng.as_ref(), name, id).await
    }

    async fn update_peer_address(&self, id: u64, address: &str) -> Result<(), MembershipError> {
        objects::update_address(&self.node, id, address).await
    }
}

/// Server-level data in a Raft status response. Unknown fields are ignored, so newer servers can add some.
#[derive(Default, Serialize, Deserialize)]
struct StatusExtra {
    #[serde(default)]
    agents: Vec<String>,
    #[serde(default)]
    settings: SettingDigests,
    /// Round-trip time to each peer, in microseconds.
    #[serde(default)]
    round_trips: BTreeMap<NodeId, u64>,
    #[serde(default)]
    replicas: Vec<ReplicaStatus>,
    /// Free disk space above the store's reserve.
    #[serde(default)]
    free_bytes: Option<u64>,
    /// Time of the server's clock. Only [`diagnostics`] reads this and the health.
    #[serde(skip_deserializing)]
    clock_millis: i64,
    #[serde(skip_deserializing)]
    health: Health,
    /// Read by [`crate::keys::rotation`].
    #[serde(skip_deserializing)]
    keyring: KeyReport,
}

/// The number and total size of the key spaces of a group.
#[derive(Clone, Copy, Default)]
struct GroupTotals {
    tenants: u64,
    bytes: u64,
}

/// The totals of each group, which are reused for a while.
#[derive(Default)]
struct CachedTotals {
    groups: BTreeMap<GroupId, GroupTotals>,
    /// Monotonic time at which they are counted again.
    expires: Duration,
}

type SharedTotals = parking_lot::Mutex<CachedTotals>;

/// Describes this server's replicas of store groups.
fn replicas(node: &Node, totals: &SharedTotals, clock: &SharedClock) -> Vec<ReplicaStatus> {
    let stores = node.stores().borrow().clone().split_off(&GroupId::TENANTS);

    let mut totals = totals.lock();
    let began = clock.mono();
    if began >= totals.expires {
        let mut groups = BTreeMap::new();
        for (id, store) in &stores {
            let spaces = store.machine().tenants();
            let tenants = spaces.len() as u64;
            let bytes = spaces.iter().map(|(_, space)| space.live_bytes).sum();
            groups.insert(*id, GroupTotals { tenants, bytes });
        }

        // Counting visits every key space, so it gets about 1 % of the time.
        let expires = began + SAMPLE_LIFETIME.min(clock.mono().saturating_sub(began) * 100);
        *totals = CachedTotals { groups, expires };
    }

    let described = stores.into_iter().map(|(id, store)| {
        let ClusterMembership { members, voters, .. } = node.group_membership(id).unwrap_or_default();
        let names = |votes: bool| {
            let matching = members.iter().filter(|(id, _)| voters.contains(id) == votes);
            Vec::from_iter(matching.map(|(_, info)| info.member.name.clone()))
        };

        let GroupTotals { tenants, bytes } = totals.groups.get(&id).copied().unwrap_or_default();
        ReplicaStatus {
            group: id.0,
            name: node.group_name(id),
            voters: names(true),
            learners: names(false),
            tenants,
            bytes,
            last_write: store.machine().last_write().unwrap_or_else(|error| {
                tracing::warn!(%id, %error, "cannot read the state of a store group");
                None
            }),
        }
    });
    described.collect()
}

/// Includes this server's agents, round-trip times, health and the digests of its settings in its status responses.
pub(crate) fn report_extra(
    node: &Node,
    hub: Arc<dyn AgentHub>,
    settings: SettingDigests,
    health: watch::Receiver<Health>,
    clock: SharedClock,
    keyring: impl Fn() -> KeyReport + Send + Sync + 'static,
) {
    let keyring = Arc::new(keyring);
    let pinged_keyring = Arc::clone(&keyring);
    let settings_digest = ping::settings_digest(&settings);
    node.set_ping_extra(move || {
        let extra = PingExtra {
            settings_digest: settings_digest.clone(),
            keyring_generation: pinged_keyring().generation,
        };
        serde_json::to_vec(&extra).unwrap_or_default()
    });

    let round_trips = node.round_trips();
    let own = node.clone();
    let totals = SharedTotals::default();

    node.set_status_extra(move || {
        let agents = connected_agents(hub.as_ref())
            .into_iter()
            .take(MAX_REPORTED_AGENTS)
            .collect();
        let in_micros = |(id, time): (NodeId, Duration)| (id, u64::try_from(time.as_micros()).unwrap_or(u64::MAX));

        let disk = health.borrow().disk;
        let extra = StatusExtra {
            replicas: replicas(&own, &totals, &clock),
            free_bytes: disk.map(|disk| disk.free_bytes.saturating_sub(crate::files::LOW_FREE_SPACE)),
            agents,
            settings: settings.clone(),
            clock_millis: clock.wall().as_millis(),
            health: health.borrow().clone(),
            keyring: keyring(),
            round_trips: round_trips.current().into_iter().map(in_micros).collect(),
        };
        serde_json::to_vec(&extra).unwrap_or_default()
    });
}

/// Returns the shared settings in which `member` differs from most of the servers that responded.
fn differing_settings(member: &MemberStatus, live: &[MemberStatus]) -> Vec<String> {
    // A server that is starting reports none.
    let reported = |member: &MemberStatus| {
        let extra = serde_json::from_slice::<StatusExtra>(&member.extra).ok()?;
        Some(extra.settings).filter(|settings| !settings.is_empty())
    };
    let all: Vec<SettingDigests> = live.iter().filter_map(reported).collect();
    reported(member).map(|own| differing(&own, &all)).unwrap_or_default()
}

/// Returns the shared settings in which this server differs from the others. `digest` is that of its own.
async fn own_differing_settings(node: &Node, digest: &str) -> Vec<String> {
    if ping::all_have_settings(&node.ping_members().await, digest) {
        return Vec::new();
    }

    let live = node.cluster_status().await;
    let own = live.iter().find(|member| member.id == node.id());
    own.map(|own| differing_settings(own, &live)).unwrap_or_default()
}

/// Logs and exports the shared settings in which this server differs from the others, until the future is dropped.
pub(crate) async fn watch_settings(node: Node, own: SettingDigests, registry: Registry, clock: SharedClock) {
    let digest = ping::settings_digest(&own);
    let help = "Number of shared settings in which this server differs from most of the others";
    let gauge = metrics::register(&registry, metrics::gauge("hanse_server_differing_settings", help));
    let mut previous = Vec::new();
    for check in 0_u64.. {
        clock.sleep(SETTINGS_CHECK_INTERVAL).await;
        let settings = own_differing_settings(&node, &digest).await;
        gauge.set(i64::try_from(settings.len()).unwrap_or(i64::MAX));
        if !settings.is_empty() && (settings != previous || check.is_multiple_of(CHECKS_PER_LOG)) {
            tracing::error!(
                settings = settings.join(", "),
                "these settings differ from those of other servers, and clients can choose the weakest server; make \
                 them the same in every server.toml and restart the servers that changed"
            );
        }
        previous = settings;
    }
}

/// Returns the clusters whose agents are connected to this server.
pub(crate) fn connected_agents(hub: &dyn AgentHub) -> BTreeSet<String> {
    hub.sessions().into_iter().map(|session| session.cluster).collect()
}

/// Returns the agents that another server reported. The list is empty if it did not respond or its data cannot be
/// decoded.
pub(crate) fn reported_agents(member: &MemberStatus) -> Vec<String> {
    if member.extra.is_empty() {
        return Vec::new();
    }
    match serde_json::from_slice::<StatusExtra>(&member.extra) {
        Ok(extra) => extra.agents,
        Err(error) => {
            tracing::warn!(server = member.name, %error, "cannot decode a server's reported status");
            Vec::new()
        }
    }
}

/// Returns the round-trip times that `member` reported to the current members.
fn reported_round_trips(member: &MemberStatus, live: &[MemberStatus]) -> Vec<RoundTrip> {
    let extra = serde_json::from_slice::<StatusExtra>(&member.extra).unwrap_or_default();
    let to_peer = |peer: &MemberStatus| {
        extra.round_trips.get(&peer.id).map(|microseconds| RoundTrip {
            server: peer.name.clone(),
            microseconds: *microseconds,
        })
    };
    live.iter().filter_map(to_peer).collect()
}

/// Fills in the status of a Server object.
fn with_live_status(
    mut server: Server,
    live: &[MemberStatus],
    membership: &ClusterMembership,
    mirrored: &[u32],
) -> Server {
    let member = live.iter().find(|member| member.id == server.spec.id);
    let extra = member.and_then(|member| serde_json::from_slice::<StatusExtra>(&member.extra).ok());
    let extra = extra.unwrap_or_default();
    server.status = member.map_or_else(ServerStatus::default, |member| ServerStatus {
        online: member.online,
        role: objects::reported_role(membership, member.id, &member.groups, mirrored),
        address: member.address.clone(),
        version: member.version.clone(),
        groups: member.groups.clone(),
        agents: reported_agents(member),
        differing_settings: differing_settings(member, live),
        round_trips: reported_round_trips(member, live),
        replicas: extra.replicas,
        free_bytes: extra.free_bytes,
    });
    server
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_without_a_status_response_is_offline() {
        let mut server = Server::default();
        server.spec.id = 2;
        server.status.online = true;
        let live = [MemberStatus {
            id: 1,
            online: true,
            ..MemberStatus::default()
        }];
        assert!(
            !with_live_status(server.clone(), &live, &ClusterMembership::default(), &[])
                .status
                .online
        );
        let live = [MemberStatus {
            id: 2,
            online: true,
            version: "x".into(),
            extra: br#"{"agents": ["eu"], "newer": 1}"#.to_vec(),
            ..MemberStatus::default()
        }];
        let joined = with_live_status(server, &live, &ClusterMembership::default(), &[]);
        assert!(joined.status.online && joined.status.version == "x" && joined.status.agents == ["eu"]);
    }

    #[test]
    fn round_trips_name_only_current_members() {
        let member = |id: NodeId, name: &str| MemberStatus {
            id,
            name: name.into(),
            extra: br#"{"round_trips": {"2": 81000, "9": 5}}"#.to_vec(),
            ..MemberStatus::default()
        };
        let live = [member(1, "eu-1"), member(2, "us-1"), member(3, "ap-1")];
        let expected = RoundTrip {
            server: "us-1".into(),
            microseconds: 81_000,
        };
        assert_eq!(reported_round_trips(&live[0], &live), [expected]);
    }

    #[tokio::test]
    async fn sample_is_shared_until_it_expires_even_if_its_first_waiter_stops() {
        let shared = SharedSample::default();
        let of_size = |size: usize| std::future::ready(vec![Server::default(); size]).boxed();
        let (sender, receiver) = tokio::sync::oneshot::channel::<Vec<Server>>();
        let slow = async move { receiver.await.unwrap() };
        let mut stalled = shared.get(Duration::ZERO, slow.boxed()).boxed();
        assert!((&mut stalled).now_or_never().is_none());
        sender.send(vec![Server::default()]).unwrap();
        assert_eq!(shared.get(SAMPLE_LIFETIME / 2, of_size(2)).await.len(), 1);
        assert_eq!(shared.get(SAMPLE_LIFETIME, of_size(3)).await.len(), 3);
    }
}
