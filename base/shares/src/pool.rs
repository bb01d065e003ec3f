//! [`Holdings`] that tasks share.

use crate::holder::Holder;
use crate::holdings::{Admitted, Capacity, EntryId, Holdings};
use crate::meter::Meter;
use hanse_api::status::{Reason, Status};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, OnceLock, Weak};
use tokio_util::sync::CancellationToken;

/// A holder was rejected or evicted, because a resource is full and it has its share.
#[derive(Clone, Debug, thiserror::Error)]
#[error("this server has reached its limit \"{limit}\", and {holder} cannot get a larger share; try again later")]
pub struct OverShare {
    /// Name of the limit.
    pub limit: &'static str,
    /// The holder that has lost.
    pub holder: Holder,
}

impl From<OverShare> for Box<Status> {
    /// Returns a 429 error with `Retry-After`.
    fn from(error: OverShare) -> Self {
        Self::new(Status::new(Reason::TooManyRequests, error.to_string()).retry_after(1))
    }
}

/// The signal that a piece of work has lost one of its shares, and must end. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Eviction {
    cause: Arc<OnceLock<OverShare>>,
    signal: CancellationToken,
}

impl Eviction {
    /// Completes when a share is lost.
    pub async fn wait(&self) -> OverShare {
        self.signal.cancelled().await;
        // The cause is set before the signal, so this does not block.
        self.cause.wait().clone()
    }

    /// Checks that no share is lost.
    ///
    /// # Errors
    ///
    /// Returns the first loss.
    pub fn check(&self) -> Result<(), OverShare> {
        self.cause.get().cloned().map_or(Ok(()), Err)
    }

    /// Runs `work` until it completes or a share is lost.
    ///
    /// # Errors
    ///
    /// Returns the loss, after dropping `work`.
    pub async fn run<T>(&self, work: impl Future<Output = T>) -> Result<T, OverShare> {
        tokio::select! {
            biased;
            output = work => Ok(output),
            cause = self.wait() => Err(cause),
        }
    }

    fn trigger(&self, cause: OverShare) {
        self.cause.get_or_init(|| cause);
        self.signal.cancel();
    }
}

#[derive(Debug)]
struct Shared {
    holdings: Mutex<Holdings<Eviction>>,
    meter: Meter,
}

impl Shared {
    /// Changes the holdings, and keeps the metric of their usage in step.
    fn update<T>(&self, change: impl FnOnce(&mut Holdings<Eviction>) -> T) -> T {
        let mut holdings = self.holdings.lock();
        let before = holdings.used().cast_signed();
        let output = change(&mut holdings);
        self.meter.used.add(holdings.used().cast_signed() - before);
        output
    }
}

/// A resource that holders share fairly. Cheap to clone.
///
/// An evicted share is free at once, so the work that had it must end without waiting for its client.
#[derive(Clone, Debug)]
pub struct Pool(Arc<Shared>);

/// A part of a [`Pool`]. It is returned on drop.
#[derive(Debug)]
pub struct Share {
    pool: Pool,
    id: EntryId,
}

impl Pool {
    /// Creates a pool that is not in use.
    pub fn new(capacity: Capacity, meter: Meter) -> Self {
        let holdings = Mutex::new(Holdings::new(capacity));
        Self(Arc::new(Shared { holdings, meter }))
    }

    /// Returns the amount that is in use.
    pub fn used(&self) -> u64 {
        self.0.holdings.lock().used()
    }

    /// Returns the metrics.
    pub fn meter(&self) -> &Meter {
        &self.0.meter
    }

    /// Takes `amount`, if necessary from larger holders. `eviction` is triggered if a smaller one takes it in turn.
    ///
    /// # Errors
    ///
    /// Returns an error if the pool is full and `holder` has its share.
    pub fn acquire(&self, holder: &Holder, amount: u64, eviction: &Eviction) -> Result<Share, OverShare> {
        let share = self.0.update(|holdings| {
            let admitted = holdings.admit(holder, amount, eviction.clone())?;
            Some(self.complete(admitted))
        });
        share.ok_or_else(|| {
            self.0.meter.rejections.inc();
            self.over_share(holder.clone())
        })
    }

    /// Takes `amount`, if necessary from the oldest shares of the largest holder.
    ///
    /// It is for what a client can hold by doing nothing, before it is known. A prompt client then gets through even if
    /// it has the same address as an attacker.
    pub fn displace(&self, holder: &Holder, amount: u64, eviction: &Eviction) -> Share {
        self.0
            .update(|holdings| self.complete(holdings.displace(holder, amount, eviction.clone())))
    }

    /// Notifies the evicted work. The holdings are still locked, so a dropped share is never evicted later.
    fn complete(&self, admitted: Admitted<Eviction>) -> Share {
        for (holder, eviction) in admitted.evicted {
            self.0.meter.evictions.inc();
            eviction.trigger(self.over_share(holder));
        }
        Share {
            pool: self.clone(),
            id: admitted.id,
        }
    }

    fn over_share(&self, holder: Holder) -> OverShare {
        let limit = self.0.meter.limit;
        OverShare { limit, holder }
    }
}

impl Share {
    /// Charges the share to another holder, for example after a login.
    pub fn reassign(&self, holder: &Holder) {
        self.pool.0.update(|holdings| holdings.reassign(self.id, holder));
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.pool.0.update(|holdings| holdings.release(self.id));
    }
}

/// Pools of the same kind, such as one for each host. A pool exists only while it is in use.
#[derive(Debug)]
pub struct Pools {
    capacity: Capacity,
    meter: Meter,
    pools: Mutex<HashMap<String, Weak<Shared>>>,
}

impl Pools {
    /// Creates pools that each have `capacity`, and report their sum to `meter`.
    pub fn new(capacity: Capacity, meter: Meter) -> Self {
        Self {
            capacity,
            meter,
            pools: Mutex::default(),
        }
    }

    /// Returns the pool called `name`.
    pub fn of(&self, name: &str) -> Pool {
        let mut pools = self.pools.lock();
        if let Some(shared) = pools.get(name).and_then(Weak::upgrade) {
            return Pool(shared);
        }

        pools.retain(|_, pool| pool.strong_count() > 0);
        let pool = Pool::new(self.capacity, self.meter.clone());
        pools.insert(name.to_owned(), Arc::downgrade(&pool.0));
        pool
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn evicted_work_ends_with_an_error_that_names_the_limit() {
        let pools = Pools::new(Capacity::of(2), Meter::new("things"));
        let greedy = Holder::project("greedy");
        let kept = Eviction::default();
        let lost = Eviction::default();
        let shares = [&kept, &lost].map(|eviction| pools.of("eu").acquire(&greedy, 1, eviction).unwrap());
        assert!(pools.of("eu").acquire(&greedy, 1, &kept).is_err());
        assert!(pools.of("us").acquire(&greedy, 1, &kept).is_ok());

        let newcomer = pools.of("eu").acquire(&Holder::project("shop"), 1, &kept).unwrap();
        let status = Box::<Status>::from(lost.run(std::future::pending::<()>()).await.unwrap_err());
        assert_eq!(status.code, 429);
        assert!(status.message.contains(r#"limit "things", and project "greedy""#));
        assert!(kept.check().is_ok());

        drop((shares, newcomer));
        assert_eq!(pools.meter.used.get(), 0);
        assert_eq!([pools.meter.rejections.get(), pools.meter.evictions.get()], [1, 1]);
    }
}
