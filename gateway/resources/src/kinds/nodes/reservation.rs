//! GPU reservations.

use super::{advance_ledger, declared_types, phase_cell};
use crate::admission::{AuthzContext, TypedKind, find};
use crate::columns::{Column, cell, column};
use async_trait::async_trait;
use hanse_api::access::{Principal, Project};
use hanse_api::kinds::{GPU_RESERVATIONS, KindName, PROJECTS};
use hanse_api::nodes::GpuReservation;
use hanse_api::nodes::validation::validate_reservation;
use hanse_api::ownership::OwnerReference;
use hanse_api::status::{ApiResult, Cause};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::errors;
use hanse_apiserver::kind::{KindInfo, Listing};
use hanse_autoscaler::check_reservation;
use hanse_state::objects::Op;
use serde_json::json;

const KIND: &KindName = &GPU_RESERVATIONS;

pub(in crate::kinds) struct GpuReservations;

#[async_trait]
impl TypedKind for GpuReservations {
    type Object = GpuReservation;

    const INFO: KindInfo = KindInfo {
        description: "GPUs of one model that are held for a project during a time window. It must fit beside the \
            other reservations, can only shrink afterwards, and is deleted with its project.",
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

    /// Makes the project the owner, so that the reservation does not pass to a later project of the same name.
    async fn mutate(authz: AuthzContext<'_>, _old: Option<&GpuReservation>, new: &mut GpuReservation) -> ApiResult<()> {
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
        Ok(())
    }

    async fn admit_create(backend: &Backend, new: &GpuReservation) -> ApiResult<Vec<Op>> {
        let Some(project) = find(backend.objects.api::<Project>(), &new.spec.project).await? else {
            let problem = format!("project {:?} does not exist", new.spec.project);
            return Err(errors::invalid_field(KIND, new.name(), "spec.project", &problem));
        };
        let guard = advance_ledger(backend).await?;
        let others = backend.objects.api::<GpuReservation>().select(|_| true).await?;
        let types = declared_types(backend).await?;
        let others = Vec::from_iter(others.iter().map(|other| &other.object));
        check_reservation(new, &others, &Vec::from_iter(&types), backend.clock.wall())
            .map_err(|problem| errors::invalid_field(KIND, new.name(), "spec.gpus", &problem.0))?;
        Ok(vec![project.require(), guard])
    }
}
