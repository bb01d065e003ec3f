//! The `namespacerestore` subresource of a tenant cluster: restores one namespace through the API server, while the
//! tenant cluster runs (docs/design/backups.md#restoring-a-namespace).
//!
//! **Guarantees.** All files are verified before the first write. The caller learns only of objects that it may list,
//! and every write has its identity. Nothing is deleted, and nothing is stored apart from audit events.
//!
//! - `object`: the two encodings of stored objects.
//! - `plan`, `manifest`: decide what is written. They do no I/O.
//! - `apply`: carries that out; `cluster`: its requests to the API server.

mod apply;
mod cluster;
mod manifest;
mod object;
mod plan;
#[cfg(test)]
mod tests;

use crate::middleware::Authenticated;
use crate::partition;
use crate::state::GatewayState;
use apply::Restore;
use cluster::{Action, Cluster, Resource};
use futures::FutureExt as _;
use hanse_api::Timestamp;
use hanse_api::access::Target;
use hanse_api::kinds::{KindName, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::name::{check_label, project_of_namespace};
use hanse_api::services::namespace_restore::{
    KIND, NamespaceRestore, NamespaceRestoreRequest, Outcome, SUBRESOURCE, TIMEOUT,
};
use hanse_api::services::{Snapshot, history_rules, snapshot_rules};
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_apiserver::body::{self, Body, Response};
use hanse_apiserver::errors::{method_not_allowed, unknown_path};
use hanse_apiserver::options::WriteOptions;
use hanse_apiserver::query::Query;
use hanse_apiserver::request_info::{self, RequestInfo};
use hanse_apiserver::{negotiation, response};
use hanse_audit::context::AuditContext;
use hanse_base::clock::timeout;
use hanse_base::simulation::run_blocking;
use http::{HeaderMap, Method, Request, StatusCode};
use object::{Format, Object};
use plan::Plan;
use serde_json::json;
use std::sync::{Arc, Weak};

const TENANTS: &KindName = &VIRTUAL_CLUSTER_INSTANCES;
/// Maximum size of a request in bytes.
const MAX_BODY_BYTES: usize = 16 << 10;

const VOLUMES_WARNING: &str = "The contents of volumes are not restored.";
const HIDDEN_WARNING: &str = "The namespace had objects that you may not list. They are neither shown nor restored. \
                              An administrator of the tenant cluster can restore them.";
const UNREADABLE_WARNING: &str = "The namespace had objects that Hanse cannot decode, for example because the tenant \
                                  cluster encrypts them with a key of its own. Only a restore of the whole tenant \
                                  cluster brings them back.";

/// Returns the parsed request, if `path` below the management API is that of the subresource.
pub(crate) fn target(method: &Method, path: &str) -> Option<RequestInfo> {
    if !path.ends_with(SUBRESOURCE) {
        return None;
    }
    let info = request_info::parse(path, method, &Query::default()).ok()?;
    let resource_path = [&info.group, &info.version, &info.resource, &info.subresource].map(String::as_str);
    let is_match = resource_path == [TENANTS.group, TENANTS.version, TENANTS.plural, SUBRESOURCE];
    (is_match && !info.has_subpath).then_some(info)
}

/// Handles a request for which [`target`] has returned `info`.
pub(crate) async fn serve(
    state: Arc<GatewayState>,
    caller: Authenticated,
    info: RequestInfo,
    request: Request<Body>,
) -> ApiResult<Response> {
    let Authenticated {
        audit,
        principal,
        account,
        in_flight,
        ..
    } = caller;
    let project = project_of_namespace(&info.namespace).ok_or_else(unknown_path)?;

    let tenant = Target::Resource {
        group: TENANTS.group,
        resource: TENANTS.plural,
        subresource: None,
        namespace: Some(info.namespace.as_str()),
        name: Some(info.name.as_str()),
    };
    state
        .context
        .authorizer
        .authorize(&principal, &["get"], &tenant)
        .await?;
    if info.verb != "create" {
        return Err(method_not_allowed());
    }

    let (head, body) = request.into_parts();
    let query = Query::parse(head.uri.query().unwrap_or_default())?;
    let dry_run = WriteOptions::read(&query, "create", false)?.dry_run;
    let sent = state.with_timeout(read_request(&info, &head.headers, body)).await?;
    partition::check_writable(&state).await?;
    state.limiter.check_unread_responses(&account)?;

    // From here on it is a long request, whose own requests need the permits for short ones.
    let _stream = state.acquire_stream_permit(&account)?;
    drop(in_flight);

    let call = Call {
        state: &state,
        audit: &audit,
        info: &info,
        cluster: Cluster::new(&state, project, &info.name, &head.headers, audit.source),
        sent,
        dry_run,
    };
    let source = state.with_timeout(call.admit().boxed()).await?;

    let restores = &state.shares.namespace_restores;
    let _share = restores.acquire(&account.holder, 1, &account.eviction)?;
    let restored = call.restore_audited(&source).boxed().await?;

    let mut document = json!(restored);
    document["apiVersion"] = json!(TENANTS.api_version());
    document["kind"] = json!(KIND);
    let response = response::json(StatusCode::CREATED, &document);
    let buffered = http_body::Body::size_hint(response.body()).lower();
    Ok(state.limiter.track_response(&account, response, buffered))
}

async fn read_request(info: &RequestInfo, headers: &HeaderMap, body: Body) -> ApiResult<NamespaceRestoreRequest> {
    let bytes = body::read(headers, body, MAX_BODY_BYTES).await?;
    let mut document = negotiation::decode(headers, &bytes)?;
    if let Some(fields) = document.as_object_mut() {
        fields.remove("apiVersion");
        fields.remove("kind");
    }

    let sent = serde_json::from_value::<NamespaceRestoreRequest>(document);
    let sent = sent.map_err(|error| invalid(info, "body", &error.to_string()))?;
    check_label(&sent.namespace).map_err(|error| invalid(info, "namespace", &error.to_string()))?;
    Ok(sent)
}

fn invalid(info: &RequestInfo, field: &str, problem: &str) -> Box<Status> {
    let cause = Cause::invalid(field, format!("Invalid value: {problem}"));
    Box::new(Status::invalid(&info.group, KIND, &info.name, vec![cause]))
}

fn failure(reason: Reason, message: impl Into<String>) -> Box<Status> {
    Box::new(Status::new(reason, message))
}

/// One authorized request.
struct Call<'a> {
    state: &'a GatewayState,
    audit: &'a AuditContext,
    info: &'a RequestInfo,
    cluster: Cluster,
    sent: NamespaceRestoreRequest,
    dry_run: bool,
}

