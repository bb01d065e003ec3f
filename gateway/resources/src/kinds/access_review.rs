//! Subject and access reviews, evaluated by the management API's authorizer.

use crate::context::Context;
use crate::request::SpecialRequest;
use hanse_api::access::{self, Action, Decision, GROUP_ADMINS, Owner, Principal, Target};
use hanse_api::kinds::USERS;
use hanse_api::resources::User;
use hanse_api::status::{ApiResult, Reason, Status};
use serde_json::{Value, json};

/// Handles a review.
pub(crate) async fn serve(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let (info, principal) = (request.info, request.principal);
    let spec = || {
        let mut body = request.json()?;
        Ok::<_, Box<Status>>(body.get_mut("spec").map(Value::take).unwrap_or_default())
    };
    match info.resource.as_str() {
        "selfsubjectreviews" => Ok(self_review(principal)),
        "selfsubjectaccessreviews" => Ok(access_review(context, &info.group, principal, spec()?).await),
        "selfsubjectrulesreviews" => {
            let spec = spec()?;
            let namespace = spec["namespace"].as_str().unwrap_or_default();
            Ok(rules_review(context, principal, namespace).await)
        }
        "whocanreviews" => who_can(context, spec()?).await,
        _ => subject_review(context, &info.group, &spec()?).await,
    }
}

fn self_review(principal: &Principal) -> Value {
    let info = json!({ "username": principal.user, "uid": principal.uid, "groups": principal.groups, "extra": principal.extra });
    json!({
        "kind": "SelfSubjectReview", "apiVersion": "authentication.k8s.io/v1", "metadata": {},
        "status": { "userInfo": info },
    })
}

async fn rules_review(context: &Context, principal: &Principal, namespace: &str) -> Value {
    let roles = context.authorizer.roles_in(principal, namespace).await;
    let (mut resource_rules, mut path_rules) = (Vec::new(), Vec::new());
    for rule in access::rules(principal, namespace, &roles) {
        if rule.non_resource_urls.is_empty() {
            let mut entry = json!({ "verbs": rule.verbs, "apiGroups": rule.api_groups, "resources": rule.resources });
            if !rule.resource_names.is_empty() {
                entry["resourceNames"] = json!(rule.resource_names);
            }
            resource_rules.push(entry);
        } else {
            path_rules.push(json!({ "verbs": rule.verbs, "nonResourceURLs": rule.non_resource_urls }));
        }
    }
    // The rules omit permissions that individual objects grant, and the restrictions of a key's scope.
    let incomplete = !principal.is_in(GROUP_ADMINS) || !principal.scope.is_everything();
    json!({
        "kind": "SelfSubjectRulesReview",
        "apiVersion": "authorization.k8s.io/v1",
        "metadata": {},
        "spec": {},
        "status": { "resourceRules": resource_rules, "nonResourceRules": path_rules, "incomplete": incomplete },
    })
}

async fn access_review(context: &Context, group: &str, principal: &Principal, spec: Value) -> Value {
    let decision = evaluate(context, principal, &spec).await;
    review_response("SelfSubjectAccessReview", group, spec, &decision)
}

/// Reviews another user's access. A known user keeps their own groups in addition to those in `spec`.
async fn subject_review(context: &Context, group: &str, spec: &Value) -> ApiResult<Value> {
    let user = spec["user"].as_str().unwrap_or_default();
    let groups = spec["groups"].as_array().map(Vec::as_slice).unwrap_or_default();
    let groups: Vec<String> = groups.iter().filter_map(|g| g.as_str().map(str::to_owned)).collect();
    if user.is_empty() && groups.is_empty() {
        let message = "a review needs spec.user or spec.groups";
        return Err(Box::new(Status::new(Reason::BadRequest, message)));
    }
    let owner = Owner {
        user: user.to_owned(),
        ..Owner::default()
    };
    let mut principal = context
        .authorizer
        .rbac()
        .principal_of(&owner)
        .await
        .unwrap_or_else(|_| Principal {
            user: user.to_owned(),
            ..Principal::default()
        });
    principal.groups.extend(groups);
    let decision = evaluate(context, &principal, spec).await;
    Ok(review_response("SubjectAccessReview", group, spec.clone(), &decision))
}

fn review_response(kind: &str, group: &str, spec: Value, decision: &Decision) -> Value {
    json!({
        "kind": kind,
        "apiVersion": format!("{group}/v1"),
        "metadata": {},
        "spec": spec,
        "status": { "allowed": decision.allowed, "reason": decision.reason },
    })
}

/// Decides the action that a review describes. Access to a tenant cluster is the verb `use` on its object.
async fn evaluate(context: &Context, principal: &Principal, spec: &Value) -> Decision {
    let text = |pointer: &str| spec.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
    let non_empty = |pointer: &str| Some(text(pointer)).filter(|t| !t.is_empty());
    let path = text("/nonResourceAttributes/path");
    let (verb, target) = if path.is_empty() {
        let target = Target::Resource {
            group: text("/resourceAttributes/group"),
            resource: text("/resourceAttributes/resource"),
            subresource: non_empty("/resourceAttributes/subresource"),
            namespace: non_empty("/resourceAttributes/namespace"),
            name: non_empty("/resourceAttributes/name"),
        };
        (text("/resourceAttributes/verb"), target)
    } else {
        (text("/nonResourceAttributes/verb"), Target::Path(path))
    };
    context.authorizer.decision(principal, &Action { verb }, &target).await
}

/// Returns every user and team that is allowed the action, with the reason.
async fn who_can(context: &Context, spec: Value) -> ApiResult<Value> {
    if attributes(&spec).is_none() {
        let message = "a review needs spec.resourceAttributes or spec.nonResourceAttributes";
        return Err(Box::new(Status::new(Reason::BadRequest, message)));
    }
    let rbac = context.authorizer.rbac().snapshot().await?;
    let mut allowed = Vec::new();
    for name in rbac.team_names() {
        let decision = evaluate(context, &rbac.team_principal(name), &spec).await;
        if decision.allowed {
            allowed.push(json!({ "kind": "Team", "name": name, "reason": decision.reason }));
        }
    }
    let mut pages = context.backend.objects.pager(&USERS, None).local();
    while let Some(list) = pages.next().await? {
        for stored in &list.items {
            // Undecodable and disabled users have no permissions.
            let Ok(user) = hanse_api::json::from_slice::<User>(&stored.value) else {
                continue;
            };
            if user.spec.disabled {
                continue;
            }
            let decision = evaluate(context, &rbac.user_principal(user), &spec).await;
            if decision.allowed {
                allowed.push(json!({ "kind": "User", "name": stored.name, "reason": decision.reason }));
            }
        }
    }
    Ok(json!({
        "kind": "WhoCanReview", "apiVersion": "hanse.dev/v1", "metadata": {}, "spec": spec, "status": { "allowed": allowed },
    }))
}

fn attributes(spec: &Value) -> Option<&Value> {
    let part = |field: &str| spec.get(field).filter(|part| part.is_object());
    part("resourceAttributes").or_else(|| part("nonResourceAttributes"))
}
