//! The `create` verb.

use super::apply::{self, ApplyRequest};
use super::delete::ObjectRef;
use super::{ResourceRequest, conformance, field_validation, owner_references, unsupported_fields};
use crate::backend::Backend;
use crate::body::Response;
use crate::managed_fields::managers::ManagedFields;
use crate::object::{self, drop_nulls};
use crate::server::ApiServer;
use crate::{errors, response};
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_base::fault_injection::{Bug, planted};
use hanse_base::rng::Rng;
use hanse_state::objects::{ObjectError, ObjectKey, Op, retry_on_conflict};
use http::StatusCode;
use serde_json::Value;

/// Alphabet of the random suffix for `generateName`. As in Kubernetes, it has no vowels or look-alike characters.
const NAME_ALPHABET: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";
const NAME_SUFFIX_LEN: usize = 5;
/// Maximum length of the `generateName` prefix. Longer prefixes are truncated.
const MAX_NAME_PREFIX_LEN: usize = 58;

/// Handles `POST` on a collection.
pub(crate) async fn create(server: &ApiServer, call: &ResourceRequest<'_>, body: &[u8]) -> ApiResult<Response> {
    let renderer = call.renderer()?;

    let (mut object, mut warnings) = field_validation::read(call, body)?;
    drop_nulls(&mut object);
    warnings.extend(object::deduplicate_owners(&mut object));
    conformance::check_type(call, &object)?;
    conformance::check(call, &object)?;

    let created = insert(server, call, object, None).await?;
    warnings.extend(unsupported_fields::warnings(server, call, &Value::Null, &created).await);

    let response = response::json(
        StatusCode::CREATED,
        &renderer.object(created, server.backend.clock.wall()),
    );
    Ok(field_validation::add_warnings(response, &warnings))
}

/// Creates the missing object that an apply or update names. It is a conflict if it was created concurrently.
pub(crate) async fn create_named(
    server: &ApiServer,
    call: &ResourceRequest<'_>,
    object: Value,
    apply: Option<&ApplyRequest>,
) -> Result<Value, ObjectError> {
    match insert(server, call, object, apply).await {
        Err(status) if status.reason == Reason::AlreadyExists => {
            Err(ObjectError::PreconditionFailed { index: 0, found: None })
        }
        result => Ok(result?),
    }
}

async fn insert(
    server: &ApiServer,
    call: &ResourceRequest<'_>,
    mut object: Value,
    apply: Option<&ApplyRequest>,
) -> ApiResult<Value> {
    check_meta(call, &mut object)?;

    let generated = object::name(&object).is_empty();
    let result = retry_on_conflict(|| async {
        let mut attempt = object.clone();
        if generated {
            generate_name(server.backend.rng.as_ref(), call, &mut attempt)?;
        }
        match commit(server, call, attempt, apply).await {
            Err(ObjectError::PreconditionFailed { index: 0, .. }) if !generated => {
                let status = already_exists(&server.backend, call, object::name(&object)).await;
                Err(status.into())
            }
            result => result,
        }
    });

    let created = result.await.map_err(|error| match error {
        ObjectError::PreconditionFailed { .. } => {
            let message = "objects that this one depends on keep changing; try again";
            Box::new(Status::new(Reason::Conflict, message))
        }
        error => error.into(),
    })?;

    let mut items = [created];
    server.hooks.decorate(call.kind, call.caller(), &mut items).await;
    let [created] = items;
    Ok(created)
}

/// Returns the `AlreadyExists` error, which also mentions a pending deletion.
async fn already_exists(backend: &Backend, call: &ResourceRequest<'_>, name: &str) -> Box<Status> {
    let names = call.kind.names();
    let mut status = Status::already_exists(names.group, names.plural, name);
    let object_ref = ObjectRef {
        kind: call.kind,
        namespace: call.namespace(),
        name,
    };
    if object_ref
        .read(backend)
        .await
        .is_ok_and(|stored| Backend::parse(&stored).is_ok_and(|object| object::is_terminating(&object)))
    {
        status.message = format!("object is being deleted: {}", status.message);
    }
    Box::new(status)
}

