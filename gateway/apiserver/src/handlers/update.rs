//! The `update` and `patch` verbs, for objects and their status.

use super::apply::{self, ApplyRequest};
use super::conformance::{check_kind, check_type, check_values, check_version};
use super::create::{check_namespace, create_named};
use super::list::read;
use super::{ResourceRequest, conformance, extension_fields, field_validation, owner_references, unsupported_fields};
use crate::authorization::target;
use crate::backend::Backend;
use crate::body::Response;
use crate::errors::{self, conflict, not_found, write_error};
use crate::kind::schema;
use crate::managed_fields::managers::ManagedFields;
use crate::negotiation::content_type;
use crate::object::{self, drop_nulls};
use crate::options::parse_resource_version;
use crate::patch::Patch;
use crate::response;
use crate::server::ApiServer;
use hanse_api::Timestamp;
use hanse_api::access::GROUP_ADMINS;
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_state::objects::{ObjectError, ObjectKey, Op, StoredObject, retry_on_conflict};
use http::StatusCode;
use serde_json::Value;

/// Handles `PUT` on an object or its status.
pub(crate) async fn update(server: &ApiServer, call: &ResourceRequest<'_>, body: &[u8]) -> ApiResult<Response> {
    let (mut object, warnings) = field_validation::read(call, body)?;
    drop_nulls(&mut object);
    check_version(call, &object)?;
    check_values(call, &object)?;
    conformance::check(call, &object)?;
    check_name(call, &object)?;
    read_modify_write(server, call, Change::Replace(object), warnings).await
}

/// Handles `PATCH` on an object or its status.
pub(crate) async fn patch(server: &ApiServer, call: &ResourceRequest<'_>, body: &[u8]) -> ApiResult<Response> {
    let media = content_type(call.headers);
    if media == apply::MEDIA_TYPE {
        let (applied, warnings) = apply::read(call, body)?;
        return read_modify_write(server, call, Change::Apply(applied), warnings).await;
    }
    let patch = match call.kind.info().native {
        Some(_) => Patch::read_native(&media, body, &schema::for_kind(call.kind).root)?,
        None => Patch::read(&media, body)?,
    };
    let errors = match &patch {
        Patch::Merge(_) | Patch::Strategic(..) => field_validation::duplicates(body),
        Patch::Json(_) => Vec::new(),
    };
    read_modify_write(server, call, Change::Patch(patch), errors).await
}

/// A requested change to an object.
enum Change {
    Replace(Value),
    Patch(Patch),
    Apply(ApplyRequest),
}

impl Change {
    /// Returns true if the change requires a specific `resourceVersion`.
    fn is_conditional(&self, call: &ResourceRequest<'_>) -> bool {
        match self {
            Self::Replace(object) => !is_unconditional(call, object),
            Self::Patch(patch) => patch.resource_version().is_some(),
            Self::Apply(apply) => !object::meta_str(&apply.config, "resourceVersion").is_empty(),
        }
    }

    /// Returns true if the change creates the object when it does not exist.
    fn creates_if_missing(&self, call: &ResourceRequest<'_>) -> bool {
        match self {
            Self::Apply(_) => !call.is_status(),
            Self::Replace(_) => call
                .kind
                .info()
                .native
                .is_some_and(|native| native.allows_create_on_update),
            Self::Patch(_) => false,
        }
    }

    /// Applies the change to `current`. Server-side apply also returns the new managed fields; for other writes they
    /// are derived from a diff later.
    fn apply_to(
        &self,
        call: &ResourceRequest<'_>,
        current: &Value,
        now: Timestamp,
    ) -> ApiResult<(Value, Option<ManagedFields>)> {
        match self {
            Self::Replace(object) => {
                let mut new = object.clone();
                if call.query.optional_flag(extension_fields::PARAMETER).unwrap_or(true) {
                    extension_fields::keep(call.kind.stored_as(), current, &mut new);
                }
                Ok((new, None))
            }
            Self::Apply(apply) => {
                let (mut new, managed) = apply::apply_to(call, apply, current, now)?;
                if !self.is_conditional(call) {
                    object::meta_mut(&mut new).remove("resourceVersion");
                }
                drop_nulls(&mut new);
                Ok((new, Some(managed)))
            }
            Self::Patch(patch) => {
                let mut patched = patch.apply(current)?;
                drop_nulls(&mut patched);
                check_type(call, &patched)?;
                conformance::check(call, &patched)?;
                if !self.is_conditional(call) {
                    // The patch does not require a revision, so drop the one that was copied from `current`.
                    object::meta_mut(&mut patched).remove("resourceVersion");
                }
                Ok((patched, None))
            }
        }
    }
}

/// Performs a read-modify-write. Retries on conflict, unless the change requires a specific `resourceVersion`.
async fn read_modify_write(
    server: &ApiServer,
    call: &ResourceRequest<'_>,
    change: Change,
    warnings: Vec<String>,
) -> ApiResult<Response> {
    let result = retry_on_conflict(|| attempt(server, call, &change, warnings.clone())).await;
    result.map_err(|error| write_error(call.kind, call.name(), error))
}

