//! Rate limits for failed logins, per IP address and per account. This module does no I/O; the time is an argument.
//!
//! Valid credentials are always accepted, even after failed attempts from the same IP address or key ID. Key IDs are
//! public, so a lockout would let an attacker deny service to the key's owner. Access keys and tokens cannot be
//! guessed, so the throttle only limits the work and the audit log space that failures cost. Requests to login
//! endpoints cause work before authentication, so they count whether or not they succeed.
//!
//! Passwords can be guessed and are expensive to verify, so excess attempts are rejected before verification
//! ([`PasswordThrottle`]).

use hanse_api::status::{Reason, Status};
use hanse_base::cache::GenerationalCache;
use hanse_shares::rate::Buckets;
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

/// Number of recent addresses for which unreported failures and successful logins are remembered.
const REMEMBERED_ADDRESSES: usize = 10_000;

/// A token bucket rate limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rate {
    /// Sustained number of events per minute.
    pub per_minute: u32,
    /// Number of events allowed at once after an idle period.
    pub burst: u32,
}

impl Rate {
    /// Returns one server's share, so that all `servers` together allow no more than this rate.
    fn per_server(self, servers: usize) -> Self {
        let servers = u32::try_from(servers).unwrap_or(u32::MAX).max(1);
        Self {
            per_minute: (self.per_minute / servers).max(1),
            burst: (self.burst / servers).max(1),
        }
    }

    fn interval(self) -> Duration {
        Duration::from_secs(60) / self.per_minute.max(1)
    }

    /// Counts one event of `key`, or returns the time until this rate allows it.
    fn take<K: Ord>(self, buckets: &mut Buckets<K>, key: K, now: Duration) -> Result<(), Duration> {
        buckets.take(key, self.interval(), self.interval() * self.burst.max(1), now)
    }
}

/// Rate limits for logins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoginLimits {
    /// Failures per IP address.
    pub by_address: Rate,
    /// Failures per account.
    pub by_account: Rate,
    /// Requests to login endpoints per IP address.
    pub requests: Rate,
    /// Wrong passwords per account and IP address.
    pub passwords: Rate,
    /// Wrong passwords per account, across all addresses and servers. Addresses from which the account has logged in
    /// before are exempt.
    pub account_passwords: Rate,
}

impl Default for LoginLimits {
    fn default() -> Self {
        Self {
            by_address: Rate {
                per_minute: 30,
                burst: 30,
            },
            by_account: Rate {
                per_minute: 10,
                burst: 10,
            },
            requests: Rate {
                per_minute: 300,
                burst: 300,
            },
            passwords: Rate {
                per_minute: 5,
                burst: 10,
            },
            account_passwords: Rate {
                per_minute: 5,
                burst: 50,
            },
        }
    }
}

/// A rate limit was exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Throttled {
    /// The limit: `address`, `account` or `steps`.
    pub limit: &'static str,
    /// Time until the next attempt is allowed.
    pub(crate) retry_after: Duration,
}

impl Throttled {
    /// Converts this into a 429 error with `Retry-After`.
    pub fn into_status(self, message: &str) -> Box<Status> {
        // Round up, so that a retry after this time succeeds.
        let seconds = u32::try_from(self.retry_after.as_secs())
            .unwrap_or(u32::MAX)
            .saturating_add(1);
        Box::new(Status::new(Reason::TooManyRequests, message).retry_after(seconds))
    }
}

/// Rate limiter for failed logins and login requests.
#[derive(Debug)]
pub struct LoginThrottle {
    limits: LoginLimits,
    addresses: Buckets<IpAddr>,
    accounts: Buckets<String>,
    requests: Buckets<IpAddr>,
    /// Number of failures of each address that no audit event has reported yet.
    unreported: GenerationalCache<u64>,
}

impl LoginThrottle {
    /// Creates a throttle that has counted nothing yet.
    pub fn new(limits: LoginLimits) -> Self {
        Self {
            limits,
            addresses: Buckets::default(),
            accounts: Buckets::default(),
            requests: Buckets::default(),
            unreported: GenerationalCache::new(REMEMBERED_ADDRESSES),
        }
    }

