//! Leader election: leases elect the one server that may run a scope's controllers.
//!
//! A lease consists of two objects. The lease object is written only when the holder changes, and its mod revision is
//! the fencing token. The renewal object is rewritten by the holder every two seconds. Every commit of a controller
//! requires the token, so the store rejects any write from a former holder, however late. Timing therefore affects only
//! how quickly a failed region is taken over, never who may write.
//!
//! Clocks of different machines are never compared. A server takes over after it has seen neither object change for
//! [`TTL`] on its own monotonic clock, and the takeover commits only if both are still unchanged. The Raft leader
//! waits only for one missed renewal if the holder has also stopped responding to it.

use std::time::Duration;

use hanse_api::fleet::{RegionLease, RegionLeaseSpec};
use hanse_api::kinds::REGION_LEASES;
use hanse_base::clock::{SharedClock, timeout};
use hanse_base::rng::SharedRng;
use hanse_state::objects::{ObjectError, ObjectKey, Objects, Op};

use crate::error::StepError;
use crate::kind_cache::KindCache;
use crate::scope::Scope;

/// Time without a renewal, as observed by another server, after which a lease may be taken over.
pub const TTL: Duration = Duration::from_secs(6);
/// Interval between renewals.
pub const RENEW_INTERVAL: Duration = Duration::from_secs(2);
/// Time without a renewal after which the lease of a lost server is taken over. A short stall must not move a lease,
/// because that cancels its provider calls.
const RENEWAL_MISSED_AFTER: Duration = Duration::from_secs(3);
/// Time without a successful renewal after which the holder stops its controllers. It might not see a
/// takeover, and fencing does not end the provider calls that it has started.
pub const STEP_DOWN_AFTER: Duration = Duration::from_secs(5);
/// Uptime after which a server takes its own region's lease back. The delay keeps a crash-looping server from making
/// the lease flap.
pub const RECLAIM_AFTER: Duration = Duration::from_secs(4);
/// Additional takeover delay per rank, so that servers of other regions do not all try at once.
const STAGGER: Duration = Duration::from_millis(500);
/// Maximum total stagger delay.
const MAX_STAGGER: Duration = Duration::from_secs(5);
/// Additional takeover delay of a server in a drained region. It exceeds every stagger delay.
const LAST_RESORT_DELAY: Duration = MAX_STAGGER.saturating_add(RENEW_INTERVAL);
/// Timeout for committing an acquisition or renewal. [`LeaseWatcher::adopt`] finds one that commits later.
const COMMIT_TIMEOUT: Duration = Duration::from_millis(1500);

/// Priority of this server for a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeasePreference {
    /// The server belongs to the lease's region.
    Local,
    /// The server takes over only as a fallback. Lower ranks go first.
    Fallback(u32),
    /// The holder's region is drained and this server's is not, so the server takes the lease at once. The holder keeps
    /// running its controllers until then.
    Successor,
    /// The server's region is drained. It takes the lease only after every other server has had its turn.
    LastResort,
}

/// State of a lease that this server holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeldLease {
    /// Fencing token: the mod revision of the lease object.
    pub token: i64,
    /// Mod revision of this server's latest renewal.
    pub renewal: i64,
    /// Start time of the latest successful renewal, or the time at which a late one was observed.
    pub renewed_at: Duration,
}

/// State of a lease as observed by this server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObservedLease {
    /// Holder and mod revision of the lease object. An empty holder means that it was released.
    pub lease: Option<(String, i64)>,
    /// Mod revision of the renewal object, or 0 if there is none.
    pub renewal: i64,
    /// True if the holder belongs to the lease's region.
    pub holder_is_local: bool,
    /// True if this server is the Raft leader, and the holder has stopped responding to it. The caller sets it.
    pub holder_is_lost: bool,
    /// True if `held` has just been adopted. Commits are slow, so the next renewal starts at once. The caller sets it.
    pub is_adopted: bool,
    /// Time at which this server first saw this pair of revisions.
    pub unchanged_since: Duration,
    /// Time at which this server started watching the lease.
    pub watching_since: Duration,
    /// Set if this server holds the lease.
    pub held: Option<HeldLease>,
}

