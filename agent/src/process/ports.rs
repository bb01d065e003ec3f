//! Port allocation for tenant processes. Allocations are persisted, so they survive a restart.

use crate::config::PortRange;
use crate::error::AgentError;
use crate::files;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Persistent port allocator. Allocations are keyed by `<tenant>/<usage>`.
#[derive(Debug)]
pub struct PortAllocator {
    path: PathBuf,
    address: IpAddr,
    range: PortRange,
    allocated: Mutex<BTreeMap<String, u16>>,
}

impl PortAllocator {
    /// Loads the allocations from `path`.
    ///
    /// # Errors
    ///
    /// Returns an error if the file is unreadable or corrupt.
    pub fn open(path: PathBuf, address: IpAddr, range: PortRange) -> Result<Self, AgentError> {
        let allocated = match files::read_optional(&path)? {
            None => BTreeMap::new(),
            Some(bytes) => serde_json::from_slice(&bytes).map_err(|error| AgentError::Corrupt {
                path: path.clone(),
                reason: error.to_string(),
                consequence: "tenants get new ports and restart",
            })?,
        };
        Ok(Self {
            path,
            address,
            range,
            allocated: Mutex::new(allocated),
        })
    }

    /// Returns the address on which ports are allocated.
    pub fn address(&self) -> IpAddr {
        self.address
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, u16>> {
        self.allocated.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the port of `tenant` for `usage`, allocating one on the first call.
    ///
    /// # Errors
    ///
    /// Returns an error if no port is free or the allocation cannot be persisted.
    pub fn get(&self, tenant: &str, usage: &str) -> Result<u16, AgentError> {
        let mut allocated = self.lock();
        let key = format!("{tenant}/{usage}");
        match allocated.get(&key) {
            Some(&port) => Ok(port),
            None => self.assign(&mut allocated, key),
        }
    }

    /// Allocates a different port to `tenant` for `usage`. Use it when another process listens on the current one.
    ///
    /// # Errors
    ///
    /// Returns an error if no port is free or the allocation cannot be persisted.
    pub fn replace(&self, tenant: &str, usage: &str) -> Result<u16, AgentError> {
        self.assign(&mut self.lock(), format!("{tenant}/{usage}"))
    }

    /// Releases all ports of `tenant`.
    ///
    /// # Errors
    ///
    /// Returns an error if the change cannot be persisted.
    pub fn release(&self, tenant: &str) -> Result<(), AgentError> {
        let mut allocated = self.lock();
        let prefix = format!("{tenant}/");
        let before = allocated.len();
        allocated.retain(|key, _| !key.starts_with(&prefix));
        if allocated.len() == before {
            Ok(())
        } else {
            self.save(&allocated)
        }
    }

    /// Returns true if `port` can currently be bound.
    pub fn is_free(&self, port: u16) -> bool {
        TcpListener::bind(SocketAddr::new(self.address, port)).is_ok()
    }

    fn assign(&self, allocated: &mut BTreeMap<String, u16>, key: String) -> Result<u16, AgentError> {
        let taken: BTreeSet<u16> = allocated.values().copied().collect();
        let PortRange { first, last } = self.range;
        let port = (first..=last).find(|port| !taken.contains(port) && self.is_free(*port));
        let port = port.ok_or(AgentError::PortsExhausted { first, last })?;
        allocated.insert(key, port);
        self.save(allocated)?;
        Ok(port)
    }

    fn save(&self, allocated: &BTreeMap<String, u16>) -> Result<(), AgentError> {
        let text = serde_json::to_vec_pretty(allocated).map_err(|error| AgentError::Malformed {
            what: "port allocations",
            reason: error.to_string(),
        })?;
        files::write_atomic(&self.path, &text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;

    #[test]
    fn allocated_ports_are_persistent_unique_and_free() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ports.json");
        let address = IpAddr::V4(Ipv4Addr::LOCALHOST);
        // A range that starts with a port that is already in use.
        let busy = TcpListener::bind((address, 0)).unwrap();
        let first = busy.local_addr().unwrap().port();
        let range = PortRange {
            first,
            last: first.saturating_add(200),
        };
        let open = || PortAllocator::open(path.clone(), address, range).unwrap();
        let allocator = open();
        let a = allocator.get("a", "api").unwrap();
        let b = allocator.get("b", "api").unwrap();
        assert!(a != b && a != first && b != first);
        assert_eq!(
            open().get("a", "api").unwrap(),
            a,
            "the port must be the same after a restart"
        );
        let other = allocator.replace("a", "api").unwrap();
        assert_ne!(other, a);
        assert_eq!(allocator.get("a", "api").unwrap(), other);
        allocator.release("a").unwrap();
        assert_eq!(open().get("b", "api").unwrap(), b);
        assert!(!allocator.is_free(first));
        let exhausted = PortAllocator::open(dir.path().join("x"), address, PortRange { first, last: first }).unwrap();
        assert!(matches!(
            exhausted.get("a", "api"),
            Err(AgentError::PortsExhausted { .. })
        ));
    }
}
