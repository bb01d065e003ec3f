//! Concurrency limits for clients that have not authenticated yet.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

/// A pool of slots that client addresses share.
///
/// An address gets a slot only while it holds fewer than are free. So many agents behind one NAT can use half of the
/// pool, but no single address can exhaust it.
#[derive(Debug)]
pub(super) struct Slots {
    capacity: usize,
    usage: Arc<Mutex<Usage>>,
}

#[derive(Debug, Default)]
struct Usage {
    total: usize,
    by_network: HashMap<IpAddr, usize>,
}

/// A slot, which is released when it is dropped.
#[derive(Debug)]
pub(super) struct Slot {
    network: IpAddr,
    usage: Arc<Mutex<Usage>>,
}

impl Slots {
    pub(super) fn new(capacity: usize) -> Self {
        Self {
            capacity,
            usage: Arc::default(),
        }
    }

    pub(super) fn in_use(&self) -> usize {
        self.usage.lock().total
    }

    /// Takes a slot for `client`, unless it has its share already.
    pub(super) fn try_acquire(&self, client: IpAddr) -> Option<Slot> {
        let network = match client.to_canonical() {
            // One IPv6 host usually controls a whole /64.
            IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() & !u128::from(u64::MAX)).into(),
            ip @ IpAddr::V4(_) => ip,
        };
        let mut usage = self.usage.lock();
        let held = usage.by_network.get(&network).copied().unwrap_or(0);
        if held >= self.capacity - usage.total {
            return None;
        }
        usage.total += 1;
        usage.by_network.insert(network, held + 1);
        Some(Slot {
            network,
            usage: Arc::clone(&self.usage),
        })
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut usage = self.usage.lock();
        usage.total -= 1;
        if let Entry::Occupied(mut held) = usage.by_network.entry(self.network) {
            *held.get_mut() -= 1;
            if *held.get() == 0 {
                held.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_address_gets_at_most_half_of_the_free_slots() {
        let slots = Slots::new(8);
        let mut held = Vec::new();
        for (client, expected) in [
            ("192.0.2.1", 4),
            ("::ffff:192.0.2.1", 0),
            ("2001:db8::1", 2),
            ("2001:db8::2", 0),
            ("2001:db8:0:1::1", 1),
            ("192.0.2.2", 1),
            ("192.0.2.3", 0),
        ] {
            let taken = Vec::from_iter((0..9).map_while(|_| slots.try_acquire(client.parse().unwrap())));
            assert_eq!(taken.len(), expected, "{client}");
            held.extend(taken);
        }
        assert_eq!(slots.in_use(), held.len());
        drop(held);
        assert_eq!(slots.in_use(), 0);
        assert!(slots.usage.lock().by_network.is_empty());
    }
}
