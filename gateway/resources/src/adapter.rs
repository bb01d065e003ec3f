//! Serves a [`TypedKind`] through the object-safe traits of the API server, which pass JSON documents.

use crate::admission::{AuthzContext, Change, ServedCommand, TypedKind, Written};
use crate::context::Context;
use async_trait::async_trait;
use hanse_api::access::Principal;
use hanse_api::json;
use hanse_api::kinds::{KindName, STORAGE_GROUP};
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::hooks::{Caller, DeletePlan, Statuses};
use hanse_apiserver::kind::{Heading, Kind, KindInfo, Listing, Subresource, WriteInfo, typed};
use hanse_apiserver::{errors, object};
use hanse_state::objects::Op;
use serde_json::{Value, json};
use std::marker::PhantomData;

/// The object-safe form of the hooks of [`TypedKind`] that need I/O.
#[async_trait]
pub(crate) trait KindHooks: Kind {
    fn command(&self, name: &str) -> Option<&'static dyn ServedCommand>;
    async fn mutate(&self, authz: AuthzContext<'_>, old: Option<&Value>, new: &mut Value) -> ApiResult<()>;
    async fn admit_change(&self, authz: AuthzContext<'_>, written: Written<'_>) -> ApiResult<()>;
    async fn admit_create(&self, backend: &Backend, new: &Value) -> ApiResult<Vec<Op>>;
    async fn admit_delete(
        &self,
        backend: &Backend,
        authz: Option<AuthzContext<'_>>,
        object: &Value,
    ) -> ApiResult<DeletePlan>;
    async fn warnings(&self, backend: &Backend, old: Option<&Value>, new: &Value) -> Vec<String>;
    async fn custom_delete(&self, context: &Context, object: &Value) -> ApiResult<bool>;
    async fn decorate(&self, context: &Context, caller: Caller<'_>, objects: &mut [Value]);
    async fn sample_statuses(&self, context: &Context) -> Statuses;
}

/// Returns `K` as the API server sees it.
pub(crate) const fn served<K: TypedKind>() -> &'static dyn KindHooks {
    const { &Adapter::<K>(K::INFO, PhantomData) }
}

/// Returns the alias of `K` in `storage.loft.sh/v1`, where GitOps and backup tools for vCluster Platform expect it. It
/// serves the same objects with the same rules, but requests are authorized under this group's name.
pub(crate) const fn storage_alias<K: TypedKind>() -> &'static dyn KindHooks {
    const { &Adapter::<K>(Adapter::<K>::ALIAS, PhantomData) }
}

struct Adapter<K>(KindInfo, PhantomData<fn() -> K>);

impl<K: TypedKind> Adapter<K> {
    const ALIAS: KindInfo = KindInfo {
        names: &KindName {
            group: STORAGE_GROUP,
            ..*K::INFO.names
        },
        description: "An alias of the kind with the same name in `management.loft.sh/v1`, for GitOps tools.",
        example: Value::default,
        short_names: &[],
        categories: &[],
        subresources: &[],
        listing: Listing::Decoded,
        is_alias: true,
        ..K::INFO
    };

    fn decode(&self, object: &Value) -> ApiResult<Box<K::Object>> {
        typed(object)
            .map(Box::new)
            .map_err(|cause| rejection(self.names(), object, cause))
    }

    /// Decodes the object that a write replaces. If that fails it is empty, so that everything counts as added.
    fn decode_old(&self, old: Option<&Value>) -> Option<Box<K::Object>> {
        old.map(|old| self.decode(old).unwrap_or_default())
    }

    /// Decodes an object, or else only its metadata.
    fn decode_remains(&self, object: &Value) -> ApiResult<Box<K::Object>> {
        self.decode(object)
            .or_else(|_| self.decode(&json!({ "metadata": object::meta(object) })))
    }

    /// Applies what a hook has changed to the document that `before` was decoded from.
    fn write_back(document: &mut Value, before: &K::Object, after: &K::Object) -> ApiResult<()> {
        if before != after {
            let failed = |error| Status::new(Reason::InternalError, format!("cannot encode object: {error}"));
            let mut encoded = json::encode_over(document, after).map_err(failed)?;
            // A list that the client wrote stays, even if the hook has removed its last entry.
            for (field, value) in object::spec(document).as_object().into_iter().flatten() {
                if value.is_array() && K::INFO.native.is_none() && object::spec(&encoded).get(field).is_none() {
                    object::member_mut(&mut encoded, "spec").insert(field.clone(), json!([]));
                }
            }
            *document = encoded;
        }
        Ok(())
    }
}

/// Returns the 422 error for an object that does not match its type.
fn rejection(kind: &KindName, object: &Value, cause: Cause) -> Box<Status> {
    let mut causes = object::validate_metadata(object);
    causes.push(cause);
    errors::invalid(kind, object::name(object), causes)
}

/// Returns the error for a write to `/status` that changes a record on which access decisions depend.
fn changed_record(old: &Value, new: &Value) -> Option<Cause> {
    let mut records = ["firstOwner", "grantors", "issuedCredentials"].into_iter();
    let field = records.find(|field| old["status"][field] != new["status"][field])?;
    Some(Cause::forbidden(
        format!("status.{field}"),
        "Forbidden: only the server writes it; leave it as it is",
    ))
}