/// Next action for a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseAction {
    /// Acquire the lease.
    Acquire,
    /// Renew the lease, which this server holds.
    Renew,
    /// Do nothing.
    Wait,
    /// Stop the controllers, because the lease is or may be lost.
    StepDown,
}

/// Decides the next action for a lease. All times must come from the same monotonic clock.
pub fn decide(observed: &ObservedLease, now: Duration, me: &str, priority: LeasePreference) -> LeaseAction {
    if let Some(held) = observed.held {
        return decide_held(observed, held, now, me);
    }

    let unchanged = now.saturating_sub(observed.unchanged_since);
    let Some((holder, _)) = observed.lease.as_ref().filter(|(holder, _)| !holder.is_empty()) else {
        return match priority {
            LeasePreference::Local | LeasePreference::Successor => LeaseAction::Acquire,
            LeasePreference::LastResort => acquire_if(unchanged >= FALLBACK_DELAY + LAST_RESORT_DELAY),
            // The lease is new or was released. Give the region's own servers a head start.
            LeasePreference::Fallback(rank) => acquire_if(unchanged >= FALLBACK_DELAY + stagger(rank)),
        };
    };

    if holder == me {
        // This server held the lease before a restart. Acquiring it again invalidates the old token.
        return LeaseAction::Acquire;
    }
    if observed.holder_is_lost && unchanged >= RENEWAL_MISSED_AFTER && priority != LeasePreference::LastResort {
        return LeaseAction::Acquire;
    }

    match priority {
        LeasePreference::Local if !observed.holder_is_local => {
            let up = now.saturating_sub(observed.watching_since);
            acquire_if(up >= RECLAIM_AFTER || unchanged >= TTL)
        }
        LeasePreference::Local => acquire_if(unchanged >= TTL),
        LeasePreference::Fallback(rank) => acquire_if(unchanged >= TTL + stagger(rank)),
        LeasePreference::Successor => LeaseAction::Acquire,
        LeasePreference::LastResort => acquire_if(unchanged >= TTL + LAST_RESORT_DELAY),
    }
}

/// Time for which fallback servers leave a free lease to the region's own servers.
const FALLBACK_DELAY: Duration = Duration::from_secs(3);

fn decide_held(observed: &ObservedLease, held: HeldLease, now: Duration, me: &str) -> LeaseAction {
    let still_ours = match &observed.lease {
        // The lease is ours, or the cache has not seen our write yet.
        Some((holder, revision)) => *revision < held.token || *revision == held.token && holder == me,
        None => true,
    };
    let since = now.saturating_sub(held.renewed_at);
    if !still_ours || since >= STEP_DOWN_AFTER {
        return LeaseAction::StepDown;
    }
    if since >= RENEW_INTERVAL || observed.is_adopted {
        LeaseAction::Renew
    } else {
        LeaseAction::Wait
    }
}

fn acquire_if(due: bool) -> LeaseAction {
    if due { LeaseAction::Acquire } else { LeaseAction::Wait }
}

fn stagger(rank: u32) -> Duration {
    STAGGER.saturating_mul(rank).min(MAX_STAGGER)
}

/// Tracks one lease in the cache, and how long it has been unchanged.
#[derive(Debug)]
pub struct LeaseWatcher {
    last: ObservedLease,
    /// Highest token that this server has held or tried to replace. No such token is adopted.
    used_token: i64,
    /// True if an acquisition may still commit.
    is_acquiring: bool,
}

impl LeaseWatcher {
    /// Starts watching at `now`.
    pub fn new(now: Duration) -> Self {
        Self {
            used_token: 0,
            is_acquiring: false,
            last: ObservedLease {
                watching_since: now,
                unchanged_since: now,
                ..ObservedLease::default()
            },
        }
    }

