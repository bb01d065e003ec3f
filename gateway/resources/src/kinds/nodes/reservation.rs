//! GPU reservations.

use super::{advance_ledger, check_update, declared_types, find, invalid, list, phase_cell};
use crate::admission::{KindHooks, TypedChange};
use crate::context::Context;
use async_trait::async_trait;
use hanse_api::access::Principal;
use hanse_api::kinds::{GPU_RESERVATIONS, KindName, PROJECTS};
use hanse_api::resources::gpu_reservation::{GpuReservationSpec, GpuReservationStatus};
use hanse_api::resources::node_validation::validate_reservation;
use hanse_api::resources::{GpuReservation, Project};
use hanse_api::status::{ApiResult, Cause};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::kind::schema::KindSchemas;
use hanse_apiserver::kind::{Column, Kind, cell, check, column};
use hanse_apiserver::object;
use hanse_autoscaler::check_reservation;
use hanse_state::objects::Op;
use serde_json::{Value, json};

const KIND: &KindName = &GPU_RESERVATIONS;

pub(in crate::kinds) struct GpuReservations;

/// Sets `spec.start` of `object`, unless it has one.
fn default_start(object: &mut Value, start: &Value) {
    if object["spec"]["start"].is_null() && !start.is_null() {
        object::member_mut(object, "spec").insert("start".into(), start.clone());
    }
}

impl Kind for GpuReservations {
    fn names(&self) -> &'static KindName {
        KIND
    }

    fn singular(&self) -> &'static str {
        "gpureservation"
    }

    fn description(&self) -> &'static str {
        "GPUs of one model that are held for a project during a time window. It must fit beside the other \
         reservations, can only shrink afterwards, and is deleted with its project."
    }

    fn example(&self) -> Value {
        json!({
            "metadata": { "name": "launch" },
            "spec": {
                "project": "default", "model": "h100", "gpus": 8,
                "start": "2040-03-01T00:00:00Z", "end": "2040-03-08T00:00:00Z",
            },
        })
    }

    fn has_status(&self) -> bool {
        false
    }

    fn schemas(&self) -> KindSchemas {
        KindSchemas::of::<GpuReservationSpec, GpuReservationStatus>()
    }

    fn is_served_as_stored(&self, _extended: bool) -> bool {
        true
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            column("Project", "Project that the GPUs are held for"),
            column("Model", "GPU model"),
            column("GPUs", "GPUs in use and reserved"),
            column("Phase", "Whether the window has started or ended"),
            column("Start", "Start of the window"),
            column("End", "End of the window"),
        ];
        COLUMNS
    }

    fn cells(&self, object: &Value) -> Vec<Value> {
        let [used, reserved] = [&object["status"]["used"], &object["spec"]["gpus"]].map(|n| n.as_u64().unwrap_or(0));
        vec![
            cell(object, "/spec/project"),
            cell(object, "/spec/model"),
            format!("{used}/{reserved}").into(),
            phase_cell(object),
            cell(object, "/spec/start"),
            cell(object, "/spec/end"),
        ]
    }

    fn prepare(&self, object: &mut Value, _caller: &Principal) {
        let created = object["metadata"]["creationTimestamp"].clone();
        default_start(object, &created);
    }

    fn prepare_update(&self, old: &Value, new: &mut Value) {
        default_start(new, &old["spec"]["start"]);
    }

    fn validate(&self, object: &Value) -> Vec<Cause> {
        check(object, |new| validate_reservation(None, new))
    }

    fn validate_update(&self, old: &Value, new: &Value) -> Vec<Cause> {
        check_update(old, new, validate_reservation)
    }
}

#[async_trait]
impl KindHooks for GpuReservations {
    /// Makes the project the owner, so that the reservation does not pass to a later project of the same name.
    async fn mutate(
        &self,
        context: &Context,
        _principal: &Principal,
        _old: Option<&Value>,
        new: &mut Value,
    ) -> ApiResult<()> {
        let name = new["spec"]["project"].as_str().unwrap_or_default().to_owned();
        if let Some((project, _)) = find::<Project>(&context.backend, &PROJECTS, "", &name).await? {
            let owners = json!([{
                "apiVersion": PROJECTS.api_version(), "kind": PROJECTS.kind, "name": name, "uid": project.metadata.uid,
            }]);
            object::meta_mut(new).entry("ownerReferences").or_insert(owners);
        }
        Ok(())
    }

    async fn admit_create(&self, backend: &Backend, object: &Value) -> ApiResult<Vec<Op>> {
        let new: GpuReservation = TypedChange::decode(None, object)?.new;
        let Some((_, has_project)) = find::<Project>(backend, &PROJECTS, "", &new.spec.project).await? else {
            let problem = format!("project {:?} does not exist", new.spec.project);
            return Err(invalid(KIND, object, "spec.project", &problem));
        };
        let guard = advance_ledger(backend).await?;
        let others: Vec<GpuReservation> = list(backend, KIND, None).await?;
        let types = declared_types(backend).await?;
        check_reservation(
            &new,
            &Vec::from_iter(&others),
            &Vec::from_iter(&types),
            backend.clock.wall(),
        )
        .map_err(|problem| invalid(KIND, object, "spec.gpus", &problem))?;
        Ok(vec![has_project, guard])
    }
}
