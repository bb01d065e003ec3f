//! Validates an access key against everything that it depends on: its owner, the objects in its scope, its creator and
//! its parent keys (docs/design/access.md).
//!
//! All of these are older than the key, so a replica that has the key has applied them.

use super::{Authenticator, LOGIN_KEY_TYPE, earliest, sessions};
use hanse_api::Timestamp;
use hanse_api::access::access_key::scope_uid;
use hanse_api::access::{
    AccessKey, Action, Grantor, KeyReference, ObjectAccess, Owner, Principal, RoleName, Roles, Scope, Target, Team,
    User, decide,
};
use hanse_api::kinds::{ACCESS_KEYS, KindName, SIGN_OUTS, TEAMS, USERS};
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_api::tenants::sleep::annotations::IGNORE_ACTIVITY;
use hanse_state::objects::{ObjectError, ObjectKey, Stored};
use std::collections::BTreeMap;

/// Maximum length of a chain of keys in which each was created with the previous one.
pub(super) const MAX_CHAIN_LEN: usize = 8;
/// Maximum number of objects that one scope names.
pub const MAX_SCOPE_OBJECTS: usize = 64;

/// The kinds that the validation of a key reads, apart from the roles, unless a key in its chain has an idle timeout or
/// names objects in its scope. A cached identity outlives writes to all other kinds.
pub(super) const VALIDATED_KINDS: [KindName; 4] = [ACCESS_KEYS, USERS, TEAMS, SIGN_OUTS];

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
    /// True if a key in the chain names objects in its scope.
    pub(super) has_scope_objects: bool,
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

/// A user or team that exists and is enabled.
struct LiveSubject {
    principal: Principal,
    uid: String,
    /// The user's own roles. Empty for a team.
    roles: Vec<RoleName>,
    access: ObjectAccess,
}

/// Returns a 401 error that states its reason. It must not reach a caller who is not authenticated.
fn invalid(reason: impl Into<String>) -> Box<Status> {
    Box::new(Status::new(Reason::Unauthorized, reason))
}

impl Authenticator {
    /// Validates a stored key of any type, apart from its secret.
    ///
    /// # Errors
    ///
    /// Returns 401 with the reason if the key is invalid, or an error from the store.
    pub async fn validate_key(&self, key: &Stored<AccessKey>) -> ApiResult<ValidKey> {
        let (mut valid, mut next) = self.validate_one_key(key).await?;
        while let Some(reference) = next {
            let name = &reference.name;
            let parent = self.get_local::<AccessKey>(name).await?;
            let parent = parent.filter(|parent| parent.metadata.uid == reference.uid);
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

            valid.expires = earliest(valid.expires, ancestor.expires);
            valid.has_idle_timeout |= ancestor.has_idle_timeout;
            valid.has_scope_objects |= ancestor.has_scope_objects;
            valid.ignores_activity |= ancestor.ignores_activity;

            let lifetime = valid.parent.get_or_insert(ParentLifetime {
                expires: None,
                has_idle_timeout: false,
                logged_in: ancestor.logged_in,
            });
            lifetime.expires = earliest(lifetime.expires, ancestor.expires);
            lifetime.has_idle_timeout |= ancestor.has_idle_timeout;

            valid.chain.push(reference);
            next = above;
        }

        Ok(valid)
    }

    /// Returns the reason why the key `name` is invalid, if it exists and is.
    pub async fn invalid_reason(&self, name: &str) -> Option<String> {
        let stored = self.get_local::<AccessKey>(name).await.ok()??;
        let error = self.validate_key(&stored).await.err()?;
        (error.reason == Reason::Unauthorized).then_some(error.message)
    }

    /// Validates a key apart from its parent, which it returns.
    async fn validate_one_key(&self, key: &Stored<AccessKey>) -> ApiResult<(ValidKey, Option<KeyReference>)> {
        self.check_lifetime(key).await?;

        let owner_name = key.spec.owner();
        let binding = key.spec.binding.as_ref();
        let binding = binding.ok_or_else(|| invalid("it is not bound to an owner"))?;
        let is_same_owner = |owner: &LiveSubject| owner.uid == binding.owner_uid;
        let owner = self.live_subject(&owner_name).await?.filter(is_same_owner);
        let owner = owner.ok_or_else(|| invalid("its owner was deleted, or is disabled or suspended"))?;

        if let Some(creator) = &binding.creator
            && !self.may_still_create(creator, &owner_name, owner.access).await?
        {
            let creator = creator.subject();
            let (_, name) = creator.kind_and_name();
            return Err(invalid(format!("its creator {name:?} may no longer act as its owner")));
        }

        let scope = self.current_scope(&key.spec.scope, &binding.scope_uids).await?;
        let (scope, scope_uids) = scope.ok_or_else(|| invalid("everything in its scope was deleted"))?;

        let is_team_key = !owner_name.team.is_empty();
        let team_key_creator = binding.creator.clone().filter(|_| is_team_key);
        let valid = ValidKey {
            principal: Principal {
                scope,
                team_key_creator: team_key_creator.map(Box::new),
                ..owner.principal
            },
            owner_uid: owner.uid,
            scope_uids,
            chain: vec![KeyReference {
                name: key.key.name.clone(),
                uid: key.metadata.uid.clone(),
            }],
            expires: key.capped_expiry(self.max_key_lifetime).or(key.spec.expires),
            has_idle_timeout: key.spec.idle_timeout().is_some(),
            has_scope_objects: key.spec.scope.has_entries(),
            ignores_activity: [&key.metadata.labels, &key.metadata.annotations]
                .iter()
                .any(|map| map.get(IGNORE_ACTIVITY).is_some_and(|value| value == "true")),
            logged_in: key.metadata.creation_timestamp.filter(|_| binding.login),
            parent: None,
        };
        Ok((valid, binding.parent.clone()))
    }

