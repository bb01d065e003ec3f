//! Drills. Admission rejects a drill that would put the quorum at risk, and the servers run the ones that it admits.

use crate::admission::{AuthzContext, TypedKind};
use crate::columns::{Column, cell, column, wide_column};
use crate::context::Context;
use async_trait::async_trait;
use hanse_api::fleet::quorum::check_region_loss;
use hanse_api::fleet::{Drill, Region, drill};
use hanse_api::kinds::{DRILL_LOCKS, DRILLS};
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_apiserver::backend::{Backend, new_meta};
use hanse_apiserver::errors;
use hanse_apiserver::hooks::DeletePlan;
use hanse_apiserver::kind::{KindInfo, Listing};
use hanse_state::objects::{ObjectKey, Op};
use serde_json::json;

/// Name of the only object of [`DRILL_LOCKS`].
const LOCK_NAME: &str = "latest";

pub(crate) struct Drills;

#[async_trait]
impl TypedKind for Drills {
    type Object = Drill;

    const INFO: KindInfo = KindInfo {
        description: "A rehearsal of the loss of a region, and its results. Creating one isolates the region. It is \
            rejected if another drill is running or the other regions have no quorum. Only administrators can create \
            one, and its spec and status cannot be edited. The latest 50 are kept.",
        example: || {
            json!({
                "metadata": { "name": "lose-north" },
                "spec": { "region": "north", "durationSeconds": 60 },
            })
        },
        has_status: true,
        listing: Listing::Copied,
        ..KindInfo::of::<Self::Object>(&DRILLS)
    };
    const COLUMNS: &[Column<Self::Object>] = &[
        column("Region", "Region that is isolated", |drill| cell(&drill.spec.region)),
        column("Seconds", "Duration of the isolation", |drill| {
            cell(drill.spec.duration_seconds)
        }),
        column("Phase", "Pending, Running, Restoring, Succeeded or Failed", |drill| {
            cell(drill.status.phase)
        }),
        wide_column("Observer", "Server that takes the measurements", |drill| {
            cell(&drill.status.observer)
        }),
        wide_column("Message", "Explanation of the phase", |drill| {
            cell(&drill.status.message)
        }),
    ];

    fn validate(old: Option<&Drill>, new: &Drill) -> Vec<Cause> {
        let Some(old) = old else {
            return drill::validate(new);
        };
        // The servers isolate a region according to the status, so writing it would bypass admission.
        let changes = [("spec", old.spec != new.spec), ("status", old.status != new.status)];
        let changed = changes.into_iter().filter(|(_, changed)| *changed);
        let message = "Forbidden: field is immutable; create another drill";
        changed.map(|(field, _)| Cause::forbidden(field, message)).collect()
    }

    /// Changes nothing. The caller and the quorum are checked before the name is validated.
    async fn mutate(authz: AuthzContext<'_>, old: Option<&Drill>, new: &mut Drill) -> ApiResult<()> {
        if old.is_some() {
            return Ok(());
        }
        if !authz.is_admin() {
            let reason = "only administrators can start a drill";
            return Err(errors::forbidden(&DRILLS, new.name(), reason));
        }
        // Validation runs next, and reports the errors.
        if drill::validate(new).iter().any(|cause| cause.field != "metadata.name") {
            return Ok(());
        }
        admit_region_loss(authz.context, new).await
    }

    /// Every creation rewrites one lock object, so that only one of two concurrent drills commits.
    async fn admit_create(backend: &Backend, _new: &Drill) -> ApiResult<Vec<Op>> {
        let key = ObjectKey::new(&DRILL_LOCKS, "", LOCK_NAME);
        // The lock is read first. A drill that the list below misses has therefore changed it.
        let lock = backend.objects.get(&key).await?;
        ensure_all_finished(backend).await?;
        let value = json!({
            "apiVersion": DRILL_LOCKS.api_version(), "kind": DRILL_LOCKS.kind, "metadata": new_meta(backend, LOCK_NAME),
        });
        Ok(vec![Op::put(key, &value, lock.map(|lock| lock.revision))?])
    }

    async fn admit_delete(
        _backend: &Backend,
        _authz: Option<AuthzContext<'_>>,
        object: &Drill,
    ) -> ApiResult<DeletePlan> {
        if is_running(object) {
            return Err(unfinished(object));
        }
        Ok(DeletePlan::default())
    }
}

/// Fails unless the region of `new` exists, no other drill is running, and the other regions have a quorum.
async fn admit_region_loss(context: &Context, new: &Drill) -> ApiResult<()> {
    let name = &new.metadata.name;
    let region = &new.spec.region;
    let regions = context.backend.objects.api::<Region>().select(|_| true).await?;
    if !regions.iter().any(|known| known.metadata.name == *region) {
        let known: Vec<&str> = regions.iter().map(|known| known.metadata.name.as_str()).collect();
        let cause = Cause::not_found(
            "spec.region",
            format!(
                "Not found: {region:?}: no such region; choose one of: {}",
                known.join(", ")
            ),
        );
        return Err(errors::invalid(&DRILLS, name, vec![cause]));
    }

    ensure_all_finished(&context.backend).await?;

    let drained = regions.into_iter().filter(|known| known.spec.drain);
    let drained: Vec<String> = drained.map(|known| known.object.metadata.name).collect();
    check_region_loss(region, &context.cluster_status.servers().await, &drained).map_err(|reason| {
        let message = format!("the drill would put the quorum at risk: {reason}");
        Box::new(Status::new(Reason::Conflict, message))
    })
}

async fn ensure_all_finished(backend: &Backend) -> ApiResult<()> {
    let running = backend.objects.api::<Drill>().select(is_running).await?;
    running.first().map_or(Ok(()), |drill| Err(unfinished(drill)))
}

/// Returns true if `drill` may still isolate its region. A stored value that cannot be decoded has no valid spec.
fn is_running(drill: &Drill) -> bool {
    !drill.status.phase.is_finished() && drill::validate(drill).is_empty()
}

fn unfinished(drill: &Drill) -> Box<Status> {
    let message = format!(
        "drill {:?} of region {} is still running: wait until it has succeeded or failed",
        drill.metadata.name, drill.spec.region
    );
    Box::new(Status::new(Reason::Conflict, message))
}
