//! Admission: the hooks that a kind may implement, and the permission checks that they can make.

use crate::context::Context;
use async_trait::async_trait;
use hanse_api::access::{PolicyRule, Principal, Roles, Target};
use hanse_api::kinds::KindName;
use hanse_api::name::check_subdomain;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_api::{Resource, json};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::hooks::{Caller, DeletePlan, Statuses};
use hanse_apiserver::kind::Kind;
use hanse_auth::authz::roles::RoleCache;
use hanse_auth::authz::{self, Authorizer};
use hanse_oidc::config::Oidc;
use hanse_runtime::http_client::Guard;
use hanse_state::objects::{Api, Op, Stored};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeSet;

/// The steps of a request for one kind that need I/O. By default, everything is admitted unchanged.
#[async_trait]
pub(crate) trait KindHooks: Kind {
    /// Completes a create or update from the objects that it refers to. See [`hanse_apiserver::hooks::Hooks::mutate`].
    async fn mutate(
        &self,
        _context: &Context,
        _principal: &Principal,
        _old: Option<&Value>,
        _new: &mut Value,
    ) -> ApiResult<()> {
        Ok(())
    }

    /// Rejects a create or update by which the caller would gain or grant permissions that the caller lacks. The write
    /// itself is already authorized.
    async fn admit_change(
        &self,
        _authz_context: AuthzContext<'_>,
        _old: Option<&Value>,
        _new: &Value,
    ) -> ApiResult<()> {
        Ok(())
    }

    /// Returns the preconditions for creating the object. They are committed in the same transaction; if one fails,
    /// this is called again.
    async fn admit_create(&self, _backend: &Backend, _object: &Value) -> ApiResult<Vec<Op>> {
        Ok(Vec::new())
    }

    /// Decides whether and how the object may be deleted. The authorization context is `None` when the system itself
    /// deletes.
    async fn admit_delete(
        &self,
        _backend: &Backend,
        _authz_context: Option<AuthzContext<'_>>,
        _object: &Value,
    ) -> ApiResult<DeletePlan> {
        Ok(DeletePlan::default())
    }

    /// Performs a deletion that involves more than removing the object. Returns true if that also removed the object.
    async fn custom_delete(&self, _context: &Context, _object: &Value) -> ApiResult<bool> {
        Ok(false)
    }

    /// Adds computed fields to objects before they are returned.
    async fn decorate(&self, _context: &Context, _caller: Caller<'_>, _objects: &mut [Value]) {}

    /// Returns the current status of each object by name, for a kind with a `status_interval`.
    async fn sample_statuses(&self, _context: &Context) -> Statuses {
        Statuses::new()
    }
}

/// A create or update, decoded as the type that the authorizer and the controllers read.
pub(crate) struct TypedChange<T> {
    /// The current object. It is empty for a create, and if it cannot be decoded, because it then grants nothing.
    pub(crate) old: T,
    pub(crate) new: T,
}

impl<T: DeserializeOwned + Default> TypedChange<T> {
    /// Decodes the arguments of [`KindHooks::admit_change`].
    pub(crate) fn decode(old: Option<&Value>, new: &Value) -> ApiResult<Self> {
        let invalid = |error| Box::new(Status::new(Reason::Invalid, format!("the object is invalid: {error}")));
        Ok(Self {
            old: old.and_then(|old| json::decode(old).ok()).unwrap_or_default(),
            new: json::decode(new).map_err(invalid)?,
        })
    }
}

/// Reads an object whose name comes from a client. There is none with an invalid name.
pub(crate) async fn find<K: Resource>(api: Api<'_, K>, name: &str) -> ApiResult<Option<Stored<K>>> {
    match check_subdomain(name) {
        Ok(()) => Ok(api.get_opt(name).await?),
        Err(_) => Ok(None),
    }
}

/// Returns the names in `new` that are not in `old`.
pub(crate) fn added<'a>(
    old: impl IntoIterator<Item = &'a String>,
    new: impl IntoIterator<Item = &'a String>,
) -> BTreeSet<&'a String> {
    let old: BTreeSet<&String> = old.into_iter().collect();
    new.into_iter().filter(|name| !old.contains(name)).collect()
}

