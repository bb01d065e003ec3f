//! Validates an access key against everything that it depends on: its owner, the objects in its scope, its creator and
//! its parent keys (docs/design/0010-access-control.md).
//!
//! A key from an earlier version has no binding. Its owner and the objects in its scope must be older than the key.

use super::{Authenticator, LOGIN_KEY_TYPE, decode, sessions};
use hanse_api::Timestamp;
use hanse_api::access::{Action, Grantor, Owner, Principal, Roles, Scope, Target, decide};
use hanse_api::kinds::{ACCESS_KEYS, KindName, USERS};
use hanse_api::meta::Object;
use hanse_api::resources::access_key::scope_uid;
use hanse_api::resources::deletion::DeletionStatus;
use hanse_api::resources::{AccessKey, KeyReference, RoleName, User};
use hanse_api::sleep::annotations::IGNORE_ACTIVITY;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_state::objects::{ObjectError, ObjectKey, StoredObject};
use serde::de::IgnoredAny;
use serde_json::Value;
use std::collections::BTreeMap;

/// Maximum length of a chain of keys in which each was created with the previous one.
pub(super) const MAX_CHAIN_LEN: usize = 8;
/// Maximum number of objects that one scope names.
pub const MAX_SCOPE_OBJECTS: usize = 64;

/// An access key that is valid now.
#[derive(Clone, Debug)]
pub struct ValidKey {
    /// The owner's principal, with the part of the scope whose objects still exist.
    pub principal: Principal,
    /// UID of the owner.
    pub owner_uid: String,
    /// UIDs of the objects in the principal's scope.
    pub scope_uids: BTreeMap<String, String>,
    /// The key, its parent, and so on.
    pub(super) chain: Vec<KeyReference>,
    /// Earliest expiry in the chain.
    pub(super) expires: Option<Timestamp>,
    /// True if a key in the chain has an idle timeout.
    pub(super) has_idle_timeout: bool,
    /// True if a key in the chain is marked as not counting as activity of tenant clusters.
    pub(super) ignores_activity: bool,
    /// Time of the login, if the key is its direct result.
    pub(super) logged_in: Option<Timestamp>,
    /// The lifetime of the key's parent, if it has one.
    pub(super) parent: Option<ParentLifetime>,
}

/// The lifetime of a key's parent, as its own ancestors limit it.
#[derive(Clone, Copy, Debug)]
pub(super) struct ParentLifetime {
    pub(super) expires: Option<Timestamp>,
    pub(super) has_idle_timeout: bool,
    /// Time of the login, if the parent is its direct result.
    pub(super) logged_in: Option<Timestamp>,
}

/// How the objects that a credential names are recognized.
#[derive(Clone, Copy)]
pub(super) enum Bound<'a> {
    /// By their UIDs.
    ToUids(&'a BTreeMap<String, String>),
    /// They were created no later than this store revision.
    ToRevision(i64),
}

/// A user or team that exists and is enabled.
struct LiveSubject {
    principal: Principal,
    uid: String,
    /// The user's own roles. Empty for a team.
    roles: Vec<RoleName>,
    stored: StoredObject,
}

/// Returns a 401 error that states its reason. It must not reach a caller who is not authenticated.
fn invalid(reason: impl Into<String>) -> Box<Status> {
    Box::new(Status::new(Reason::Unauthorized, reason))
}

/// Returns the UID of a stored object, or `None` if it cannot be decoded.
pub fn stored_uid(stored: &StoredObject) -> Option<String> {
    let object: Object<IgnoredAny, IgnoredAny> = serde_json::from_slice(&stored.value).ok()?;
    Some(object.metadata.uid)
}

