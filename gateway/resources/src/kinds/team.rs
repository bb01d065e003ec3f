//! Teams.

use super::grants::admit_subject_grants;
use super::user::{admit_role_bindings, remove_references};
use crate::admission::{AuthzContext, KindHooks, TypedChange, added};
use crate::context::Context;
use async_trait::async_trait;
use hanse_api::access::Owner;
use hanse_api::kinds::{KindName, TEAMS};
use hanse_api::resources::{Team, TeamSpec, user};
use hanse_api::status::{ApiResult, Cause};
use hanse_apiserver::kind::schema::KindSchemas;
use hanse_apiserver::kind::{Column, Kind, Subresource, cell, check, column, wide_column};
use hanse_apiserver::object;
use serde_json::{Value, json};

pub(super) struct Teams;

impl Kind for Teams {
    fn names(&self) -> &'static KindName {
        &TEAMS
    }

    fn singular(&self) -> &'static str {
        "team"
    }

    fn description(&self) -> &'static str {
        "A team. Its members belong to the group `loft:team:NAME` and share its roles and access keys."
    }

    fn example(&self) -> Value {
        json!({ "metadata": { "name": "web" }, "spec": { "displayName": "Web", "users": ["ann"] } })
    }

    fn has_status(&self) -> bool {
        false
    }

    fn subresources(&self) -> &'static [Subresource] {
        &[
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
                description: "The objects whose owner or access list names the team, with the verbs that this grants.",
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
        ]
    }

    fn schemas(&self) -> KindSchemas {
        KindSchemas::of::<TeamSpec, ()>()
    }

    fn is_served_as_stored(&self, _extended: bool) -> bool {
        true
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            column("Users", "Number of users listed as members"),
            wide_column("Display Name", "Human-readable name"),
        ];
        COLUMNS
    }

    fn cells(&self, object: &Value) -> Vec<Value> {
        let users = object["spec"]["users"].as_array().map_or(0, Vec::len);
        vec![users.to_string().into(), cell(object, "/spec/displayName")]
    }

    fn validate(&self, object: &Value) -> Vec<Cause> {
        check(object, user::validate_team)
    }
}

#[async_trait]
impl KindHooks for Teams {
    /// New members gain the team's permissions, so adding them requires membership or the `bind` permission on the
    /// team.
    async fn admit_change(&self, authz_context: AuthzContext<'_>, old: Option<&Value>, new: &Value) -> ApiResult<()> {
        let name = object::name(new);
        let change = TypedChange::<Team>::decode(old, new)?;
        let (before, after) = (&change.old.spec, &change.new.spec);
        let adds_members =
            !added(&before.users, &after.users).is_empty() || !added(&before.groups, &after.groups).is_empty();
        // A new team grants only its roles, which are checked below.
        if old.is_some() && adds_members && !authz_context.principal.teams().any(|t| t == name) {
            authz_context.require("bind", &TEAMS, None, ("", Some(name))).await?;
        }
        admit_subject_grants(authz_context, &TEAMS, old, new).await?;
        admit_role_bindings(authz_context, &before.cluster_roles, &after.cluster_roles).await
    }

    async fn custom_delete(&self, context: &Context, object: &Value) -> ApiResult<bool> {
        let team = Owner {
            team: object::name(object).to_owned(),
            ..Owner::default()
        };
        remove_references(context, &team, object).await.map(|()| false)
    }
}
