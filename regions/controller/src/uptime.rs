//! Counts and reads the installation's [uptime](hanse_api::fleet::uptime).

use crate::kind_cache::KindCache;
use hanse_api::fleet::uptime::{UPTIME_INTERVAL, UPTIME_NAME, Uptime, UptimeSpec};
use hanse_api::kinds::UPTIMES;
use hanse_base::clock::{Clock, SharedClock};
use hanse_base::supervisor::error_chain;
use hanse_state::objects::{Conflict as _, ObjectError, Objects, Op};

/// Returns the uptime in this server's copy of the store, in seconds.
///
/// # Errors
///
/// Returns an error if the store cannot be read.
pub async fn read(objects: &Objects) -> Result<u64, ObjectError> {
    let stored = objects.api::<Uptime>().local().get_readable(UPTIME_NAME).await?;
    Ok(stored.map_or(0, |uptime| uptime.spec.seconds))
}

/// Returns the uptime in a cache, in seconds.
pub fn cached(cache: &KindCache<Uptime>) -> u64 {
    let cached = cache.get_by_name(UPTIME_NAME);
    cached.map_or(0, |uptime| uptime.object.spec.seconds)
}

/// Counts the uptime until the future is dropped. Every server does, so no time is lost in an election.
pub async fn count(objects: Objects, clock: SharedClock) {
    loop {
        match add_interval(&objects, clock.as_ref()).await {
            Ok(()) => {}
            // Another server has counted this interval.
            Err(error) if error.is_conflict() => {}
            Err(error) => {
                tracing::warn!(error = error_chain(&error), "cannot count the uptime");
                clock.sleep(UPTIME_INTERVAL).await;
            }
        }
    }
}

/// Waits for one interval, and adds it if the uptime has not changed meanwhile. No time is thus counted twice.
async fn add_interval(objects: &Objects, clock: &dyn Clock) -> Result<(), ObjectError> {
    let uptimes = objects.api::<Uptime>().local();
    let key = uptimes.key(UPTIME_NAME);
    let before = uptimes.get_opt(UPTIME_NAME).await?;
    clock.sleep(UPTIME_INTERVAL).await;

    let seconds = before.as_ref().map_or(0, |uptime| uptime.spec.seconds);
    let spec = UptimeSpec {
        seconds: seconds.saturating_add(UPTIME_INTERVAL.as_secs()),
    };
    let after = Uptime::new(&UPTIMES, "", UPTIME_NAME, spec);
    let write = Op::put(key, &after, before.map(|uptime| uptime.revision))?;
    objects.commit(vec![write]).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_base::clock::testing::{ManualClock, PauseFreeClock};
    use hanse_base::rng::SystemRng;
    use hanse_base::supervisor::Supervisor;
    use hanse_state::engine::{LogWriter, MemoryEngine, WriterOptions};
    use hanse_state::{GroupId, LocalStore, LocalStoreDeps};
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::time::Duration;

    /// A clock whose sleeps end at once, except that the first one waits for `first`.
    struct HeldClock {
        first: ManualClock,
        has_slept: AtomicBool,
    }

    impl Clock for HeldClock {
        fn wall(&self) -> hanse_api::Timestamp {
            self.first.wall()
        }

        fn mono(&self) -> Duration {
            self.first.mono()
        }

        fn sleep(&self, duration: Duration) -> futures::future::BoxFuture<'static, ()> {
            if self.has_slept.swap(true, Ordering::SeqCst) {
                self.first.sleep(Duration::ZERO)
            } else {
                self.first.sleep(duration)
            }
        }
    }

    #[tokio::test]
    async fn interval_that_two_servers_wait_for_counts_once() {
        let deps = LocalStoreDeps {
            writer: LogWriter::start(Arc::new(MemoryEngine::new()), WriterOptions::default()).unwrap(),
            clock: PauseFreeClock::shared(),
            rng: SystemRng::shared(),
            supervisor: Supervisor::default(),
        };
        let objects = Objects::new(LocalStore::open(GroupId::MANAGEMENT, deps).unwrap());
        let clock = HeldClock {
            first: ManualClock::default(),
            has_slept: AtomicBool::new(false),
        };

        let faster_server = async {
            while !clock.has_slept.load(Ordering::SeqCst) {
                tokio::task::yield_now().await;
            }
            add_interval(&objects, &clock).await.unwrap();
            clock.first.advance(UPTIME_INTERVAL);
        };
        let (slower, ()) = tokio::join!(add_interval(&objects, &clock), faster_server);
        assert!(slower.unwrap_err().is_conflict());
        assert_eq!(read(&objects).await.unwrap(), 60);

        add_interval(&objects, &clock).await.unwrap();
        assert_eq!(read(&objects).await.unwrap(), 120);
    }
}
