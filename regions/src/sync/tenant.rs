//! The parts of a tenant cluster that each registry writes, and the region's answers to requests.
//!
//! In each function, `own` is the region's version, and `copy` is that of the management group. The API has judged each
//! request from that copy, and a partition can delay it for any time after that. So the region inspects its loss again.
//! For a move, its `failover` controller does that.

use hanse_api::event::Notice;
use hanse_api::fleet::{TenantStore, TenantStoreSpec};
use hanse_api::services::restore::RestorePhase;
use hanse_api::services::snapshot::CONDITION_SCHEDULED_SNAPSHOTS;
use hanse_api::tenants::deleted::AUTO_DELETION_SCHEDULED;
use hanse_api::tenants::loss::{self, ANY_LOSS, Loss, Operation, REQUEST_REJECTED, WORK_IN_PROGRESS};
use hanse_api::tenants::request::TenantRequest;
use hanse_api::tenants::virtual_cluster_instance::POOLS_HELD;
use hanse_api::tenants::{VciStatus, VirtualClusterInstance, home, sleep};
use hanse_api::{Condition, Conditions};
use hanse_base::fault_injection::Bug;
use hanse_base::simulation::is_planted;
use hanse_nodes::Inspector;
use hanse_state::objects::ObjectError;

use super::kinds::Versions;
use crate::tenants::auto_deletion::AUTO_DELETION_BLOCKED;
use crate::tenants::template_conditions::{TEMPLATE_RESOLVED, TEMPLATE_SYNCED};

/// The conditions of the controllers that run only in the management group.
const MANAGEMENT_CONDITIONS: [&str; 5] = [
    TEMPLATE_RESOLVED,
    TEMPLATE_SYNCED,
    AUTO_DELETION_SCHEDULED,
    AUTO_DELETION_BLOCKED,
    CONDITION_SCHEDULED_SNAPSHOTS,
];

/// The region writes the host of a store, and what it has applied. The management group writes its keys and its group.
pub(super) fn store(own: &TenantStore, copy: &TenantStore) -> Versions<TenantStore> {
    let region = own.spec.clone();
    let management = copy.spec.clone();

    // Every field is named, so a new one does not compile until it has a writer.
    let spec = TenantStoreSpec {
        cluster: region.cluster,
        epochs: region.epochs,
        limits: region.limits,
        arrivals: region.arrivals,
        confirmed_keys: region.confirmed_keys,
        renewed_serial: region.renewed_serial,

        tenant: management.tenant,
        issuer: management.issuer,
        sealed_pki: management.sealed_pki,
        keys: management.keys,
        force_deletion: management.force_deletion,
        staging: management.staging,
        group: management.group,
        migration: management.migration,
        delegation: management.delegation,
        undelegated_until: management.undelegated_until,
    };
    Versions::same(TenantStore { spec, ..copy.clone() })
}

/// Returns the status that has each field from its writer.
fn status(region: VciStatus, management: VciStatus) -> VciStatus {
    let is_managements = |condition: &Condition| MANAGEMENT_CONDITIONS.contains(&condition.kind.as_str());
    let mut conditions = region.conditions;
    conditions.retain(|condition| !is_managements(condition));
    conditions.extend(management.conditions.into_iter().filter(is_managements));

    // Every field is named, so a new one does not compile until it has a writer.
    VciStatus {
        conditions,

        phase: region.phase,
        reason: region.reason,
        message: region.message,
        observed_generation: region.observed_generation,
        runtime: region.runtime,
        replicas: region.replicas,
        ready_replicas: region.ready_replicas,
        nodes: region.nodes,
        helm: region.helm,
        kubernetes_version: region.kubernetes_version,
        target_kubernetes_version: region.target_kubernetes_version,
        maintenance: region.maintenance,
        control_plane: region.control_plane,
        service_cidr: region.service_cidr,
        pod_cidr: region.pod_cidr,
        cluster_domain: region.cluster_domain,
        service_account_issuer: region.service_account_issuer,
        direct_url: region.direct_url,
        online: region.online,
        host_requests: region.host_requests,
        held_definition: region.held_definition,
        placement: region.placement,
        store_usage: region.store_usage,
        restore: region.restore,
        issued_credentials: region.issued_credentials,
        encryption: region.encryption,
        credentials: region.credentials,
        key_rotation: region.key_rotation,
        sleep: region.sleep,

        default_simulated_nodes: management.default_simulated_nodes,
        service_uid: management.service_uid,
        registration_hash: management.registration_hash,
        virtual_cluster: management.virtual_cluster,
        space: management.space,
        reserved_quota: management.reserved_quota,
        host_quota: management.host_quota,
        applied_template: management.applied_template,
        failed_render: management.failed_render,
        confirmed_change: management.confirmed_change,
        confirmed_loss: management.confirmed_loss,
        requests: management.requests,
        store: management.store,
        grantors: management.grantors,
        first_owner: management.first_owner,
        requested_key_rotation: management.requested_key_rotation,
        requested_credentials: management.requested_credentials,
        sleep_mode_config: management.sleep_mode_config,
        survival: management.survival,
        snapshots: management.snapshots,
        history: management.history,
        deletion: management.deletion,
    }
}

/// Returns a tenant cluster as it is once the region has it, with no request left to answer.
pub(super) fn received(copy: &VirtualClusterInstance) -> Box<VirtualClusterInstance> {
    let mut tenant = Box::new(copy.clone());
    tenant.status.requests.settle();

    let store = &mut tenant.status.store;
    store.autonomous = store.delegation.is_some_and(|held| held.recalled_at.is_none());
    tenant
}

