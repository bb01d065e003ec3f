//! ProjectInvitation: the invitee's view of the entries in `spec.invitations` of all projects.

use crate::context::Context;
use crate::request::SpecialRequest;
use hanse_api::access::grantors::Grantors;
use hanse_api::access::{Member, Principal, Subject, Target};
use hanse_api::kinds::{KindName, PROJECT_INVITATIONS, PROJECTS};
use hanse_api::name::check_label;
use hanse_api::resources::Project;
use hanse_api::status::{ApiResult, Status};
use hanse_apiserver::backend::{Backend, stored_json};
use hanse_apiserver::object;
use hanse_state::objects::{ObjectError, ObjectKey, Op, StoredObject};
use serde_json::{Value, json};

const KIND: &KindName = &PROJECT_INVITATIONS;
/// Maximum number of attempts when the project changes concurrently.
const MAX_ATTEMPTS: usize = 10;
/// Maximum number of invitations in a list. The others follow once these are answered.
const MAX_LISTED: usize = 500;

/// Lists the caller's invitations, or accepts (`update`) or declines (`delete`) one.
pub(crate) async fn serve(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let (info, objects) = (request.info, &context.backend.objects);
    if info.verb == "list" {
        let (mut pages, mut items) = (objects.pager(&PROJECTS, None), Vec::new());
        while let Some(list) = pages.next().await? {
            for stored in &list.items {
                items.extend(
                    pending(context, request.principal, stored)
                        .await?
                        .into_iter()
                        .map(|(_, item)| item),
                );
            }
            items.truncate(MAX_LISTED);
        }
        let kind = format!("{}List", KIND.kind);
        return Ok(json!({ "apiVersion": KIND.api_version(), "kind": kind, "metadata": {}, "items": items }));
    }
    let not_found = || Box::new(Status::not_found(KIND.group, KIND.plural, &info.name));
    let project = info
        .name
        .split('.')
        .next()
        .filter(|name| check_label(name).is_ok())
        .ok_or_else(not_found)?;
    for _ in 0..MAX_ATTEMPTS {
        let key = ObjectKey::new(&PROJECTS, "", project);
        let stored = objects.get(&key).await?.ok_or_else(not_found)?;
        let mut all = pending(context, request.principal, &stored).await?.into_iter();
        let (member, item) = all
            .find(|(_, item)| object::name(item) == info.name)
            .ok_or_else(not_found)?;
        let mut project = Backend::parse(&stored)?;
        answer(&mut project, &member, info.verb == "update");
        let (value, expected) = (stored_json(&project)?, stored.revision);
        match objects.commit(vec![Op::Update { key, value, expected }]).await {
            Ok(_) => return Ok(item),
            Err(ObjectError::PreconditionFailed { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(Box::new(Status::conflict(KIND.group, KIND.plural, &info.name)))
}

/// Returns a project's invitations for the caller and the caller's teams whose grantor may still change its members.
async fn pending(context: &Context, caller: &Principal, stored: &StoredObject) -> ApiResult<Vec<(Member, Value)>> {
    // An undecodable project grants nothing.
    let project: Project = hanse_api::json::from_slice(&stored.value).unwrap_or_default();
    let (own, mut entries, mut found) = (Subject::for_principal(caller), project.spec.invitations, Vec::new());
    entries.retain(|entry| own.contains(&Subject::from(entry)));
    if entries.is_empty() || project.metadata.deletion_timestamp.is_some() {
        return Ok(found);
    }
    let (grantors, authorizer) = (Grantors::of(&Backend::parse(stored)?), &context.authorizer);
    let target = Target::Resource {
        group: PROJECTS.group,
        resource: PROJECTS.plural,
        subresource: None,
        namespace: None,
        name: Some(&stored.name),
    };
    for member in entries {
        let subject = Subject::from(&member);
        if let Some(by) = grantors.get(&subject.to_string())
            && (authorizer.grantor_may(by, "update", &target).await
                || authorizer.grantor_may(by, "patch", &target).await)
        {
            let name = match subject {
                Subject::User(_) => stored.name.clone(),
                Subject::Team(team) => format!("{}.{team}", stored.name),
            };
            let item = json!({
                "apiVersion": KIND.api_version(), "kind": KIND.kind, "metadata": { "name": name },
                "spec": { "project": stored.name, "member": member, "invitedBy": by.name() },
            });
            found.push((member, item));
        }
    }
    Ok(found)
}

/// Removes the invitation of `member`. If it is accepted, its role replaces any that the member has.
fn answer(project: &mut Value, member: &Member, is_accepted: bool) {
    let mut replace = |list: &str, entry: Option<Value>| {
        let others = project["spec"][list].as_array().into_iter().flatten();
        let others = others.filter(|other| other["kind"] != member.kind || other["name"] != member.name);
        let entries: Value = others.cloned().chain(entry).collect();
        project["spec"][list] = entries;
    };
    replace("invitations", None);
    if is_accepted {
        replace("members", Some(json!(member)));
    }
    object::meta_mut(project).remove("resourceVersion");
    object::bump_generation(project);
}