/// Authorization context for admission checks: the requesting principal, and access to its other permissions.
#[derive(Clone, Copy)]
pub(crate) struct AuthzContext<'a> {
    pub(crate) backend: &'a Backend,
    pub(crate) authorizer: &'a Authorizer,
    pub(crate) oidc: Option<&'a Oidc>,
    pub(crate) outbound: &'a Guard,
    pub(crate) principal: &'a Principal,
}

impl<'a> AuthzContext<'a> {
    pub(crate) fn new(context: &'a Context, principal: &'a Principal) -> Self {
        Self {
            backend: &context.backend,
            authorizer: &context.authorizer,
            oidc: context.oidc.as_deref(),
            outbound: &context.outbound,
            principal,
        }
    }

    /// Fails with 403 unless the caller is allowed `verb` on an object of `kind`, or on its `subresource`.
    pub(crate) async fn require(
        &self,
        verb: &str,
        kind: &KindName,
        subresource: Option<&str>,
        (namespace, name): (&str, Option<&str>),
    ) -> ApiResult<()> {
        let target = Target::Resource {
            group: kind.group,
            resource: kind.plural,
            subresource,
            namespace: Some(namespace).filter(|n| !n.is_empty()),
            name,
        };
        self.authorizer.authorize(self.principal, &[verb], &target).await
    }

    /// Fails with 403 unless the caller may use the API of a tenant cluster, a space or a connected cluster.
    pub(crate) async fn require_use(&self, target: &Target<'_>) -> ApiResult<()> {
        self.authorizer.authorize(self.principal, &["use"], target).await
    }

    /// Returns the caller's roles for this version of an object in `project`.
    pub(crate) async fn roles_for(&self, project: &str, object: &Value) -> Roles {
        let mut roles = RoleCache::new(self.authorizer, self.principal);
        roles.for_object(Some(project), Some(object)).await
    }

    /// Fails with 403 unless both the caller and `project` may use `target`, to which the caller writes a reference.
    pub(crate) async fn require_reference(&self, project: &str, target: &Target<'_>) -> ApiResult<()> {
        self.require_use(target).await?;
        self.authorizer.authorize_project(project, target).await
    }

    /// Returns true if the caller's management roles cover all of `rule`.
    pub(crate) async fn covers_rule(&self, rule: &PolicyRule) -> bool {
        if !self.principal.scope.is_everything() {
            return false;
        }
        let roles = RoleCache::new(self.authorizer, self.principal).management().await;
        let allows = |verb: &str, target: &Target<'_>| roles.iter().any(|r| r.allows(verb, target));
        let names: Vec<Option<&str>> = match rule.resource_names.as_slice() {
            [] => vec![None],
            names => names.iter().map(|n| Some(n.as_str())).collect(),
        };
        rule.verbs.iter().all(|verb| {
            let on_resources = rule.api_groups.iter().all(|group| {
                rule.resources.iter().all(|resource| {
                    let (resource, subresource) = resource
                        .split_once('/')
                        .map_or((resource.as_str(), None), |(r, s)| (r, Some(s)));
                    names.iter().all(|name| {
                        let target = Target::Resource {
                            group,
                            resource,
                            subresource,
                            namespace: None,
                            name: *name,
                        };
                        allows(verb, &target)
                    })
                })
            });
            on_resources
                && rule
                    .non_resource_urls
                    .iter()
                    .all(|url| allows(verb, &Target::Path(url)))
        })
    }

    /// Returns true if the caller is an administrator with an unrestricted scope.
    pub(crate) fn is_admin(&self) -> bool {
        authz::is_admin(self.principal)
    }
}