/// Rejects `metadata` that contradicts the URL, and sets the namespace from the URL.
fn check_meta(call: &ResourceRequest<'_>, object: &mut Value) -> ApiResult<()> {
    let bad_request = |message: String| Err(Box::new(Status::new(Reason::BadRequest, message)));
    if !object::meta_str(object, "resourceVersion").is_empty() {
        return bad_request("resourceVersion should not be set on objects to be created".into());
    }

    let namespace = object::meta_str(object, "namespace").to_owned();
    check_namespace(call, &namespace)?;

    if object::name(object).is_empty() && object::meta_str(object, "generateName").is_empty() {
        let cause = Cause::required("metadata.name", "Required value: name or generateName is required");
        return Err(errors::invalid(call.kind.names(), "", vec![cause]));
    }

    let meta = object::meta_mut(object);
    if call.kind.names().namespaced {
        meta.insert("namespace".into(), call.namespace().into());
    } else {
        meta.remove("namespace");
    }
    Ok(())
}

/// Rejects a namespace in the body that differs from that of the URL.
pub(crate) fn check_namespace(call: &ResourceRequest<'_>, namespace: &str) -> ApiResult<()> {
    let expected = if call.kind.names().namespaced {
        call.namespace()
    } else {
        ""
    };
    if namespace.is_empty() || namespace == expected {
        return Ok(());
    }
    let message = format!(
        "the namespace of the provided object does not match the namespace sent on the request ({namespace:?}, {expected:?})"
    );
    Err(Box::new(Status::new(Reason::BadRequest, message)))
}

fn generate_name(rng: &dyn Rng, call: &ResourceRequest<'_>, object: &mut Value) -> ApiResult<()> {
    let prefix = object::meta_str(object, "generateName").to_owned();
    if !prefix.is_ascii() {
        let cause = Cause::invalid("metadata.generateName", "Invalid value: must be ASCII");
        return Err(errors::invalid(call.kind.names(), "", vec![cause]));
    }

    let mut bytes = [0; NAME_SUFFIX_LEN];
    rng.fill(&mut bytes);
    let random = bytes
        .iter()
        .map(|b| char::from(NAME_ALPHABET[usize::from(*b) % NAME_ALPHABET.len()]));
    let name: String = prefix.chars().take(MAX_NAME_PREFIX_LEN).chain(random).collect();
    object::meta_mut(object).insert("name".into(), name.into());
    Ok(())
}

/// Admits and stores an object. The precondition with index 0 is that its name is free.
async fn commit(
    server: &ApiServer,
    call: &ResourceRequest<'_>,
    mut object: Value,
    apply: Option<&ApplyRequest>,
) -> Result<Value, ObjectError> {
    let names = call.kind.names();
    object::init_metadata(&mut object, server.backend.rng.uuid(), server.backend.clock.wall());
    object::set_type(&mut object, names);
    object::as_map(&mut object).remove("status");
    if call.kind.info().native.is_some() {
        // Kubernetes does not track the generation of these kinds.
        object::meta_mut(&mut object).remove("generation");
    } else {
        object::member_mut(&mut object, "spec");
    }

    // The kind adds its own finalizer next.
    let added_finalizer = object::validate_owned_finalizers(call.kind.stored_as(), &Value::Null, &object);
    call.kind.prepare(None, &mut object, call.principal)?;
    server
        .hooks
        .mutate(call.kind, call.principal, None, &mut object)
        .await?;

    let mut errors = object::validate_metadata(&object);
    errors.extend(added_finalizer);
    errors.extend(call.kind.validate(None, &object));
    let name = object::name(&object).to_owned();
    errors::require_valid(names, &name, errors)?;

    let now = server.backend.clock.wall();
    super::commands::apply(call, None, &mut object, now)?;
    unsupported_fields::admit(call, &Value::Null, &mut object, now)?;
    match apply {
        Some(apply) => apply::set_managed_fields(None, &mut object, &apply::initial_managed_fields(call, apply, now)),
        None => apply::track_update(call, ManagedFields::default(), None, &mut object, now)?,
    }

    let value = conformance::encode(&server.backend, call, &object, 0)?;
    owner_references::admit(server, call.principal, names, None, &object).await?;
    server
        .hooks
        .admit_change(call.kind, call.principal, None, &object)
        .await?;
    let guards = server.hooks.admit_create(call.kind, &object).await?;

    let key = ObjectKey::new(call.kind.stored_as(), call.namespace(), &name);
    let mut ops = vec![Op::Create { key, value }];
    ops.extend(guards);

    let is_lost = planted(Bug::LostWrite) && names.kind == "ConfigMap" && server.backend.rng.unit() < 0.25;
    let revision = server.backend.commit(ops, call.dry_run || is_lost).await?;

    if !call.dry_run {
        object::meta_mut(&mut object).insert("resourceVersion".into(), revision.to_string().into());
    }
    Ok(object)
}
