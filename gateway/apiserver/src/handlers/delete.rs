//! The `delete` and `deletecollection` verbs. An object with finalizers is only marked, and remains until they are
//! removed. A finalizer also encodes the propagation policy for its dependents ([`hanse_api::ownership`]).

use super::list::{ListScope, collect, read};
use super::{ResourceRequest, field_validation};
use crate::backend::Backend;
use crate::body::Response;
use crate::encoding::stream;
use crate::errors::{not_found, write_error};
use crate::kind::Kind;
use crate::negotiation::{content_type, decode};
use crate::options::{parse_resource_version, validate_dry_run};
use crate::protobuf::descriptors::DELETE_OPTIONS;
use crate::request_info::RequestInfo;
use crate::server::ApiServer;
use crate::{object, protobuf, response, undecodable};
use hanse_api::access::Principal;
use hanse_api::ownership::{Propagation, finalizers_for};
use hanse_api::status::{ApiResult, Cause, Reason, Status, bad_request};
use hanse_state::objects::{ObjectKey, Op, StoredObject, retry_on_conflict};
use http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};

/// Options for deleting an object.
#[derive(Clone, Debug, Default)]
pub struct DeleteOptions {
    /// Precondition on the UID.
    pub uid: Option<String>,
    /// Precondition on the `resourceVersion`, as the client sent it.
    pub resource_version: Option<String>,
    /// Propagation policy. If `None`, the existing finalizers decide.
    pub policy: Option<Propagation>,
    /// True to admit the deletion without performing it.
    pub dry_run: bool,
}

/// Reference to one object, by kind, namespace and name.
#[derive(Clone, Copy)]
pub struct ObjectRef<'a> {
    /// The kind.
    pub kind: &'static dyn Kind,
    /// The namespace. Empty for a cluster-scoped kind.
    pub namespace: &'a str,
    /// The name.
    pub name: &'a str,
}

impl<'a> ObjectRef<'a> {
    fn from_request(call: &'a ResourceRequest<'a>) -> Self {
        Self {
            kind: call.kind,
            namespace: call.namespace(),
            name: call.name(),
        }
    }

    /// Returns the stored object. Fails with 404 if it does not exist.
    pub(crate) async fn read(&self, backend: &Backend) -> ApiResult<StoredObject> {
        let not_found_error = || not_found(self.kind, self.name);
        let key = self
            .kind
            .info()
            .key(self.namespace, self.name)
            .ok_or_else(not_found_error)?;
        let stored = backend.objects.get(&key).await?;
        stored.ok_or_else(not_found_error)
    }

    /// Returns the operation that replaces `stored` with `object`: an update, or a delete if it is terminating and has
    /// no finalizers left.
    pub(crate) fn write_op(&self, backend: &Backend, stored: &StoredObject, object: &Value) -> ApiResult<Op> {
        let key = ObjectKey::new(self.kind.stored_as(), &stored.namespace, &stored.name);
        let expected = stored.revision;
        if object::is_terminating(object) && object::finalizers(object).is_empty() {
            return Ok(Op::Delete { key, expected });
        }

        let mut to_store = object.clone();
        object::set_type(&mut to_store, self.kind.names());
        object::meta_mut(&mut to_store).remove("resourceVersion");
        let value = backend.encode(self.kind, &to_store)?;
        Ok(Op::Update { key, value, expected })
    }
}

/// Handles `DELETE` on one object.
pub(crate) async fn delete(server: &ApiServer, call: &ResourceRequest<'_>, body: &[u8]) -> ApiResult<Response> {
    let mut options = parse_options(call, body)?;
    if call.kind.info().owner_filter.is_some() {
        // Pin the UID, so that only the object that passed the owner filter is deleted.
        let (_, owned) = read(&server.backend, call).await?;
        options
            .uid
            .get_or_insert_with(|| object::meta_str(&owned, "uid").to_owned());
    }
    let deletion = remove(server, ObjectRef::from_request(call), &options, Some(call.principal)).await?;
    let response = delete_response(&server.backend, call, &deletion.previous, deletion.marked)?;
    Ok(field_validation::add_warnings(response, &deletion.warnings))
}

/// Handles `DELETE` on a collection. Deletes the selected objects one by one and stops at the first error.
pub(crate) async fn delete_collection(
    server: &ApiServer,
    call: &ResourceRequest<'_>,
    body: &[u8],
) -> ApiResult<Response> {
    let options = parse_options(call, body)?;
    let renderer = call.renderer()?;
    let list_options = call.list_options(false)?;

    let scope = ListScope {
        namespace: call.namespace_filter(),
        filtered: false,
    };
    let listed = collect(server, call.kind, scope, &list_options, call.caller()).await?;

    let mut warnings = Vec::new();
    for item in &listed.items {
        let (namespace, name) = item.namespaced_name();
        let info = RequestInfo {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            ..call.info.clone()
        };
        let item_request = ResourceRequest { info: &info, ..*call };
        let object_ref = ObjectRef::from_request(&item_request);

        match remove(server, object_ref, &options, Some(call.principal)).await {
            Ok(deletion) => warnings.extend(deletion.warnings),
            Err(status) if status.reason == Reason::NotFound => {}
            Err(status) => return Err(status),
        }
    }

    let response = stream::list_response(renderer, listed, server.backend.clock.wall()).await?;
    Ok(field_validation::add_warnings(response, &warnings))
}

