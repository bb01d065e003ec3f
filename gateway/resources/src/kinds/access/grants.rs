//! Defaulting and admission of an object's owner and access list, and the record of its grantors.

use crate::admission::{AuthzContext, ServedCommand, Written};
use crate::commands::{Apply, command};
use async_trait::async_trait;
use hanse_api::access::grantors::{Grantors, Grants, MACHINE, WEBHOOK};
use hanse_api::access::{AccessEntry, Grantor, Member, OWNERSHIP_OFFER, ObjectAccess, Owner, Principal, Subject};
use hanse_api::commands::TakeOverGrants;
use hanse_api::kinds::{KindName, NODE_CLAIMS, PROJECTS, TEAMS, USERS, WEBHOOKS};
use hanse_api::name::project_of_namespace;
use hanse_api::nodes::NodeClaim;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::object::{self, meta_str};
use hanse_auth::authz::roles::RoleCache;
use serde_json::Value;

/// The command of the kinds that record grantors.
pub(crate) const TAKE_OVER_GRANTS: &dyn ServedCommand = command::<TakeOverGrants, Value>();

/// Makes the caller the owner of a new object that has none, which vCluster Platform clients rely on. In an update, a
/// change of owner ends the offers of ownership.
pub(crate) fn prepare_owner(
    old: Option<&Option<Owner>>,
    owner: &mut Option<Owner>,
    access: &mut Vec<AccessEntry>,
    caller: &Principal,
) {
    match old {
        None if owner.as_ref().is_none_or(|owner| *owner == Owner::default()) => *owner = Some(Owner::of(caller)),
        Some(old) if old != owner => access.retain(|entry| entry.name != OWNERSHIP_OFFER),
        None | Some(_) => {}
    }
}

/// Requires permission on the `access` subresource to create an object for another owner, or to change its owner or
/// access list.
pub(crate) async fn admit_grants(authz: AuthzContext<'_>, kind: &KindName, written: Written<'_>) -> ApiResult<()> {
    let Written { old, new } = written;
    let namespace = meta_str(new, "namespace");
    if project_of_namespace(namespace).is_some() {
        admit_lasting_access(authz, kind, written).await?;
    }

    if old.is_none() {
        let owner = ObjectAccess::from_spec(object::spec(new)).owner;
        if !owner.is_only(authz.principal) {
            authz.require("create", kind, Some("access"), namespace, None).await?;
        }
    } else if written.changes_grants() {
        let name = meta_str(new, "name");
        authz
            .require("update", kind, Some("access"), namespace, Some(name))
            .await?;
    }
    Ok(())
}

/// Prevents members from arranging access that would outlast their membership.
///
/// A share that has no record of its grantor ends only when the object's owner leaves the project. A member may
/// therefore neither hand over a shared object, nor share an object of another owner with themselves.
async fn admit_lasting_access(authz: AuthzContext<'_>, kind: &KindName, written: Written<'_>) -> ApiResult<()> {
    let Written { old, new } = written;
    let access = |object: &Value| ObjectAccess::from_spec(object::spec(object));
    let before = old.map(access);
    let after = access(new);
    let caller = &authz.principal.user;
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
    let allowed = authz.require("create", kind, Some("access"), namespace, None).await;
    let message = format!("only a project's administrators may {problem}");
    allowed.map_err(|_| Box::new(Status::new(Reason::Forbidden, message)))
}

/// Requires the `makeowner` verb to make a user or team an owner, other than the caller and the caller's teams. An
/// owner pays for the object, and lends it their rights.
pub(crate) async fn admit_owner(authz: AuthzContext<'_>, written: Written<'_>) -> ApiResult<()> {
    let [before, owner] = written.specs().map(|spec| ObjectAccess::from_spec(spec).owner);
    if before == owner || owner.is_only(authz.principal) {
        return Ok(());
    }
    for (kind, name) in [(&USERS, &owner.user), (&TEAMS, &owner.team)] {
        if !name.is_empty() && authz.require("makeowner", kind, None, "", Some(name)).await.is_err() {
            let message = format!(
                "spec.owner: making {name:?} an owner needs the verb makeowner; the new owner must make this change, \
                 for example after `hanse owner offer`"
            );
            return Err(Box::new(Status::new(Reason::Forbidden, message)));
        }
    }
    Ok(())
}