impl Authenticator {
    /// Validates a stored key of any type, apart from its secret.
    ///
    /// # Errors
    ///
    /// Returns 401 with the reason if the key is invalid, or an error from the store.
    pub async fn validate_key(&self, stored: &StoredObject) -> ApiResult<ValidKey> {
        let (mut valid, mut next) = self.validate_one_key(stored).await?;
        while let Some(reference) = next {
            let name = &reference.name;
            let parent = self.get_local(&ACCESS_KEYS, "", name).await?;
            let parent = parent.filter(|parent| stored_uid(parent).as_ref() == Some(&reference.uid));
            let parent =
                parent.ok_or_else(|| invalid(format!("it derives from the key {name:?}, which was revoked")))?;
            if valid.chain.len() >= MAX_CHAIN_LEN {
                return Err(invalid("it derives from too long a chain of keys"));
            }
            let (ancestor, above) = self
                .validate_one_key(&parent)
                .await
                .map_err(|error| match error.reason {
                    Reason::Unauthorized => invalid(format!("it derives from the key {name:?}, and {}", error.message)),
                    _ => error,
                })?;
            valid.expires = [valid.expires, ancestor.expires].into_iter().flatten().min();
            valid.has_idle_timeout |= ancestor.has_idle_timeout;
            valid.ignores_activity |= ancestor.ignores_activity;
            let lifetime = valid.parent.get_or_insert(ParentLifetime {
                expires: None,
                has_idle_timeout: false,
                logged_in: ancestor.logged_in,
            });
            lifetime.expires = [lifetime.expires, ancestor.expires].into_iter().flatten().min();
            lifetime.has_idle_timeout |= ancestor.has_idle_timeout;
            valid.chain.push(reference);
            next = above;
        }
        Ok(valid)
    }

    /// Returns the reason why the key `name` is invalid, if it exists and is.
    pub async fn invalid_reason(&self, name: &str) -> Option<String> {
        let stored = self.get_local(&ACCESS_KEYS, "", name).await.ok()??;
        let error = self.validate_key(&stored).await.err()?;
        (error.reason == Reason::Unauthorized).then_some(error.message)
    }

    /// Validates a key apart from its parent, which it returns.
    async fn validate_one_key(&self, stored: &StoredObject) -> ApiResult<(ValidKey, Option<KeyReference>)> {
        let key: AccessKey = decode(&ACCESS_KEYS, stored)?;
        self.check_lifetime(&key, stored).await?;
        let (owner_name, binding) = (key.spec.owner(), key.spec.binding.as_ref());
        let is_same_owner = |owner: &LiveSubject| match binding {
            Some(binding) => owner.uid == binding.owner_uid,
            None => owner.stored.created <= stored.created,
        };
        let owner = self.live_subject(&owner_name).await?.filter(is_same_owner);
        let owner = owner.ok_or_else(|| invalid("its owner was deleted or is disabled"))?;
        if let Some(creator) = binding.and_then(|binding| binding.creator.as_ref())
            && !self.may_still_create(creator, &owner_name, &owner.stored).await?
        {
            let creator = creator.subject();
            let (_, name) = creator.kind_and_name();
            return Err(invalid(format!("its creator {name:?} may no longer act as its owner")));
        }
        let bound = binding.map_or(Bound::ToRevision(stored.created), |b| Bound::ToUids(&b.scope_uids));
        let scope = self.current_scope(&key.spec.scope, bound).await?;
        let (scope, scope_uids) = scope.ok_or_else(|| invalid("everything in its scope was deleted"))?;
        let is_login = binding.is_some_and(|binding| binding.login);
        let valid = ValidKey {
            principal: Principal {
                scope,
                team_key_creator: binding
                    .filter(|_| !owner_name.team.is_empty())
                    .and_then(|binding| binding.creator.clone().map(Box::new)),
                ..owner.principal
            },
            owner_uid: owner.uid,
            scope_uids,
            chain: vec![KeyReference {
                name: stored.name.clone(),
                uid: key.metadata.uid.clone(),
            }],
            expires: key.spec.expires,
            has_idle_timeout: key.spec.idle_timeout().is_some(),
            ignores_activity: [&key.metadata.labels, &key.metadata.annotations]
                .iter()
                .any(|map| map.get(IGNORE_ACTIVITY).is_some_and(|value| value == "true")),
            logged_in: key.metadata.creation_timestamp.filter(|_| is_login),
            parent: None,
        };
        Ok((valid, binding.and_then(|binding| binding.parent.clone())))
    }

