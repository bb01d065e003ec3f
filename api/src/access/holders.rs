//! The cut-off time of the credentials that a tenant cluster issues, and the users whose loss of access advances it
//! (docs/design/access.md#credentials-that-a-tenant-cluster-issues).

use super::object::{CLUSTER_ADMIN, TENANT_ROLES};
use super::subject::Grantor;
use crate::meta::is_default;
use crate::time::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

/// Maximum number of holders of one tenant cluster. Another user cannot make the requests that need a record.
pub const MAX_HOLDERS: usize = 1000;
/// Maximum number of names in [`IssuedCredentials::former_holders`]. Further ones are omitted.
const MAX_FORMER_HOLDERS: usize = 20;
/// Time by which a cut-off lies after its cause. A credential is dated by its host's clock, which may be ahead, and
/// another server may learn of the cause a moment later.
pub const CUT_OFF_MARGIN: Duration = Duration::from_secs(5);

/// What happens to the tokens and certificates of a tenant cluster when one of its holders loses access.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum LostAccessPolicy {
    /// The gateway rejects all that were issued until then.
    #[default]
    Revoke,
    /// They keep working, and the tenant cluster's status names the user.
    Warn,
}

/// The roles of a user or team inside a tenant cluster, or `None` if it may not use the tenant cluster.
pub type TenantAccess = Option<BTreeSet<String>>;

/// A user or team that could have obtained a token or a certificate of a tenant cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Holder {
    /// The user or team.
    pub subject: Grantor,
    /// The roles that it had in the tenant cluster. Absent if it could not use the tenant cluster itself, but acted as
    /// another user or wrote its definition. Only its deletion or lock then counts as a loss of access.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Vec<String>>")]
    pub roles: TenantAccess,
}

impl Holder {
    /// Returns true if `access` includes all that the holder had.
    pub fn is_covered_by(&self, access: &TenantAccess) -> bool {
        let Some(had) = &self.roles else { return true };
        let Some(has) = access else { return false };
        had.iter().all(|old| has.iter().any(|new| includes_role(new, old)))
    }
}

/// Returns true if `role` allows all that `other` does. Only the built-in roles are ordered.
fn includes_role(role: &str, other: &str) -> bool {
    let mut weaker = TENANT_ROLES.iter().skip_while(|built_in| **built_in != role);
    role == other || role == CLUSTER_ADMIN || weaker.any(|built_in| *built_in == other)
}

/// The validity of the service account tokens and client certificates that a tenant cluster has issued.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct IssuedCredentials {
    /// The cut-off time. The gateway rejects those that were issued earlier, or have no date. It never moves back.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub not_before: Option<Timestamp>,
    /// Cause of the latest cut-off.
    #[serde(skip_serializing_if = "is_default")]
    pub reason: String,
    /// The users and teams that could have obtained one. The cut-off time advances when one of them loses access.
    #[serde(skip_serializing_if = "is_default")]
    pub holders: Vec<Holder>,
    /// Names of up to 20 users and teams that have lost access since the latest cut-off, while the project's
    /// `spec.onLostAccess` was `Warn`. Their tokens and certificates still work.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(with = "Vec<String>")]
    pub former_holders: BTreeSet<String>,
}

impl IssuedCredentials {
    /// Returns true if the record covers `holder`, with all of its roles.
    pub fn has(&self, holder: &Holder) -> bool {
        let mut recorded = self.holders.iter();
        recorded.any(|recorded| recorded.subject == holder.subject && holder.is_covered_by(&recorded.roles))
    }

    /// Applies `change`. Applying it again changes nothing.
    pub fn apply(&mut self, change: &CredentialsChange) {
        self.holders.retain(|holder| !change.remove.contains(&holder.subject));
        for holder in &change.add {
            add_holder(&mut self.holders, holder);
        }

        if let Some(cut_off) = &change.cut_off {
            self.not_before = self.not_before.max(Some(cut_off.not_before()));
            self.reason.clone_from(&cut_off.reason);
            self.former_holders.clear();
        }
        add_former_holders(&mut self.former_holders, &change.warn_about);
    }
}

fn add_holder(holders: &mut Vec<Holder>, new: &Holder) {
    let Some(known) = holders.iter_mut().find(|known| known.subject == new.subject) else {
        holders.push(new.clone());
        return;
    };
    if let Some(roles) = &new.roles {
        known.roles.get_or_insert_default().extend(roles.iter().cloned());
    }
}

fn add_former_holders(names: &mut BTreeSet<String>, more: &BTreeSet<String>) {
    let space = MAX_FORMER_HOLDERS.saturating_sub(names.len());
    names.extend(more.iter().take(space).cloned());
}

/// The end of all credentials that a tenant cluster has issued so far.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CutOff {
    /// Time of the decision.
    pub time: Timestamp,
    /// Its cause, as a clause such as "ann lost access".
    pub reason: String,
}

impl CutOff {
    /// Returns the first whole second after the margin. Tokens and certificates are dated in whole seconds.
    fn not_before(&self) -> Timestamp {
        let seconds = self.time.plus(CUT_OFF_MARGIN).as_millis().div_euclid(1000);
        Timestamp::from_millis(seconds.saturating_add(1).saturating_mul(1000))
    }
}

