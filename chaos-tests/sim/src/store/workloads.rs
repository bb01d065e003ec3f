//! The clients in each server's process. They record what they observe in the world.

use super::migration::{drive, key_spaces};
use crate::world::{HOSTS, TENANT, machine, random_millis, world};
use anyhow::{Context as _, Result, bail, ensure};
use futures::FutureExt as _;
use futures::stream::{FuturesUnordered, TryStreamExt as _};
use hanse_api::fleet::{RegionLease, RegionLeaseSpec};
use hanse_api::kinds::REGION_LEASES;
use hanse_base::clock::SystemClock;
use hanse_base::rng::{SeededRng, SystemRng};
use hanse_base::supervisor::Supervisor;
use hanse_chaos_tests::history::{StoreWrite, WatchEvent};
use hanse_chaos_tests::linearizability::{Generator, OpInput, Operation, execute_on_store};
use hanse_consensus::{ConsensusError, MembershipRejection, Node};
use hanse_controller::lease::{HeldLease, LeaseAction, LeasePreference, LeaseWatcher, LeaseWriter, decide};
use hanse_controller::{Cache, Handlers, KindCache, Manager, Scope, StepError};
use hanse_state::objects::{ObjectError, ObjectKey, Objects, Op};
use hanse_state::{Access, StoreError, WatchItem, WatchRequest};
use std::time::Duration;
use tokio::task::spawn_local;
use tokio::time::sleep;

/// Runs all workloads, until one of them observes an error that no fault explains.
pub(crate) async fn run(host: usize, node: &Node, supervisor: &Supervisor) -> Result<()> {
    let workloads = FuturesUnordered::from_iter((0..3).map(|client| send_requests(host, client, node).boxed_local()));
    workloads.push(watch(host, node).boxed_local());
    workloads.push(compete_for_lease(host, node, supervisor).boxed_local());
    workloads.push(change_membership(node).boxed_local());
    workloads.push(drive(node).boxed_local());
    workloads.push(super::allowances::compete(node).boxed_local());
    workloads.try_collect().await
}

fn now() -> Result<Duration> {
    turmoil::sim_elapsed().context("there is no simulated time")
}

/// Sends one operation at a time. Only client 0 writes, so the others still read on a leader that cannot commit.
/// A client stays with a group until that rejects it, so its routing is as stale as possible.
async fn send_requests(host: usize, client: usize, node: &Node) -> Result<()> {
    let generator = Generator(SeededRng::new(rand::random()));
    let access = Access::tenant(TENANT);
    let mut group = 0;
    let mut previous = None;

    loop {
        sleep(random_millis(if client == 0 { 1..=300 } else { 1..=800 })).await;
        let Ok(store) = key_spaces(node, group) else { continue };

        let number = world(|world| {
            world.last_operation += 1;
            world.last_operation
        });
        let input = match client {
            0 => generator.next_input(previous.as_ref(), || number),
            _ => OpInput::List,
        };
        let mut operation = Operation {
            client,
            member: host,
            input,
            call_time: now()?,
            completion: None,
        };

        // After a crash, the operation remains indeterminate.
        world(|world| world.operations.insert(number, operation.clone()));

        match execute_on_store(store.as_ref(), &access, &operation.input).await {
            Ok(output) => {
                if output.changed {
                    machine(host, |machine| machine.process.wrote_at = operation.call_time);
                }
                operation.completion = Some((now()?, output));
                tracing::info!("{operation}");
                world(|world| world.operations.insert(number, operation.clone()));
            }
            Err(error) if error.outcome_unknown() => tracing::info!(%error, "{operation}"),
            Err(StoreError::NoLeader | StoreError::Overloaded) => {
                world(|world| world.operations.remove(&number));
            }
            Err(StoreError::NotOwner { .. }) => {
                world(|world| world.operations.remove(&number));
                group = 1 - group;
            }
            Err(error) => bail!("{} failed: {error}", operation.input),
        }
        previous = Some(operation);
    }
}

/// Continues the machine's watch of the whole key space, across restarts, snapshots and migrations.
async fn watch(host: usize, node: &Node) -> Result<()> {
    let position = || world(|world| world.history.watches[host].position());
    loop {
        sleep(random_millis(1..=100)).await;
        let Ok(store) = key_spaces(node, rand::random_range(0..2)) else {
            continue;
        };
        let request = WatchRequest {
            key: "/".into(),
            range_end: "0".into(),
            start_revision: position() + 1,
            progress_notify: true,
            ..WatchRequest::default()
        };
        let mut watch = match store.watch(&Access::tenant(TENANT), request).await {
            Err(StoreError::NotOwner { .. }) => continue,
            opened => opened?,
        };

        while let Some(item) = watch.next().await {
            let (revision, name) = match item {
                // The checker compares the names, so it also detects members that apply different changes.
                WatchItem::Events { revision, events } => (revision, Some(format!("{events:?}"))),
                WatchItem::Progress { revision } if revision > position() => (revision, None),
                WatchItem::Progress { .. } | WatchItem::Lagged => continue,
                WatchItem::Compacted { revision } => bail!("the history is lost up to revision {revision}"),
            };
            world(|world| world.history.watches[host].events.push(WatchEvent { revision, name }));
        }
    }
}

