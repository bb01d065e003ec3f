//! Per-namespace quotas for built-in kinds. The store is shared by all projects, in memory and on every server's disk.
//!
//! Usage is counted in the local replica. It contains every acknowledged write, because the request has just read its
//! project linearizably. Far from a limit, that is sufficient. Near a limit, the transaction also requires that nothing
//! was created since the count, like Kubernetes' quota admission, and the request that loses counts again.

use super::BuiltinKind;
use hanse_api::status::Status;
use hanse_apiserver::backend::Backend;
use hanse_apiserver::errors::registry_error;
use hanse_apiserver::kind::Kind;
use hanse_apiserver::object::{meta_str, name};
use hanse_state::objects::Op;
use serde_json::Value;

/// Maximum number of objects per kind and namespace.
const MAX_OBJECTS: i64 = 1000;
/// Maximum stored bytes per kind and namespace.
const MAX_BYTES: usize = 32 * 1024 * 1024;
/// Remaining capacity at which a limit counts as near. One user has at most this many requests in flight per server.
const NEAR_LIMIT_OBJECTS: i64 = 250;
const NEAR_LIMIT_BYTES: usize = MAX_BYTES / 2;
/// Objects up to this size are only counted. The maximum number of them takes half of the byte quota.
const SMALL_OBJECT_BYTES: usize = 16 * 1024;
/// Page size when measuring. Each object may be about a megabyte.
const PAGE_SIZE: i64 = 8;

fn quota_exceeded(kind: &BuiltinKind, object: &Value, detail: &str) -> Box<Status> {
    let names = kind.names();
    let reason = format!("exceeded quota: {detail}");
    Box::new(Status::forbidden(names.group, names.plural, name(object), &reason))
}

/// Usage of one kind in one namespace.
#[derive(Debug, PartialEq, Eq)]
struct Usage {
    objects: i64,
    /// Total size of all objects except the one being written, or 0 if sizes were not measured.
    bytes: usize,
    /// Revision at which the usage was counted.
    revision: i64,
}

impl Usage {
    /// Counts the objects, and also sums their sizes if `measure_bytes` is true.
    async fn count(
        backend: &Backend,
        kind: &BuiltinKind,
        object: &Value,
        measure_bytes: bool,
    ) -> Result<Self, Box<Status>> {
        let namespace = meta_str(object, "namespace");
        let mut pages = backend
            .objects
            .pager(kind.stored_as(), Some(namespace))
            .local()
            .page_size(PAGE_SIZE);
        let mut usage = Self {
            objects: 0,
            bytes: 0,
            revision: 0,
        };
        while let Some(list) = pages.next().await.map_err(|error| registry_error(&error))? {
            if usage.revision == 0 {
                let in_page = i64::try_from(list.items.len()).unwrap_or(i64::MAX);
                usage.objects = in_page.saturating_add(list.remaining);
                usage.revision = list.revision;
            }
            if !measure_bytes {
                break;
            }
            let others = list.items.iter().filter(|stored| stored.name != name(object));
            usage.bytes += others.map(|stored| stored.value.len()).sum::<usize>();
            if usage.bytes > MAX_BYTES {
                break;
            }
        }
        Ok(usage)
    }

    fn check_bytes(&self, kind: &BuiltinKind, object: &Value, size: usize) -> Result<(), Box<Status>> {
        if self.bytes + size <= MAX_BYTES {
            return Ok(());
        }
        let (plural, max) = (kind.names().plural, MAX_BYTES >> 20);
        let detail = format!("the {plural} of a namespace take at most {max} MiB");
        Err(quota_exceeded(kind, object, &detail))
    }

    /// Returns the preconditions that keep concurrent writes within the limits.
    fn guards(&self, kind: &BuiltinKind, namespace: &str, size: usize) -> Vec<Op> {
        let stored_as = kind.stored_as();
        if self.bytes > 0 && self.bytes + size > NEAR_LIMIT_BYTES {
            vec![Op::none_modified_since(stored_as, namespace, self.revision)]
        } else if self.objects >= MAX_OBJECTS - NEAR_LIMIT_OBJECTS {
            vec![Op::none_created_since(stored_as, namespace, self.revision)]
        } else {
            Vec::new()
        }
    }
}

/// Rejects a new object that exceeds a quota. Otherwise returns the preconditions for its transaction.
pub(super) async fn admit_new(backend: &Backend, kind: &BuiltinKind, object: &Value) -> Result<Vec<Op>, Box<Status>> {
    let size = object.to_string().len();
    let usage = Usage::count(backend, kind, object, size > SMALL_OBJECT_BYTES).await?;
    if usage.objects >= MAX_OBJECTS {
        let detail = format!("a namespace has at most {MAX_OBJECTS} {}", kind.names().plural);
        return Err(quota_exceeded(kind, object, &detail));
    }
    usage.check_bytes(kind, object, size)?;
    Ok(usage.guards(kind, meta_str(object, "namespace"), size))
}

/// Rejects an update that grows an object beyond the quota. Concurrent updates may together exceed it.
pub(super) async fn admit_growth(
    backend: &Backend,
    kind: &BuiltinKind,
    old: &Value,
    new: &Value,
) -> Result<(), Box<Status>> {
    let size = new.to_string().len();
    if size <= SMALL_OBJECT_BYTES || size <= old.to_string().len() {
        return Ok(());
    }
    let usage = Usage::count(backend, kind, new, true).await?;
    usage.check_bytes(kind, new, size)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::builtin::config_map::CONFIG_MAPS;

    #[test]
    fn preconditions_are_added_only_near_a_limit() {
        let guards = |objects: i64, bytes: usize, size: usize| {
            let usage = Usage {
                objects,
                bytes,
                revision: 7,
            };
            let guards = usage.guards(&CONFIG_MAPS, "p-x", size);
            guards.first().map(|op| match op {
                Op::RequireNone { changed, after: 7, .. } => *changed,
                other => panic!("{other:?}"),
            })
        };
        assert_eq!(guards(10, 0, 100), None);
        assert_eq!(guards(999, 0, 100), Some(false));
        assert_eq!(guards(10, 1 << 20, 1 << 20), None);
        assert_eq!(guards(10, 31 << 20, 1 << 20), Some(true));
    }
}
