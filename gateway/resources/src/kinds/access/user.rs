//! Users. Every user may read their own object, which the `vcluster` CLI does at login.

mod clusters;
mod permissions;
mod profile;
pub(crate) mod subresources;

use super::grants::admit_subject_grants;
use crate::admission::{AuthzContext, Change, TypedKind, added, default_to};
use crate::columns::{Column, cell, column};
use crate::context::Context;
use async_trait::async_trait;
use hanse_api::access::user::{self, MANAGEMENT_ADMIN};
use hanse_api::access::{
    GROUP_ADMINS, IdentityCheck, IdentityStatus, Owner, Principal, RoleName, User, UserSpec, UserStatus,
};
use hanse_api::kinds::{CLUSTER_ROLE_TEMPLATES, USERS};
use hanse_api::meta::Object;
use hanse_api::meta::ObjectMeta;
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_apiserver::hooks::Caller;
use hanse_apiserver::kind::schema::KindSchemas;
use hanse_apiserver::kind::{KindInfo, Subresource};
use hanse_apiserver::object;
use hanse_auth::references;
use serde_json::{Value, json};

pub(crate) struct Users;

#[async_trait]
impl TypedKind for Users {
    /// Only responses have a status.
    type Object = Object<UserSpec, Option<UserStatus>>;

    const INFO: KindInfo = KindInfo {
        description: "A user who can log in or own access keys. Every user can read their own object.",
        example: || {
            json!({
                "metadata": { "name": "ann" },
                "spec": { "displayName": "Ann", "email": "ann@example.com" },
            })
        },
        // All verbs except `deletecollection`, which could lock out all users at once.
        verbs: &["create", "delete", "get", "list", "patch", "update", "watch"],
        subresources: &[
            Subresource {
                name: "profile",
                kind: "UserProfile",
                verbs: &["create", "get"],
                description: "The user's profile. Sending `password` (and `currentPassword`, if one is set) changes \
                    the password and ends the user's other sessions.",
            },
            Subresource {
                name: "permissions",
                kind: "UserPermissions",
                verbs: &["get"],
                description: "All permissions of the user, with the role, team or project that grants each.",
            },
            Subresource {
                name: "object-permissions",
                kind: "UserObjectPermissions",
                verbs: &["get"],
                description: "The objects whose owner or access list names the user or one of the user's teams, with \
                    the verbs that this grants.",
            },
            Subresource {
                name: "clusters",
                kind: "UserClusters",
                verbs: &["get"],
                description: "The connected clusters that the user may access.",
            },
            Subresource {
                name: "accesskeys",
                kind: "UserAccessKeys",
                verbs: &["get"],
                description: "The user's access keys, without their secrets.",
            },
            Subresource {
                name: "signout",
                kind: "UserSignOut",
                verbs: &["create"],
                description: "Ends all sessions of the user. With `spec.keepCurrentSession`, the current session is \
                    kept.",
            },
        ],
        schemas: KindSchemas::of::<UserSpec, UserStatus>,
        ..KindInfo::new(&USERS)
    };
    const COLUMNS: &[Column<Self::Object>] = &[
        column("Username", "Login name", |user| cell(&user.spec.username)),
        column("Email", "Email address", |user| cell(&user.spec.email)),
    ];

    fn prepare(old: Option<&Self::Object>, new: &mut Self::Object, _caller: &Principal) {
        if old.is_none() {
            default_to(&mut new.spec.username, &new.metadata.name);
        }
    }

    fn validate(_old: Option<&Self::Object>, new: &Self::Object) -> Vec<Cause> {
        user::validate_user(&User {
            metadata: new.metadata.clone(),
            spec: new.spec.clone(),
            ..User::default()
        })
    }

