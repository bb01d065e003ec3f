//! GPU reservations.

use super::phase_cell;
use crate::admission::{AuthzContext, TypedKind, find};
use crate::columns::{Column, cell, column};
use async_trait::async_trait;
use hanse_api::access::{Principal, Project};
use hanse_api::kinds::{GPU_RESERVATIONS, KindName, PROJECTS};
use hanse_api::nodes::validation::validate_reservation;
use hanse_api::nodes::{GpuReservation, NodeClaim, NodeProvider};
use hanse_api::ownership::OwnerReference;
use hanse_api::status::{ApiResult, Cause};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::errors;
use hanse_apiserver::kind::{KindInfo, Listing};
use hanse_autoscaler::{Assignment, Inventory, Supply, Usage, assign};
use hanse_ledger::{Scope, guard};
use hanse_state::objects::{Op, Stored};
use serde_json::json;

const KIND: &KindName = &GPU_RESERVATIONS;

pub(in crate::kinds) struct GpuReservations;

#[async_trait]
impl TypedKind for GpuReservations {
    type Object = GpuReservation;

    const INFO: KindInfo = KindInfo {
        description: "GPUs of one model that are held for a project during a time window, as whole machines that the \
            project may claim. It must fit beside the other reservations and into the project's quotas, can only \
            shrink afterwards, and is deleted with its project.",
        example: || {
            json!({
                "metadata": { "name": "launch" },
                "spec": {
                    "project": "default", "model": "h100", "gpus": 8,
                    "start": "2040-03-01T00:00:00Z", "end": "2040-03-08T00:00:00Z",
                },
            })
        },
        listing: Listing::Copied,
        ..KindInfo::of::<Self::Object>(KIND)
    };
    const COLUMNS: &[Column<Self::Object>] = &[
        column("Project", "Project that the GPUs are held for", |held| {
            cell(&held.spec.project)
        }),
        column("Model", "GPU model", |held| cell(&held.spec.model)),
        column("GPUs", "GPUs in use and reserved", |held| {
            format!("{}/{}", held.status.used, held.spec.gpus)
        }),
        column("Phase", "Whether the window has started or ended", |held| {
            phase_cell(&held.status.phase)
        }),
        column("Start", "Start of the window", |held| cell(held.spec.start)),
        column("End", "End of the window", |held| cell(held.spec.end)),
    ];
    const KEPT_FIELDS: &[&str] = &["start"];

    fn prepare(old: Option<&GpuReservation>, new: &mut GpuReservation, _caller: &Principal) {
        if old.is_none() {
            new.spec.start = new.spec.start.or(new.metadata.creation_timestamp);
        }
    }

    fn validate(old: Option<&GpuReservation>, new: &GpuReservation) -> Vec<Cause> {
        validate_reservation(old, new)
    }

    /// Makes the project the owner, so that the reservation does not pass to a later project of the same name, and
    /// gives a new reservation its machines.
    async fn mutate(authz: AuthzContext<'_>, old: Option<&GpuReservation>, new: &mut GpuReservation) -> ApiResult<()> {
        let project = find(authz.backend.objects.api::<Project>(), &new.spec.project).await?;
        if let Some(project) = project.filter(|_| new.metadata.owner_references.is_empty()) {
            new.metadata.owner_references.push(OwnerReference {
                api_version: PROJECTS.api_version(),
                kind: PROJECTS.kind.to_owned(),
                name: project.key.name,
                uid: project.object.metadata.uid,
                ..OwnerReference::default()
            });
        }

        if old.is_none() {
            let others = authz.backend.objects.api::<GpuReservation>().select(|_| true).await?;
            new.status.machines = assign_new(authz.backend, new, &others).await?.machines;
        }
        Ok(())
    }

    async fn admit_create(backend: &Backend, new: &GpuReservation) -> ApiResult<Vec<Op>> {
        let Some(project) = find(backend.objects.api::<Project>(), &new.spec.project).await? else {
            let problem = format!("project {:?} does not exist", new.spec.project);
            return Err(errors::invalid_field(KIND, new.name(), "spec.project", &problem));
        };

        let revision = backend.objects.revision().await?;
        let others = backend.objects.api::<GpuReservation>().select(|_| true).await?;
        let mut assignment = assign_new(backend, new, &others).await?;
        if let Some(problem) = assignment.problem {
            return Err(errors::invalid_field(KIND, new.name(), "spec.gpus", &problem.0));
        }

        // `mutate` ran before that revision. If its choice is out of date, a precondition that cannot hold makes
        // the server repeat the whole creation.
        if assignment.machines != new.status.machines {
            return Ok(vec![Op::Require {
                key: project.key,
                revision: 0,
            }]);
        }

        let mut ops = vec![project.require()];
        ops.extend(guard([&Scope::catalog()], revision));
        for mut other in others {
            if let Some(machines) = assignment.moved.remove(&other.key.name) {
                other.status.machines = machines;
                ops.push(other.update()?);
            }
        }
        Ok(ops)
    }
}

/// Returns the machines for a reservation that is not stored yet.
async fn assign_new(
    backend: &Backend,
    new: &GpuReservation,
    others: &[Stored<GpuReservation>],
) -> ApiResult<Assignment> {
    let providers = backend.objects.api::<NodeProvider>().select(|_| true).await?;

    let reservations = Vec::from_iter(others.iter().map(|other| &other.object));
    let has_reservation = |project: &Project| {
        let mut all = reservations.iter().copied().chain([new]);
        all.any(|reservation| reservation.spec.project == project.name())
    };
    let projects = backend.objects.api::<Project>().select(has_reservation).await?;

    // The claims are added up as they are read, because their projects control their size.
    let mut usage = Usage::default();
    let count = |claim: &NodeClaim| {
        usage.add(claim);
        false
    };
    backend.objects.api::<NodeClaim>().select(count).await?;

    let mut unassigned = new.clone();
    unassigned.status.machines.clear();
    let inventory = Inventory {
        now: backend.clock.wall(),
        supply: &Supply::new(providers.iter().map(|provider| &provider.object)),
        projects: &Vec::from_iter(projects.iter().map(|project| &project.object)),
        usage: &usage,
        reservations: &reservations,
    };
    Ok(assign(&unassigned, &inventory))
}
