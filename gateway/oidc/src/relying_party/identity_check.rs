//! The rules of revalidation: when an account is checked, and what a provider's answer means for its user
//! (docs/design/access.md#revalidation). No I/O.

use super::settings::OidcIssuer;
use hanse_api::Timestamp;
use hanse_api::access::{IdentityCheckSpec, IdentityState, IdentityStatus, RefreshToken, UserSpec};
use hanse_auth::authn::id_token::ExternalUser;
use std::time::Duration;

/// Time for which a check belongs to the server that started it. It exceeds the timeouts of all its requests together.
const CLAIM_DURATION: Duration = Duration::from_secs(300);
/// Maximum delay before a check without a result is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(600);
/// Minimum delay before a token that is about to expire is used again.
const MIN_RENEWAL_DELAY: Duration = Duration::from_secs(60);
/// Time before its stated expiry from which the refusal of a token counts as that expiry.
const EXPIRY_TOLERANCE: Duration = Duration::from_secs(10);
/// Time that a user gets to log in again if the refused token may merely have ended. A suspension stops automation and
/// cuts off the tokens of tenant clusters, and after a restore it would hit all users at once.
const LOGIN_GRACE: Duration = Duration::from_secs(24 * 3600);
/// Fraction by which a delay is shortened at most, so that the checks of simultaneous logins drift apart.
const JITTER: f64 = 0.2;

/// The schedule on which identities are revalidated.
#[derive(Clone, Copy, Debug)]
pub struct Revalidation {
    /// Time between two checks of an identity.
    pub interval: Duration,
    /// Time after which groups that the provider has not confirmed are removed.
    pub max_group_age: Duration,
}

/// What a provider has said about an account.
#[derive(Clone, Debug)]
pub(crate) enum Answer {
    /// The account is valid, and has these groups.
    Confirmed(Vec<String>),
    /// The account is valid. The provider did not say which groups it has.
    ConfirmedWithoutGroups,
    /// The account no longer has a group or a domain that may log in.
    NotAllowed(String),
    /// The provider has refused the refresh token.
    InvalidGrant(String),
    /// There is no usable answer.
    Failed(String),
    /// The provider was not asked, because there is no token.
    NoToken,
    /// The provider was not asked, because it is disabled or gone, or has another client ID now.
    NoProvider,
}

/// What a check has done to the refresh token.
#[derive(Clone, Debug)]
pub(crate) enum TokenUse {
    /// Nothing.
    Unused,
    /// The provider has accepted it, and may have sent its successor.
    Accepted(Option<RefreshToken>),
    /// The provider may have replaced it in a response that was lost.
    Unknown,
}

/// The result of asking a provider.
#[derive(Clone, Debug)]
pub(crate) struct Reply {
    pub(crate) answer: Answer,
    pub(crate) token: TokenUse,
}

impl Reply {
    pub(crate) const fn failed(reason: String, token: TokenUse) -> Self {
        let answer = Answer::Failed(reason);
        Self { answer, token }
    }
}

/// A consequence of a check that is audited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// The user is suspended.
    Suspend,
    /// The user's groups have followed the provider.
    SyncGroups,
    /// The user has lost groups that were not confirmed.
    ExpireGroups,
    /// The user must log in again before a deadline, or is suspended.
    RequireLogin,
}

impl Effect {
    /// Returns the action in the audit log.
    pub(crate) const fn action(self) -> &'static str {
        match self {
            Self::Suspend => "suspend",
            Self::SyncGroups => "sync-groups",
            Self::ExpireGroups => "expire-groups",
            Self::RequireLogin => "require-login",
        }
    }
}

/// Marks a check as started, so that no other server uses its token. `started` is the start of this server.
pub(crate) fn claim(check: &mut IdentityCheckSpec, attempt: String, started: Timestamp, now: Timestamp) {
    let was_interrupted = !check.attempt.is_empty();
    // After the restore of a backup, the provider has replaced the tokens that became due since it was taken.
    let may_be_restored = check.next < started;
    check.may_be_stale |= was_interrupted || may_be_restored;
    check.attempt = attempt;
    check.next = now.plus(CLAIM_DURATION);
}

