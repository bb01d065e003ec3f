//! Helpers for management API objects of any kind: their cells in tables, and creating and deleting them.

use crate::app::App;
use crate::client::{AnyObject, Api, Served};
use crate::confirm::{ConfirmArgs, with_losses};
use crate::output::style::Painter;
use crate::output::table::{Table, sanitize};
use crate::output::{Format, document, progress};
use crate::suggest::name_list;
use hanse_api::access::{Owner, RoleName};
use hanse_api::kinds::TEAMS;
use hanse_api::meta::Object;
use hanse_api::name::project_of_namespace;
use hanse_api::requests::TokenSpec;
use hanse_api::tenants::{InstanceKind, VirtualClusterInstance};
use hanse_api::{Condition, ObjectMeta, Resource, Timestamp};
use hanse_local::error::{Error, ErrorClass, Result};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::time::Duration;

/// Returns the formatted age of an object.
pub(crate) fn age(metadata: &ObjectMeta, now: Timestamp) -> String {
    cell(metadata.creation_timestamp.map(|time| progress::age(now.since(time))))
}

/// Formats a value, or returns an empty string.
pub(crate) fn cell(value: Option<impl ToString>) -> String {
    value.map(|value| value.to_string()).unwrap_or_default()
}

/// Returns the name that a variant of an enum has in the API, or an empty string for `None`.
pub(crate) fn variant(value: impl Serialize) -> String {
    cell(json!(value).as_str())
}

/// Returns the project of a namespaced object.
pub(crate) fn project(metadata: &ObjectMeta) -> &str {
    let namespace = metadata.namespace.as_deref().unwrap_or_default();
    project_of_namespace(namespace).unwrap_or(namespace)
}

/// Sets an annotation, or removes it if `value` is empty.
pub(crate) fn annotate(metadata: &mut ObjectMeta, key: &str, value: &str) {
    match value {
        "" => metadata.annotations.remove(key),
        _ => metadata.annotations.insert(key.to_owned(), value.to_owned()),
    };
}

/// Returns the comma-separated names of roles.
pub(crate) fn role_names(roles: &[RoleName]) -> String {
    Vec::from_iter(roles.iter().map(|role| role.name.as_str())).join(",")
}

/// Renders conditions as a table after an empty line, or nothing if there are none.
pub(crate) fn conditions(conditions: &[Condition], now: Timestamp, paint: Painter) -> String {
    let table = Table::of(
        &["CONDITION", "STATUS", "SINCE", "REASON", "MESSAGE"],
        conditions,
        |c| {
            let status = c.status.to_string();
            let since = progress::age(now.since(c.last_transition_time));
            vec![c.kind.clone(), status, since, c.reason.clone(), c.message.clone()]
        },
    );
    cell(conditions.first().map(|_| format!("\n{}", table.render(paint))))
}

/// Creates a cluster-scoped object. The error says if its name is taken by one that is being deleted.
pub(crate) async fn create<S, T>(api: Api<Object<S, T>>, object: &Object<S, T>) -> Result<()>
where
    Object<S, T>: Clone + Serialize + DeserializeOwned,
{
    let Err(error) = api.create(object).await else {
        return Ok(());
    };
    if error.kind() == ErrorClass::Conflict
        && let Ok(Some(existing)) = api.get(object.name()).await
        && existing.metadata.deletion_timestamp.is_some()
    {
        let message = format!("{} {} is being deleted", object.kind.to_lowercase(), object.name());
        return Err(Error::new(ErrorClass::Conflict, message).with_hint("wait for that to finish, or use another name"));
    }
    Err(error)
}

/// Shows an object of any kind: its name and age, the fields of its spec and status, and its conditions.
pub(crate) fn describe(app: &App, object: &Served<AnyObject>, format: Format) -> Result<()> {
    let now = app.clock.wall();

    let mut status = object.document()["status"].clone();
    let listed = status.as_object_mut().and_then(|fields| fields.remove("conditions"));
    let listed: Vec<Condition> = listed
        .and_then(|all| hanse_api::json::decode(&all).ok())
        .unwrap_or_default();

    let mut text = format!("Name: {}\nAge:  {}\n", object.name(), age(&object.metadata, now));
    for (title, part) in [("Spec", &object.document()["spec"]), ("Status", &status)] {
        if part.as_object().is_some_and(|fields| !fields.is_empty()) {
            text.push_str(&format!("\n{title}:\n"));
            for line in document::yaml(part)?.lines() {
                text.push_str(&format!("  {}\n", sanitize(line.to_owned())));
            }
        }
    }

    text.push_str(&conditions(&listed, now, app.output.out));
    app.output.show(format, object, &text)
}

/// Runs `get` for a cluster-scoped kind.
pub(crate) async fn get<K: Resource>(app: &App, name: &str, format: Format) -> Result<()> {
    let object = app.management()?.api::<K>().untyped().require(name).await?;
    describe(app, &object, format)
}

/// Deletes a cluster-scoped object, after showing the `consequence` and asking.
pub(crate) async fn delete<K: Resource>(app: &App, name: &str, consequence: &str, confirm: ConfirmArgs) -> Result<()> {
    let api = app.management()?.api::<K>();
    if !confirm.yes && hanse_api::name::check_subdomain(name).is_ok() {
        api.require_exists(name).await?;
        let noun = api.noun();
        confirm.ask(app, &format!("this deletes {noun} {name}; {consequence}"), &noun, name)?;
    }
    delete_now(app, api, name).await
}

async fn delete_now<K: Resource>(app: &App, api: Api<K>, name: &str) -> Result<()> {
    match api.delete(name).await? {
        Some(_) => app.output.line(&format!("{name} deleted")),
        None => Err(api.not_found(name).await),
    }
}

/// Deletes a user or a team, after showing what it owns and asking.
pub(crate) async fn delete_owner<K: Resource>(app: &App, api: Api<K>, name: &str, confirm: ConfirmArgs) -> Result<()> {
    if !confirm.yes && hanse_api::name::check_subdomain(name).is_ok() {
        api.require_exists(name).await?;
        let noun = &api.noun();
        let mut losses = Vec::new();
        let is_it = |owner: &Owner| name == if K::KIND == TEAMS { &owner.team } else { &owner.user };
        for kind in [InstanceKind::Tenant, InstanceKind::Space] {
            let instances: Api<VirtualClusterInstance> = api.client.api_of(kind.instances());
            let mut owned = instances.list().await?;
            owned.retain(|instance| instance.spec.owner.as_ref().is_some_and(is_it));
            if !owned.is_empty() {
                losses.push(format!("{kind}s that lose their owner: {}", name_list(&owned)));
            }
        }
        let heading = format!("this deletes {noun} {name} with all access keys and memberships, and cannot be undone");
        confirm.ask(app, &with_losses(&heading, &losses), noun, name)?;
    }
    delete_now(app, api, name).await
}

/// Returns the request for an enrolment token or a join token.
pub(crate) fn token_request(ttl: Option<Duration>) -> Value {
    let ttl_seconds = ttl.unwrap_or_default().as_secs().cast_signed();
    json!({ "spec": TokenSpec { ttl_seconds } })
}