    async fn check_lifetime(&self, key: &Stored<AccessKey>) -> ApiResult<()> {
        if key.spec.disabled || key.metadata.deletion_timestamp.is_some() {
            return Err(invalid("it is disabled"));
        }

        let idle_expiry = self.activity.idle_expiry(key).await?;
        let now = self.clock.wall();
        if earliest(key.spec.expires, idle_expiry).is_some_and(|end| end <= now) {
            return Err(invalid("it has expired"));
        }
        if key.capped_expiry(self.max_key_lifetime).is_some_and(|end| end <= now) {
            return Err(invalid("it is older than this installation allows"));
        }

        if key.spec.kind == LOGIN_KEY_TYPE && !key.spec.user.is_empty() {
            let signed_out = sessions::is_signed_out(&self.objects, &key.spec.user, &key.key.name, key.created).await;
            if signed_out? {
                return Err(invalid("its user signed out of all sessions"));
            }
        }
        Ok(())
    }

    /// Returns true if a key's creator is a member of the owning team, or may impersonate the owner.
    async fn may_still_create(&self, creator: &Grantor, owner: &Owner, access: ObjectAccess) -> ApiResult<bool> {
        let live = self.live_subject(&creator.subject()).await?;
        let Some(live) = live.filter(|live| live.uid == creator.uid) else {
            return Ok(false);
        };
        if owner.is(&live.principal) {
            return Ok(true);
        }

        let (kind, name) = owner.kind_and_name();
        let management = self
            .rbac
            .snapshot()
            .await?
            .management_roles(&live.roles, &live.principal);
        let roles = Roles {
            management,
            object: access,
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

        if *kind != USERS {
            let team = self.get_local::<Team>(name).await?;
            let Some(team) = team.filter(|team| team.metadata.deletion_timestamp.is_none()) else {
                return Ok(None);
            };
            return Ok(Some(LiveSubject {
                uid: team.metadata.uid.clone(),
                roles: Vec::new(),
                access: ObjectAccess::new(team.spec.owner.as_ref(), &team.spec.access),
                principal: self.rbac.snapshot().await?.team_principal(name),
            }));
        }

        let Some(user) = self.get_local::<User>(name).await?.filter(|user| user.is_enabled()) else {
            return Ok(None);
        };
        Ok(Some(LiveSubject {
            uid: user.metadata.uid.clone(),
            roles: user.spec.cluster_roles.clone(),
            access: ObjectAccess::new(user.spec.owner.as_ref(), &user.spec.access),
            principal: self.rbac.snapshot().await?.user_principal(user.object),
        }))
    }

    /// Returns the part of a scope whose objects still exist, and their UIDs. Returns `None` if nothing is left.
    pub(super) async fn current_scope(
        &self,
        scope: &Scope,
        bound: &BTreeMap<String, String>,
    ) -> ApiResult<Option<(Scope, BTreeMap<String, String>)>> {
        let mut uids = BTreeMap::new();
        for object in scope.objects().into_iter().take(MAX_SCOPE_OBJECTS) {
            let key = ObjectKey::new(object.kind, &object.namespace, &object.name);
            let stored = match self.objects.get_local(&key).await {
                Ok(Some(stored)) => stored,
                Ok(None) | Err(ObjectError::InvalidKey(_)) => continue,
                Err(error) => return Err(error.into()),
            };
            let is_same = |uid: &String| bound.get(&object.path()) == Some(uid);
            if let Some(uid) = scope_uid(&stored.value).filter(is_same) {
                uids.insert(object.path(), uid);
            }
        }
        let scope = scope.retain(|object| uids.contains_key(&object.path()));
        Ok(scope.map(|scope| (scope, uids)))
    }
}
