//! Teams.

use super::grants::admit_subject_grants;
use super::user::{admit_role_bindings, remove_references};
use crate::admission::{AuthzContext, Change, TypedKind, added};
use crate::columns::{Column, cell, column, wide_column};
use crate::context::Context;
use async_trait::async_trait;
use hanse_api::access::{Owner, Team, user};
use hanse_api::kinds::TEAMS;
use hanse_api::status::{ApiResult, Cause};
use hanse_apiserver::kind::{KindInfo, Listing, Subresource};
use serde_json::json;

pub(crate) struct Teams;

#[async_trait]
impl TypedKind for Teams {
    type Object = Team;

    const INFO: KindInfo = KindInfo {
        description: "A team. Its members belong to the group `loft:team:NAME` and share its roles and access keys.",
        example: || json!({ "metadata": { "name": "web" }, "spec": { "displayName": "Web", "users": ["ann"] } }),
        subresources: &[
            Subresource {
                name: "permissions",
                kind: "TeamPermissions",
                verbs: &["get"],
                description: "All permissions that the team grants, and its members.",
            },
            Subresource {
                name: "object-permissions",
                kind: "TeamObjectPermissions",
                verbs: &["get"],
                description: "The objects whose owner or access list names the team, with the verbs that this \
                    grants.",
            },
            Subresource {
                name: "clusters",
                kind: "TeamClusters",
                verbs: &["get"],
                description: "The connected clusters that the team grants access to.",
            },
            Subresource {
                name: "accesskeys",
                kind: "TeamAccessKeys",
                verbs: &["get"],
                description: "The team's access keys, without their secrets.",
            },
        ],
        listing: Listing::Copied,
        ..KindInfo::of::<Self::Object>(&TEAMS)
    };
    const COLUMNS: &[Column<Self::Object>] = &[
        column("Users", "Number of users listed as members", |team| {
            cell(team.spec.users.len())
        }),
        wide_column("Display Name", "Human-readable name", |team| {
            cell(&team.spec.display_name)
        }),
    ];

    fn validate(_old: Option<&Team>, new: &Team) -> Vec<Cause> {
        user::validate_team(new)
    }

    /// New members gain the team's permissions, so adding them requires membership or the `bind` permission on the
    /// team.
    async fn admit_change(authz: AuthzContext<'_>, change: Change<'_, Team>) -> ApiResult<()> {
        let Change { old, new, written } = change;
        let name = new.name();
        let before = &old.spec;
        let after = &new.spec;

        let adds_members =
            !added(&before.users, &after.users).is_empty() || !added(&before.groups, &after.groups).is_empty();
        // A new team grants only its roles, which are checked below.
        if written.is_update() && adds_members && !authz.principal.teams().any(|t| t == name) {
            authz.require("bind", &TEAMS, None, "", Some(name)).await?;
        }

        admit_subject_grants(authz, &TEAMS, written).await?;
        admit_role_bindings(authz, &before.cluster_roles, &after.cluster_roles).await
    }

    async fn custom_delete(context: &Context, object: &Team) -> ApiResult<bool> {
        remove_references(context, &Owner::team(object.name()), &object.metadata).await?;
        Ok(false)
    }
}
