//! Limits the connections that have not authenticated yet. Any pod of the cluster can open one.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

/// Maximum number of handshakes of one address. A starting kube-apiserver opens about 130 connections.
const MAX_PER_ADDRESS: usize = 160;
/// Number of handshakes from which each address gets only [`MIN_PER_ADDRESS`], so that a few pods cannot use them all.
const BUSY: usize = 512;
/// Number of handshakes that an address can have while the Service is busy.
const MIN_PER_ADDRESS: usize = 4;
/// Maximum number of handshakes.
const MAX_TOTAL: usize = 2048;

/// The number of handshakes in progress, by client address.
#[derive(Clone, Debug, Default)]
pub(super) struct Handshakes(Arc<Mutex<BTreeMap<IpAddr, usize>>>);

/// Counts as one handshake until it is dropped.
#[derive(Debug)]
pub(super) struct HandshakePermit {
    handshakes: Handshakes,
    address: IpAddr,
}

impl Handshakes {
    /// Returns a permit for a handshake with `address`, or `None` at a limit.
    pub(super) fn try_start(&self, address: IpAddr) -> Option<HandshakePermit> {
        let mut counts = self.0.lock();
        let limit = match counts.values().sum::<usize>() {
            0..BUSY => MAX_PER_ADDRESS,
            BUSY..MAX_TOTAL => MIN_PER_ADDRESS,
            _ => return None,
        };

        let count = counts.entry(address).or_default();
        if *count >= limit {
            return None;
        }
        *count += 1;
        Some(HandshakePermit {
            handshakes: self.clone(),
            address,
        })
    }
}

impl Drop for HandshakePermit {
    fn drop(&mut self) {
        let mut counts = self.handshakes.0.lock();
        if let Some(count @ 2..) = counts.remove(&self.address) {
            counts.insert(self.address, count - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;

    #[test]
    fn greedy_clients_are_bounded_and_do_not_starve_others() {
        let handshakes = Handshakes::default();
        let take_all = |client: u32| -> Vec<_> {
            std::iter::from_fn(|| handshakes.try_start(Ipv4Addr::from(client).into())).collect()
        };
        assert_eq!(take_all(0).len(), MAX_PER_ADDRESS);
        let mut held: Vec<_> = (0..100).flat_map(take_all).collect();
        assert_eq!(take_all(100).len(), MIN_PER_ADDRESS);
        held.extend((100..1000).flat_map(take_all));
        assert_eq!(held.len(), MAX_TOTAL);
        drop(held);
        assert!(handshakes.0.lock().is_empty());
    }
}
