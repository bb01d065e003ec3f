//! Drills. Admission rejects a drill that would put the quorum at risk, and the servers run the ones that it admits.

use crate::admission::{AuthzContext, KindHooks};
use crate::context::Context;
use async_trait::async_trait;
use hanse_api::access::Principal;
use hanse_api::kinds::{DRILL_LOCKS, DRILLS, KindName, REGIONS};
use hanse_api::quorum::check_region_loss;
use hanse_api::resources::{Drill, DrillSpec, DrillStatus, Region, drill};
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_apiserver::backend::{Backend, new_meta, stored_json};
use hanse_apiserver::hooks::DeletePlan;
use hanse_apiserver::kind::schema::KindSchemas;
use hanse_apiserver::kind::{Column, Kind, cell, check, column, typed, wide_column};
use hanse_apiserver::object;
use hanse_auth::authz::is_admin;
use hanse_state::objects::{ObjectKey, Op};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

/// Name of the only object of [`DRILL_LOCKS`].
const LOCK_NAME: &str = "latest";

pub(super) struct Drills;

impl Kind for Drills {
    fn names(&self) -> &'static KindName {
        &DRILLS
    }

    fn singular(&self) -> &'static str {
        "drill"
    }

    fn description(&self) -> &'static str {
        "A rehearsal of the loss of a region, and its results. Creating one isolates the region. It is rejected if \
         another drill is running or the other regions have no quorum. Only administrators can create one, and its \
         spec and status cannot be edited. The latest 50 are kept."
    }

    fn example(&self) -> Value {
        json!({ "metadata": { "name": "lose-north" }, "spec": { "region": "north", "durationSeconds": 60 } })
    }

    fn schemas(&self) -> KindSchemas {
        KindSchemas::of::<DrillSpec, DrillStatus>()
    }

    fn is_served_as_stored(&self, _extended: bool) -> bool {
        true
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            column("Region", "Region that is isolated"),
            column("Seconds", "Duration of the isolation"),
            column("Phase", "Pending, Running, Restoring, Succeeded or Failed"),
            wide_column("Observer", "Server that takes the measurements"),
            wide_column("Message", "Explanation of the phase"),
        ];
        COLUMNS
    }

    fn cells(&self, object: &Value) -> Vec<Value> {
        vec![
            cell(object, "/spec/region"),
            cell(object, "/spec/durationSeconds"),
            object
                .pointer("/status/phase")
                .cloned()
                .unwrap_or_else(|| "Pending".into()),
            cell(object, "/status/observer"),
            cell(object, "/status/message"),
        ]
    }

    fn validate(&self, object: &Value) -> Vec<Cause> {
        check(object, drill::validate)
    }

    fn validate_update(&self, old: &Value, new: &Value) -> Vec<Cause> {
        let Ok(old) = typed::<Drill>(old) else {
            return self.validate(new);
        };
        check(new, |new: &Drill| {
            // The servers isolate a region according to the status, so writing it would bypass admission.
            let changes = [("spec", old.spec != new.spec), ("status", old.status != new.status)];
            let forbidden = |(field, _): (&str, bool)| {
                Cause::forbidden(field, "Forbidden: field is immutable; create another drill")
            };
            changes
                .into_iter()
                .filter(|(_, changed)| *changed)
                .map(forbidden)
                .collect()
        })
    }
}

#[async_trait]
impl KindHooks for Drills {
    /// Changes nothing. The quorum is checked here because no other hook has the live status of the servers.
    async fn mutate(
        &self,
        context: &Context,
        principal: &Principal,
        old: Option<&Value>,
        new: &mut Value,
    ) -> ApiResult<()> {
        if old.is_some() {
            return Ok(());
        }
        if !is_admin(principal) {
            let reason = "only administrators can start a drill";
            return Err(Box::new(Status::forbidden(
                DRILLS.group,
                DRILLS.plural,
                object::name(new),
                reason,
            )));
        }
        match typed::<Drill>(new) {
            Ok(new) if drill::validate(&new).iter().all(|cause| cause.field == "metadata.name") => {
                admit_region_loss(context, &new).await
            }
            // Validation runs next, and reports the errors.
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Every creation rewrites one lock object, so that only one of two concurrent drills commits.
    async fn admit_create(&self, backend: &Backend, _object: &Value) -> ApiResult<Vec<Op>> {
        let key = ObjectKey::new(&DRILL_LOCKS, "", LOCK_NAME);
        // The lock is read first. A drill that the list below misses has therefore changed it.
        let lock = backend.objects.get(&key).await?;
        ensure_all_finished(backend).await?;
        let value = stored_json(&json!({
            "apiVersion": DRILL_LOCKS.api_version(), "kind": DRILL_LOCKS.kind, "metadata": new_meta(backend, LOCK_NAME),
        }))?;
        Ok(vec![match lock {
            Some(lock) => Op::Update {
                key,
                value,
                expected: lock.revision,
            },
            None => Op::Create { key, value },
        }])
    }

    async fn admit_delete(
        &self,
        _backend: &Backend,
        _authz_context: Option<AuthzContext<'_>>,
        object: &Value,
    ) -> ApiResult<DeletePlan> {
        match typed::<Drill>(object) {
            Ok(drill) if is_running(&drill) => Err(unfinished(&drill)),
            Ok(_) | Err(_) => Ok(DeletePlan::default()),
        }
    }
}

/// Fails unless the region of `new` exists, no other drill is running, and the other regions have a quorum.
async fn admit_region_loss(context: &Context, new: &Drill) -> ApiResult<()> {
    let (name, region) = (&new.metadata.name, &new.spec.region);
    let regions: Vec<Region> = list(&context.backend, &REGIONS).await?;
    if !regions.iter().any(|known| known.metadata.name == *region) {
        let known: Vec<&str> = regions.iter().map(|known| known.metadata.name.as_str()).collect();
        let cause = Cause::not_found(
            "spec.region",
            format!(
                "Not found: {region:?}: no such region; choose one of: {}",
                known.join(", ")
            ),
        );
        return Err(Box::new(Status::invalid(DRILLS.group, DRILLS.kind, name, vec![cause])));
    }
    ensure_all_finished(&context.backend).await?;
    let drained = regions.into_iter().filter(|known| known.spec.drain);
    let drained: Vec<String> = drained.map(|known| known.metadata.name).collect();
    check_region_loss(region, &context.cluster_status.servers().await, &drained).map_err(|reason| {
        let message = format!("the drill would put the quorum at risk: {reason}");
        Box::new(Status::new(Reason::Conflict, message))
    })
}

async fn ensure_all_finished(backend: &Backend) -> ApiResult<()> {
    let drills: Vec<Drill> = list(backend, &DRILLS).await?;
    let running = drills.iter().find(|drill| is_running(drill));
    running.map_or(Ok(()), |drill| Err(unfinished(drill)))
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

/// Returns the objects of `kind` that can be decoded, with linearizable consistency.
async fn list<T: DeserializeOwned>(backend: &Backend, kind: &KindName) -> ApiResult<Vec<T>> {
    let (mut pages, mut all) = (backend.objects.pager(kind, None), Vec::new());
    while let Some(page) = pages.next().await? {
        all.extend(
            page.items
                .iter()
                .filter_map(|stored| serde_json::from_slice::<T>(&stored.value).ok()),
        );
    }
    Ok(all)
}