impl Call<'_> {
    /// Checks that the namespace can be restored now. Returns the snapshot to read.
    async fn admit(&self) -> ApiResult<Snapshot> {
        let tenant = self.tenant().await?;
        if let Some(problem) = snapshot_rules::blocker(&tenant) {
            let name = &self.info.name;
            let message = format!("no namespace of tenant cluster {name:?} can be restored: {problem}");
            return Err(failure(Reason::Conflict, message));
        }

        // A caller who cannot even see the namespace learns nothing about its past, and causes no read of a file.
        self.current_namespace().boxed().await?;

        self.choose_snapshot(&tenant).boxed().await
    }

    async fn tenant(&self) -> ApiResult<Box<VirtualClusterInstance>> {
        let tenants = self.state.deps.objects.api::<VirtualClusterInstance>();
        let stored = tenants.within(&self.info.namespace).get(&self.info.name).await?;
        Ok(Box::new(stored.object))
    }

    /// Returns the namespace as it is now, or `None` if it does not exist. Fails if it is being deleted.
    async fn current_namespace(&self) -> ApiResult<Option<Object>> {
        let name = &self.sent.namespace;
        let path = Resource::core("namespaces").path("", name);
        let current = self.cluster.get(path, Format::Json).await?;

        if current.as_ref().is_some_and(|current| current.metadata.is_deleting) {
            let message = format!(
                "namespace {name} is still being deleted; repeat the restore when it is gone, and see what it waits \
                 for with `kubectl describe namespace {name}`"
            );
            return Err(failure(Reason::Conflict, message));
        }
        Ok(current)
    }

    async fn choose_snapshot(&self, tenant: &VirtualClusterInstance) -> ApiResult<Snapshot> {
        let deps = &self.state.deps;
        let api = deps.objects.api::<Snapshot>().within(&self.info.namespace);
        let is_own = |snapshot: &Snapshot| snapshot.spec.tenant_uid == tenant.metadata.uid;
        let stored = api.select(is_own).await?;
        let mut snapshots = stored.iter().map(|stored| &stored.object);

        let tenant_name = &self.info.name;
        let missing = |what: &str| {
            let message =
                format!("tenant cluster {tenant_name:?} has no {what}; see `hanse snapshot list {tenant_name}`");
            failure(Reason::NotFound, message)
        };

        let chosen = match (self.sent.snapshot.as_str(), self.at()) {
            (named, Some(at)) => {
                let snapshots = Vec::from_iter(snapshots);
                let chosen = history_rules::choose_for_request(tenant, &snapshots, named, at, deps.clock.wall());
                chosen.map_err(|error| invalid(self.info, "at", &error.to_string()))?
            }
            ("", None) => {
                let candidates = snapshots.filter(|snapshot| {
                    snapshot_rules::is_restorable(snapshot) && snapshot.status.trigger.is_default_choice()
                });
                let latest = candidates.max_by_key(|snapshot| snapshot.status.sequence);
                latest.ok_or_else(|| missing("completed manual or scheduled snapshot"))?
            }
            (name, None) => {
                let named = snapshots.find(|snapshot| snapshot.name() == name && snapshot_rules::has_file(snapshot));
                named.ok_or_else(|| missing(&format!("completed snapshot {name:?}")))?
            }
        };
        Ok(chosen.clone())
    }

    /// Restores the namespace within the time limit, between two audit events. A preview has them too, because it
    /// shows what the namespace had.
    async fn restore_audited(&self, snapshot: &Snapshot) -> ApiResult<NamespaceRestore> {
        let state = self.state;
        let clock = &state.deps.clock;
        let mut details = vec![
            ("hanse.dev/namespace", self.sent.namespace.clone()),
            ("hanse.dev/snapshot", snapshot.name().to_owned()),
            ("hanse.dev/overwrite", self.sent.overwrite.to_string()),
        ];
        details.extend(self.at().map(|at| ("hanse.dev/at", at.to_string())));
        let started = self.audit.detailed_event(&details, None, clock.wall());
        state.recorder.record(started).await?;

        let restoring = timeout(clock.as_ref(), TIMEOUT, self.restore(snapshot).boxed());
        let result = tokio::select! {
            biased;
            result = restoring => result.unwrap_or_else(|_| {
                let minutes = TIMEOUT.as_secs() / 60;
                let message = format!("the restore did not complete within {minutes} min; repeat it to continue");
                Err(failure(Reason::Timeout, message))
            }),
            () = state.drain() => {
                Err(failure(Reason::ServiceUnavailable, "the server is stopping; repeat the restore to continue"))
            }
        };

        let code = match &result {
            Ok(restored) => {
                details.push(("hanse.dev/objects", summary(restored)));
                StatusCode::CREATED.as_u16()
            }
            Err(status) => status.code,
        };
        let ended = self.audit.detailed_event(&details, Some(code), clock.wall());
        state.recorder.record_or_log(ended).await;
        result
    }

    fn at(&self) -> Option<Timestamp> {
        self.sent.at.map(Timestamp::floor_to_second)
    }

    async fn restore(&self, snapshot: &Snapshot) -> ApiResult<NamespaceRestore> {
        let mut plan = self.read_plan(snapshot).boxed().await?;

        // The files may have taken minutes, so the namespace is read again.
        let current = self.current_namespace().boxed().await?;
        let is_new_namespace = current.is_none_or(|current| current.metadata.uid != plan.namespace.metadata.uid);
        if is_new_namespace {
            self.require_cluster_wide_access().boxed().await?;
        }
        let hiding = apply::hide_forbidden(&self.cluster, &mut plan, is_new_namespace);
        let has_hidden = hiding.boxed().await?;

        // Permissions in a new tenant cluster with the same name say nothing about this snapshot.
        if self.tenant().boxed().await?.metadata.uid != snapshot.spec.tenant_uid {
            return Err(failure(Reason::Conflict, "the tenant cluster was deleted meanwhile"));
        }

        let mut warnings = vec![VOLUMES_WARNING.to_owned()];
        if has_hidden {
            warnings.push(HIDDEN_WARNING.to_owned());
        }
        if plan.has_unreadable {
            warnings.push(UNREADABLE_WARNING.to_owned());
        }

        let restore = Restore {
            cluster: &self.cluster,
            dry_run: self.dry_run,
            overwrite: self.sent.overwrite,
            is_new_namespace,
        };
        let objects = restore.run(plan).boxed().await?;
        Ok(NamespaceRestore {
            namespace: self.sent.namespace.clone(),
            snapshot: snapshot.name().to_owned(),
            at: self.at(),
            dry_run: self.dry_run,
            warnings,
            objects,
        })
    }

    async fn read_plan(&self, snapshot: &Snapshot) -> ApiResult<Plan> {
        let reader = self.state.snapshot_reader.get().and_then(Weak::upgrade);
        let reader = reader.ok_or_else(|| failure(Reason::ServiceUnavailable, "the server is not ready; try again"))?;
        let name = &self.sent.namespace;
        let keys = reader.read_namespace(snapshot, self.at(), name).await?;

        let namespace = name.clone();
        let plan = run_blocking(move || Plan::new(&namespace, keys)).await;
        let plan = plan.map_err(|error| {
            tracing::error!(%error, "cannot plan the restore of a namespace");
            failure(Reason::InternalError, "cannot plan the restore; see the server log")
        })?;

        let when = match self.at() {
            Some(at) => format!("at {at}"),
            None => format!("in snapshot {}", snapshot.name()),
        };
        let problem = match plan {
            Some(plan) if !plan.namespace.metadata.is_deleting => return Ok(plan),
            Some(_) => "was already being deleted",
            None => "did not exist",
        };
        let message = format!("namespace {name} {problem} {when}; choose a time or a snapshot that has it");
        Err(failure(Reason::NotFound, message))
    }

    /// Fails if the caller may read the namespace only because of a role inside it.
    async fn require_cluster_wide_access(&self) -> ApiResult<()> {
        let name = &self.sent.namespace;
        let action = Action {
            verb: "get",
            api_version: "v1",
            resource: "namespaces",
            namespace: "",
            name,
        };
        if self.cluster.allows(action).await? {
            return Ok(());
        }

        let message = format!(
            "namespace {name} has been deleted since, and your roles in the new one do not apply to it; choose a later \
             time, or ask an administrator of the tenant cluster"
        );
        Err(failure(Reason::Forbidden, message))
    }
}

/// Returns the numbers of objects by outcome, for the audit log.
fn summary(restored: &NamespaceRestore) -> String {
    let outcomes = [Outcome::Create, Outcome::Overwrite, Outcome::Failed];
    let counts = outcomes.map(|outcome| format!("{outcome}={}", restored.count(outcome)));
    counts.join(",")
}