async fn attempt(
    server: &ApiServer,
    call: &ResourceRequest<'_>,
    change: &Change,
    mut warnings: Vec<String>,
) -> Result<Response, ObjectError> {
    let renderer = call.renderer()?;
    let now = server.backend.clock.wall();

    let (stored, current) = match read(&server.backend, call).await {
        Ok(found) => found,
        Err(status) if status.reason == Reason::NotFound && change.creates_if_missing(call) => {
            let (object, apply) = missing_object(server, call, change).await?;
            let created = create_named(server, call, object, apply).await?;
            warnings.extend(unsupported_fields::warnings(server, call, &Value::Null, &created).await);
            let response = response::json(StatusCode::CREATED, &renderer.object(created, now));
            return Ok(field_validation::add_warnings(response, &warnings));
        }
        Err(status) => return Err(status.into()),
    };
    check_repair(call, &current)?;

    // Apply the change to the redacted object, so that a patch can neither copy nor test hidden fields.
    let mut redacted = current.clone();
    call.kind.info().redact(&mut redacted);
    let typed = renderer.with_type_meta(redacted);

    let (mut new, managed) = change.apply_to(call, &typed, now)?;
    let duplicate_warning = object::deduplicate_owners(&mut new);
    if matches!(change, Change::Patch(_)) {
        warnings = field_validation::check_patched(call, &typed, &new, warnings)?;
    }

    check_preconditions(call, change, &stored, &current, &new)?;
    check_kind(call, &new)?;

    let base = apply::base_managed_fields(&typed, &new);
    let old = stored_form(call, &current)?;
    let mut merged = merge_and_validate(call, &old, new)?;
    if !call.is_status() {
        admit(server, call, &old, &mut merged).await?;
    }

    super::commands::apply(call, Some(&old), &mut merged, now)?;
    unsupported_fields::admit(call, &old, &mut merged, now)?;
    match managed {
        Some(managed) => apply::set_managed_fields(Some(&old), &mut merged, &managed),
        None => apply::track_update(call, base, Some(&old), &mut merged, now)?,
    }

    let written = match write(&server.backend, call, &stored, &old, merged).await {
        Err(error) if change.is_conditional(call) => return Err(write_error(call.kind, call.name(), error).into()),
        result => result?,
    };

    warnings.extend(unsupported_fields::warnings(server, call, &current, &written).await);
    let mut items = [written];
    server.hooks.decorate(call.kind, call.caller(), &mut items).await;
    let [written] = items;

    let response = response::json(StatusCode::OK, &renderer.object(written, server.backend.clock.wall()));
    warnings.extend(duplicate_warning);
    Ok(field_validation::add_warnings(response, &warnings))
}

/// Completes and admits an update of anything but the status.
async fn admit(server: &ApiServer, call: &ResourceRequest<'_>, old: &Value, new: &mut Value) -> ApiResult<()> {
    server.hooks.mutate(call.kind, call.principal, Some(old), new).await?;
    owner_references::admit(server, call.principal, call.kind.names(), Some(old), new).await?;
    server
        .hooks
        .admit_change(call.kind, call.principal, Some(old), new)
        .await
}

