//! The task that revalidates identities at their providers (docs/design/access.md#revalidation).
//!
//! Every server runs it. A server claims a check with a conditional write before it uses the refresh token, because a
//! provider may accept each token only once.

use crate::config::Oidc;
use crate::relying_party::identity_check::{self, Answer, Effect, Reply, TokenUse};
use futures::future::{join_all, ready};
use futures::stream::{self, StreamExt as _};
use hanse_api::Timestamp;
use hanse_api::access::{Identity, IdentityCheck, IdentityState, User, UserSpec};
use hanse_api::audit_event::{ACTION, AuditEvent, AuditUser, CHANGES, FieldChange, ObjectReference};
use hanse_api::kinds::USERS;
use hanse_apiserver::backend::Backend;
use hanse_auth::metrics::LoginMetrics;
use hanse_base::backoff::Backoff;
use hanse_base::shutdown::Phase;
use hanse_base::supervisor::{Supervisor, TaskKind};
use hanse_state::objects::{AuditAuthor, ObjectError, ObjectKey, Op, Stored, StoredObject, retry_on_conflict};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Maximum time between two searches for due checks.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(30);
/// Maximum number of checks that one server runs at once for one provider. Logins need the other connections.
const MAX_CONCURRENT_CHECKS: usize = 4;
/// Time after which a pass starts no more checks, so that a slow provider does not delay those of the others.
const MAX_PASS_DURATION: Duration = Duration::from_secs(60);
/// Maximum number of attempts to store a result while the store is unavailable.
const MAX_STORE_ATTEMPTS: u32 = 10;
/// Time that running checks get at shutdown to store their new tokens.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(3);
/// Maximum number of characters of a list of groups in an audit event.
const MAX_AUDITED_CHARS: usize = 1000;

/// Spawns the task that revalidates identities. `server` is the name of this server.
pub fn revalidate_identities(
    oidc: &Arc<Oidc>,
    backend: &Backend,
    server: &str,
    metrics: &LoginMetrics,
    supervisor: &Supervisor,
) {
    let name = format!("system:hanse:server:{server}");
    let revalidator = Revalidator {
        oidc: Arc::clone(oidc),
        backend: backend.clone(),
        metrics: metrics.clone(),
        audit_user: AuditUser::in_groups(&name, vec!["system:hanse:servers".into()]),
        started: backend.clock.wall(),
        stop: supervisor.shutdown_token().phase(Phase::Controllers),
    };
    supervisor.spawn(TaskKind::Controller, "identity revalidation", async move {
        revalidator.run().await;
        Ok(())
    });
}

struct Revalidator {
    oidc: Arc<Oidc>,
    backend: Backend,
    metrics: LoginMetrics,
    /// This server, as the user of audit events.
    audit_user: AuditUser,
    /// Start of this server.
    started: Timestamp,
    stop: CancellationToken,
}

/// Adds one prepared event to a commit.
struct PreparedEvent(String);

impl AuditAuthor for PreparedEvent {
    fn events(&self, _ops: &[Op], _replaced: &[(&ObjectKey, StoredObject)]) -> Vec<String> {
        vec![self.0.clone()]
    }
}

impl Revalidator {
    async fn run(&self) {
        let clock = &self.backend.clock;
        let poll_interval = (self.oidc.revalidation.interval / 4).min(MAX_POLL_INTERVAL);
        loop {
            let delay = poll_interval.mul_f64(0.5 + self.backend.rng.unit() / 2.0);
            tokio::select! {
                biased;
                () = self.stop.cancelled() => return,
                () = clock.sleep(delay) => {}
            }

            let grace = async {
                self.stop.cancelled().await;
                clock.sleep(SHUTDOWN_GRACE).await;
            };
            tokio::select! {
                biased;
                () = grace => return,
                () = self.pass() => {}
            }
        }
    }

    /// Runs the checks that are due.
    async fn pass(&self) {
        match self.find_due().await {
            Ok(due) => {
                join_all(due.into_values().map(|checks| self.check_all(checks))).await;
            }
            Err(error) => tracing::warn!(%error, "failed to list the identities to revalidate"),
        }
    }

