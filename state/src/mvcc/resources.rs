//! Finds the Kubernetes resources that take the most space in a key space. It reads only the index.

use crate::error::StoreError;
use crate::key_space::Access;
use crate::keys::prefix_end;
use crate::mvcc::Machine;
use crate::mvcc::index::KeyRange;
use crate::mvcc::shares::OBJECTS;
use bytes::Bytes;
use prost::Message;

/// Maximum number of resources in a result.
const MAX_RESOURCES: usize = 10;
/// Maximum length in bytes of the part of a key that names its resource.
const MAX_NAME_BYTES: usize = 320;
/// Number of keys that are read while the index is locked, which delays the writes of the whole group.
const PAGE_KEYS: usize = 2048;

/// The resources that take the most space in a key space.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct LargestResources {
    /// The resources, largest first.
    #[prost(message, repeated, tag = "1")]
    pub resources: Vec<ResourceUsage>,
}

/// The objects of one resource.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ResourceUsage {
    /// Name of the resource, such as `pods` or `certificates.cert-manager.io`.
    #[prost(string, tag = "1")]
    pub resource: String,
    /// Number of live keys.
    #[prost(uint64, tag = "2")]
    pub keys: u64,
    /// Their size, as the limit of the key space counts it.
    #[prost(uint64, tag = "3")]
    pub bytes: u64,
}

/// Returns the part of a key below [`OBJECTS`] that all objects of its resource share.
fn directory(key: &[u8]) -> &[u8] {
    let path = key.strip_prefix(OBJECTS).unwrap_or(key);
    let mut segments = path.split(|byte| *byte == b'/');
    let first = segments.next().unwrap_or_default();

    // The keys of a custom resource begin with its group, which always has a dot.
    let has_two_segments = first.contains(&b'.') || first == b"services";
    let length = match segments.next() {
        Some(second) if has_two_segments => first.len() + 1 + second.len(),
        _ => first.len(),
    };
    &path[..length.min(MAX_NAME_BYTES)]
}

/// Returns the name by which users know the resource in `directory`.
fn resource_name(directory: &[u8]) -> String {
    let directory = String::from_utf8_lossy(directory);
    let name = match &*directory {
        "controllers" => "replicationcontrollers",
        "ingress" => "ingresses",
        "minions" => "nodes",
        "services/endpoints" => "endpoints",
        "services/specs" => "services",
        other => other,
    };
    match name.split_once('/') {
        Some((group, plural)) => format!("{plural}.{group}"),
        None => name.to_owned(),
    }
}

/// Sums keys that arrive in order. The keys of a resource are adjacent, so only one sum is open at a time.
#[derive(Default)]
struct Tally {
    largest: Vec<ResourceUsage>,
    directory: Vec<u8>,
    open: ResourceUsage,
}

impl Tally {
    fn add(&mut self, key: &[u8], bytes: u64) {
        let directory = directory(key);
        if directory != self.directory {
            self.close();
            self.directory = directory.to_vec();
        }
        self.open.keys += 1;
        self.open.bytes += bytes;
    }

    fn close(&mut self) {
        let mut usage = std::mem::take(&mut self.open);
        let place = self.largest.partition_point(|larger| larger.bytes >= usage.bytes);
        if usage.keys > 0 && place < MAX_RESOURCES {
            usage.resource = resource_name(&self.directory);
            self.largest.insert(place, usage);
            self.largest.truncate(MAX_RESOURCES);
        }
    }

    fn finish(mut self) -> LargestResources {
        self.close();
        LargestResources {
            resources: self.largest,
        }
    }
}

impl Machine {
    /// Returns the largest resources in this member's applied state. It visits every key, so it may block.
    ///
    /// # Errors
    ///
    /// Returns an error if the key space is inaccessible.
    pub fn largest_resources(&self, access: &Access) -> Result<LargestResources, StoreError> {
        let space = self.resolve_space(access)?;
        let generation = space.begin_read()?;

        let end = Bytes::from(prefix_end(OBJECTS));
        let mut tally = Tally::default();
        let mut next = Some(Bytes::from_static(OBJECTS));

        // The limit on the keys of the key space bounds this loop.
        while let Some(start) = next {
            let range = KeyRange::Between(start, end.clone());
            let revision = self.revision();
            let index = space.index.read();
            let mut keys = index.range(&range, revision);
            for (key, version) in keys.by_ref().take(PAGE_KEYS) {
                tally.add(key, version.stored_bytes(key));
            }
            next = keys.next().map(|(key, _)| Bytes::copy_from_slice(key));
        }

        space.validate_read(generation)?;
        Ok(tally.finish())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resources_have_the_names_that_kubectl_uses() {
        for (key, expected) in [
            ("/registry/pods/default/a.b", "pods"),
            ("/registry/minions/one", "nodes"),
            ("/registry/services/specs/default/web", "services"),
            ("/registry/services/endpoints/default/web", "endpoints"),
            ("/registry/ray.io/rayjobs/default/a", "rayjobs.ray.io"),
            ("/registry/health", "health"),
            ("/registry/a.b", "a.b"),
        ] {
            assert_eq!(resource_name(directory(key.as_bytes())), expected);
        }
    }

    #[test]
    fn only_the_largest_resources_are_kept() {
        let mut tally = Tally::default();
        for size in 10..50 {
            for name in ["a", "b"] {
                tally.add(format!("/registry/r{size}/{name}").as_bytes(), size);
            }
        }

        let expected = (40..50).rev().map(|size| ResourceUsage {
            resource: format!("r{size}"),
            keys: 2,
            bytes: 2 * size,
        });
        assert_eq!(tally.finish().resources, Vec::from_iter(expected));
    }
}
