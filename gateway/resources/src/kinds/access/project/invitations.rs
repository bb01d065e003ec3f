//! ProjectInvitation: the invitee's view of the entries in `spec.invitations` of all projects.

use crate::context::Context;
use crate::request::SpecialRequest;
use hanse_api::access::{Member, Project, Subject, Target};
use hanse_api::kinds::{KindName, PROJECT_INVITATIONS, PROJECTS};
use hanse_api::name::check_label;
use hanse_api::requests::InvitationSpec;
use hanse_api::status::{ApiResult, Status};
use hanse_state::objects::retry_on_conflict;
use serde_json::{Value, json};

const KIND: &KindName = &PROJECT_INVITATIONS;
/// Maximum number of invitations in a list. The others follow once these are answered.
const MAX_LISTED: usize = 500;

/// Lists the caller's invitations, or accepts (`update`) or declines (`delete`) one.
pub(crate) async fn serve(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let info = request.info;
    let projects = context.api::<Project>();
    let own = Subject::for_principal(request.principal);

    if info.verb == "list" {
        let is_own = |entry: &Member| own.contains(&Subject::from(entry));
        let mut items = Vec::new();
        for project in projects.select(|p| p.spec.invitations.iter().any(is_own)).await? {
            items.extend(pending(context, &own, &project).await);
            items.truncate(MAX_LISTED);
        }
        let items = items.into_iter().map(|(name, spec)| (name, json!({ "spec": spec })));
        return request.get_or_list(KIND.kind, items);
    }

    let not_found = || Box::new(Status::not_found(KIND.group, KIND.plural, &info.name));
    let project = info.name.split('.').next().unwrap_or_default();
    check_label(project).map_err(|_| not_found())?;

    let spec = retry_on_conflict(|| async {
        let mut project = projects.get_readable(project).await?.ok_or_else(not_found)?;
        let mut all = pending(context, &own, &project).await.into_iter();
        let (_, spec) = all.find(|(name, _)| *name == info.name).ok_or_else(not_found)?;
        let is_accepted = info.verb == "update";
        answer(&mut project, &spec.member, is_accepted);
        let ops = vec![project.update()?];
        context.backend.objects.commit(ops).await.map(|_| spec)
    })
    .await?;
    Ok(request.response(KIND.kind, json!({ "spec": spec })))
}

/// Returns, by name, a project's invitations for the `own` subjects whose grantor may still change its members.
async fn pending(context: &Context, own: &[Subject], project: &Project) -> Vec<(String, InvitationSpec)> {
    if project.metadata.deletion_timestamp.is_some() {
        return Vec::new();
    }

    let grantors = &project.status.grantors;
    let authorizer = &context.authorizer;
    let target = Target::Resource {
        group: PROJECTS.group,
        resource: PROJECTS.plural,
        subresource: None,
        namespace: None,
        name: Some(project.name()),
    };

    let mut found = Vec::new();
    for member in &project.spec.invitations {
        let subject = Subject::from(member);
        if own.contains(&subject)
            && let Some(by) = grantors.get(&subject.to_string())
            && (authorizer.grantor_may(by, "update", &target).await
                || authorizer.grantor_may(by, "patch", &target).await)
        {
            let name = match subject {
                Subject::User(_) => project.metadata.name.clone(),
                Subject::Team(team) => format!("{}.{team}", project.metadata.name),
            };
            let spec = InvitationSpec {
                project: project.name().to_owned(),
                member: member.clone(),
                invited_by: by.name().to_owned(),
            };
            found.push((name, spec));
        }
    }
    found
}

/// Removes the invitation of `member`. If it is accepted, its role replaces any that the member has.
fn answer(project: &mut Project, member: &Member, is_accepted: bool) {
    let is_other = |other: &Member| other.kind != member.kind || other.name != member.name;
    project.spec.invitations.retain(is_other);
    if is_accepted {
        project.spec.members.retain(is_other);
        project.spec.members.push(member.clone());
    }
    project.metadata.generation += 1;
}
