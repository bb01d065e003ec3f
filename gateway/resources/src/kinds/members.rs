//! The `members` subresource of projects and connected clusters.

use crate::context::Context;
use hanse_api::access::ObjectAccess;
use hanse_api::kinds::{CLUSTERS, PROJECTS, USERS};
use hanse_api::resources::{Cluster, EntityInfo, Project, User};
use hanse_api::status::Status;
use hanse_apiserver::backend::get_typed;
use hanse_apiserver::errors::registry_error;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// Names of users and teams.
#[derive(Debug, Default, PartialEq, Eq)]
struct Members {
    users: BTreeSet<String>,
    teams: BTreeSet<String>,
}

impl Members {
    fn add_owner(&mut self, owner: Option<&Value>) {
        let name = |kind: &str| owner.and_then(|o| o[kind].as_str()).filter(|n| !n.is_empty());
        self.users.extend(name("user").map(str::to_owned));
        self.teams.extend(name("team").map(str::to_owned));
    }

    /// Adds a project's members and its owner.
    fn add_project(&mut self, project: &Project) {
        for member in &project.spec.members {
            let names = match member.kind.as_str() {
                "User" => &mut self.users,
                _ => &mut self.teams,
            };
            names.insert(member.name.clone());
        }
        self.add_owner(project.spec.other.get("owner"));
    }

    /// Converts the members into the API response.
    async fn to_json(&self, context: &Context, kind: &str, name: &str) -> Result<Value, Box<Status>> {
        let rbac = context.authorizer.rbac().snapshot().await?;
        let mut users = Vec::with_capacity(self.users.len());
        for user in &self.users {
            let stored = get_typed::<User>(&context.backend, &USERS, user).await;
            let spec = stored.map(|u| u.spec).unwrap_or_default();
            let info = EntityInfo {
                name: user.clone(),
                display_name: spec.display_name,
                username: spec.username,
            };
            users.push(json!({ "info": info }));
        }
        let team = |team: &String| json!({ "info": rbac.entity(team) });
        let teams: Vec<Value> = self.teams.iter().map(team).collect();
        Ok(json!({
            "kind": kind, "apiVersion": "management.loft.sh/v1", "metadata": { "name": name },
            "users": users, "teams": teams,
        }))
    }
}

/// Returns a project's members and its owner. Global administrators are not included.
pub(crate) async fn of_project(context: &Context, name: &str) -> Result<Value, Box<Status>> {
    let mut members = Members::default();
    members.add_project(&get_typed(&context.backend, &PROJECTS, name).await?);
    members.to_json(context, "ProjectMembers", name).await
}

/// Returns the owner and access list of a connected cluster, plus the members of every project that may use it.
pub(crate) async fn of_cluster(context: &Context, name: &str) -> Result<Value, Box<Status>> {
    let cluster: Cluster = get_typed(&context.backend, &CLUSTERS, name).await?;
    let mut members = Members::default();
    members.add_owner(cluster.spec.other.get("owner"));
    let (users, teams) = ObjectAccess::listed_subjects(cluster.spec.other.get("access"));
    members.users.extend(users);
    members.teams.extend(teams);
    let mut pages = context.backend.objects.pager(&PROJECTS, None);
    while let Some(list) = pages.next().await.map_err(|e| registry_error(&e))? {
        for stored in &list.items {
            match hanse_api::json::from_slice::<Project>(&stored.value) {
                Ok(project) if project.spec.allows_cluster(name) => members.add_project(&project),
                Ok(_) => {}
                Err(error) => tracing::error!(%error, name = stored.name, "cannot decode stored project"),
            }
        }
    }
    members.to_json(context, "ClusterMembers", name).await
}