    /// Counts a failure, and fails if the address or the account has exceeded its limit. Otherwise returns the number
    /// of failures to audit: this one plus the address's throttled failures since the last audited one.
    ///
    /// # Errors
    ///
    /// Returns the limit that was exceeded.
    pub fn record_failure(&mut self, address: IpAddr, account: Option<&str>, now: Duration) -> Result<u64, Throttled> {
        let by_address = self.limits.by_address.take(&mut self.addresses, network(address), now);
        let by_account = match account {
            Some(account) => self.limits.by_account.take(&mut self.accounts, account.to_owned(), now),
            None => Ok(()),
        };
        let throttled = |limit| move |retry_after| Throttled { limit, retry_after };
        let counted = by_address
            .map_err(throttled("address"))
            .and(by_account.map_err(throttled("account")));

        let key = network(address).to_string().into_bytes();
        let failures = self.unreported.get(&key).unwrap_or(0).saturating_add(1);
        self.unreported.put(key, if counted.is_ok() { 0 } else { failures });
        counted.map(|()| failures)
    }

    /// Counts a request to a login endpoint, and fails if the address has exceeded its limit.
    ///
    /// # Errors
    ///
    /// Returns the limit that was exceeded.
    pub fn record_request(&mut self, address: IpAddr, now: Duration) -> Result<(), Throttled> {
        let taken = self.limits.requests.take(&mut self.requests, network(address), now);
        taken.map_err(|retry_after| Throttled {
            limit: "requests",
            retry_after,
        })
    }
}

/// Time for which an address stays trusted after a successful login.
const TRUSTED_ADDRESS_TTL: Duration = Duration::from_secs(30 * 24 * 3600);

/// Rate limiter for password attempts. An attempt is charged when it starts and refunded on success, so concurrent
/// attempts cannot bypass the limit.
#[derive(Debug)]
pub(crate) struct PasswordThrottle {
    limits: LoginLimits,
    /// Number of servers that share the per-account limit.
    servers: usize,
    addresses: Buckets<IpAddr>,
    account_addresses: Buckets<(String, IpAddr)>,
    accounts: Buckets<String>,
    /// Addresses from which each account has logged in. Guesses from elsewhere cannot lock the owner out there.
    /// The value is the time at which that ends.
    trusted: GenerationalCache<Duration>,
}

impl PasswordThrottle {
    pub(crate) fn new(limits: LoginLimits) -> Self {
        Self {
            limits,
            servers: 1,
            addresses: Buckets::default(),
            account_addresses: Buckets::default(),
            accounts: Buckets::default(),
            trusted: GenerationalCache::new(REMEMBERED_ADDRESSES),
        }
    }

    /// Sets the number of servers. Each allows its share of the per-account limit.
    pub(crate) const fn set_servers(&mut self, servers: usize) {
        self.servers = servers;
    }

    /// Returns the limit per account and address. It stays below this server's share of the account's limit, so that
    /// one address alone can never lock the account for the others.
    fn address_rate(&self) -> Rate {
        let own = self.limits.passwords;
        let shared = self.limits.account_passwords.per_server(self.servers);
        Rate {
            per_minute: own.per_minute.min(shared.per_minute),
            burst: own.burst.min(shared.burst - 1),
        }
    }

    /// Charges an attempt before its password is verified, and fails if a limit is exceeded.
    pub(crate) fn begin_attempt(&mut self, address: IpAddr, account: &str, now: Duration) -> Result<(), Throttled> {
        let address = network(address);
        let limits = self.limits;
        let throttled = |limit| move |retry_after| Throttled { limit, retry_after };

        let trusted_until = self.trusted.get(&trust_key(account, address));
        let trusted = trusted_until.is_some_and(|until| until > now);

        let by_address = limits.by_address.take(&mut self.addresses, address, now);
        by_address.map_err(throttled("address"))?;
        let key = (account.to_owned(), address);
        let by_both = self.address_rate().take(&mut self.account_addresses, key, now);
        by_both.map_err(throttled("account"))?;

        if trusted {
            return Ok(());
        }
        let per_server = limits.account_passwords.per_server(self.servers);
        let by_account = per_server.take(&mut self.accounts, account.to_owned(), now);
        by_account.map_err(throttled("account"))
    }

