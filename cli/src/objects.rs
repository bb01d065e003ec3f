//! Helpers for management API objects in their JSON form: field access, lookups with helpful errors, and updates.

use crate::app::App;
use crate::client::ManagementClient;
use crate::confirm::{ConfirmArgs, with_losses};
use crate::error::{Error, ErrorClass, Result};
use crate::output::table::Table;
use crate::output::{Format, progress};
use crate::suggest;
use hanse_api::Timestamp;
use hanse_api::kinds::{KindName, PROJECTS, SPACE_INSTANCES, TEAMS, USERS, VIRTUAL_CLUSTER_INSTANCES};
use serde_json::{Value, json};

/// Maximum number of attempts of an update that conflicts with concurrent writers.
pub(crate) const MAX_UPDATE_ATTEMPTS: usize = 5;
/// Kinds that can be created with `hanse KIND create NAME`.
const CREATABLE_KINDS: [&KindName; 3] = [&PROJECTS, &TEAMS, &USERS];
/// Maximum number of names listed in a message.
const MAX_LISTED_NAMES: usize = 20;

/// Returns the string at the JSON `pointer`, or an empty string if there is none.
pub(crate) fn text<'a>(object: &'a Value, pointer: &str) -> &'a str {
    object.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

/// Returns the object's name.
pub(crate) fn name(object: &Value) -> &str {
    text(object, "/metadata/name")
}

/// Returns the comma-separated names of `objects`, truncated if there are many.
pub(crate) fn name_list(objects: &[Value]) -> String {
    let names: Vec<&str> = objects.iter().take(MAX_LISTED_NAMES).map(name).collect();
    let more = if objects.len() > MAX_LISTED_NAMES { ", ..." } else { "" };
    format!("{}{more}", names.join(", "))
}

/// Returns the comma-separated names of the items in a list.
pub(crate) fn item_names(list: &Value) -> String {
    let items = list.as_array().map(Vec::as_slice).unwrap_or_default();
    let names: Vec<&str> = items
        .iter()
        .filter_map(|v| v.as_str().or_else(|| v["name"].as_str()))
        .collect();
    names.join(",")
}

/// Returns the formatted age of an object.
pub(crate) fn age(object: &Value, now: Timestamp) -> String {
    let created = object
        .pointer("/metadata/creationTimestamp")
        .cloned()
        .unwrap_or_default();
    serde_json::from_value::<Timestamp>(created)
        .map(|created_at| progress::age(now.since(created_at)))
        .unwrap_or_default()
}

/// Sets `spec[field]` if `text` is present.
pub(crate) fn set_optional(spec: &mut Value, field: &str, text: Option<String>) {
    if let Some(text) = text {
        spec[field] = text.into();
    }
}

/// Returns the list at `spec.<field>`, creating it if it is absent.
pub(crate) fn list_mut<'a>(object: &'a mut Value, field: &str) -> Result<&'a mut Vec<Value>> {
    let list = &mut object["spec"][field];
    if list.is_null() {
        *list = json!([]);
    }
    list.as_array_mut()
        .ok_or_else(|| Error::failed(format!("the server's object has no list at spec.{field}")))
}

/// Checks that the object exists. If the caller may not read it, the check passes and is left to the server.
pub(crate) async fn require_exists(
    management: &ManagementClient,
    kind: &KindName,
    noun: &str,
    name: &str,
) -> Result<()> {
    match management.get::<Value>(kind, None, name).await {
        Ok(Some(_)) => return Ok(()),
        Ok(None) => {}
        Err(error) if error.kind() == ErrorClass::Denied => return Ok(()),
        Err(error) => return Err(error),
    }
    Err(not_found_error(management, kind, noun, name).await)
}

/// Builds a not-found error. Its hint suggests similar names that the caller can see, and how to create the object.
pub(crate) async fn not_found_error(management: &ManagementClient, kind: &KindName, noun: &str, name: &str) -> Error {
    let all: Vec<Value> = management.list(kind, None).await.unwrap_or_default();
    let names: Vec<&str> = all.iter().map(self::name).collect();
    let mut hints: Vec<String> = suggest::did_you_mean(name, &names).into_iter().collect();
    if !names.is_empty() && hints.is_empty() {
        let plural = format!("{noun}s").replace("policys", "policies");
        hints.push(format!("the {plural} are: {}", name_list(&all)));
    }
    if CREATABLE_KINDS.contains(&kind) && hanse_api::name::check_subdomain(name).is_ok() {
        hints.push(format!("create it with `hanse {noun} create {name}`"));
    }
    let error = Error::not_found(format!("there is no {noun} {name:?}"));
    if hints.is_empty() {
        error
    } else {
        error.with_hint(hints.join("; ").replace("?; ", "? "))
    }
}

/// Creates a cluster-scoped object.
pub(crate) async fn create(management: &ManagementClient, kind: &KindName, name: &str, spec: Value) -> Result<()> {
    create_object(management, kind, &new_object(kind, name, spec)).await
}