    /// Returns the time and the key of each due check, by issuer. Also updates the gauge of the states.
    async fn find_due(&self) -> Result<BTreeMap<String, Vec<(Timestamp, ObjectKey)>>, ObjectError> {
        let now = self.backend.clock.wall();
        let mut due: BTreeMap<String, Vec<_>> = BTreeMap::new();
        let mut counts = BTreeMap::from(IdentityState::ALL.map(|state| (state, 0)));

        let checks = self.backend.objects.api::<IdentityCheck>().local();
        let scan = checks.scan(|check| {
            // A damaged record cannot be checked until a login replaces it.
            let Ok(Stored { key, object, .. }) = check else {
                *counts.entry(IdentityState::Failing).or_default() += 1;
                return Ok(());
            };
            let spec = object.spec;
            *counts.entry(spec.report.state).or_default() += 1;
            if spec.next <= now {
                due.entry(spec.report.issuer).or_default().push((spec.next, key));
            }
            Ok(())
        });
        scan.await?;

        for (state, count) in counts {
            self.metrics.set_identities(state, count);
        }
        Ok(due)
    }

    /// Runs the checks of one provider, the oldest first.
    async fn check_all(&self, mut due: Vec<(Timestamp, ObjectKey)>) {
        due.sort();
        let clock = &self.backend.clock;
        let deadline = clock.mono() + MAX_PASS_DURATION;

        stream::iter(due)
            .take_while(|_| ready(clock.mono() < deadline && !self.stop.is_cancelled()))
            .for_each_concurrent(MAX_CONCURRENT_CHECKS, |(_, key)| async move {
                if let Err(error) = self.check(&key).await {
                    tracing::warn!(%error, identity = key.name, "failed to revalidate an identity");
                }
            })
            .await;
    }

