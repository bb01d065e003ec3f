//! The `clusters` and `object-permissions` subresources of users and teams: the connected clusters that they may use,
//! and the objects that grant them access by name.

use crate::context::Context;
use crate::request::SpecialRequest;
use hanse_api::access::{Action, Owner, Principal, Target};
use hanse_api::kinds::{CLUSTERS, STORAGE_GROUP, USERS};
use hanse_api::status::ApiResult;
use hanse_apiserver::undecodable::parse_or_placeholder;
use hanse_auth::authz::roles::{RoleCache, object_access};
use serde_json::{Value, json};

/// Returns the principal of the user or team that the request is about.
async fn subject(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Principal> {
    let owner = if request.info.resource == USERS.plural {
        Owner::user(&request.info.name)
    } else {
        Owner::team(&request.info.name)
    };
    context.authorizer.rbac().principal_of(&owner).await
}

/// Returns the connected clusters that the subject may use and the caller may get.
pub(crate) async fn clusters(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let principal = subject(context, request).await?;

    let mut items = Vec::new();
    let mut pages = context.backend.objects.pager(&CLUSTERS, None).local();
    while let Some(list) = pages.next().await? {
        for stored in &list.items {
            let name = stored.name.as_str();
            let object = Target::Resource {
                group: CLUSTERS.group,
                resource: CLUSTERS.plural,
                subresource: None,
                namespace: None,
                name: Some(name),
            };
            let api = Target::Cluster { name };

            let authorizer = &context.authorizer;
            if authorizer
                .decision(&principal, &Action { verb: "use" }, &api)
                .await
                .allowed
                && authorizer
                    .decision(request.principal, &Action { verb: "get" }, &object)
                    .await
                    .allowed
            {
                let mut cluster = parse_or_placeholder(&CLUSTERS, stored);
                cluster["apiVersion"] = format!("{STORAGE_GROUP}/v1").into();
                items.push(json!({ "accounts": [request.info.name], "cluster": cluster }));
            }
        }
    }
    Ok(json!({ "clusters": items }))
}

/// Returns the objects whose owner or access list names the subject, with the verbs that this grants.
pub(crate) async fn object_permissions(context: &Context, request: &SpecialRequest<'_>) -> ApiResult<Value> {
    let principal = subject(context, request).await?;
    let mut items = Vec::new();
    let mut roles = RoleCache::new(&context.authorizer, &principal);
    for kind in hanse_api::kinds::with(|traits| traits.access.has_rules()) {
        let mut pages = context.backend.objects.pager(kind, None).local();
        while let Some(list) = pages.next().await? {
            for stored in &list.items {
                let object = parse_or_placeholder(kind, stored);
                let project = hanse_api::name::project_of_namespace(&stored.namespace);
                let access = roles.effective_grants(project, object_access(kind, &object)).await;
                let verbs = access.verbs(&principal);
                if !verbs.is_empty() {
                    // vCluster Platform returns only the name. `kind` and `apiVersion` are extensions.
                    let display_name = object["spec"]["displayName"].as_str().unwrap_or_default();
                    items.push(json!({
                        "namespace": stored.namespace, "name": stored.name, "displayName": display_name,
                        "kind": kind.kind, "apiVersion": kind.api_version(), "verbs": verbs,
                    }));
                }
            }
        }
    }
    Ok(json!({ "objectPermissions": items }))
}