/// Result of a deletion.
pub struct Deletion {
    previous: Value,
    /// The marked object, if finalizers delay its deletion.
    pub(crate) marked: Option<Value>,
    /// Warnings for the client.
    warnings: Vec<String>,
}

/// Deletes an object, or marks it for deletion. `principal` is `None` when the system itself deletes.
pub(crate) async fn remove(
    server: &ApiServer,
    object_ref: ObjectRef<'_>,
    options: &DeleteOptions,
    principal: Option<&Principal>,
) -> ApiResult<Deletion> {
    let result = retry_on_conflict(|| async {
        let (mut deletion, ops) = prepare(server, object_ref, options, principal).await?;
        if !ops.is_empty() {
            let revision = server.backend.objects.commit(ops).await?;
            if let Some(marked) = &mut deletion.marked {
                object::meta_mut(marked).insert("resourceVersion".into(), revision.to_string().into());
            }
        }
        Ok(deletion)
    });
    result
        .await
        .map_err(|error| write_error(object_ref.kind, object_ref.name, error))
}

/// Admits a deletion, and returns its result and the operations that perform it. The first operation deletes or marks
/// the object. There are none if nothing is left to commit.
///
/// # Errors
///
/// Returns an error if the object does not exist, fails a precondition or may not be deleted.
pub async fn prepare(
    server: &ApiServer,
    object_ref: ObjectRef<'_>,
    options: &DeleteOptions,
    principal: Option<&Principal>,
) -> ApiResult<(Deletion, Vec<Op>)> {
    let kind = object_ref.kind;
    let stored = object_ref.read(&server.backend).await?;
    let (current, policy) = match undecodable::try_present(&server.backend, kind, &stored) {
        Ok(current) => (current, options.policy),
        // A propagation policy would store the placeholder as a valid object until its dependents are gone.
        Err(error) => (undecodable::placeholder(kind.stored_as(), &stored, &error), None),
    };
    check_preconditions(object_ref, options, &stored, &current)?;

    if mark_for_deletion(&server.backend, &current, policy, None).as_ref() == Some(&current) {
        // Deletion was already requested, and completes when the finalizers are removed.
        let deletion = Deletion {
            marked: Some(current.clone()),
            previous: current,
            warnings: Vec::new(),
        };
        return Ok((deletion, Vec::new()));
    }

    let plan = server.hooks.admit_delete(object_ref.kind, principal, &current).await?;
    let mut deletion = Deletion {
        marked: mark_for_deletion(&server.backend, &current, policy, plan.finalizer),
        previous: current,
        warnings: plan.warnings,
    };

    if options.dry_run {
        return Ok((deletion, Vec::new()));
    }
    if server.hooks.custom_delete(object_ref.kind, &deletion.previous).await? {
        deletion.marked = None;
        return Ok((deletion, Vec::new()));
    }

    let op = match &deletion.marked {
        Some(marked) => object_ref.write_op(&server.backend, &stored, marked)?,
        None => Op::Delete {
            key: ObjectKey::new(object_ref.kind.stored_as(), &stored.namespace, &stored.name),
            expected: stored.revision,
        },
    };
    let mut ops = vec![op];
    ops.extend(plan.guards);
    Ok((deletion, ops))
}

/// The supported fields of Kubernetes' `DeleteOptions`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct RawDeleteOptions {
    preconditions: Option<Preconditions>,
    dry_run: Option<Vec<String>>,
    propagation_policy: Option<String>,
    orphan_dependents: Option<bool>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Preconditions {
    uid: Option<String>,
    resource_version: Option<String>,
}

/// Reads the delete options from the body or, if it is empty, from the query.
fn parse_options(call: &ResourceRequest<'_>, body: &[u8]) -> ApiResult<DeleteOptions> {
    let raw = if body.iter().all(u8::is_ascii_whitespace) {
        RawDeleteOptions {
            propagation_policy: call.query.non_empty("propagationPolicy").map(str::to_owned),
            orphan_dependents: call.query.optional_flag("orphanDependents"),
            ..RawDeleteOptions::default()
        }
    } else {
        let value = match content_type(call.headers).as_str() {
            protobuf::MEDIA_TYPE => protobuf::decode(&DELETE_OPTIONS, body)?,
            _ => decode(call.headers, body)?,
        };
        hanse_api::json::decode::<RawDeleteOptions>(&value)
            .map_err(|e| bad_request(format!("the delete options cannot be read: {e}")))?
    };

    let dry_runs = raw.dry_run.unwrap_or_default();
    let dry_runs: Vec<&str> = dry_runs.iter().map(String::as_str).collect();
    let Preconditions { uid, resource_version } = raw.preconditions.unwrap_or_default();
    let policy = parse_policy(raw.propagation_policy.as_deref(), raw.orphan_dependents);

    match (policy, validate_dry_run(&dry_runs)) {
        (Ok(policy), None) => Ok(DeleteOptions {
            uid,
            resource_version,
            policy,
            dry_run: call.dry_run || !dry_runs.is_empty(),
        }),
        (policy, dry_run) => {
            let errors = policy.err().into_iter().chain(dry_run).collect();
            Err(Box::new(Status::invalid("meta.k8s.io", "DeleteOptions", "", errors)))
        }
    }
}