    async fn check(&self, key: &ObjectKey) -> Result<(), ObjectError> {
        let Some(claimed) = self.claim(key).await? else {
            return Ok(());
        };
        let reply = self.ask(&claimed).await;

        // The reply may hold the only valid token, so a change of the leader must not discard it.
        let mut backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(15));
        loop {
            match retry_on_conflict(|| self.finish(&claimed, &reply)).await {
                Err(error) if error.retryable() && backoff.attempts() < MAX_STORE_ATTEMPTS => {
                    let delay = backoff.next(self.backend.rng.as_ref());
                    self.backend.clock.sleep(delay).await;
                }
                result => return result,
            }
        }
    }

    /// Claims a check. Returns `None` if it is no longer due, or if another server was faster.
    async fn claim(&self, key: &ObjectKey) -> Result<Option<Stored<IdentityCheck>>, ObjectError> {
        let objects = &self.backend.objects;
        let checks = objects.api::<IdentityCheck>().within(&key.namespace);
        let check = checks.get_opt(&key.name).await?;
        let now = self.backend.clock.wall();
        let Some(mut check) = check.filter(|check| check.spec.next <= now) else {
            return Ok(None);
        };

        identity_check::claim(&mut check.spec, self.backend.rng.uuid(), self.started, now);
        match objects.commit(vec![check.update()?]).await {
            Ok(_) => Ok(Some(check)),
            Err(ObjectError::PreconditionFailed { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    async fn ask(&self, check: &IdentityCheck) -> Reply {
        let spec = &check.spec;
        let mut providers = self.oidc.enabled_providers().into_iter();
        let provider = providers.find(|provider| {
            provider.settings.issuer == spec.report.issuer && provider.settings.client_id == spec.client_id
        });

        let answer = match (&spec.token, provider) {
            (Some(token), Some(provider)) => return provider.revalidate(&spec.subject, &token.secret).await,
            (Some(_), None) => Answer::NoProvider,
            (None, _) => Answer::NoToken,
        };
        let token = TokenUse::Unused;
        Reply { answer, token }
    }

    /// Stores the result of a check together with its effect on the user, unless a login or another server has taken
    /// over meanwhile.
    async fn finish(&self, claimed: &Stored<IdentityCheck>, reply: &Reply) -> Result<(), ObjectError> {
        let objects = &self.backend.objects;
        let uid = &claimed.key.namespace;
        let name = &claimed.key.name;

        // The revision cannot identify the claim, because a rotation of the seal key also rewrites the record.
        let check = objects.api::<IdentityCheck>().within(uid).get_opt(name).await?;
        let Some(mut check) = check.filter(|check| check.spec.attempt == claimed.spec.attempt) else {
            return Ok(());
        };

        let user = objects.api::<User>().get_opt(&check.spec.user).await?;
        let Some(mut user) = user.filter(|user| user.metadata.uid == *uid) else {
            return objects.commit(vec![check.delete()]).await.map(drop);
        };
        let previous = user.spec.clone();

        let link = objects.api::<Identity>().get_opt(name).await?;
        let is_linked = link.is_some_and(|link| {
            link.spec.user == check.spec.user && link.spec.links_to(link.revision, uid, user.created)
        });
        if !is_linked {
            let has_lost_groups = identity_check::set_groups(&mut check.spec, &mut user.spec, &[]);
            let effect = has_lost_groups.then_some(Effect::ExpireGroups);
            let reason = "the account is no longer linked to the user";
            return self.commit(check.delete(), user, &previous, effect, reason).await;
        }

        let now = self.backend.clock.wall();
        let jitter = self.backend.rng.unit();
        let schedule = &self.oidc.revalidation;
        let effect = schedule.finish(&mut check.spec, &mut user.spec, reply, now, jitter);
        let report = &check.spec.report;
        self.commit(check.update()?, user, &previous, effect, &report.message)
            .await?;

        self.metrics.identity_checked(report.state);
        if report.state == IdentityState::Failing && claimed.spec.report.state != IdentityState::Failing {
            let user = &check.spec.user;
            tracing::warn!(
                user,
                issuer = report.issuer,
                reason = report.message,
                "cannot revalidate an identity"
            );
        }
        Ok(())
    }

    /// Commits `op`. If there is an `effect`, its audit event and the change of `user` are part of the commit.
    async fn commit(
        &self,
        op: Op,
        mut user: Stored<User>,
        previous: &UserSpec,
        effect: Option<Effect>,
        reason: &str,
    ) -> Result<(), ObjectError> {
        let objects = &self.backend.objects;
        let Some(effect) = effect else {
            return objects.commit(vec![op]).await.map(drop);
        };

        let mut ops = vec![op];
        if user.spec != *previous {
            user.metadata.generation += 1;
            ops.push(user.update()?);
        }

        let id = self.backend.rng.uuid();
        let object = ObjectReference::new(&USERS, "", user.name());
        let now = self.backend.clock.wall();
        let mut event = AuditEvent::new(id, self.audit_user.clone(), "update", object, now).completed(200);
        event.annotate(ACTION, effect.action());
        event.annotate(CHANGES, serde_json::json!(changes(previous, &user.spec)).to_string());
        if !reason.is_empty() {
            event.annotate("hanse.dev/reason", reason);
        }

        let audited = objects.with_author(Arc::new(PreparedEvent(event.to_string())));
        audited.commit(ops).await?;
        tracing::info!(
            user = user.name(),
            action = effect.action(),
            reason,
            "revalidated an identity"
        );
        Ok(())
    }
}

/// Returns the fields of a user that a check has changed.
fn changes(old: &UserSpec, new: &UserSpec) -> Vec<FieldChange> {
    let mut changes = Vec::new();
    if old.suspended_by != new.suspended_by {
        changes.push(FieldChange {
            path: "spec.suspendedBy".into(),
            old: None,
            new: Some(new.suspended_by.clone()),
        });
    }
    if old.sso_groups != new.sso_groups {
        changes.push(FieldChange {
            path: "spec.ssoGroups".into(),
            old: difference(&old.sso_groups, &new.sso_groups),
            new: difference(&new.sso_groups, &old.sso_groups),
        });
    }
    changes
}

/// Returns the `groups` that are not in `others` as a text, if there are any.
fn difference(groups: &[String], others: &[String]) -> Option<String> {
    let missing = groups.iter().filter(|group| !others.contains(group));
    let text = Vec::from_iter(missing.map(String::as_str)).join(", ");
    (!text.is_empty()).then(|| text.chars().take(MAX_AUDITED_CHARS).collect())
}
