//! The kinds of node pools (docs/design/0042-node-pools.md). None has a `/status` subresource: quotas and the release
//! of machines depend on their status, so only controllers write it.
//!
//! - `provider`, `profile`, `reservation`: what administrators write.
//! - `claim`, `token`: the claims that members create, for a provider's machine or for their own.
//! - `derived`: what only controllers create.
//! - `views`: logs, a project's node types, and the GPU capacity report.

pub(super) mod claim;
pub(super) mod derived;
pub(super) mod profile;
pub(super) mod provider;
pub(super) mod reservation;
pub(crate) mod token;
pub(crate) mod views;

use hanse_api::json;
use hanse_api::kinds::{KindName, NODE_LEDGERS, NODE_PROVIDERS};
use hanse_api::name::check_subdomain;
use hanse_api::resources::node_ledger::{LEDGER_NAME, NodeLedgerSpec};
use hanse_api::resources::{NodeLedger, NodeProvider, NodeType, node_catalog};
use hanse_api::status::{ApiResult, Cause, Status};
use hanse_apiserver::backend::{Backend, new_meta, stored_json};
use hanse_apiserver::kind::{cell, check, typed};
use hanse_apiserver::object;
use hanse_state::objects::{ObjectKey, Op};
use serde::de::DeserializeOwned;
use serde_json::Value;

/// Validates an update. An undecodable `old` is treated as absent, so that it can be repaired.
fn check_update<T: DeserializeOwned>(
    old: &Value,
    new: &Value,
    validate: fn(Option<&T>, &T) -> Vec<Cause>,
) -> Vec<Cause> {
    check(new, |new| validate(typed(old).ok().as_ref(), new))
}

/// Returns the cell with the phase of an object, which is `Pending` until a controller sets it.
fn phase_cell(object: &Value) -> Value {
    match cell(object, "/status/phase") {
        phase if phase == "" => "Pending".into(),
        phase => phase,
    }
}

/// Returns the 422 error for one field of `object`.
pub(super) fn invalid(kind: &KindName, object: &Value, field: &str, problem: &str) -> Box<Status> {
    let cause = Cause::invalid(field, format!("Invalid value: {problem}"));
    Box::new(Status::invalid(
        kind.group,
        kind.kind,
        object::name(object),
        vec![cause],
    ))
}

/// Reads an object, with the precondition that it is unchanged. `namespace` is empty for a cluster-scoped kind.
pub(super) async fn find<T: DeserializeOwned>(
    backend: &Backend,
    kind: &KindName,
    namespace: &str,
    name: &str,
) -> ApiResult<Option<(T, Op)>> {
    if check_subdomain(name).is_err() {
        return Ok(None);
    }
    let key = ObjectKey::new(kind, namespace, name);
    let Some(stored) = backend.objects.get(&key).await? else {
        return Ok(None);
    };
    let object = json::from_slice(&stored.value).map_err(|error| Backend::decode_error(&stored, &error))?;
    let revision = stored.revision;
    Ok(Some((object, Op::Require { key, revision })))
}

/// Reads all objects of a kind. Like the controllers, it skips those that cannot be decoded.
pub(super) async fn list<T: DeserializeOwned>(
    backend: &Backend,
    kind: &KindName,
    namespace: Option<&str>,
) -> ApiResult<Vec<T>> {
    let mut objects = Vec::new();
    let mut pages = backend.objects.pager(kind, namespace);
    while let Some(page) = pages.next().await? {
        for stored in &page.items {
            match json::from_slice(&stored.value) {
                Ok(object) => objects.push(object),
                Err(error) => tracing::warn!(%error, kind = kind.kind, name = stored.name, "cannot decode object"),
            }
        }
    }
    Ok(objects)
}

/// Returns the node types of all providers. The stored NodeTypes lag behind a provider that was just applied.
pub(super) async fn declared_types(backend: &Backend) -> ApiResult<Vec<NodeType>> {
    let providers: Vec<NodeProvider> = list(backend, &NODE_PROVIDERS, None).await?;
    Ok(providers.iter().flat_map(node_catalog::node_types).collect())
}

/// Returns the operation that orders a commit among all allocations. Call it before reading what the commit relies on.
async fn advance_ledger(backend: &Backend) -> ApiResult<Op> {
    let key = ObjectKey::new(&NODE_LEDGERS, "", LEDGER_NAME);
    let Some(stored) = backend.objects.get(&key).await? else {
        let ledger = NodeLedger {
            api_version: NODE_LEDGERS.api_version(),
            kind: NODE_LEDGERS.kind.to_owned(),
            metadata: new_meta(backend, LEDGER_NAME),
            spec: NodeLedgerSpec { sequence: 1 },
            status: (),
        };
        let value = stored_json(&ledger)?;
        return Ok(Op::Create { key, value });
    };
    let decoded = json::from_slice::<NodeLedger>(&stored.value);
    let mut ledger = decoded.map_err(|error| Backend::decode_error(&stored, &error))?;
    ledger.spec.sequence = ledger.spec.sequence.wrapping_add(1);
    let (value, expected) = (stored_json(&ledger)?, stored.revision);
    Ok(Op::Update { key, value, expected })
}