/// Returns the policy from `propagationPolicy` or the deprecated `orphanDependents`.
fn parse_policy(name: Option<&str>, orphan: Option<bool>) -> Result<Option<Propagation>, Cause> {
    let field = "propagationPolicy";
    match (name, orphan) {
        (Some(name), Some(_)) => Err(Cause::invalid(
            field,
            format!("Invalid value: {name:?}: orphanDependents and deletionPropagation cannot be both set"),
        )),
        (Some(name), None) => match Propagation::parse(name) {
            Some(policy) => Ok(Some(policy)),
            None => Err(Cause::not_supported(
                field,
                format!(
                    "Unsupported value: {name:?}: supported values: \"Foreground\", \"Background\", \"Orphan\", \"nil\""
                ),
            )),
        },
        (None, Some(true)) => Ok(Some(Propagation::Orphan)),
        (None, Some(false)) => Ok(Some(Propagation::Background)),
        (None, None) => Ok(None),
    }
}

fn check_preconditions(
    object_ref: ObjectRef<'_>,
    options: &DeleteOptions,
    stored: &StoredObject,
    current: &Value,
) -> ApiResult<()> {
    let uid = object::meta_str(current, "uid");
    // Kubernetes names the kind here, and the resource in every other conflict.
    let names = object_ref.kind.names();
    let mismatch = |what: &str, expected: &str, actual: &str, cause: &str| {
        let mut status = Status::conflict(names.group, names.kind, object_ref.name);
        let prefix = status
            .message
            .split_once(": ")
            .map_or("", |(prefix, _)| prefix)
            .to_owned();
        status.message = format!(
            "{prefix}: the {what} in the precondition ({expected}) does not match the {what} in record ({actual}). The object might have \
             been {cause}"
        );
        Err(Box::new(status))
    };

    if let Some(expected) = &options.uid
        && expected != uid
    {
        return mismatch("UID", expected, uid, "deleted and then recreated");
    }
    if let Some(expected) = &options.resource_version
        && parse_resource_version(expected) != Some(stored.revision)
    {
        return mismatch("ResourceVersion", expected, &stored.revision.to_string(), "modified");
    }
    Ok(())
}

/// Returns the object marked for deletion, with `extra_finalizer` added, or `None` if it has no finalizers. An object
/// that is already marked may get a new policy.
fn mark_for_deletion(
    backend: &Backend,
    current: &Value,
    policy: Option<Propagation>,
    extra_finalizer: Option<&str>,
) -> Option<Value> {
    let existing = object::finalizers(current);
    let mut all: Vec<&str> = existing.clone();
    if let Some(extra) = extra_finalizer
        && !existing.contains(&extra)
    {
        all.push(extra);
    }

    let finalizers = finalizers_for(&all, policy);
    if finalizers.is_empty() {
        return None;
    }

    let mut marked = current.clone();
    if finalizers != existing {
        object::meta_mut(&mut marked).insert("finalizers".into(), finalizers.into());
    }

    if !object::is_terminating(&marked) {
        let meta = object::meta_mut(&mut marked);
        meta.insert("deletionTimestamp".into(), backend.clock.wall().to_string().into());
        meta.insert("deletionGracePeriodSeconds".into(), 0.into());
        object::bump_generation(&mut marked);
    }
    Some(marked)
}

fn delete_response(
    backend: &Backend,
    call: &ResourceRequest<'_>,
    current: &Value,
    marked: Option<Value>,
) -> ApiResult<Response> {
    if let Some(marked) = marked {
        return object_response(backend, call, marked);
    }

    let names = call.kind.names();
    let mut details = json!({ "name": call.name(), "kind": names.plural, "uid": object::meta_str(current, "uid") });
    if !names.group.is_empty() {
        details["group"] = names.group.into();
    }

    let status =
        json!({ "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "details": details });
    Ok(response::json(StatusCode::OK, &status))
}

fn object_response(backend: &Backend, call: &ResourceRequest<'_>, object: Value) -> ApiResult<Response> {
    Ok(response::json(
        StatusCode::OK,
        &call.renderer()?.object(object, backend.clock.wall()),
    ))
}
