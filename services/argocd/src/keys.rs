//! The access key of one registered tenant cluster, and when it gets a new secret.

use std::time::Duration;

use hanse_api::Timestamp;
use hanse_api::access::{AccessKeySpec, KeyBinding, Owner, PreviousSecret, Scope, ScopeVirtualCluster};

/// Age at which a secret is replaced.
const ROTATE_AFTER: Duration = Duration::from_secs(24 * 3600);
/// Time for which a secret stays valid if it cannot be replaced.
const LIFETIME: Duration = Duration::from_secs(7 * 24 * 3600);
/// Time for which a replaced secret stays valid, so that running syncs finish.
const GRACE_PERIOD: Duration = Duration::from_secs(3600);
/// Minimum age of a secret before it is replaced. It limits the writes that a destination causes by discarding Secrets.
const MIN_AGE: Duration = Duration::from_secs(5);

/// What to do with the secret of a key.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Rotation {
    NotDue,
    Due,
    /// The destination lacks the secret, which is too new to be replaced.
    TooSoon,
}

/// Returns a key without a secret, which is valid only for the Kubernetes API of the tenant cluster with this UID.
pub(crate) fn unissued(project: &str, name: &str, uid: &str, owner: &Owner, owner_uid: String) -> AccessKeySpec {
    let scope = Scope {
        virtual_clusters: vec![ScopeVirtualCluster {
            project: project.to_owned(),
            virtual_cluster: name.to_owned(),
        }],
        proxy_only: true,
        ..Scope::default()
    };
    let objects = scope.objects().into_iter();

    AccessKeySpec {
        display_name: format!("Argo CD: {project}/{name}"),
        user: if owner.team.is_empty() {
            owner.user.clone()
        } else {
            String::new()
        },
        team: owner.team.clone(),
        binding: Some(KeyBinding {
            owner_uid,
            uncapped: true,
            scope_uids: objects.map(|object| (object.path(), uid.to_owned())).collect(),
            ..KeyBinding::default()
        }),
        scope,
        ..AccessKeySpec::default()
    }
}

/// Returns true if two keys are bound to the same owner and tenant cluster.
pub(crate) fn is_same_binding(a: &AccessKeySpec, b: &AccessKeySpec) -> bool {
    let bindings = a.binding.as_ref().zip(b.binding.as_ref());
    bindings.is_some_and(|(a, b)| a.owner_uid == b.owner_uid && a.scope_uids == b.scope_uids)
}

/// Decides whether `key` needs a new secret. `delivered` is the SHA-256 of the secret that the destination has.
pub(crate) fn rotation(key: &AccessKeySpec, delivered: Option<&str>, now: Timestamp) -> Rotation {
    let age = key.rotated.map_or(Duration::MAX, |rotated| now.since(rotated));
    match delivered == Some(key.secret_sha256.as_str()) {
        true if age < ROTATE_AFTER => Rotation::NotDue,
        false if age < MIN_AGE => Rotation::TooSoon,
        _ => Rotation::Due,
    }
}

/// Gives `key` a new secret. Only the secret that the destination has gets a grace period, and only once.
pub(crate) fn rotate(key: &mut AccessKeySpec, sha256: String, delivered: Option<&str>, now: Timestamp) {
    let end = now.plus(GRACE_PERIOD);
    let current = PreviousSecret {
        sha256: std::mem::replace(&mut key.secret_sha256, sha256),
        expires: key.expires.map_or(end, |expires| expires.min(end)),
    };
    let mut known = key.previous_secret.take().into_iter().chain([current]);
    key.previous_secret = known.find(|secret| Some(secret.sha256.as_str()) == delivered);
    key.rotated = Some(now);
    key.expires = Some(now.plus(LIFETIME));
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Timestamp = Timestamp::from_millis(1_000_000);

    fn issued() -> AccessKeySpec {
        let mut key = AccessKeySpec::default();
        assert_eq!(rotation(&key, None, START), Rotation::Due);
        rotate(&mut key, "a".into(), None, START);
        key
    }

    #[test]
    fn secret_is_replaced_when_it_is_old_or_lost() {
        for (delivered, age, expected) in [
            (Some("a"), MIN_AGE, Rotation::NotDue),
            (Some("a"), ROTATE_AFTER, Rotation::Due),
            (Some("forged"), MIN_AGE, Rotation::Due),
            (None, MIN_AGE, Rotation::Due),
            (None, Duration::ZERO, Rotation::TooSoon),
        ] {
            assert_eq!(rotation(&issued(), delivered, START.plus(age)), expected);
        }
    }

    #[test]
    fn failed_delivery_neither_ends_nor_extends_the_grace_period() {
        let mut key = issued();
        let now = START.plus(ROTATE_AFTER);
        rotate(&mut key, "b".into(), Some("a"), now);
        rotate(&mut key, "c".into(), Some("a"), now.plus(MIN_AGE));
        let previous = key.previous_secret.unwrap();
        assert_eq!(
            (previous.sha256.as_str(), previous.expires),
            ("a", now.plus(GRACE_PERIOD))
        );
    }

    #[test]
    fn forged_or_expired_secret_does_not_become_valid() {
        let mut forged = issued();
        let mut expired = issued();
        rotate(&mut forged, "b".into(), Some("forged"), START);
        assert_eq!(forged.previous_secret, None);
        rotate(&mut expired, "b".into(), Some("a"), START.plus(LIFETIME * 2));
        assert_eq!(expired.previous_secret.unwrap().expires, START.plus(LIFETIME));
    }

    #[test]
    fn key_does_not_pass_to_a_namesake_or_a_new_owner() {
        let key = |tenant: &str, owner: &str| unissued("shop", "dev", tenant, &Owner::default(), owner.into());
        assert!(is_same_binding(&key("1", "a"), &key("1", "a")));
        assert!(!is_same_binding(&key("1", "a"), &key("2", "a")));
        assert!(!is_same_binding(&key("1", "a"), &key("1", "b")));
    }
}