    /// Returns the state of the lease of `scope` in `leases` at time `now`. `is_local` tells whether a server belongs
    /// to the scope's region.
    pub fn observe(
        &mut self,
        leases: &KindCache<RegionLease>,
        scope: &Scope,
        is_local: impl FnOnce(&str) -> bool,
        held: Option<HeldLease>,
        now: Duration,
    ) -> ObservedLease {
        let lease = leases
            .get_by_name(scope.lease_name())
            .map(|l| (l.object.spec.holder.clone(), l.revision));
        let renewal = leases.get_by_name(&scope.renewal_name()).map_or(0, |r| r.revision);
        if lease != self.last.lease || renewal != self.last.renewal {
            self.last.unchanged_since = now;
        }

        self.last.holder_is_local = match (&lease, scope.region()) {
            (Some((holder, _)), Some(_)) => is_local(holder),
            // Any server may hold the fleet lease, so it is never taken back.
            (Some(_), None) => true,
            (None, _) => false,
        };

        self.last.lease = lease;
        self.last.renewal = renewal;
        self.last.held = held;
        if let Some(held) = held {
            self.used_token = held.token;
            self.is_acquiring = false;
        }
        self.last.clone()
    }

    /// Records that an acquisition of the lease, as last observed, has an unknown outcome.
    pub fn record_unconfirmed_acquisition(&mut self) {
        let replaced = self.last.lease.as_ref().map_or(0, |(_, revision)| *revision);
        self.used_token = self.used_token.max(replaced);
        self.is_acquiring = true;
    }

    /// Returns the new state of the lease if the last observation shows an acquisition or renewal by the server `me`
    /// that committed after its timeout. It counts from that observation, as it does for the other servers.
    pub fn adopt(&mut self, me: &str) -> Option<HeldLease> {
        let (_, token) = self.last.lease.as_ref().filter(|(holder, _)| holder == me)?;
        let is_new = match self.last.held {
            Some(held) => *token == held.token && self.last.renewal > held.renewal,
            None => self.is_acquiring && *token > self.used_token,
        };
        self.used_token = self.used_token.max(*token);
        is_new.then_some(HeldLease {
            token: *token,
            renewal: self.last.renewal.max(*token),
            renewed_at: self.last.unchanged_since,
        })
    }
}

/// Acquires, renews and releases leases.
#[derive(Clone)]
pub struct LeaseWriter {
    /// Object store of the management group.
    pub objects: Objects,
    /// Source of time.
    pub clock: SharedClock,
    /// Source of randomness, for UIDs.
    pub rng: SharedRng,
    /// Name of this server.
    pub server: String,
}

impl std::fmt::Debug for LeaseWriter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LeaseWriter")
            .field("server", &self.server)
            .finish_non_exhaustive()
    }
}

impl LeaseWriter {
    /// Acquires the lease, provided that the lease and its renewal still match `observed`.
    ///
    /// # Errors
    ///
    /// Returns an error if either object has changed, or if the commit fails or times out.
    pub async fn acquire(&self, scope: &Scope, observed: &ObservedLease) -> Result<HeldLease, StepError> {
        let started_at = self.clock.mono();
        let expected = observed.lease.as_ref().map(|(_, revision)| *revision);
        let lease = self.put(scope.lease_key(), &self.server, expected)?;
        let expected = (observed.renewal != 0).then_some(observed.renewal);
        let renewal = self.put(scope.renewal_key(), &self.server, expected)?;

        let revision = self.commit(scope, vec![lease, renewal]).await?;
        Ok(HeldLease {
            token: revision,
            renewal: revision,
            renewed_at: started_at,
        })
    }

    /// Renews a lease that this server holds.
    ///
    /// # Errors
    ///
    /// Returns [`StepError::Fenced`] if the lease was taken over, or another error if the commit fails or times out.
    pub async fn renew(&self, scope: &Scope, held: HeldLease) -> Result<HeldLease, StepError> {
        let started_at = self.clock.mono();
        let require = Op::Require {
            key: scope.lease_key(),
            revision: held.token,
        };
        let touch = self.put(scope.renewal_key(), &self.server, Some(held.renewal))?;

        let renewal = match self.commit(scope, vec![require, touch]).await {
            Ok(revision) => revision,
            // An earlier renewal has committed late, as after an election. It is adopted here, because
            // `LeaseWatcher::adopt` ignores a revision that the holder already knows.
            Err(StepError::Conflict(_)) => self.read_renewal(scope).await?,
            Err(error) => return Err(error),
        };
        Ok(HeldLease {
            renewal,
            renewed_at: started_at,
            ..held
        })
    }