/// Requests the pending membership change. Every server does, as if the administrator retried on each.
async fn change_membership(node: &Node) -> Result<()> {
    use MembershipRejection::{IdUsed, NoSuchMember};
    loop {
        sleep(random_millis(1..=3000)).await;
        let Some(change) = world(|world| world.change.clone()) else {
            continue;
        };
        let result = node.change_membership(change.clone()).await;
        tracing::info!(?change, ?result, "requested a membership change");
        if let Ok(()) | Err(ConsensusError::ChangeRejected(IdUsed { .. } | NoSuchMember { .. })) = result {
            world(|world| world.change.take_if(|pending| *pending == change));
        }
    }
}

#[derive(Default)]
struct Leases(KindCache<RegionLease>);

impl Cache for Leases {
    type Change = ();

    fn handlers(&self) -> Handlers<Self> {
        Handlers::<Self>::default().store(REGION_LEASES, |cache| &mut cache.0, drop)
    }
}

/// Acquires and renews the lease of the first machine's region, as a coordinator does.
async fn compete_for_lease(host: usize, node: &Node, supervisor: &Supervisor) -> Result<()> {
    let writer = LeaseWriter {
        objects: Objects::new(node.management()),
        clock: SystemClock::shared(),
        rng: SystemRng::shared(),
        server: HOSTS[host].to_owned(),
    };
    let mut manager = Manager::default();
    let cache = manager.cache(Leases::default());
    manager.start(&writer.objects, &writer.clock, &writer.rng, supervisor);

    let scope = Scope::Region(HOSTS[0].to_owned());
    let rank = u32::try_from(host)?.checked_sub(1);
    let preference = rank.map_or(LeasePreference::Local, LeasePreference::Fallback);

    let mut watcher = LeaseWatcher::new(writer.clock.mono());
    let mut held = None;
    loop {
        machine(host, |machine| machine.process.holds_lease = held.is_some());
        sleep(Duration::from_millis(500)).await;

        let now = writer.clock.mono();
        let mut observed =
            cache.read(|cache| watcher.observe(&cache.0, &scope, |holder| holder == HOSTS[0], held, now));
        if let Some(adopted) = watcher.adopt(&writer.server) {
            tracing::info!(?adopted, "lease");
            held = Some(hold(host, &writer, &scope, adopted)?);
            observed.held = held;
            observed.is_adopted = true;
        }
        let lost = node.lost_members();
        observed.holder_is_lost = observed.lease.as_ref().is_some_and(|(holder, _)| lost.contains(holder));

        let written = match (decide(&observed, now, &writer.server, preference), held) {
            (LeaseAction::Acquire, _) if cache.is_live() => writer.acquire(&scope, &observed).await,
            (LeaseAction::Renew, Some(held)) => writer.renew(&scope, held).await,
            (LeaseAction::StepDown, _) => Err(StepError::Fenced(scope.clone())),
            _ => continue,
        };
        tracing::info!(?written, "lease");

        match written {
            Ok(lease) => held = Some(hold(host, &writer, &scope, lease)?),
            Err(StepError::Fenced(_)) => held = None,
            Err(StepError::Conflict(_)) => {}
            Err(_) if held.is_some() => {}
            Err(_) => watcher.record_unconfirmed_acquisition(),
        }
    }
}

/// Records that `host` holds `lease`, and starts to write under it if it is new.
fn hold(host: usize, writer: &LeaseWriter, scope: &Scope, lease: HeldLease) -> Result<HeldLease> {
    let token = lease.token;
    match world(|world| world.tokens.insert(token, host)) {
        Some(owner) => ensure!(owner == host, "two servers have the fencing token {token}"),
        None => drop(spawn_local(write_until_fenced(writer.clone(), scope.clone(), token))),
    }
    Ok(lease)
}

/// Commits under a lease, like a controller that does not notice when its server steps down.
async fn write_until_fenced(writer: LeaseWriter, scope: Scope, token: i64) {
    loop {
        let name = writer.rng.uuid();
        let holder = writer.server.clone();
        let object = RegionLease::new(&REGION_LEASES, "", &name, RegionLeaseSpec { holder });
        let commit = async {
            let fence = Op::Require {
                key: scope.lease_key(),
                revision: token,
            };
            let put = Op::put(ObjectKey::new(&REGION_LEASES, "", name), &object, None)?;
            writer.objects.commit(vec![fence, put]).await
        };

        match commit.await {
            Ok(revision) => {
                let write = StoreWrite {
                    tenant: scope.to_string(),
                    revision,
                    epoch: token.unsigned_abs(),
                };
                world(|world| world.history.store_writes.push(write));
            }
            Err(ObjectError::PreconditionFailed { .. }) => return,
            Err(error) => tracing::info!(%error, token, "cannot commit under the lease"),
        }

        sleep(random_millis(1..=1500)).await;
    }
}