/// Replaces the user's groups from this account. Returns true if that changes them.
pub(crate) fn set_groups(check: &mut IdentityCheckSpec, user: &mut UserSpec, groups: &[String]) -> bool {
    let before = user.sso_groups.clone();
    user.sso_groups
        .retain(|group| groups.contains(group) || !check.groups.contains(group));
    let added = groups.iter().filter(|group| !before.contains(group));
    user.sso_groups.extend(added.cloned());

    check.groups = groups.to_vec();
    user.sso_groups != before
}

fn report(check: &mut IdentityCheckSpec, state: IdentityState, message: &str) {
    check.report.state = state;
    message.clone_into(&mut check.report.message);
}

fn suspend(check: &mut IdentityCheckSpec, user: &mut UserSpec, reason: &str) -> Option<Effect> {
    check.token = None;
    check.report.login_deadline = None;
    report(check, IdentityState::Refused, reason);
    set_groups(check, user, &[]);
    if user.suspended_by.is_empty() {
        user.suspended_by.clone_from(&check.report.issuer);
    }
    Some(Effect::Suspend)
}

/// Returns why the provider would refuse the token even if the account is valid, if there is such a reason.
fn innocent_cause(check: &IdentityCheckSpec, now: Timestamp) -> Option<&'static str> {
    let expires = check.token.as_ref().and_then(|token| token.expires);
    if expires.is_some_and(|end| end <= now.plus(EXPIRY_TOLERANCE)) {
        return Some("the provider refused a refresh token that had expired");
    }
    check
        .may_be_stale
        .then_some("the provider refused a refresh token whose successor may have been lost")
}

/// Applies an answer, apart from the deadlines.
fn apply_answer(check: &mut IdentityCheckSpec, user: &mut UserSpec, answer: &Answer, now: Timestamp) -> Option<Effect> {
    match answer {
        Answer::Confirmed(groups) => {
            report(check, IdentityState::Confirmed, "");
            check.report.confirmed = now;
            return set_groups(check, user, groups).then_some(Effect::SyncGroups);
        }
        Answer::ConfirmedWithoutGroups => {
            let message = "the provider reports groups only at a login; log in again before they expire";
            report(check, IdentityState::Confirmed, message);
        }
        Answer::NotAllowed(reason) => return suspend(check, user, reason),
        Answer::InvalidGrant(reason) => {
            let Some(cause) = innocent_cause(check, now) else {
                return suspend(check, user, reason);
            };

            let deadline = now.plus(LOGIN_GRACE);
            check.token = None;
            check.report.login_deadline = Some(deadline);

            let message = format!("{cause} ({reason}); log in again before {deadline}, or the user is suspended");
            report(check, IdentityState::Refused, &message);
            return Some(Effect::RequireLogin);
        }
        Answer::Failed(reason) => report(check, IdentityState::Failing, reason),
        Answer::NoProvider => {
            let message = "the provider is disabled or was removed, or its client ID has changed";
            report(check, IdentityState::Unchecked, message);
        }
        Answer::NoToken => {}
    }
    None
}

impl Revalidation {
    /// The default schedule. Groups outlast an outage or an expired client secret over a long weekend.
    pub const DEFAULT: Self = Self {
        interval: Duration::from_secs(3600),
        max_group_age: Duration::from_secs(7 * 24 * 3600),
    };

    /// Returns the state of an account that has just logged in, without its user. `jitter` is in `[0, 1)`.
    pub(crate) fn after_login(
        &self,
        settings: &OidcIssuer,
        account: &ExternalUser,
        token: Option<RefreshToken>,
        now: Timestamp,
        jitter: f64,
    ) -> IdentityCheckSpec {
        let mut check = IdentityCheckSpec {
            subject: account.subject.clone(),
            client_id: settings.client_id.clone(),
            token,
            groups: account.sso_groups(&[]),
            report: IdentityStatus {
                issuer: account.issuer.clone(),
                state: IdentityState::Confirmed,
                confirmed: now,
                ..IdentityStatus::default()
            },
            ..IdentityCheckSpec::default()
        };
        if check.token.is_none() {
            let message = "there is no refresh token without the scope offline_access, so only a login confirms the \
                           account";
            report(&mut check, IdentityState::Unchecked, message);
        }

        self.schedule(&mut check, now, jitter);
        check
    }