/// Adds the members of `defaults` that `value` lacks, at any depth.
fn fill(value: &mut Value, defaults: &Value) {
    if let (Value::Object(members), Value::Object(defaults)) = (value, defaults) {
        for (key, default) in defaults {
            fill(members.entry(key).or_insert_with(|| default.clone()), default);
        }
    }
}

impl<K: TypedKind> Kind for Adapter<K> {
    fn info(&self) -> &KindInfo {
        &self.0
    }

    fn commands(&self) -> Vec<Subresource> {
        if self.0.is_alias {
            return Vec::new();
        }
        K::COMMANDS
            .iter()
            .map(|command| command.subresource(self.names()))
            .collect()
    }

    fn columns(&self) -> Vec<Heading> {
        K::COLUMNS.iter().map(|column| column.heading).collect()
    }

    fn cells(&self, object: &Value) -> Vec<String> {
        let object = self.decode_remains(object).unwrap_or_default();
        K::COLUMNS.iter().map(|column| (column.cell)(&object)).collect()
    }

    fn prepare(&self, old: Option<&Value>, new: &mut Value, caller: &Principal) -> ApiResult<()> {
        for path in K::KEPT_FIELDS {
            object::keep_field(old.unwrap_or(&Value::Null), new, &format!("spec.{path}"));
        }
        let defaults = K::defaults(object::name(new));
        fill(new, &defaults);
        let before = self.decode(new)?;
        let mut after = before.clone();
        K::prepare(self.decode_old(old).as_deref(), &mut after, caller);
        Self::write_back(new, &before, &after)
    }

    fn validate(&self, old: Option<&Value>, new: &Value) -> Vec<Cause> {
        let causes = K::validate_written(Written { old, new });
        if !causes.is_empty() {
            return causes;
        }

        // An administrator may repair any part of an object that cannot be decoded.
        let decoded = old.and_then(|old| self.decode(old).ok());
        if decoded.is_some()
            && let Some(cause) = old.and_then(|old| changed_record(old, new))
        {
            return vec![cause];
        }

        typed(new).map_or_else(|cause| vec![cause], |new| K::validate(decoded.as_deref(), &new))
    }

    fn apply_commands(&self, old: Option<&Value>, new: &mut Value, write: WriteInfo<'_>) -> ApiResult<()> {
        if object::annotations(old.unwrap_or(&Value::Null)) == object::annotations(new) {
            return Ok(());
        }

        let before = self.decode(new)?;
        let mut after = before.clone();
        // A repair must not repeat the commands that the object already has.
        let old = old.map(|old| self.decode_remains(old).unwrap_or_default());
        let causes = K::apply_commands(old.as_deref(), &mut after, write);
        errors::require_valid(self.names(), object::name(new), causes)?;

        Self::write_back(new, &before, &after)
    }
}

#[async_trait]
impl<K: TypedKind> KindHooks for Adapter<K> {
    fn command(&self, name: &str) -> Option<&'static dyn ServedCommand> {
        let mut commands = K::COMMANDS.iter().copied();
        commands.find(|command| command.subresource(self.names()).name == name)
    }

    async fn mutate(&self, authz: AuthzContext<'_>, old: Option<&Value>, new: &mut Value) -> ApiResult<()> {
        let before = self.decode(new)?;
        let mut after = before.clone();
        K::mutate(authz, self.decode_old(old).as_deref(), &mut after).await?;
        Self::write_back(new, &before, &after)
    }

    async fn admit_change(&self, authz: AuthzContext<'_>, written: Written<'_>) -> ApiResult<()> {
        let old = &*self.decode_old(written.old).unwrap_or_default();
        let new = &*self.decode(written.new)?;
        K::admit_change(authz, Change { old, new, written }).await
    }

    async fn admit_create(&self, backend: &Backend, new: &Value) -> ApiResult<Vec<Op>> {
        K::admit_create(backend, &*self.decode(new)?).await
    }

    async fn warnings(&self, backend: &Backend, old: Option<&Value>, new: &Value) -> Vec<String> {
        let Ok(new) = self.decode(new) else { return Vec::new() };
        let old = old.and_then(|old| self.decode(old).ok());
        K::warnings(backend, old.as_deref(), &new).await
    }

    async fn admit_delete(
        &self,
        backend: &Backend,
        authz: Option<AuthzContext<'_>>,
        object: &Value,
    ) -> ApiResult<DeletePlan> {
        K::admit_delete(backend, authz, &*self.decode_remains(object)?).await
    }

    async fn custom_delete(&self, context: &Context, object: &Value) -> ApiResult<bool> {
        K::custom_delete(context, &*self.decode_remains(object)?).await
    }

    async fn decorate(&self, context: &Context, caller: Caller<'_>, objects: &mut [Value]) {
        K::decorate(context, caller, objects).await;
    }

    async fn sample_statuses(&self, context: &Context) -> Statuses {
        K::sample_statuses(context).await
    }
}
