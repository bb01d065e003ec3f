//! Admission: the trait that every kind implements, and the permission checks that its hooks can make.

use crate::columns::Column;
use crate::context::Context;
use async_trait::async_trait;
use hanse_api::access::{PolicyRule, Principal, Roles, Target};
use hanse_api::json;
use hanse_api::kinds::KindName;
use hanse_api::meta::ObjectMeta;
use hanse_api::name::check_subdomain;
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_api::tenants::config::deploy;
use hanse_apiserver::backend::Backend;
use hanse_apiserver::hooks::{Caller, DeletePlan, Statuses};
use hanse_apiserver::kind::{KindInfo, Subresource, WriteInfo};
use hanse_apiserver::object;
use hanse_auth::authz::roles::RoleCache;
use hanse_auth::authz::{self, Authorizer};
use hanse_state::objects::{Api, ObjectError, Op, Stored};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeSet;

/// The description and the rules of one kind. A write passes the functions in the order below, and by default is
/// admitted unchanged. Fields that they do not change are stored as the client wrote them.
///
/// `old` is `None` for a create. A stored object that cannot be decoded grants nothing, so `old` is then an empty
/// object. Only [`Self::validate`] and [`Self::warnings`] get `None` for it, so that it can be repaired.
#[async_trait]
pub(crate) trait TypedKind: Send + 'static {
    /// The type of the objects. It is [`Value`] for the kinds that Kubernetes defines.
    type Object: Clone + Default + PartialEq + Serialize + DeserializeOwned + Send + Sync;

    /// The constant properties.
    const INFO: KindInfo;
    /// The table columns between Name and Age.
    const COLUMNS: &[Column<Self::Object>];
    /// Paths below `spec`, with dots between their parts, that keep their value if an update or a patch omits them,
    /// because the server fills them in. An empty value is not omitted.
    const KEPT_FIELDS: &[&str] = &[];
    /// The commands, each from [`crate::commands::command`]. Their changes pass only [`Self::admit_change`].
    const COMMANDS: &[&dyn ServedCommand] = &[];

    /// Returns the values of omitted fields, where the type cannot tell those from empty ones.
    fn defaults(_name: &str) -> Value {
        Value::Null
    }

    /// Applies the other defaults, and sets the fields that the server owns.
    fn prepare(_old: Option<&Self::Object>, _new: &mut Self::Object, _caller: &Principal) {}

    /// Returns the errors that only the documents show. If there are any, [`Self::validate`] is not called.
    fn validate_written(_written: Written<'_>) -> Vec<Cause> {
        Vec::new()
    }

    /// Returns all validation errors. A write to `/status` passes only the validation.
    fn validate(_old: Option<&Self::Object>, _new: &Self::Object) -> Vec<Cause> {
        Vec::new()
    }

    /// Completes `new` from the objects that it refers to. For a create, this runs before the validation. See
    /// [`hanse_apiserver::hooks::Hooks::mutate`].
    async fn mutate(_authz: AuthzContext<'_>, _old: Option<&Self::Object>, _new: &mut Self::Object) -> ApiResult<()> {
        Ok(())
    }

    /// Rejects a write by which the caller would gain or grant permissions that the caller lacks. The write itself is
    /// already authorized.
    async fn admit_change(_authz: AuthzContext<'_>, _change: Change<'_, Self::Object>) -> ApiResult<()> {
        Ok(())
    }

    /// Carries out the commands in changed annotations, or returns their errors. For a create, this runs before
    /// [`Self::admit_change`].
    fn apply_commands(_old: Option<&Self::Object>, _new: &mut Self::Object, _write: WriteInfo<'_>) -> Vec<Cause> {
        Vec::new()
    }

    /// Returns the preconditions for creating the object. They are committed in the same transaction; if one fails,
    /// this is called again.
    async fn admit_create(_backend: &Backend, _new: &Self::Object) -> ApiResult<Vec<Op>> {
        Ok(Vec::new())
    }

    /// Returns warnings about a stored change.
    async fn warnings(_backend: &Backend, _old: Option<&Self::Object>, _new: &Self::Object) -> Vec<String> {
        Vec::new()
    }

    /// Decides whether and how the object may be deleted. `authz` is `None` when the system itself deletes. An object
    /// that cannot be decoded has only metadata.
    async fn admit_delete(
        _backend: &Backend,
        _authz: Option<AuthzContext<'_>>,
        _object: &Self::Object,
    ) -> ApiResult<DeletePlan> {
        Ok(DeletePlan::default())
    }

    /// Performs a deletion that involves more than removing the object. Returns true if that also removed the object.
    async fn custom_delete(_context: &Context, _object: &Self::Object) -> ApiResult<bool> {
        Ok(false)
    }

    /// Adds computed fields to a response. Lists are long, so the kind decodes only what it needs.
    async fn decorate(_context: &Context, _caller: Caller<'_>, _objects: &mut [Value]) {}

    /// Returns the current status of each object by name, for a kind with a `status_interval`.
    async fn sample_statuses(_context: &Context) -> Statuses {
        Statuses::new()
    }
}

/// A command as the API server sees it.
#[async_trait]
pub(crate) trait ServedCommand: Sync {
    /// Returns its entry in the discovery of `kind`.
    fn subresource(&self, kind: &KindName) -> Subresource;

    /// Applies the request `body` to an `object` of `kind`.
    async fn run(&self, authz: AuthzContext<'_>, kind: &KindName, body: &Value, object: &mut Value) -> ApiResult<()>;
}

/// A create or update, decoded as the type that the authorizer and the controllers read.
pub(crate) struct Change<'a, T> {
    /// The current object. It is empty for a create, and if it cannot be decoded, because it then grants nothing.
    pub(crate) old: &'a T,
    pub(crate) new: &'a T,
    pub(crate) written: Written<'a>,
}

