//! Who holds the server's connections, so that a full server can close one of the holder with the most.

use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, OnceLock};
use tokio_util::sync::CancellationToken;

/// Holder of all connections that have not carried an authenticated request. No account has this name.
const ANONYMOUS: &str = "";

/// The open connections of one listener.
#[derive(Clone, Default)]
pub(crate) struct Connections(Arc<Mutex<Table>>);

#[derive(Default)]
struct Table {
    next_id: u64,
    /// The connections of each holder, oldest first.
    holders: HashMap<String, BTreeMap<u64, CancellationToken>>,
}

impl Table {
    fn insert(&mut self, holder: &str, id: u64, close: CancellationToken) {
        self.holders.entry(holder.to_owned()).or_default().insert(id, close);
    }

    fn remove(&mut self, holder: &str, id: u64) -> Option<CancellationToken> {
        let held = self.holders.get_mut(holder)?;
        let close = held.remove(&id);
        if held.is_empty() {
            self.holders.remove(holder);
        }
        close
    }
}

impl Connections {
    /// Adds an anonymous connection. It is removed when the slot is dropped.
    pub(crate) fn add(&self) -> ConnectionSlot {
        let (close, mut table) = (CancellationToken::new(), self.0.lock());
        let id = table.next_id;
        table.next_id += 1;
        table.insert(ANONYMOUS, id, close.clone());
        let connection = Arc::new(Connection {
            connections: self.clone(),
            id,
            holder: OnceLock::new(),
        });
        ConnectionSlot { connection, close }
    }

    /// Closes the oldest connection of the holder that has the most.
    pub(crate) fn close_one(&self) {
        let mut table = self.0.lock();
        let largest = table.holders.iter().max_by_key(|(_, held)| held.len());
        let oldest = largest.and_then(|(holder, held)| Some((holder.clone(), *held.keys().next()?)));
        if let Some(close) = oldest.and_then(|(holder, id)| table.remove(&holder, id)) {
            close.cancel();
        }
    }
}

/// The connection that a request arrived on. The listener adds it to every request.
pub(crate) struct Connection {
    connections: Connections,
    id: u64,
    holder: OnceLock<String>,
}

impl Connection {
    /// Counts the connection against `account`. Only the first call has an effect.
    pub(crate) fn set_holder(&self, account: &str) {
        if self.holder.get().is_some() {
            return;
        }
        let mut table = self.connections.0.lock();
        if self.holder.set(account.to_owned()).is_ok()
            && let Some(close) = table.remove(ANONYMOUS, self.id)
        {
            table.insert(account, self.id, close);
        }
    }
}

/// The entry of an open connection.
pub(crate) struct ConnectionSlot {
    pub(crate) connection: Arc<Connection>,
    /// Cancelled when the connection must close, so that the server can accept another.
    pub(crate) close: CancellationToken,
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut table = self.connection.connections.0.lock();
        let holder = self.connection.holder.get().map_or(ANONYMOUS, String::as_str);
        table.remove(holder, self.connection.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_connection_of_the_largest_holder_is_closed() {
        let connections = Connections::default();
        let slots: Vec<ConnectionSlot> = (0..4).map(|_| connections.add()).collect();
        slots[0].connection.set_holder("ann");
        slots[2].connection.set_holder("bob");
        slots[3].connection.set_holder("bob");
        connections.close_one();
        let closed: Vec<bool> = slots.iter().map(|slot| slot.close.is_cancelled()).collect();
        assert_eq!(closed, [false, false, true, false]);
        drop(slots);
        assert!(connections.0.lock().holders.is_empty());
    }
}