/// Returns a warning about the users' own machines in `namespace` that a loss of access may suspend. `is_affected`
/// gets the name of a machine's tenant cluster, and the user or team that added it.
pub(crate) async fn suspension_warning(
    backend: &Backend,
    namespace: &str,
    is_affected: impl Fn(&str, &Owner) -> bool + Send + Sync,
) -> Option<String> {
    let grantor = |claim: &NodeClaim| claim.status.grantors.get(MACHINE).cloned();
    let claims = backend.objects.api::<NodeClaim>().within(namespace);
    let claims = claims.select(|claim| {
        grantor(claim).is_some_and(|grantor| is_affected(&claim.spec.v_cluster_ref, &grantor.subject()))
    });
    let claims = claims
        .await
        .inspect_err(|error| tracing::warn!(namespace, %error, "cannot list the machines that may be suspended"))
        .ok()?;

    let (first, others) = claims.split_first()?;
    let machine = first.name();
    let user = grantor(first)?.name().to_owned();
    let others = match others.len() {
        0 => String::new(),
        count => format!("; the same applies to {count} more, which `hanse node list` shows"),
    };
    let project = project_of_namespace(namespace).unwrap_or_default();
    Some(format!(
        "{user} added the machine {machine}. Unless {user} may still change its tenant cluster, it is suspended now, \
         and its pods are evicted in five minutes. To keep it, a project administrator runs \
         `hanse owner take-grants node/{machine} -p {project} --from {user}`{others}"
    ))
}

/// Returns the grants in the `spec` of an object that end with their grantor, or `None` if its kind has none.
fn grants_in(kind: &KindName, object: &Value) -> Option<Grants> {
    let spec = object::spec(object);
    let invitation = |entry: &Value| {
        let member: Member = hanse_api::json::decode(entry).ok()?;
        Some((
            Subject::from(&member).to_string(),
            vec![Value::from(member.cluster_role)],
        ))
    };
    match *kind {
        PROJECTS => Some(
            spec["invitations"]
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(invitation)
                .collect(),
        ),
        // No write adds or changes this grant. It is recorded together with a join token.
        NODE_CLAIMS => Some(Grants::from([(MACHINE.to_owned(), Vec::new())])),
        WEBHOOKS => Some(Grants::from([(WEBHOOK.to_owned(), vec![spec["url"].clone()])])),
        _ => kind.traits.shareable.then(|| ObjectAccess::from_spec(spec).shares()),
    }
}

/// Records the caller as the grantor of what a write adds or changes.
pub(crate) async fn record_grantors(
    authz: AuthzContext<'_>,
    kind: &KindName,
    old: Option<&Value>,
    new: &mut Value,
) -> ApiResult<()> {
    let old = old.unwrap_or(&Value::Null);
    let (Some(before), Some(after)) = (grants_in(kind, old), grants_in(kind, new)) else {
        return Ok(());
    };

    let mut grantors = Grantors::of(old);
    if after.iter().all(|(grant, content)| before.get(grant) == Some(content)) {
        grantors.update(&before, &after, None);
    } else {
        let caller = caller_as_grantor(authz, kind, meta_str(new, "namespace")).await?;
        grantors.update(&before, &after, Some(&caller));
    }

    grantors.write_to(new)
}

/// Returns the grantor of the grants that the caller makes on an object of `kind`.
async fn caller_as_grantor(authz: AuthzContext<'_>, kind: &KindName, namespace: &str) -> ApiResult<Grantor> {
    if kind.traits.shareable
        && let Some(project) = project_of_namespace(namespace)
        && !RoleCache::new(authz.authorizer, authz.principal)
            .belongs_to(project)
            .await
    {
        let message = format!("only the members of project {project:?} can share its objects");
        return Err(Box::new(Status::new(Reason::Forbidden, message)));
    }

    authz.authorizer.grantor(authz.principal).await
}

#[async_trait]
impl Apply<Value> for TakeOverGrants {
    async fn apply(self, authz: AuthzContext<'_>, kind: &KindName, object: &mut Value) -> ApiResult<()> {
        let namespace = meta_str(object, "namespace");
        let caller = caller_as_grantor(authz, kind, namespace).await?;
        if kind.traits.shareable {
            let name = Some(object::name(object));
            authz.require("update", kind, Some("access"), namespace, name).await?;
        }

        let mut grantors = Grantors::of(object);
        take_over(authz, &mut grantors, &self, &caller)?;
        grantors.write_to(object)
    }
}

/// Carries out an authorized `request`, or fails with 400 if it matches no grant.
pub(crate) fn take_over(
    authz: AuthzContext<'_>,
    grantors: &mut Grantors,
    request: &TakeOverGrants,
    caller: &Grantor,
) -> ApiResult<()> {
    // An external vCluster is its grantor's, so the project cannot decide to keep it.
    if grantors.take_over(&request.grantor, caller, authz.is_admin()) {
        return Ok(());
    }

    let grantor = &request.grantor;
    let message = format!("{grantor:?} has no such grant that you can take over; status.grantors lists the grants");
    Err(Box::new(Status::new(Reason::BadRequest, message)))
}

/// Requires `impersonate` on a user or team to change its owner or access list, because full access to one is
/// equivalent to impersonating it.
pub(crate) async fn admit_subject_grants(
    authz: AuthzContext<'_>,
    kind: &KindName,
    written: Written<'_>,
) -> ApiResult<()> {
    let Written { old, new } = written;
    if !written.changes_grants() {
        return Ok(());
    }
    let (verb, name) = match old {
        Some(_) => ("update", Some(object::name(new))),
        None => ("create", None),
    };
    authz.require(verb, kind, Some("access"), "", name).await?;
    authz
        .require("impersonate", kind, None, "", Some(object::name(new)))
        .await
}