/// The documents of a create or update, for the rules that apply to many kinds or also to unknown fields.
#[derive(Clone, Copy)]
pub(crate) struct Written<'a> {
    pub(crate) old: Option<&'a Value>,
    pub(crate) new: &'a Value,
}

impl<'a> Written<'a> {
    pub(crate) const fn is_update(self) -> bool {
        self.old.is_some()
    }

    /// Decodes the objects before and after the write, like those of [`Change`].
    pub(crate) fn decode<T: DeserializeOwned + Default>(self) -> ApiResult<[T; 2]> {
        let failed = |error| Status::new(Reason::Invalid, format!("the object is invalid: {error}"));
        let old = self.old.and_then(|old| json::decode(old).ok());
        Ok([old.unwrap_or_default(), json::decode(self.new).map_err(failed)?])
    }

    /// Returns `spec` before and after the write. The first is null for a create.
    pub(crate) fn specs(self) -> [&'a Value; 2] {
        [self.old.unwrap_or(&Value::Null), self.new].map(object::spec)
    }

    /// Returns true for an update that leaves `spec` as it is.
    pub(crate) fn keeps_spec(self) -> bool {
        self.old.map(object::spec) == Some(object::spec(self.new))
    }

    /// Returns the fields of `spec` that the write adds, changes or removes.
    pub(crate) fn changed_fields(self) -> BTreeSet<&'a str> {
        let [old, new] = self.specs();
        let fields = [old, new].into_iter().filter_map(Value::as_object).flatten();
        let names = fields.map(|(name, _)| name.as_str());
        names.filter(|name| old.get(name) != new.get(name)).collect()
    }

    /// Returns true if the write sets or changes a field that grants permissions.
    pub(crate) fn changes_grants(self) -> bool {
        let [old, new] = self.specs();
        // `vcluster.yaml` can install role bindings, too.
        let [before, after] = [old, new].map(|spec| spec["template"]["helmRelease"]["values"].as_str());
        hanse_api::access::changes_grants(old, new)
            || deploy::differs(before.unwrap_or_default(), after.unwrap_or_default())
    }
}

/// An object of any kind, for a reader of its metadata that must not depend on the rest.
pub(crate) type AnyObject = hanse_api::meta::Object<Value, Value>;

/// Reads the object that a client names. No object has an invalid name.
pub(crate) async fn find<K: Serialize + DeserializeOwned>(
    api: Api<'_, K>,
    name: &str,
) -> Result<Option<Stored<K>>, ObjectError> {
    if check_subdomain(name).is_err() {
        return Ok(None);
    }
    api.get_opt(name).await
}

/// Returns true for the empty object that stands in for an old one that is missing or cannot be decoded.
pub(crate) const fn is_stand_in(meta: &ObjectMeta) -> bool {
    meta.name.is_empty()
}

/// Adds a finalizer unless it is already present.
pub(crate) fn add_finalizer(meta: &mut ObjectMeta, finalizer: &str) {
    if !meta.finalizers.iter().any(|name| name == finalizer) {
        meta.finalizers.push(finalizer.to_owned());
    }
}

/// Sets `field` to `default` if it is empty.
pub(crate) fn default_to(field: &mut String, default: &str) {
    if field.is_empty() {
        default.clone_into(field);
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
    pub(crate) context: &'a Context,
    pub(crate) principal: &'a Principal,
}

impl<'a> AuthzContext<'a> {
    pub(crate) fn new(context: &'a Context, principal: &'a Principal) -> Self {
        Self {
            backend: &context.backend,
            authorizer: &context.authorizer,
            context,
            principal,
        }
    }

    /// Fails with 403 unless the caller is allowed `verb` on an object of `kind`, or on its `subresource`.
    pub(crate) async fn require(
        &self,
        verb: &str,
        kind: &KindName,
        subresource: Option<&str>,
        namespace: &str,
        name: Option<&str>,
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

    /// Records the caller as a holder of the credentials of the tenant cluster `name`, except in a dry run.
    pub(crate) async fn record_contributor(&self, namespace: &str, name: &str) -> ApiResult<()> {
        if self.backend.objects.is_dry_run() {
            return Ok(());
        }
        Box::pin(self.authorizer.record_contributor(namespace, name, self.principal)).await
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
        rule.verbs
            .iter()
            .all(|verb| rule_targets(rule).all(|target| allows(verb, &target)))
    }

    /// Returns true if the caller is an administrator with an unrestricted scope.
    pub(crate) fn is_admin(&self) -> bool {
        authz::is_admin(self.principal)
    }
}

/// Returns each resource and path that `rule` names. It is lazy, because a rule can have very many combinations.
fn rule_targets(rule: &PolicyRule) -> impl Iterator<Item = Target<'_>> {
    let resources = rule.api_groups.iter().flat_map(move |group| {
        let resources = rule.resources.iter();
        resources.flat_map(move |resource| resource_targets(group, resource, &rule.resource_names))
    });
    resources.chain(rule.non_resource_urls.iter().map(|url| Target::Path(url)))
}

/// Returns a target for each of `names`, or one for all objects if there are none. `resource` may have a subresource.
fn resource_targets<'a>(group: &'a str, resource: &'a str, names: &'a [String]) -> Vec<Target<'a>> {
    let (resource, subresource) = match resource.split_once('/') {
        Some((resource, subresource)) => (resource, Some(subresource)),
        None => (resource, None),
    };
    let target = |name: Option<&'a str>| Target::Resource {
        group,
        resource,
        subresource,
        namespace: None,
        name,
    };

    if names.is_empty() {
        return vec![target(None)];
    }
    names.iter().map(|name| target(Some(name.as_str()))).collect()
}
