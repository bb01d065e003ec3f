//! Limits on what one agent's calls may hold on this server. An agent may have thousands of calls open, and the server
//! buffers each message until it is complete.

use bytes::Bytes;
use hanse_etcd::MAX_RECV_MESSAGE_SIZE;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Maximum total size in bytes of the request messages of one agent's open calls.
const MAX_REQUEST_BYTES_PER_AGENT: usize = 512 << 20;
/// Maximum number of secret streams per tenant. An agent needs one, and a few more while it reconnects.
const MAX_SECRET_STREAMS_PER_TENANT: usize = 4;
/// Maximum number of concurrent calls about the nodes or the quota of one tenant, per path. An agent needs one, and
/// a few more while it reconnects. Each of its replicas watches the nodes.
const MAX_CALLS_PER_TENANT: usize = 12;
/// Maximum number of concurrent calls of one agent for the objects of its tenants.
const MAX_OBJECT_CALLS_PER_AGENT: usize = 16;
/// Size of the header of a gRPC message: a compression flag and the length.
const GRPC_HEADER_BYTES: usize = 5;

/// One semaphore per name. Those that are not in use are removed when another is added.
#[derive(Debug, Default)]
struct Semaphores(Mutex<HashMap<String, Arc<Semaphore>>>);

impl Semaphores {
    fn get(&self, name: &str, permits: usize) -> Arc<Semaphore> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(semaphore) = all.get(name) {
            return Arc::clone(semaphore);
        }
        all.retain(|_, semaphore| Arc::strong_count(semaphore) > 1);
        let semaphore = Arc::new(Semaphore::new(permits));
        all.insert(name.to_owned(), Arc::clone(&semaphore));
        semaphore
    }
}

/// The budgets of all agents.
#[derive(Debug, Default)]
pub(crate) struct AgentBudgets {
    request_bytes: Semaphores,
    secret_streams: Semaphores,
    object_calls: Semaphores,
    tenant_calls: Semaphores,
}

impl AgentBudgets {
    /// Returns the charge for a new store call of `cluster`. Keep it for as long as the call lasts.
    pub(crate) fn store_call(&self, cluster: &str) -> Arc<CallCharge> {
        Arc::new(CallCharge {
            budget: self.request_bytes.get(cluster, MAX_REQUEST_BYTES_PER_AGENT),
            state: Mutex::default(),
        })
    }

    /// Reserves a call for the objects of a tenant of `cluster`. Returns `None` if its agent has too many.
    pub(crate) fn object_call(&self, cluster: &str) -> Option<OwnedSemaphorePermit> {
        let calls = self.object_calls.get(cluster, MAX_OBJECT_CALLS_PER_AGENT);
        calls.try_acquire_owned().ok()
    }

    /// Reserves a call to `path` about the nodes or the quota of `tenant`. Returns `None` if it has too many.
    pub(crate) fn tenant_call(&self, tenant: &str, path: &str) -> Option<OwnedSemaphorePermit> {
        let calls = self.tenant_calls.get(&format!("{tenant}{path}"), MAX_CALLS_PER_TENANT);
        calls.try_acquire_owned().ok()
    }

    /// Reserves a secret stream for `tenant`. Returns `None` if it has too many.
    pub(crate) fn secret_stream(&self, tenant: &str) -> Option<OwnedSemaphorePermit> {
        let streams = self.secret_streams.get(tenant, MAX_SECRET_STREAMS_PER_TENANT);
        streams.try_acquire_owned().ok()
    }
}

/// Charges a call for its largest request message, whose buffer the decoder keeps.
#[derive(Debug)]
pub(crate) struct CallCharge {
    budget: Arc<Semaphore>,
    state: Mutex<ChargeState>,
}

#[derive(Debug, Default)]
struct ChargeState {
    /// The part of the next message's header that has arrived.
    header: Vec<u8>,
    /// Number of bytes of the current message that are still to come.
    remaining: usize,
    reserved: Option<OwnedSemaphorePermit>,
}

impl CallCharge {
    /// Accounts for the next bytes of the request body. Returns false if they announce a message that does not fit.
    pub(crate) fn admit(&self, data: &Bytes) -> bool {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let mut rest = data.as_ref();
        loop {
            let skipped = state.remaining.min(rest.len());
            state.remaining -= skipped;
            rest = &rest[skipped..];
            let (header, body) = rest.split_at(rest.len().min(GRPC_HEADER_BYTES - state.header.len()));
            state.header.extend_from_slice(header);
            rest = body;
            let [_, a, b, c, d] = state.header[..] else {
                return true;
            };
            state.header.clear();
            state.remaining = u32::from_be_bytes([a, b, c, d]) as usize;
            if !self.reserve(&mut state) {
                return false;
            }
        }
    }

    fn reserve(&self, state: &mut ChargeState) -> bool {
        // The decoder rejects a larger message without buffering it.
        let needed = state.remaining.min(MAX_RECV_MESSAGE_SIZE);
        let held = state.reserved.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
        let more = u32::try_from(needed.saturating_sub(held)).unwrap_or(u32::MAX);
        let Ok(mut permit) = Arc::clone(&self.budget).try_acquire_many_owned(more) else {
            return false;
        };

        if let Some(held) = state.reserved.take() {
            permit.merge(held);
        }
        state.reserved = Some(permit);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(length: u32) -> Vec<u8> {
        [&[0][..], &length.to_be_bytes()].concat()
    }

    #[test]
    fn unfinished_messages_use_up_only_their_own_agents_budget() {
        let budgets = AgentBudgets::default();
        // A small message comes first, and the header of the large one is split.
        let body = [header(2), vec![7, 7], header(2 << 20)].concat();
        let open = |cluster| {
            let call = budgets.store_call(cluster);
            let admitted = body.chunks(3).all(|part| call.admit(&Bytes::copy_from_slice(part)));
            admitted.then_some(call)
        };
        let mut calls: Vec<_> = (0..1000).map_while(|_| open("hostile")).collect();
        assert_eq!(calls.len(), 256);
        assert!(open("other").is_some());
        assert!(open("hostile").is_none());
        calls.pop();
        assert!(open("hostile").is_some());
    }

    #[test]
    fn stream_is_charged_for_its_largest_message_only() {
        let call = AgentBudgets::default().store_call("eu");
        let message = Bytes::from([header(1 << 20), vec![0; 1 << 20]].concat());
        assert!((0..1000).all(|_| call.admit(&message)));
    }

    #[test]
    fn secret_streams_are_limited_per_tenant() {
        let budgets = AgentBudgets::default();
        let streams: Vec<_> = (0..100).map_while(|_| budgets.secret_stream("a")).collect();
        assert_eq!(streams.len(), MAX_SECRET_STREAMS_PER_TENANT);
        assert!(budgets.secret_stream("b").is_some());
    }
}