/// Allows only administrators to change an object that does not match its type. Such an object grants nothing, and
/// repairing it activates fields that admission may never have seen.
pub(super) fn check_repair(call: &ResourceRequest<'_>, current: &Value) -> ApiResult<()> {
    match hanse_api::stored::check(call.kind.stored_as(), current) {
        Err(error) if !call.principal.is_in(GROUP_ADMINS) => {
            let names = call.kind.names();
            let reason = format!("it cannot be decoded ({error}), and only an administrator can repair it");
            Err(errors::forbidden(names, call.name(), &reason))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Authorizes the creation of the object that an apply or update names, and returns it.
async fn missing_object<'a>(
    server: &ApiServer,
    call: &ResourceRequest<'_>,
    change: &'a Change,
) -> ApiResult<(Value, Option<&'a ApplyRequest>)> {
    let (mut object, apply) = match change {
        Change::Apply(apply) => (apply.config.clone(), Some(apply)),
        Change::Replace(object) => (object.clone(), None),
        Change::Patch(_) => return Err(not_found(call.kind, call.name())),
    };

    if apply.is_none() {
        if !object::meta_str(&object, "uid").is_empty() {
            return Err(conflict(call.kind, call.name()));
        }
        // The version belongs to a deleted object of the same name.
        object::meta_mut(&mut object).remove("resourceVersion");
    }

    server
        .access
        .authorize(call.principal, &["create"], &target(call.info))
        .await?;
    if !call.kind.info().verbs.contains(&"create") {
        return Err(not_found(call.kind, call.name()));
    }

    if call.kind.info().is_created_by_post_only {
        let message = format!(
            "{} {:?} does not exist and can be created only with POST, because only that response contains its secret",
            call.kind.info().singular(),
            call.name()
        );
        return Err(Box::new(Status::new(Reason::MethodNotAllowed, message)));
    }

    check_kind(call, &object)?;
    check_name(call, &object)?;
    Ok((object, apply))
}

/// Returns true if an update may replace the object regardless of its `resourceVersion`.
fn is_unconditional(call: &ResourceRequest<'_>, object: &Value) -> bool {
    let version = object::meta_str(object, "resourceVersion");
    matches!(version, "" | "0")
        && call
            .kind
            .info()
            .native
            .is_some_and(|native| native.allows_unconditional_update)
}

/// Returns `current` in its stored form: with `apiVersion` and `kind`, and without `resourceVersion`.
pub(super) fn stored_form(call: &ResourceRequest<'_>, current: &Value) -> ApiResult<Value> {
    let mut old = call.renderer()?.with_type_meta(current.clone());
    object::meta_mut(&mut old).remove("resourceVersion");
    Ok(old)
}

/// Rejects an object whose name differs from that in the URL.
fn check_name(call: &ResourceRequest<'_>, object: &Value) -> ApiResult<()> {
    let name = object::name(object);
    if name == call.name() {
        return Ok(());
    }
    let message = format!(
        "the name of the object ({name}) does not match the name on the URL ({})",
        call.name()
    );
    Err(Box::new(Status::new(Reason::BadRequest, message)))
}

/// Checks the name, namespace, UID and `resourceVersion` in `new`. As for Kubernetes custom resources, a `PUT` must
/// state its `resourceVersion`, so that it cannot overwrite concurrent changes.
fn check_preconditions(
    call: &ResourceRequest<'_>,
    change: &Change,
    stored: &StoredObject,
    current: &Value,
    new: &Value,
) -> ApiResult<()> {
    check_name(call, new)?;
    check_namespace(call, object::meta_str(new, "namespace"))?;

    let names = call.kind.names();
    let invalid = |kind: &str, field: &str, message: String| {
        let errors = vec![Cause::invalid(field, format!("Invalid value: {message}"))];
        Err(Box::new(Status::invalid(names.group, kind, call.name(), errors)))
    };

    let is_replace = matches!(change, Change::Replace(_));
    let uid = object::meta_str(new, "uid");
    if !uid.is_empty() && uid != object::meta_str(current, "uid") {
        if is_replace {
            return Err(conflict(call.kind, call.name()));
        }
        return invalid(names.kind, "metadata.uid", format!("{uid:?}: field is immutable"));
    }

    let version = &object::meta(new)["resourceVersion"];
    let text = match version {
        Value::Null => "",
        Value::String(text) => text.as_str(),
        _ => "not a string",
    };

    match parse_resource_version(text) {
        Some(revision) if revision == stored.revision => Ok(()),
        Some(0) | None if is_replace && matches!(text, "" | "0") && !is_unconditional(call, new) => {
            // Kubernetes names the resource here, and the kind in all other errors.
            invalid(
                names.plural,
                "metadata.resourceVersion",
                "0: must be specified for an update".into(),
            )
        }
        Some(0) => Ok(()),
        None if text.is_empty() => Ok(()),
        Some(_) => Err(conflict(call.kind, call.name())),
        None => invalid(
            names.kind,
            "metadata.resourceVersion",
            format!("{text:?}: must be a decimal number in a string"),
        ),
    }
}

/// Merges the change into the stored object and validates the result.
fn merge_and_validate(call: &ResourceRequest<'_>, old: &Value, new: Value) -> ApiResult<Value> {
    let merged = if call.is_status() {
        object::merge_status(old, &new)
    } else {
        // The kind must not see what the client sent for the fields that the server owns. The second merge counts the
        // generation with the defaults in place.
        let mut new = object::merge_update(old, new);
        call.kind.prepare(Some(old), &mut new, call.principal)?;
        object::merge_update(old, new)
    };

    let mut causes = object::validate_metadata(&merged);
    causes.extend(object::validate_finalizer_update(old, &merged));
    causes.extend(object::validate_owned_finalizers(call.kind.stored_as(), old, &merged));
    causes.extend(call.kind.validate(Some(old), &merged));
    errors::require_valid(call.kind.names(), call.name(), causes)?;
    Ok(merged)
}

/// Writes the object, or deletes it if it is terminating and has no finalizers.
pub(super) async fn write(
    backend: &Backend,
    call: &ResourceRequest<'_>,
    stored: &StoredObject,
    old: &Value,
    mut merged: Value,
) -> Result<Value, ObjectError> {
    let should_delete = object::is_terminating(&merged) && object::finalizers(&merged).is_empty();
    let mut revision = stored.revision;
    if should_delete || merged != *old {
        let key = ObjectKey::new(call.kind.stored_as(), &stored.namespace, &stored.name);
        let expected = stored.revision;
        let op = if should_delete {
            Op::Delete { key, expected }
        } else {
            let value = conformance::encode(backend, call, &merged, stored.value.len())?;
            Op::Update { key, value, expected }
        };

        let committed = backend.commit(vec![op], call.dry_run).await?;
        if !call.dry_run {
            revision = committed;
        }
    }

    object::meta_mut(&mut merged).insert("resourceVersion".into(), revision.to_string().into());
    Ok(merged)
}
