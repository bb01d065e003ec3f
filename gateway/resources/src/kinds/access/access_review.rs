//! Subject and access reviews, evaluated by the management API's authorizer.

use crate::context::Context;
use crate::request::SpecialRequest;
use hanse_api::access::User;
use hanse_api::access::{self, Action, Decision, GROUP_ADMINS, Owner, Principal, Target};
use hanse_api::requests::AllowedSubject;
use hanse_api::status::{ApiResult, Reason, Status};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, json};

/// The `spec` of all kinds of reviews.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
struct ReviewSpec {
    user: String,
    #[serde(rename = "uid")]
    _uid: String,
    groups: Vec<String>,
    namespace: String,
    resource_attributes: Option<ResourceAttributes>,
    non_resource_attributes: Option<PathAttributes>,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct ResourceAttributes {
    verb: String,
    group: String,
    #[serde(rename = "version")]
    _version: String,
    resource: String,
    subresource: String,
    namespace: String,
    name: String,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct PathAttributes {
    verb: String,
    path: String,
}

/// Handles a review.
pub(crate) async fn serve(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let resource = request.info.resource.as_str();
    let caller = request.principal;
    if resource == "selfsubjectreviews" {
        let info =
            json!({ "username": caller.user, "uid": caller.uid, "groups": caller.groups, "extra": caller.extra });
        return Ok(request.response("SelfSubjectReview", json!({ "status": { "userInfo": info } })));
    }

    let (spec, sent) = request.lenient_spec::<ReviewSpec>()?;
    let (kind, principal) = match resource {
        "selfsubjectrulesreviews" => {
            let status = rules_review(context, caller, &spec.namespace).await;
            return Ok(request.response("SelfSubjectRulesReview", json!({ "spec": {}, "status": status })));
        }
        "whocanreviews" => {
            let allowed = who_can(context, &spec).await?;
            let review = json!({ "spec": sent, "status": { "allowed": allowed } });
            return Ok(request.response("WhoCanReview", review));
        }
        "selfsubjectaccessreviews" => ("SelfSubjectAccessReview", caller.clone()),
        _ => ("SubjectAccessReview", subject(context, &spec).await?),
    };

    let decision = evaluate(context, &principal, &spec).await;
    let status = json!({ "allowed": decision.allowed, "reason": decision.reason });
    Ok(request.response(kind, json!({ "spec": sent, "status": status })))
}

async fn rules_review(context: &Context, principal: &Principal, namespace: &str) -> Value {
    let roles = context.authorizer.roles_in(principal, namespace).await;
    let mut resource_rules = Vec::new();
    let mut path_rules = Vec::new();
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
    json!({ "resourceRules": resource_rules, "nonResourceRules": path_rules, "incomplete": incomplete })
}

/// Returns the subject of a review. A known user keeps their own groups in addition to those in `spec`.
async fn subject(context: &Context, spec: &ReviewSpec) -> ApiResult<Principal> {
    if spec.user.is_empty() && spec.groups.is_empty() {
        let message = "a review needs spec.user or spec.groups";
        return Err(Box::new(Status::new(Reason::BadRequest, message)));
    }
    let known = context.authorizer.rbac().principal_of(&Owner::user(&spec.user)).await;
    let mut principal = known.unwrap_or_else(|_| Principal {
        user: spec.user.clone(),
        ..Principal::default()
    });
    principal.groups.extend(spec.groups.clone());
    Ok(principal)
}

/// Decides the action that a review describes. Access to a tenant cluster is the verb `use` on its object.
async fn evaluate(context: &Context, principal: &Principal, spec: &ReviewSpec) -> Decision {
    let none = ResourceAttributes::default();
    let on = spec.resource_attributes.as_ref().unwrap_or(&none);
    let resource = Target::Resource {
        group: &on.group,
        resource: &on.resource,
        subresource: non_empty(&on.subresource),
        namespace: non_empty(&on.namespace),
        name: non_empty(&on.name),
    };

    let (verb, target) = match &spec.non_resource_attributes {
        Some(PathAttributes { verb, path }) if !path.is_empty() => (verb, Target::Path(path)),
        _ => (&on.verb, resource),
    };
    context.authorizer.decision(principal, &Action { verb }, &target).await
}

fn non_empty(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}

/// Returns every user and team that is allowed the action, with the reason.
async fn who_can(context: &Context, spec: &ReviewSpec) -> ApiResult<Vec<AllowedSubject>> {
    if spec.resource_attributes.is_none() && spec.non_resource_attributes.is_none() {
        let message = "a review needs spec.resourceAttributes or spec.nonResourceAttributes";
        return Err(Box::new(Status::new(Reason::BadRequest, message)));
    }

    let rbac = context.authorizer.rbac().snapshot().await?;
    let mut allowed = Vec::new();
    let mut record = |kind: &str, name: String, decision: Decision| {
        if decision.allowed {
            allowed.push(AllowedSubject {
                kind: kind.to_owned(),
                name,
                reason: decision.reason,
            });
        }
    };

    for name in rbac.team_names() {
        let decision = evaluate(context, &rbac.team_principal(name), spec).await;
        record("Team", name.to_owned(), decision);
    }
    for user in context.api::<User>().local().select(User::is_enabled).await? {
        let decision = evaluate(context, &rbac.user_principal(user.object), spec).await;
        record("User", user.key.name, decision);
    }
    Ok(allowed)
}