/// Answers the new requests in `copy`. Returns the next versions of the tenant cluster, and an event per rejection.
///
/// The region's version must be committed first. The status that is copied up then always has all answers, and so it
/// replaces the expected effect of a request only with the actual one.
pub(super) async fn exchange(
    inspector: &Inspector,
    own: &VirtualClusterInstance,
    copy: &VirtualClusterInstance,
) -> Result<(Versions<Box<VirtualClusterInstance>>, Vec<Notice>), ObjectError> {
    let mut next = received(copy);
    next.status = status(own.status.clone(), std::mem::take(&mut next.status));
    sleep::annotations::mirror(&mut next);

    let mut answers = Answers {
        inspector,
        own,
        next,
        rejections: Vec::new(),
    };
    let mut confirmed_pools = None;
    for request in copy.status.requests.unanswered_by(&own.status.requests) {
        match request {
            TenantRequest::ApplyPools { confirmed_loss } => confirmed_pools = Some(confirmed_loss.as_str()),
            request => answers.answer(request).await?,
        }
    }

    if confirmed_pools.is_some() || loss::changes_pools(own, &answers.next) {
        answers.decide_pools(confirmed_pools.unwrap_or_default()).await?;
    }

    let mut region = answers.next;
    let mut management = region.clone();
    order_like(&mut management.status.conditions, &copy.status.conditions);
    order_like(&mut region.status.conditions, &own.status.conditions);
    Ok((Versions { region, management }, answers.rejections))
}

/// Sorts `conditions` as they are `stored`, so that their order alone causes no write.
fn order_like(conditions: &mut [Condition], stored: &[Condition]) {
    conditions.sort_by_key(|condition| {
        let position = stored.iter().position(|other| other.kind == condition.kind);
        position.unwrap_or(stored.len())
    });
}

/// The region's decisions on the requests of one exchange.
struct Answers<'a> {
    inspector: &'a Inspector,
    own: &'a VirtualClusterInstance,
    next: Box<VirtualClusterInstance>,
    rejections: Vec<Notice>,
}

impl Answers<'_> {
    async fn answer(&mut self, request: &TenantRequest) -> Result<(), ObjectError> {
        match request {
            TenantRequest::Sleep { confirmed_loss, .. } if !self.own.status.is_asleep() => {
                if let Some(loss) = self.unconfirmed_loss(Operation::Sleep, confirmed_loss).await? {
                    let message = self.reject("the sleep", &loss);
                    // Its lifetime starts again.
                    self.next.status.conditions.unset(REQUEST_REJECTED);
                    self.show(REQUEST_REJECTED, &message);
                    return Ok(());
                }
            }
            TenantRequest::Restore {
                restore,
                confirmed_loss,
            } => {
                if let Some(loss) = self.unconfirmed_loss(Operation::Restore, confirmed_loss).await? {
                    let mut failed = restore.clone();
                    failed.enter(RestorePhase::Failed, self.inspector.clock.wall());
                    failed.message = self.reject("the restore", &loss);
                    self.next.status.restore = Some(failed);
                    return Ok(());
                }
            }
            _ => {}
        }

        let arrived = request.clone().arrived_at(self.inspector.clock.wall());
        home::carry_out(&mut self.next, &arrived);
        Ok(())
    }

    /// Applies the pools of the new definition, or keeps the current ones. The spec stays as the user has written it.
    async fn decide_pools(&mut self, confirmed: &str) -> Result<(), ObjectError> {
        self.next.status.release_pools();

        if !self.next.status.is_asleep()
            && loss::changes_pools(self.own, &self.next)
            && let Some(lost) = self.unconfirmed_loss(Operation::Update(&self.next), confirmed).await?
        {
            let message = self.reject("the change of the node pools", &lost);
            self.show(POOLS_HELD, &message);
            self.next.status.held_definition = Some(Box::new(loss::definition_of_pools(self.own).clone()));
        }
        Ok(())
    }

    /// Returns what `operation` loses in the region, unless the fingerprint `confirmed` covers that.
    async fn unconfirmed_loss(&self, operation: Operation<'_>, confirmed: &str) -> Result<Option<Loss>, ObjectError> {
        // With a slow inspection, a tenant could make every commit of the answer conflict.
        let accepts_any = confirmed == ANY_LOSS || self.next.metadata.deletion_timestamp.is_some();
        if accepts_any || is_planted(Bug::UncheckedSleep) {
            return Ok(None);
        }

        // The region knows all of its machines.
        let mut inspected = Box::new(self.own.clone());
        inspected.status.store.cut_off_since = None;

        let loss = Box::pin(self.inspector.loss(&inspected, operation)).await?;
        Ok(Some(loss).filter(|loss| !loss.is_covered_by(confirmed)))
    }

    /// Records the event of a rejection, and returns its message.
    fn reject(&mut self, what: &str, loss: &Loss) -> String {
        let message = format!(
            "{what} was not applied, because the tenant cluster's machines or workloads changed before the request \
             reached its region; repeat the request to confirm that it can lose {loss}"
        );
        self.rejections.push(Notice::warning(REQUEST_REJECTED, &message));
        message
    }

    fn show(&mut self, kind: &str, message: &str) {
        let condition = Condition::yes(kind, WORK_IN_PROGRESS, message);
        let generation = self.next.metadata.generation;
        self.next
            .status
            .conditions
            .set(condition, generation, self.inspector.clock.wall());
    }
}
