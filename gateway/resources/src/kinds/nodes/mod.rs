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

use crate::columns::cell;
use hanse_api::kinds::NODE_LEDGERS;
use hanse_api::nodes::ledger::{LEDGER_NAME, NodeLedgerSpec};
use hanse_api::nodes::{NodeLedger, NodeProvider, NodeType, catalog};
use hanse_api::status::ApiResult;
use hanse_apiserver::backend::{Backend, new_meta};
use hanse_state::objects::Op;

/// Returns the cell with the phase of an object, which is `Pending` until a controller sets it.
fn phase_cell(phase: &str) -> String {
    cell(if phase.is_empty() { "Pending" } else { phase })
}

/// Returns the node types of all providers. The stored NodeTypes lag behind a provider that was just applied.
pub(super) async fn declared_types(backend: &Backend) -> ApiResult<Vec<NodeType>> {
    let providers = backend.objects.api::<NodeProvider>().select(|_| true).await?;
    Ok(providers
        .iter()
        .flat_map(|provider| catalog::node_types(provider))
        .collect())
}

/// Returns the operation that fails the allocations and reservations that were decided before its commit. Call it
/// before reading what the commit relies on.
async fn advance_ledger(backend: &Backend) -> ApiResult<Op> {
    let ledgers = backend.objects.api::<NodeLedger>();
    let Some(mut ledger) = ledgers.get_opt(LEDGER_NAME).await? else {
        let mut ledger = NodeLedger::new(&NODE_LEDGERS, "", LEDGER_NAME, NodeLedgerSpec { sequence: 1 });
        ledger.metadata = new_meta(backend, LEDGER_NAME);
        return Ok(Op::put(ledgers.key(LEDGER_NAME), &ledger, None)?);
    };
    ledger.spec.sequence = ledger.spec.sequence.wrapping_add(1);
    Ok(ledger.update()?)
}