    /// Returns the revision of the latest renewal.
    async fn read_renewal(&self, scope: &Scope) -> Result<i64, StepError> {
        let key = scope.renewal_key();
        match timeout(self.clock.as_ref(), COMMIT_TIMEOUT, self.objects.get(&key)).await {
            Ok(Ok(Some(stored))) => Ok(stored.revision),
            Ok(Ok(None)) => Err(StepError::Fenced(scope.clone())),
            Ok(Err(error)) => Err(StepError::Management(error)),
            Err(_) => Err(StepError::Timeout("reading a lease")),
        }
    }

    /// Releases the lease, so that another server need not wait for it to expire.
    ///
    /// # Errors
    ///
    /// Returns an error if the lease was taken over, or if the commit fails or times out.
    pub async fn release(&self, scope: &Scope, held: HeldLease) -> Result<(), StepError> {
        let op = self.put(scope.lease_key(), "", Some(held.token))?;
        self.commit(scope, vec![op]).await.map(|_| ())
    }

    async fn commit(&self, scope: &Scope, ops: Vec<Op>) -> Result<i64, StepError> {
        match timeout(self.clock.as_ref(), COMMIT_TIMEOUT, self.objects.commit(ops)).await {
            Ok(Ok(revision)) => Ok(revision),
            Ok(Err(ObjectError::PreconditionFailed { index: 0, .. })) => Err(StepError::Fenced(scope.clone())),
            Ok(Err(ObjectError::PreconditionFailed { .. })) => {
                Err(StepError::Conflict(format!("the lease of {scope}")))
            }
            Ok(Err(error)) => Err(StepError::Management(error)),
            Err(_) => Err(StepError::Timeout("writing a lease")),
        }
    }

