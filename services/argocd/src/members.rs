//! The members of a project, as the subjects of Argo CD's policies.
//!
//! A user is named by UID, which is the subject of their ID token, so a later user with the same name gets nothing.

use std::collections::BTreeSet;

use hanse_api::access::{GROUP_TEAM_PREFIX, Member, PROJECT_ADMIN, ProjectSpec, User};
use hanse_api::name::check_subdomain;
use hanse_state::objects::Objects;

use crate::error::{SyncError, problem};

/// Maximum number of users and teams of one project. All projects share one ConfigMap of 1 MiB.
const MAX_SUBJECTS: usize = 1000;

/// The subjects of one project.
#[derive(Debug, Default)]
pub(crate) struct Subjects {
    /// Its administrators.
    pub(crate) administrators: BTreeSet<String>,
    /// All of its members, including the administrators.
    pub(crate) all: BTreeSet<String>,
}

/// Returns the members of a project, with its owner as an administrator.
pub(crate) fn with_owner(project: &ProjectSpec) -> Vec<Member> {
    let owner = project.owner.as_ref().map(|owner| {
        let (kind, name) = owner.kind_and_name();
        Member {
            kind: kind.kind.to_owned(),
            name: name.to_owned(),
            cluster_role: PROJECT_ADMIN.to_owned(),
        }
    });
    project.members.iter().cloned().chain(owner).collect()
}

/// Returns the subjects of `members`.
pub(crate) async fn resolve(objects: &Objects, members: &[Member]) -> Result<Subjects, SyncError> {
    let mut subjects = Subjects::default();
    for member in members {
        let found = subjects_of(objects, member).await?;
        if member.cluster_role == PROJECT_ADMIN {
            subjects.administrators.extend(found.iter().cloned());
        }

        subjects.all.extend(found);
        if subjects.all.len() > MAX_SUBJECTS {
            let message = format!("more than {MAX_SUBJECTS} members would get a role in Argo CD; list teams instead");
            return Err(problem("LimitExceeded", message).into());
        }
    }
    Ok(subjects)
}

async fn subjects_of(objects: &Objects, member: &Member) -> Result<Vec<String>, SyncError> {
    let name = member.name.as_str();
    let users = objects.api::<User>().local();
    let found = match (member.kind.as_str(), name) {
        // No claim of a token stands for all users.
        ("User", "*") => users.select(User::is_enabled).await?,
        _ if check_subdomain(name).is_err() => Vec::new(),
        ("Team", _) => return Ok(vec![format!("{GROUP_TEAM_PREFIX}{name}")]),
        _ => Vec::from_iter(users.get_readable(name).await?),
    };

    let enabled = found.into_iter().filter(|user| user.is_enabled());
    Ok(enabled.map(|user| user.object.metadata.uid).collect())
}