    /// Applies the result of a claimed check to the check and its user, and schedules the next one.
    pub(crate) fn finish(
        &self,
        check: &mut IdentityCheckSpec,
        user: &mut UserSpec,
        reply: &Reply,
        now: Timestamp,
        jitter: f64,
    ) -> Option<Effect> {
        check.attempt.clear();
        match &reply.token {
            TokenUse::Unused => {}
            TokenUse::Unknown => check.may_be_stale = true,
            TokenUse::Accepted(successor) => {
                check.may_be_stale = false;
                if successor.is_some() {
                    check.token.clone_from(successor);
                }
            }
        }

        let of_answer = apply_answer(check, user, &reply.answer, now);
        let of_deadline = self.apply_deadline(check, user, now);

        self.schedule(check, now, jitter);
        of_deadline.or(of_answer)
    }

    /// Suspends a user who has not logged in again in time, or removes groups that are too old.
    fn apply_deadline(&self, check: &mut IdentityCheckSpec, user: &mut UserSpec, now: Timestamp) -> Option<Effect> {
        match check.report.login_deadline {
            Some(deadline) if deadline <= now => {
                let reason = "the provider refused the refresh token, and the user did not log in again in time";
                suspend(check, user, reason)
            }
            Some(_) => None,
            None => {
                let are_groups_old = now.since(check.report.confirmed) >= self.max_group_age;
                (are_groups_old && set_groups(check, user, &[])).then_some(Effect::ExpireGroups)
            }
        }
    }

    /// Sets the time of the next check, and the expiry of the groups.
    fn schedule(&self, check: &mut IdentityCheckSpec, now: Timestamp, jitter: f64) {
        let mut delay = self.interval;
        if check.report.state == IdentityState::Failing {
            delay = delay.min(RETRY_DELAY);
        }

        // Using a token extends it at many providers.
        let expires = check.token.as_ref().and_then(|token| token.expires);
        if let Some(expires) = expires.filter(|expires| *expires > now) {
            delay = delay.min((expires.since(now) / 2).max(MIN_RENEWAL_DELAY));
        }
        check.next = now.plus(delay.mul_f64(1.0 - JITTER * jitter));

        let can_expire = !check.groups.is_empty() && check.report.login_deadline.is_none();
        check.report.groups_expire = can_expire.then(|| check.report.confirmed.plus(self.max_group_age));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);
    const LOGIN: Timestamp = Timestamp::from_millis(1_000_000_000);
    const ISSUER: &str = "https://id.example.com";

    /// An account with the group `corp:eng`, whose user also has a group of another provider.
    struct Account {
        check: IdentityCheckSpec,
        user: UserSpec,
        now: Timestamp,
    }

    impl Account {
        fn new() -> Self {
            let check = IdentityCheckSpec {
                token: Some(token("first", None)),
                next: LOGIN.plus(HOUR),
                groups: vec!["corp:eng".into()],
                report: IdentityStatus {
                    issuer: ISSUER.into(),
                    confirmed: LOGIN,
                    ..IdentityStatus::default()
                },
                ..IdentityCheckSpec::default()
            };
            let user = UserSpec {
                sso_groups: vec!["corp:eng".into(), "other:ops".into()],
                ..UserSpec::default()
            };
            let now = check.next;
            Self { check, user, now }
        }

        fn claim(&mut self) {
            self.now = self.now.max(self.check.next);
            claim(&mut self.check, "attempt".into(), LOGIN, self.now);
        }

        fn run(&mut self, answer: Answer, token: TokenUse) -> Option<Effect> {
            self.claim();
            let reply = Reply { answer, token };
            Revalidation::DEFAULT.finish(&mut self.check, &mut self.user, &reply, self.now, 0.0)
        }