    fn put(&self, key: ObjectKey, holder: &str, expected: Option<i64>) -> Result<Op, ObjectError> {
        let holder = holder.to_owned();
        let lease = RegionLease::new(&REGION_LEASES, "", &key.name, RegionLeaseSpec { holder });
        Op::put(key, &lease.created(self.rng.uuid(), self.clock.wall()), expected)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    const ME: &str = "eu-1";
    const LOCAL: LeasePreference = LeasePreference::Local;
    const fn fallback(rank: u32) -> LeasePreference {
        LeasePreference::Fallback(rank)
    }

    fn seen(holder: Option<&str>, own: bool, unchanged_since: u64) -> ObservedLease {
        ObservedLease {
            lease: holder.map(|h| (h.to_owned(), 10)),
            renewal: 11,
            holder_is_local: own,
            unchanged_since: ms(unchanged_since),
            ..ObservedLease::default()
        }
    }

    fn check(case: &str, observed: ObservedLease, now: u64, priority: LeasePreference, expected: LeaseAction) {
        assert_eq!(decide(&observed, ms(now), ME, priority), expected, "{case}");
    }

    #[test]
    fn free_lease_goes_to_the_regions_own_server_first() {
        use LeaseAction::{Acquire, Wait};
        check("own at once", seen(None, false, 0), 0, LOCAL, Acquire);
        check(
            "others wait for the own server",
            seen(None, false, 0),
            2999,
            fallback(0),
            Wait,
        );
        check("others step in then", seen(None, false, 0), 3000, fallback(0), Acquire);
        check("a released lease is free", seen(Some(""), false, 0), 0, LOCAL, Acquire);
        check(
            "others one after the other",
            seen(Some(""), false, 0),
            3000,
            fallback(1),
            Wait,
        );
        check(
            "the second of them",
            seen(Some(""), false, 0),
            3500,
            fallback(1),
            Acquire,
        );
    }

    #[test]
    fn unrenewed_lease_is_taken_over() {
        use LeaseAction::{Acquire, Wait};
        check(
            "renewed: left alone",
            seen(Some("us-1"), true, 1000),
            6999,
            fallback(0),
            Wait,
        );
        check("expired", seen(Some("us-1"), true, 1000), 7000, fallback(0), Acquire);
        check(
            "staggered by rank",
            seen(Some("us-1"), true, 1000),
            7499,
            fallback(1),
            Wait,
        );
        check(
            "stagger is bounded",
            seen(Some("us-1"), true, 0),
            11_000,
            fallback(1000),
            Acquire,
        );
        check(
            "own, settled: back from a stand-in",
            seen(Some("us-1"), false, 3900),
            4000,
            LOCAL,
            Acquire,
        );
        check(
            "own, just up: not yet",
            seen(Some("us-1"), false, 3900),
            3999,
            LOCAL,
            Wait,
        );
        check(
            "own, of two: no takeover among equals",
            seen(Some("eu-2"), true, 3900),
            9000,
            LOCAL,
            Wait,
        );
        check(
            "own, of two: the other is dead",
            seen(Some("eu-2"), true, 0),
            6000,
            LOCAL,
            Acquire,
        );
        check(
            "a restarted holder starts a new tenure",
            seen(Some(ME), true, 0),
            1,
            fallback(3),
            Acquire,
        );
    }

    #[test]
    fn drained_server_loses_its_lease_and_takes_one_only_as_a_last_resort() {
        use LeaseAction::{Acquire, Wait};
        use LeasePreference::{LastResort, Successor};
        for (case, holder, now, preference, expected) in [
            ("taken from a drained holder", Some("us-1"), 0, Successor, Acquire),
            ("not taken back", Some("us-1"), 5000, LastResort, Wait),
            ("expired, but others go first", Some("us-1"), 11_000, LastResort, Wait),
            (
                "expired, and no other took it",
                Some("us-1"),
                13_000,
                LastResort,
                Acquire,
            ),
            ("free, but others go first", None, 8000, LastResort, Wait),
            ("free, and no other took it", None, 10_000, LastResort, Acquire),
        ] {
            check(case, seen(holder, false, 0), now, preference, expected);
        }
    }

    #[test]
    fn holder_renews_or_steps_down() {
        use LeaseAction::{Renew, StepDown, Wait};
        let held = HeldLease {
            token: 10,
            renewal: 11,
            renewed_at: ms(1000),
        };
        let with = |lease: Option<(&str, i64)>| ObservedLease {
            lease: lease.map(|(h, r)| (h.to_owned(), r)),
            held: Some(held),
            ..ObservedLease::default()
        };
        let mut adopted = with(Some((ME, 10)));
        adopted.is_adopted = true;
        for (case, observed, now, expected) in [
            ("adopted", adopted, 1000, Renew),
            ("fresh", with(Some((ME, 10))), 2999, Wait),
            ("due", with(Some((ME, 10))), 3000, Renew),
            ("could not renew", with(Some((ME, 10))), 6000, StepDown),
            ("another took it", with(Some(("us-1", 20))), 1500, StepDown),
            (
                "an own later tenure that this one does not know of",
                with(Some((ME, 20))),
                1500,
                StepDown,
            ),
            ("the cache is behind our own write", with(Some(("us-1", 5))), 1500, Wait),
            ("the cache has nothing yet", with(None), 1500, Wait),
        ] {
            assert_eq!(decide(&observed, ms(now), ME, LOCAL), expected, "{case}");
        }
    }

    #[test]
    fn token_of_an_earlier_process_is_not_adopted() {
        let mut watcher = LeaseWatcher::new(ms(0));
        watcher.last = seen(Some(ME), true, 0);
        assert_eq!(watcher.adopt(ME), None);
        watcher.record_unconfirmed_acquisition();
        assert_eq!(watcher.adopt(ME), None);
        watcher.last.lease = Some((ME.into(), 20));
        assert_eq!(watcher.adopt("us-1"), None);
        assert_eq!(watcher.adopt(ME).map(|held| held.token), Some(20));
        assert_eq!(watcher.adopt(ME), None, "a token starts only one tenure");
    }

    #[test]
    fn isolated_holder_steps_down_before_its_lease_expires() {
        assert!(STEP_DOWN_AFTER < TTL);
        assert!(RENEW_INTERVAL * 2 < STEP_DOWN_AFTER);
    }
}