    /// Refunds a successful attempt and marks the address as trusted for the account.
    pub(crate) fn record_success(&mut self, address: IpAddr, account: &str, now: Duration) {
        let address = network(address);
        let key = (account.to_owned(), address);
        self.addresses.refund(&address, self.limits.by_address.interval());
        self.account_addresses.refund(&key, self.address_rate().interval());
        let per_server = self.limits.account_passwords.per_server(self.servers);
        self.accounts.refund(account, per_server.interval());
        self.trusted.put(trust_key(account, address), now + TRUSTED_ADDRESS_TTL);
    }
}

fn trust_key(account: &str, network: IpAddr) -> Vec<u8> {
    format!("{network} {account}").into_bytes()
}

/// Returns the rate limiting key for an address. IPv6 addresses are grouped by /64, because one client usually controls
/// the whole prefix.
fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V4(v4) => v4.into(),
        IpAddr::V6(v6) => Ipv6Addr::from_bits(v6.to_bits() & (u128::MAX << 64)).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn throttle() -> LoginThrottle {
        let rate = |per_minute, burst| Rate { per_minute, burst };
        LoginThrottle::new(LoginLimits {
            by_address: rate(30, 5),
            by_account: rate(6, 3),
            requests: rate(60, 2),
            ..LoginLimits::default()
        })
    }

    fn address(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    fn throttled(limit: &'static str, seconds: u32) -> Result<u64, Throttled> {
        let retry_after = SECOND * seconds;
        Err(Throttled { limit, retry_after })
    }

    #[test]
    fn address_gets_a_burst_and_then_the_sustained_rate() {
        let mut throttle = throttle();
        let client = address("192.0.2.1");
        for _ in 0..5 {
            assert_eq!(throttle.record_failure(client, None, SECOND), Ok(1));
        }
        assert_eq!(throttle.record_failure(client, None, SECOND), throttled("address", 2));
        assert_eq!(
            throttle.record_failure(client, None, SECOND),
            throttled("address", 2),
            "throttled attempts do not extend the wait"
        );
        assert_eq!(
            throttle.record_failure(address("192.0.2.2"), None, SECOND),
            Ok(1),
            "other addresses are unaffected"
        );
        assert_eq!(
            throttle.record_failure(client, None, SECOND * 3),
            Ok(3),
            "includes the unreported failures"
        );
        assert_eq!(
            throttle.record_failure(client, None, SECOND * 3),
            throttled("address", 2)
        );
        let after_refill: Vec<_> = (0..5)
            .map(|_| throttle.record_failure(client, None, SECOND * 100))
            .collect();
        assert_eq!(
            after_refill,
            [Ok(2), Ok(1), Ok(1), Ok(1), Ok(1)],
            "the bucket is refilled and all failures are reported"
        );
    }

    #[test]
    fn account_failures_are_counted_across_addresses() {
        let mut throttle = throttle();
        for n in 0..3 {
            assert_eq!(
                throttle.record_failure(address(&format!("192.0.2.{n}")), Some("admin"), SECOND),
                Ok(1)
            );
        }
        let elsewhere = address("192.0.2.9");
        assert_eq!(
            throttle.record_failure(elsewhere, Some("admin"), SECOND),
            throttled("account", 10)
        );
        assert_eq!(
            throttle.record_failure(elsewhere, Some("bob"), SECOND),
            Ok(2),
            "includes the previous, unreported failure"
        );
    }

    #[test]
    fn password_attempts_are_limited_and_successes_are_refunded() {
        let mut throttle = PasswordThrottle::new(LoginLimits::default());
        let client = address("192.0.2.1");
        for _ in 0..100 {
            assert_eq!(throttle.begin_attempt(client, "ann", SECOND), Ok(()));
            throttle.record_success(client, "ann", SECOND);
        }
        let wrong: Vec<bool> = (0..12)
            .map(|_| throttle.begin_attempt(client, "ann", SECOND).is_ok())
            .collect();
        assert_eq!(wrong.iter().filter(|ok| **ok).count(), 10);
        assert_eq!(
            throttle.begin_attempt(client, "ann", SECOND).unwrap_err().limit,
            "account"
        );
        assert_eq!(
            throttle.begin_attempt(client, "ann", SECOND * 14),
            Ok(()),
            "one more attempt must be allowed after the refill"
        );
        assert_eq!(throttle.begin_attempt(client, "bob", SECOND), Ok(()));
    }

    #[test]
    fn distributed_guesses_lock_an_account_except_at_trusted_addresses() {
        let mut throttle = PasswordThrottle::new(LoginLimits::default());
        let home = address("198.51.100.7");
        assert_eq!(throttle.begin_attempt(home, "ann", SECOND), Ok(()));
        throttle.record_success(home, "ann", SECOND);
        let from = |n: u32| IpAddr::from((0x0a00_0000 + n).to_be_bytes());
        let allowed = (0..200)
            .filter(|n| throttle.begin_attempt(from(*n), "ann", SECOND).is_ok())
            .count();
        assert_eq!(allowed, 50);
        assert_eq!(
            throttle
                .begin_attempt(address("192.0.2.1"), "ann", SECOND)
                .unwrap_err()
                .limit,
            "account"
        );
        assert_eq!(throttle.begin_attempt(home, "ann", SECOND), Ok(()));
    }

    #[test]
    fn guesses_from_one_address_never_lock_an_account_for_others() {
        for servers in [1, 3, 5, 7] {
            let mut throttle = PasswordThrottle::new(LoginLimits::default());
            throttle.set_servers(servers);
            let guess = |n: &u32| throttle.begin_attempt(address("192.0.2.1"), "ann", SECOND * *n).is_ok();
            assert!((0..3600).filter(guess).count() > 10);
            let owner = throttle.begin_attempt(address("198.51.100.7"), "ann", SECOND * 3599);
            assert_eq!(owner, Ok(()), "{servers} servers");
        }
    }

    #[test]
    fn account_limit_is_divided_among_servers() {
        let from = |n: u32| IpAddr::from((0x0a00_0000 + n).to_be_bytes());
        for (servers, expected) in [(1, 50), (3, 48), (100, 100)] {
            let mut each: Vec<PasswordThrottle> = (0..servers)
                .map(|_| PasswordThrottle::new(LoginLimits::default()))
                .collect();
            let mut allowed = 0;
            for throttle in &mut each {
                throttle.set_servers(servers);
                let attempts = (0..200).filter(|n| throttle.begin_attempt(from(*n), "ann", SECOND).is_ok());
                allowed += attempts.count();
            }
            assert_eq!(allowed, expected, "{servers} servers");
        }
    }

    #[test]
    fn login_requests_have_their_own_limit() {
        let mut throttle = throttle();
        let client = address("192.0.2.1");
        assert_eq!(throttle.record_request(client, SECOND), Ok(()));
        assert_eq!(throttle.record_request(client, SECOND), Ok(()));
        assert_eq!(
            throttle.record_request(client, SECOND).map(|()| 0),
            throttled("requests", 1)
        );
        assert_eq!(throttle.record_failure(client, None, SECOND), Ok(1));
    }

    #[test]
    fn ipv6_is_grouped_by_prefix_and_mapped_ipv4_is_unwrapped() {
        assert_eq!(network(address("2001:db8::1")), network(address("2001:db8::ffff:1")));
        assert_ne!(network(address("2001:db8::1")), network(address("2001:db8:0:1::1")));
        assert_eq!(network(address("::ffff:192.0.2.1")), address("192.0.2.1"));
    }
}