        fn confirm(&mut self, group: &str) -> Option<Effect> {
            self.run(Answer::Confirmed(vec![group.into()]), TokenUse::Accepted(None))
        }

        fn fail(&mut self, token: TokenUse) {
            assert_eq!(self.run(Answer::Failed("down".into()), token), None);
        }
    }

    fn token(secret: &str, expires: Option<Timestamp>) -> RefreshToken {
        let secret = secret.to_owned();
        RefreshToken { secret, expires }
    }

    #[test]
    fn refusal_suspends_at_once_if_the_token_was_certainly_valid_and_otherwise_after_a_day() {
        type History = fn(&mut Account);
        let cases: [(&str, History, bool); 8] = [
            ("no history", |_| {}, true),
            ("an outage", |account| account.fail(TokenUse::Unused), true),
            ("a lost response", |account| account.fail(TokenUse::Unknown), false),
            ("a crash", Account::claim, false),
            (
                "a crash, and then an outage",
                |account| {
                    account.claim();
                    account.fail(TokenUse::Unused);
                },
                false,
            ),
            (
                "a crash, and then a success",
                |account| {
                    account.claim();
                    account.confirm("corp:eng");
                },
                true,
            ),
            ("a restore", |account| account.check.next = Timestamp::default(), false),
            (
                "an expired token",
                |account| account.check.token = Some(token("first", Some(account.now))),
                false,
            ),
        ];

        for (what, history, is_immediate) in cases {
            let mut account = Account::new();
            history(&mut account);
            let mut effect = account.run(Answer::InvalidGrant("invalid_grant".into()), TokenUse::Unused);
            assert_eq!(account.check.token, None, "{what}");

            if !is_immediate {
                let deadline = account.now.plus(LOGIN_GRACE);
                assert_eq!(effect, Some(Effect::RequireLogin), "{what}");
                assert_eq!(account.run(Answer::NoToken, TokenUse::Unused), None, "{what}");
                assert_eq!(account.user, Account::new().user, "{what}");

                account.now = deadline;
                effect = account.run(Answer::NoToken, TokenUse::Unused);
            }
            assert_eq!(effect, Some(Effect::Suspend), "{what}");
            assert_eq!(account.user.suspended_by, ISSUER, "{what}");
            assert_eq!(account.user.sso_groups, ["other:ops"], "{what}");

            // A suspension that an administrator has lifted must not return.
            account.user.suspended_by.clear();
            assert_eq!(account.run(Answer::NoToken, TokenUse::Unused), None, "{what}");
        }
    }

    #[test]
    fn groups_follow_the_provider_and_expire_without_it() {
        let mut account = Account::new();
        assert_eq!(account.confirm("corp:eng"), None);
        assert_eq!(account.confirm("corp:sales"), Some(Effect::SyncGroups));
        assert_eq!(account.user.sso_groups, ["other:ops", "corp:sales"]);

        let expiry = account.check.report.groups_expire.unwrap();
        account.now = Timestamp::from_millis(expiry.as_millis() - 1);
        assert_eq!(account.run(Answer::NoProvider, TokenUse::Unused), None);
        assert_eq!(
            account.run(Answer::NoToken, TokenUse::Unused),
            Some(Effect::ExpireGroups)
        );
        assert_eq!(account.user.sso_groups, ["other:ops"]);
        assert!(account.user.suspended_by.is_empty());

        assert_eq!(account.confirm("corp:sales"), Some(Effect::SyncGroups));
    }

    #[test]
    fn successor_is_kept_and_used_before_it_expires_even_if_the_check_fails() {
        let mut account = Account::new();
        let successor = token("second", Some(account.now.plus(Duration::from_secs(600))));
        account.fail(TokenUse::Accepted(Some(successor.clone())));
        assert_eq!(account.check.token, Some(successor));
        assert_eq!(account.check.next.since(account.now), Duration::from_secs(300));
    }
}