    async fn check_lifetime(&self, key: &AccessKey, stored: &StoredObject) -> ApiResult<()> {
        if key.spec.disabled || key.metadata.deletion_timestamp.is_some() {
            return Err(invalid("it is disabled"));
        }
        let idle_expiry = self.activity.idle_expiry(key).await?;
        let now = self.clock.wall();
        if [key.spec.expires, idle_expiry]
            .into_iter()
            .flatten()
            .any(|end| end <= now)
        {
            return Err(invalid("it has expired"));
        }
        if key.spec.kind == LOGIN_KEY_TYPE && !key.spec.user.is_empty() {
            let signed_out = sessions::is_signed_out(&self.objects, &key.spec.user, &stored.name, stored.created).await;
            if signed_out? {
                return Err(invalid("its user signed out of all sessions"));
            }
        }
        Ok(())
    }

    /// Returns true if a key's creator is a member of the owning team, or may impersonate the owner.
    async fn may_still_create(&self, creator: &Grantor, owner: &Owner, stored_owner: &StoredObject) -> ApiResult<bool> {
        let live = self.live_subject(&creator.subject()).await?;
        let Some(live) = live.filter(|live| live.uid == creator.uid) else {
            return Ok(false);
        };
        if owner.is(&live.principal) {
            return Ok(true);
        }
        let (kind, name) = owner.kind_and_name();
        let object: Value = decode(kind, stored_owner)?;
        let roles = Roles {
            management: self
                .rbac
                .snapshot()
                .await?
                .management_roles(&live.roles, &live.principal),
            object: hanse_api::access::ObjectAccess::from_non_cluster_spec(&object["spec"]),
            ..Roles::default()
        };
        let target = Target::Resource {
            group: kind.group,
            resource: kind.plural,
            subresource: None,
            namespace: None,
            name: Some(name),
        };
        Ok(decide(&live.principal, &Action { verb: "impersonate" }, &target, &roles).allowed)
    }

    /// Returns a user or team, unless it is missing, disabled or being deleted.
    async fn live_subject(&self, subject: &Owner) -> ApiResult<Option<LiveSubject>> {
        let (kind, name) = subject.kind_and_name();
        // Never accept Kubernetes' own `system:` identities, even if such a user was stored.
        if hanse_api::name::check_subdomain(name).is_err() {
            return Ok(None);
        }
        let Some(stored) = self.get_local(kind, "", name).await? else {
            return Ok(None);
        };
        let rbac = self.rbac.snapshot().await?;
        let (metadata, roles, principal) = if *kind == USERS {
            let user: User = decode(kind, &stored)?;
            if user.spec.disabled {
                return Ok(None);
            }
            let (metadata, roles) = (user.metadata.clone(), user.spec.cluster_roles.clone());
            (metadata, roles, rbac.user_principal(user))
        } else {
            let team: hanse_api::resources::Team = decode(kind, &stored)?;
            (team.metadata, Vec::new(), rbac.team_principal(name))
        };
        Ok(metadata.deletion_timestamp.is_none().then_some(LiveSubject {
            principal,
            uid: metadata.uid,
            roles,
            stored,
        }))
    }

    /// Returns the part of a scope whose objects still exist, and their UIDs. Returns `None` if nothing is left.
    pub(super) async fn current_scope(
        &self,
        scope: &Scope,
        bound: Bound<'_>,
    ) -> ApiResult<Option<(Scope, BTreeMap<String, String>)>> {
        let mut uids = BTreeMap::new();
        for object in scope.objects().into_iter().take(MAX_SCOPE_OBJECTS) {
            let Some(stored) = self.get_local(object.kind, &object.namespace, &object.name).await? else {
                continue;
            };
            let is_same = |uid: &String| match bound {
                Bound::ToUids(bound) => bound.get(&object.path()) == Some(uid),
                Bound::ToRevision(revision) => stored.created <= revision,
            };
            if let Some(uid) = scope_uid(&stored.value).filter(is_same) {
                uids.insert(object.path(), uid);
            }
        }
        let scope = scope.retain(|object| uids.contains_key(&object.path()));
        Ok(scope.map(|scope| (scope, uids)))
    }

    /// Reads an object that a key depends on. It is older than the key, so a replica that has the key has applied it.
    async fn get_local(&self, kind: &KindName, namespace: &str, name: &str) -> ApiResult<Option<StoredObject>> {
        match self.objects.get_local(&ObjectKey::new(kind, namespace, name)).await {
            Err(ObjectError::InvalidKey(_)) => Ok(None),
            result => result.map_err(Box::<Status>::from),
        }
    }
}
