//! Defaulting and admission of an object's owner and access list.

use crate::admission::AuthzContext;
use hanse_api::access::{GROUP_TEAM_PREFIX, ObjectAccess, Principal, Subject, changes_grants};
use hanse_api::kinds::{KindName, TEAMS, USERS};
use hanse_api::name::project_of_namespace;
use hanse_api::status::{Reason, Status};
use hanse_apiserver::object::{self, member_mut, meta_str};
use serde_json::{Map, Value, json};

/// Makes the caller the owner of a new object that has none. vCluster Platform clients omit the owner and rely on this
/// default.
pub(super) fn default_owner(object: &mut Value, caller: &Principal) {
    let spec = member_mut(object, "spec");
    if spec
        .get("owner")
        .is_none_or(|o| o.as_object().is_none_or(Map::is_empty))
    {
        let owner = match caller.user.strip_prefix(GROUP_TEAM_PREFIX) {
            Some(team) => json!({ "team": team }),
            None => json!({ "user": caller.user }),
        };
        spec.insert("owner".into(), owner);
    }
}

/// Keeps the old owner if an update omits it.
pub(super) fn keep_owner(old: &Value, new: &mut Value) {
    if let (None, Some(owner)) = (new["spec"].get("owner"), old["spec"].get("owner")) {
        member_mut(new, "spec").insert("owner".into(), owner.clone());
    }
}

/// Requires permission on the `access` subresource to create an object for another owner, or to change its owner or
/// access list. Then checks the new owner with `admit_owner`.
pub(super) async fn admit_grants(
    authz_context: AuthzContext<'_>,
    kind: &KindName,
    old: Option<&Value>,
    new: &Value,
) -> Result<(), Box<Status>> {
    let (namespace, subresource) = (meta_str(new, "namespace"), Some("access"));
    if project_of_namespace(namespace).is_some() {
        admit_lasting_access(authz_context, kind, old, new).await?;
    }
    match old {
        None if ObjectAccess::from_spec(&new["spec"])
            .owner
            .is_only(authz_context.principal) =>
        {
            return Ok(());
        }
        None => {
            authz_context
                .require("create", kind, subresource, (namespace, None))
                .await?
        }
        Some(old) if changes_grants(&old["spec"], &new["spec"]) => {
            let object_name = (namespace, Some(meta_str(new, "name")));
            authz_context.require("update", kind, subresource, object_name).await?;
        }
        Some(_) => return Ok(()),
    }
    admit_owner(authz_context, project_of_namespace(namespace), old, new).await
}

/// Prevents members from arranging access that would outlast their membership.
///
/// What a user shares ends when that user leaves the project, but only for objects that the user owns. A member may
/// therefore neither hand over a shared object, nor share an object of another owner with themselves.
async fn admit_lasting_access(
    authz_context: AuthzContext<'_>,
    kind: &KindName,
    old: Option<&Value>,
    new: &Value,
) -> Result<(), Box<Status>> {
    let access = |object: &Value| ObjectAccess::from_spec(&object["spec"]);
    let (before, after, caller) = (old.map(access), access(new), &authz_context.principal.user);
    let names_caller = |access: &ObjectAccess| Subject::shared_with(access).contains(&Subject::User(caller.clone()));
    let changes_owner = before.as_ref().is_some_and(|before| before.owner != after.owner);
    let problem = if after.owner.user == *caller {
        return Ok(());
    } else if changes_owner && !Subject::shared_with(&after).is_empty() {
        "change the owner of a shared object; remove its access list and rules first"
    } else if names_caller(&after) && !before.as_ref().is_some_and(names_caller) {
        "add themselves to the access list or rules of an object that has another owner"
    } else {
        return Ok(());
    };
    let namespace = meta_str(new, "namespace");
    let allowed = authz_context
        .require("create", kind, Some("access"), (namespace, None))
        .await;
    let message = format!("only a project's administrators may {problem}");
    allowed.map_err(|_| Box::new(Status::new(Reason::Forbidden, message)))
}

/// Requires the `makeowner` verb on a user or team to make it an owner. The caller, the caller's teams and the members
/// of `project` are exempt.
pub(super) async fn admit_owner(
    authz_context: AuthzContext<'_>,
    project: Option<&str>,
    old: Option<&Value>,
    new: &Value,
) -> Result<(), Box<Status>> {
    let owner = ObjectAccess::from_spec(&new["spec"]).owner;
    let unchanged = old.is_some_and(|old| ObjectAccess::from_spec(&old["spec"]).owner == owner);
    if unchanged || owner.is_only(authz_context.principal) || authz_context.has_member(project, &owner).await {
        return Ok(());
    }
    for (kind, name) in [(&USERS, &owner.user), (&TEAMS, &owner.team)] {
        if !name.is_empty() {
            authz_context.require("makeowner", kind, None, ("", Some(name))).await?;
        }
    }
    Ok(())
}

/// Requires `impersonate` on a user or team to change its owner or access list, because full access to one is
/// equivalent to impersonating it.
pub(super) async fn admit_subject_grants(
    authz_context: AuthzContext<'_>,
    kind: &KindName,
    old: Option<&Value>,
    new: &Value,
) -> Result<(), Box<Status>> {
    let old_spec = old.map_or(&Value::Null, |old| &old["spec"]);
    if !changes_grants(old_spec, &new["spec"]) {
        return Ok(());
    }
    let (verb, name) = match old {
        Some(_) => ("update", Some(object::name(new))),
        None => ("create", None),
    };
    authz_context.require(verb, kind, Some("access"), ("", name)).await?;
    authz_context
        .require("impersonate", kind, None, ("", Some(object::name(new))))
        .await
}
