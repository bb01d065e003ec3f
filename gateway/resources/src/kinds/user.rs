//! Users. Every user may read their own object, which the `vcluster` CLI does at login.

mod clusters;
mod permissions;
mod profile;
pub(crate) mod subresources;

use super::grants::admit_subject_grants;
use crate::admission::{AuthzContext, KindHooks, TypedChange, added};
use crate::context::Context;
use async_trait::async_trait;
use hanse_api::access::Owner;
use hanse_api::kinds::{CLUSTER_ROLE_TEMPLATES, KindName, USERS};
use hanse_api::resources::user::{self, MANAGEMENT_ADMIN};
use hanse_api::resources::{RoleName, User, UserSpec, UserStatus};
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_apiserver::hooks::Caller;
use hanse_apiserver::kind::schema::KindSchemas;
use hanse_apiserver::kind::{Column, Kind, Subresource, cell, check, column};
use hanse_apiserver::object;
use hanse_auth::references;
use serde_json::{Value, json};

pub(super) struct Users;

impl Kind for Users {
    fn names(&self) -> &'static KindName {
        &USERS
    }

    fn singular(&self) -> &'static str {
        "user"
    }

    fn description(&self) -> &'static str {
        "A user who can log in or own access keys. Every user can read their own object."
    }

    fn example(&self) -> Value {
        json!({ "metadata": { "name": "ann" }, "spec": { "displayName": "Ann", "email": "ann@example.com" } })
    }

    /// All verbs except `deletecollection`, which could lock out all users at once.
    fn verbs(&self) -> &'static [&'static str] {
        &["create", "delete", "get", "list", "patch", "update", "watch"]
    }

    fn has_status(&self) -> bool {
        false
    }

    fn subresources(&self) -> &'static [Subresource] {
        &[
            Subresource {
                name: "profile",
                kind: "UserProfile",
                verbs: &["create", "get"],
                description: "The user's profile. Sending `password` (and `currentPassword`, if one is set) changes the \
                     password and ends the user's other sessions.",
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
                description: "The objects whose owner or access list names the user or one of the user's teams, with the \
                     verbs that this grants.",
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
                description: "Ends all sessions of the user. With `spec.keepCurrentSession`, the current session is kept.",
            },
        ]
    }

    fn schemas(&self) -> KindSchemas {
        KindSchemas::of::<UserSpec, UserStatus>()
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[column("Username", "Login name"), column("Email", "Email address")];
        COLUMNS
    }

    fn cells(&self, object: &Value) -> Vec<Value> {
        vec![cell(object, "/spec/username"), cell(object, "/spec/email")]
    }

    fn prepare(&self, object: &mut Value, _caller: &hanse_api::access::Principal) {
        let name = object::name(object).to_owned();
        let spec = object::member_mut(object, "spec");
        if spec.get("username").is_none_or(|n| n == "") {
            spec.insert("username".into(), name.into());
        }
    }

    fn validate(&self, object: &Value) -> Vec<Cause> {
        check(object, user::validate_user)
    }
}

#[async_trait]
impl KindHooks for Users {
    /// Prevents escalation: callers may assign only groups that they belong to, and roles that they may bind.
    async fn admit_change(&self, authz_context: AuthzContext<'_>, old: Option<&Value>, new: &Value) -> ApiResult<()> {
        let change = TypedChange::<User>::decode(old, new)?;
        let (before, after) = (&change.old.spec, &change.new.spec);
        let groups = added(&before.groups, &after.groups).into_iter();
        for group in groups.chain(added(&before.sso_groups, &after.sso_groups)) {
            if !authz_context.is_admin() && !authz_context.principal.is_in(group) {
                let message = format!(
                    "User {:?} cannot assign the group {group:?} without being a member of it",
                    authz_context.principal.user
                );
                return Err(Box::new(Status::new(Reason::Forbidden, message)));
            }
        }
        admit_subject_grants(authz_context, &USERS, old, new).await?;
        admit_role_bindings(authz_context, &before.cluster_roles, &after.cluster_roles).await
    }

    async fn custom_delete(&self, context: &Context, object: &Value) -> ApiResult<bool> {
        let user = Owner {
            user: object::name(object).to_owned(),
            ..Owner::default()
        };
        remove_references(context, &user, object).await.map(|()| false)
    }

    async fn decorate(&self, context: &Context, _caller: Caller<'_>, objects: &mut [Value]) {
        let Ok(rbac) = context.authorizer.rbac().snapshot().await else {
            return;
        };
        for object in objects {
            let spec: UserSpec = hanse_api::json::decode(&object["spec"]).unwrap_or_default();
            let groups = spec.own_groups();
            let teams = rbac.teams_of(object::name(object), &groups);
            object["status"] = json!({ "teams": teams });
        }
    }
}

/// Removes the credentials of a user or team that is about to be deleted, and all references to it. The name stays
/// taken until that is done, so a new user or team with the name cannot inherit anything.
pub(super) async fn remove_references(context: &Context, subject: &Owner, object: &Value) -> ApiResult<()> {
    let revision = object::meta_str(object, "resourceVersion").parse().map_err(|_| {
        let message = "the stored object has no resourceVersion";
        Box::new(Status::new(Reason::InternalError, message))
    })?;
    references::remove_all(&context.backend.objects, subject, revision).await
}

/// Requires the `bind` permission for each role added to `clusterRoles`.
pub(super) async fn admit_role_bindings(
    authz_context: AuthzContext<'_>,
    old: &[RoleName],
    new: &[RoleName],
) -> ApiResult<()> {
    for role in added(old.iter().map(|role| &role.name), new.iter().map(|role| &role.name)) {
        if role == MANAGEMENT_ADMIN && !authz_context.is_admin() {
            let message = format!(
                "User {:?} cannot assign the role {role:?}: it grants all permissions",
                authz_context.principal.user
            );
            return Err(Box::new(Status::new(Reason::Forbidden, message)));
        }
        authz_context
            .require("bind", &CLUSTER_ROLE_TEMPLATES, None, ("", Some(role)))
            .await?;
    }
    Ok(())
}