/// Builds a cluster-scoped object.
pub(crate) fn new_object(kind: &KindName, name: &str, spec: Value) -> Value {
    json!({ "apiVersion": kind.api_version(), "kind": kind.kind, "metadata": { "name": name }, "spec": spec })
}

/// Creates a cluster-scoped object that [`new_object`] has built.
pub(crate) async fn create_object(management: &ManagementClient, kind: &KindName, object: &Value) -> Result<()> {
    let name = self::name(object);
    let Err(error) = management.create::<Value>(kind, None, object).await else {
        return Ok(());
    };
    if error.kind() == ErrorClass::Conflict
        && let Ok(Some(existing)) = management.get::<Value>(kind, None, name).await
        && !text(&existing, "/metadata/deletionTimestamp").is_empty()
    {
        let message = format!("{} {name} is being deleted", kind.kind.to_lowercase());
        return Err(Error::new(ErrorClass::Conflict, message).with_hint("wait for that to finish, or use another name"));
    }
    Err(error)
}

/// Reads an object, applies `edit` and writes it back, retrying on conflict.
pub(crate) async fn update_with_retry(
    management: &ManagementClient,
    kind: &KindName,
    noun: &str,
    name: &str,
    edit: impl Fn(&mut Value) -> Result<()>,
) -> Result<()> {
    if hanse_api::name::check_subdomain(name).is_err() {
        return Err(not_found_error(management, kind, noun, name).await);
    }
    let mut attempts = 0;
    loop {
        attempts += 1;
        let Some(mut object) = management.get::<Value>(kind, None, name).await? else {
            return Err(not_found_error(management, kind, noun, name).await);
        };
        edit(&mut object)?;
        match management.replace(kind, None, name, &object).await {
            Err(error) if error.kind() == ErrorClass::Conflict && attempts < MAX_UPDATE_ATTEMPTS => {}
            result => return result,
        }
    }
}

/// Deletes a cluster-scoped object and reports the deletion.
pub(crate) async fn delete(
    app: &App,
    management: &ManagementClient,
    kind: &KindName,
    noun: &str,
    name: &str,
) -> Result<()> {
    let deleted = hanse_api::name::check_subdomain(name).is_ok() && management.delete(kind, None, name).await?;
    if deleted {
        app.output.line(&format!("{name} deleted"))
    } else {
        Err(not_found_error(management, kind, noun, name).await)
    }
}

/// Deletes a user or a team, after showing what it owns and asking.
pub(crate) async fn delete_owner(
    app: &App,
    management: &ManagementClient,
    (kind, noun): (&KindName, &str),
    name: &str,
    confirm: ConfirmArgs,
) -> Result<()> {
    if !confirm.yes && hanse_api::name::check_subdomain(name).is_ok() {
        require_exists(management, kind, noun, name).await?;
        let mut losses = Vec::new();
        for (instances, plural) in [
            (&VIRTUAL_CLUSTER_INSTANCES, "tenant clusters"),
            (&SPACE_INSTANCES, "spaces"),
        ] {
            let mut owned: Vec<Value> = management.list(instances, None).await?;
            owned.retain(|instance| instance["spec"]["owner"][noun] == name);
            losses
                .extend((!owned.is_empty()).then(|| format!("{plural} that lose their owner: {}", name_list(&owned))));
        }
        let heading = format!("this deletes {noun} {name} with all access keys and memberships, and cannot be undone");
        confirm.ask(app, &with_losses(&heading, &losses), noun, name)?;
    }
    delete(app, management, kind, noun, name).await
}

/// Prints objects as a document or as a table.
pub(crate) fn print_objects(
    app: &App,
    objects: &[Value],
    format: Format,
    headers: &[&'static str],
    row: impl Fn(&Value) -> Vec<String>,
) -> Result<()> {
    if app.output.print_document(format, &objects)? {
        return Ok(());
    }
    let mut table = Table::new(headers);
    objects.iter().for_each(|object| table.row(row(object)));
    app.output.print(&table.render(app.output.out))
}

/// Creates the cluster-scoped `object` unless it exists.
pub(crate) async fn ensure(management: &ManagementClient, kind: &KindName, name: &str, object: &Value) -> Result<()> {
    if management.get::<Value>(kind, None, name).await?.is_some() {
        return Ok(());
    }
    let created = management.create::<Value>(kind, None, object).await;
    match created {
        // The object may have been created concurrently, for example by an earlier attempt of this request. A
        // conflict can have other causes, so check.
        Err(error) if error.kind() == ErrorClass::Conflict => {
            let found: Option<Value> = management.get(kind, None, name).await?;
            found.map(|_| ()).ok_or(error)
        }
        Err(error) => Err(error),
        Ok(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_name_lists_are_truncated() {
        let many: Vec<Value> = (0..30)
            .map(|n| json!({"metadata": {"name": format!("n{n}")}}))
            .collect();
        assert!(name_list(&many).ends_with("n19, ..."));
        assert_eq!(name_list(&many[..2]), "n0, n1");
    }
}
