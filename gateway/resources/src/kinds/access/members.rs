//! The `members` subresource of projects and connected clusters, and the users and teams that a write may name.

use crate::admission::{AuthzContext, Written, added};
use crate::context::Context;
use crate::request::SpecialRequest;
use hanse_api::access::{EntityInfo, ObjectAccess, Owner, Project, Subject, Team, User};
use hanse_api::fleet::Cluster;
use hanse_api::kinds::{KindName, PROJECTS, TEAMS};
use hanse_api::name::{check_subdomain, project_of_namespace};
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_apiserver::object::{self, meta_str};
use hanse_auth::authz::roles::RoleCache;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// Names of users and teams.
#[derive(Debug, Default, PartialEq, Eq)]
struct Members {
    users: BTreeSet<String>,
    teams: BTreeSet<String>,
}

impl Members {
    fn add_owner(&mut self, owner: Option<&Owner>) {
        let Owner { user, team } = owner.cloned().unwrap_or_default();
        self.users.extend((!user.is_empty()).then_some(user));
        self.teams.extend((!team.is_empty()).then_some(team));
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
        self.add_owner(project.spec.owner.as_ref());
    }

    /// Converts the members into the API response.
    async fn to_json(&self, context: &Context) -> ApiResult<Value> {
        let rbac = context.authorizer.rbac().snapshot().await?;
        let mut users = Vec::with_capacity(self.users.len());
        for user in &self.users {
            let stored = context.api::<User>().get(user).await;
            let spec = stored.map(|user| user.object.spec).unwrap_or_default();
            let info = EntityInfo {
                name: user.clone(),
                display_name: spec.display_name,
                username: spec.username,
            };
            users.push(json!({ "info": info }));
        }

        let team = |team: &String| json!({ "info": rbac.entity(team) });
        let teams: Vec<Value> = self.teams.iter().map(team).collect();
        Ok(json!({ "users": users, "teams": teams }))
    }
}

/// Returns a project's members and its owner. Global administrators are not included.
pub(crate) async fn of_project(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let mut members = Members::default();
    members.add_project(&context.api().get(&request.info.name).await?.object);
    Ok(request.response("ProjectMembers", members.to_json(context).await?))
}

/// Returns the owner and access list of a connected cluster, plus the members of every project that may use it.
pub(crate) async fn of_cluster(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let name = &request.info.name;
    let projects = context.api::<Project>();
    let cluster = context.api::<Cluster>().get(name).await?;

    let mut members = Members::default();
    members.add_owner(cluster.spec.owner.as_ref());
    let (users, teams) = ObjectAccess::listed_subjects(&cluster.spec.access);
    members.users.extend(users);
    members.teams.extend(teams);

    for project in projects.select(|project| project.spec.allows_cluster(name)).await? {
        members.add_project(&project);
    }

    Ok(request.response("ClusterMembers", members.to_json(context).await?))
}

/// Rejects a write that names a further user or team, unless the project or the caller can already see it. The error is
/// the same whether or not it exists.
pub(crate) async fn admit_subjects(authz: AuthzContext<'_>, kind: &KindName, written: Written<'_>) -> ApiResult<()> {
    if authz.is_admin() {
        return Ok(());
    }

    let (existing, mut named) = named_subjects(kind, written)?;
    named.retain(|subject| !existing.contains(subject));
    if named.is_empty() {
        return Ok(());
    }

    let visible = match project_of_namespace(meta_str(written.new, "namespace")) {
        Some(project) => {
            let project = authz.backend.objects.api::<Project>().get(project).await?;
            let visible = BTreeSet::from_iter(Subject::in_project(&project.spec));
            // Every user is a member, and a share does not reveal whether its subject exists.
            if visible.contains(&everyone()) {
                return Ok(());
            }
            visible
        }
        None if *kind == PROJECTS => existing,
        None => fellow_members(authz).await?,
    };

    let mut roles = RoleCache::new(authz.authorizer, authz.principal);
    for subject in named {
        if !roles.sees(&subject).await && !is_among(authz, &subject, &visible).await? {
            let message = if subject == everyone() {
                "only a global administrator can name all users or a group; name users or teams instead".to_owned()
            } else {
                format!(
                    "{subject} does not exist or does not belong to the project; a project administrator can invite \
                     them with `hanse member invite`"
                )
            };
            return Err(Box::new(Status::new(Reason::Forbidden, message)));
        }
    }
    Ok(())
}

fn everyone() -> Subject {
    Subject::User("*".to_owned())
}

/// Returns the subjects that an object names before and after a write.
fn named_subjects(kind: &KindName, written: Written<'_>) -> ApiResult<(BTreeSet<Subject>, Vec<Subject>)> {
    let Written { old, new } = written;
    let shared = |object: &Value| {
        let access = if kind.traits.shareable {
            ObjectAccess::from_spec(object::spec(object))
        } else {
            ObjectAccess::from_non_cluster_spec(object::spec(object))
        };
        Subject::shared_with(&access)
    };
    let mut before = old.map(shared).unwrap_or_default();
    let mut after = shared(new);

    if *kind == PROJECTS {
        let [old, new] = written.decode::<Project>()?;
        before = Subject::in_project(&old.spec);
        after.extend(new.spec.members.iter().map(Subject::from));
    } else if *kind == TEAMS {
        let [old, new] = written.decode::<Team>()?;
        // A group can contain any user.
        if !added(&old.spec.groups, &new.spec.groups).is_empty() {
            return Ok((BTreeSet::new(), vec![everyone()]));
        }
        before.extend(old.spec.users.into_iter().map(Subject::User));
        after.extend(new.spec.users.into_iter().map(Subject::User));
    }

    Ok((BTreeSet::from_iter(before), after))
}

/// Returns true if `subject` is in `visible` by name or through a team. A wildcard does not count.
async fn is_among(authz: AuthzContext<'_>, subject: &Subject, visible: &BTreeSet<Subject>) -> ApiResult<bool> {
    let Subject::User(name) = subject else {
        return Ok(visible.contains(subject));
    };
    if name == "*" {
        return Ok(false);
    }
    if visible.contains(subject) {
        return Ok(true);
    }
    if check_subdomain(name).is_err() {
        return Ok(false);
    }

    // One linearizable read, which takes equally long for a user who does not exist.
    let Some(user) = authz.backend.objects.api::<User>().get_opt(name).await? else {
        return Ok(false);
    };
    let rbac = authz.authorizer.rbac().snapshot().await?;
    let teams = rbac.teams_of(name, &user.spec.own_groups());
    Ok(teams
        .into_iter()
        .any(|team| visible.contains(&Subject::Team(team.to_owned()))))
}

/// Returns the subjects of all projects that name the caller or one of the caller's teams.
async fn fellow_members(authz: AuthzContext<'_>) -> ApiResult<BTreeSet<Subject>> {
    let mut own = Subject::for_principal(authz.principal);
    own.retain(|subject| *subject != everyone());
    let subjects = |project: &Project| Subject::in_project(&project.spec);
    let is_own = |project: &Project| subjects(project).iter().any(|subject| own.contains(subject));
    let projects = authz.backend.objects.api().select(is_own).await?;
    Ok(projects.iter().flat_map(|project| subjects(project)).collect())
}