/// A change of [`IssuedCredentials`]. Its parts apply in the order of the fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CredentialsChange {
    /// The holders to forget.
    #[serde(skip_serializing_if = "is_default")]
    pub remove: Vec<Grantor>,
    /// The holders to record.
    #[serde(skip_serializing_if = "is_default")]
    pub add: Vec<Holder>,
    /// Advances the cut-off time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cut_off: Option<CutOff>,
    /// Names to add to the former holders.
    #[serde(skip_serializing_if = "is_default")]
    pub warn_about: BTreeSet<String>,
}

/// A holder that has lost access, or some of its roles.
#[derive(Clone, Debug)]
pub struct LostAccess {
    /// The user or team.
    pub subject: Grantor,
    /// The access that it still has.
    pub remaining: TenantAccess,
}

impl CredentialsChange {
    /// Returns the change that ends all credentials that were issued until `now`.
    pub fn cut_off(now: Timestamp, reason: impl Into<String>) -> Self {
        let reason = reason.into();
        Self {
            cut_off: Some(CutOff { time: now, reason }),
            ..Self::default()
        }
    }

    /// Returns the change that `policy` requires after the losses in `lost`, if any.
    pub fn after_losses(
        current: &IssuedCredentials,
        lost: &[LostAccess],
        policy: LostAccessPolicy,
        now: Timestamp,
    ) -> Option<Self> {
        let mut names = BTreeSet::from_iter(lost.iter().map(|loss| loss.subject.name().to_owned()));
        if policy == LostAccessPolicy::Revoke {
            names.extend(current.former_holders.iter().cloned());
        }

        let first = names.first()?;
        let mut change = match (policy, names.len() - 1) {
            (LostAccessPolicy::Revoke, 0) => Self::cut_off(now, format!("{first} lost access")),
            (LostAccessPolicy::Revoke, more) => Self::cut_off(now, format!("{first} and {more} more lost access")),
            (LostAccessPolicy::Warn, _) => Self {
                warn_about: names,
                ..Self::default()
            },
        };

        for LostAccess { subject, remaining } in lost {
            change.remove.push(subject.clone());
            // A session that needs only the remaining roles stays open, and can obtain another credential.
            if remaining.is_some() {
                change.add.push(Holder {
                    subject: subject.clone(),
                    roles: remaining.clone(),
                });
            }
        }
        Some(change)
    }

    /// Returns one change with the effect of `earlier` and then of this one.
    #[must_use]
    pub fn after(self, earlier: &Self) -> Self {
        let mut both = earlier.clone();

        both.add.retain(|holder| !self.remove.contains(&holder.subject));
        for holder in &self.add {
            add_holder(&mut both.add, holder);
        }

        both.remove.retain(|subject| !self.remove.contains(subject));
        both.remove.extend(self.remove);
        // A holder that is not forgotten only causes another cut-off.
        both.remove.truncate(MAX_HOLDERS);

        if self.cut_off.is_some() {
            both.cut_off = self.cut_off;
            both.warn_about.clear();
        }
        add_former_holders(&mut both.warn_about, &self.warn_about);
        both
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn access(roles: Option<&str>) -> TenantAccess {
        roles.map(|roles| roles.split_whitespace().map(str::to_owned).collect())
    }

    fn holder(user: &str, roles: Option<&str>) -> Holder {
        let subject = Grantor {
            user: user.to_owned(),
            ..Grantor::default()
        };
        let roles = access(roles);
        Holder { subject, roles }
    }

    #[test]
    fn only_a_weaker_or_different_role_is_a_loss() {
        for (had, has, is_kept) in [
            (Some("view"), Some("edit"), true),
            (Some("custom edit"), Some("cluster-admin"), true),
            (Some(""), Some(""), true),
            (None, None, true),
            (Some("edit"), Some("view"), false),
            (Some("cluster-admin"), Some("admin"), false),
            (Some("custom view"), Some("admin"), false),
            (Some("view"), Some("custom"), false),
            (Some(""), None, false),
        ] {
            assert_eq!(
                holder("ann", had).is_covered_by(&access(has)),
                is_kept,
                "{had:?} {has:?}"
            );
        }
    }

    #[test]
    fn cut_off_is_a_whole_second_after_the_margin_and_never_moves_back() {
        let mut credentials = IssuedCredentials::default();
        for (now, expected) in [(10_000, 16_000), (11_999, 17_000), (0, 17_000)] {
            credentials.apply(&CredentialsChange::cut_off(Timestamp::from_millis(now), ""));
            assert_eq!(credentials.not_before, Some(Timestamp::from_millis(expected)));
        }
    }

    #[test]
    fn combined_change_has_the_effect_of_both() {
        let mut start = IssuedCredentials::default();
        start.holders.push(holder("ann", Some("admin")));

        let add = |user, roles| CredentialsChange {
            add: vec![holder(user, roles)],
            ..CredentialsChange::default()
        };
        let lose = |remaining, policy| {
            let loss = LostAccess {
                subject: holder("ann", None).subject,
                remaining: access(remaining),
            };
            CredentialsChange::after_losses(&start, &[loss], policy, Timestamp::default()).unwrap()
        };
        let changes = [
            add("ann", Some("custom")),
            add("bob", None),
            lose(None, LostAccessPolicy::Revoke),
            lose(Some("view"), LostAccessPolicy::Warn),
        ];

        for first in &changes {
            for second in &changes {
                let mut in_turn = start.clone();
                in_turn.apply(first);
                in_turn.apply(second);

                let mut at_once = start.clone();
                at_once.apply(&second.clone().after(first));
                assert_eq!(at_once, in_turn, "{first:?} {second:?}");
            }
        }
    }
}