    /// Prevents escalation: callers may assign only groups that they belong to, and roles that they may bind. It
    /// also keeps administrators from locking themselves out.
    async fn admit_change(authz: AuthzContext<'_>, change: Change<'_, Self::Object>) -> ApiResult<()> {
        let before = &change.old.spec;
        let after = &change.new.spec;

        let is_own = change.old.name() == authz.principal.user;
        if is_own && is_administrator(before) && !is_administrator(after) {
            let message = format!(
                "User {:?} cannot remove their own rights as an administrator, because that could lock them out; keep \
                 {GROUP_ADMINS:?} in spec.groups or {MANAGEMENT_ADMIN:?} in spec.clusterRoles, leave this user out of \
                 the manifest, or let another administrator make the change",
                authz.principal.user
            );
            return Err(Box::new(Status::new(Reason::Forbidden, message)));
        }

        let groups = added(&before.groups, &after.groups).into_iter();
        for group in groups.chain(added(&before.sso_groups, &after.sso_groups)) {
            if !authz.is_admin() && !authz.principal.is_in(group) {
                let message = format!(
                    "User {:?} cannot assign the group {group:?} without being a member of it",
                    authz.principal.user
                );
                return Err(Box::new(Status::new(Reason::Forbidden, message)));
            }
        }

        admit_subject_grants(authz, &USERS, change.written).await?;
        admit_role_bindings(authz, &before.cluster_roles, &after.cluster_roles).await
    }

    async fn custom_delete(context: &Context, object: &Self::Object) -> ApiResult<bool> {
        remove_references(context, &Owner::user(object.name()), &object.metadata).await?;
        Ok(false)
    }

    async fn decorate(context: &Context, _caller: Caller<'_>, objects: &mut [Value]) {
        let Ok(rbac) = context.authorizer.rbac().snapshot().await else {
            return;
        };
        for object in objects {
            let spec: UserSpec = hanse_api::json::decode(object::spec(object)).unwrap_or_default();
            let groups = spec.own_groups();
            let teams = rbac.teams_of(object::name(object), &groups);
            let teams = teams.into_iter().map(str::to_owned).collect();
            let identities = identities(context, object::meta_str(object, "uid")).await;
            object["status"] = json!(UserStatus { teams, identities });
        }
    }
}

/// Returns true if the user's own object makes them an administrator.
fn is_administrator(spec: &UserSpec) -> bool {
    let has_group = spec.groups.iter().any(|group| group == GROUP_ADMINS);
    let has_role = spec.cluster_roles.iter().any(|role| role.name == MANAGEMENT_ADMIN);
    has_group || has_role
}

/// Returns the state of the accounts with which the user who has this UID has logged in. It is omitted if it cannot be
/// read, so that the read of the user does not fail.
async fn identities(context: &Context, uid: &str) -> Vec<IdentityStatus> {
    // The object of a dry run may have no UID, and an empty namespace selects all users.
    if uid.is_empty() {
        return Vec::new();
    }
    let api = context.api::<IdentityCheck>().within(uid).local();
    match api.list().await {
        Ok(checks) => checks.into_iter().map(|check| check.object.spec.report).collect(),
        Err(error) => {
            tracing::warn!(%error, "cannot read the identities of a user");
            Vec::new()
        }
    }
}

/// Removes the credentials of a user or team that is about to be deleted, and all references to it. The name stays
/// taken until that is done, so a new user or team with the name cannot inherit anything.
pub(crate) async fn remove_references(context: &Context, subject: &Owner, meta: &ObjectMeta) -> ApiResult<()> {
    let revision = meta.resource_version.parse().map_err(|_| {
        let message = "the stored object has no resourceVersion";
        Box::new(Status::new(Reason::InternalError, message))
    })?;
    references::remove_all(&context.backend.objects, subject, revision).await
}

/// Requires the `bind` permission for each role added to `clusterRoles`.
pub(crate) async fn admit_role_bindings(authz: AuthzContext<'_>, old: &[RoleName], new: &[RoleName]) -> ApiResult<()> {
    for role in added(old.iter().map(|role| &role.name), new.iter().map(|role| &role.name)) {
        if role == MANAGEMENT_ADMIN && !authz.is_admin() {
            let message = format!(
                "User {:?} cannot assign the role {role:?}: it grants all permissions",
                authz.principal.user
            );
            return Err(Box::new(Status::new(Reason::Forbidden, message)));
        }
        authz
            .require("bind", &CLUSTER_ROLE_TEMPLATES, None, "", Some(role))
            .await?;
    }
    Ok(())
}
