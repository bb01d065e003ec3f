//! `hanse key`: manages access keys.

use super::people::{not_found_error as missing_one, update_with_retry};
use super::{print_document, tenant};
use crate::access_args::{KeyCommand, KeyCreateArgs};
use crate::app::App;
use crate::client::management::path;
use crate::error::{Error, ErrorClass, Result};
use crate::output::table::Table;
use crate::output::{Format, progress::age};
use hanse_api::Timestamp;
use hanse_api::kinds::{KindName, OWNED_ACCESS_KEYS as OWNED, STORAGE_ACCESS_KEYS, TEAMS, USERS};
use serde_json::{Map, Value, json};
use std::time::Duration;

/// Runs a `key` subcommand.
pub(crate) async fn key(app: &App, command: &KeyCommand) -> Result<()> {
    match command {
        KeyCommand::Create(args) => create(app, args).await,
        KeyCommand::List { all, output } => list(app, *all, output.output).await,
        KeyCommand::Rotate {
            name,
            grace_period,
            output,
        } => rotate(app, name, *grace_period, output.output).await,
        KeyCommand::Disable { name } => set_disabled(app, name, true).await,
        KeyCommand::Enable { name } => set_disabled(app, name, false).await,
        KeyCommand::Revoke { name } => revoke(app, name).await,
    }
}

fn body(args: &KeyCreateArgs) -> Value {
    let mut spec = Map::new();
    let texts = [
        ("displayName", &args.display_name),
        ("user", &args.user),
        ("team", &args.team),
    ];
    for (field, text) in texts {
        if let Some(text) = text {
            spec.insert(field.to_owned(), text.as_str().into());
        }
    }
    if let Some(lifetime) = args.ttl {
        spec.insert("ttl".to_owned(), lifetime.as_secs().into());
    }
    if let Some(idle) = args.idle_timeout {
        spec.insert("ttlAfterLastActivity".to_owned(), idle.as_secs().into());
    }
    let projects: Vec<Value> = args.projects.iter().map(|p| json!({ "project": p })).collect();
    let tenants = args.tenants.iter();
    let tenants: Vec<Value> = tenants
        .map(|(p, v)| json!({ "project": p, "virtualCluster": v }))
        .collect();
    if !projects.is_empty() || !tenants.is_empty() {
        spec.insert(
            "scope".to_owned(),
            json!({ "projects": projects, "virtualClusters": tenants }),
        );
    }
    let mut metadata = Map::new();
    if let Some(name) = &args.name {
        metadata.insert("name".to_owned(), name.as_str().into());
    }
    json!({ "metadata": metadata, "spec": spec })
}

/// Creates a key. Only the key goes to standard output, so that it can be redirected to a file.
async fn create(app: &App, args: &KeyCreateArgs) -> Result<()> {
    let management = app.management()?;
    // Creating a key for another user goes through the administrative API.
    let kind = if args.user.is_some() {
        &STORAGE_ACCESS_KEYS
    } else {
        &OWNED
    };
    let created: Value = match management.create(kind, None, &body(args)).await {
        Err(error) if error.kind() == ErrorClass::NotFound => {
            return Err(match (&args.user, &args.team) {
                (Some(user), _) => missing_one(&management, &USERS, "user", user).await,
                (None, Some(team)) => missing_one(&management, &TEAMS, "team", team).await,
                (None, None) => error,
            });
        }
        created => created?,
    };
    if print_document(&app.output, args.output.output, &created)? {
        return Ok(());
    }
    let key = tenant::text(&created, "/spec/key");
    app.output.note(&format!(
        "created access key {}. It is shown only once; revoke it with `hanse key revoke {}`",
        tenant::name(&created),
        tenant::name(&created)
    ));
    app.output.line(key)
}

async fn list(app: &App, all: bool, format: Format) -> Result<()> {
    let management = app.management()?;
    let kind = if all { &STORAGE_ACCESS_KEYS } else { &OWNED };
    let keys: Vec<Value> = management.list(kind, None).await?;
    if print_document(&app.output, format, &keys)? {
        return Ok(());
    }
    app.output.print(&table(&keys, app.clock.wall()).render(app.output.out))
}

fn table(keys: &[Value], now: Timestamp) -> Table {
    let mut table = Table::new(&[
        "NAME",
        "OWNER",
        "STATE",
        "SCOPE",
        "EXPIRES",
        "LAST USED",
        "AGE",
        "DISPLAY NAME",
    ]);
    for key in keys {
        let owner = match tenant::text(key, "/spec/team") {
            "" => tenant::text(key, "/spec/user").to_owned(),
            team => format!("team {team}"),
        };
        let expires: Option<Timestamp> = serde_json::from_value(key["spec"]["expires"].clone()).ok();
        let used: Option<Timestamp> = serde_json::from_value(key["status"]["lastActivity"].clone()).ok();
        let state = match expires {
            _ if key["spec"]["disabled"] == true => "Disabled",
            Some(expiry) if expiry <= now => "Expired",
            Some(_) | None => "Active",
        };
        let remaining = expires
            .filter(|expiry| *expiry > now)
            .map(|expiry| format!("in {}", age(expiry.since(now))));
        table.row(vec![
            tenant::name(key).to_owned(),
            owner,
            state.to_owned(),
            scope(&key["spec"]["scope"]),
            remaining.unwrap_or_default(),
            used.map(|at| format!("{} ago", age(now.since(at)))).unwrap_or_default(),
            super::list::object_age(key, now),
            tenant::text(key, "/spec/displayName").to_owned(),
        ]);
    }
    table
}

fn scope(scope: &Value) -> String {
    let all = |list: &str| scope[list].as_array().map(Vec::as_slice).unwrap_or_default().to_vec();
    let mut parts: Vec<String> = Vec::new();
    parts.extend(
        all("projects")
            .iter()
            .map(|p| format!("{}/*", tenant::text(p, "/project"))),
    );
    let tenant_of = |v: &Value| format!("{}/{}", tenant::text(v, "/project"), tenant::text(v, "/virtualCluster"));
    parts.extend(all("virtualClusters").iter().map(tenant_of));
    parts.extend(
        all("clusters")
            .iter()
            .map(|c| format!("cluster {}", tenant::text(c, "/cluster"))),
    );
    parts.extend(
        all("roles")
            .iter()
            .map(|r| format!("role {}", tenant::text(r, "/role"))),
    );
    parts.join(",")
}

/// Runs `action` on the caller's own key of that name or, if there is none, through the administrative API. Fails if
/// neither finds the key.
async fn with_key_kind<T>(name: &str, mut action: impl AsyncFnMut(&KindName) -> Result<T>) -> Result<T> {
    if hanse_api::name::check_subdomain(name).is_err() {
        return Err(key_not_found(name));
    }
    match action(&OWNED).await {
        Err(error) if error.kind() == ErrorClass::NotFound => {}
        result => return result,
    }
    match action(&STORAGE_ACCESS_KEYS).await {
        Err(error) if matches!(error.kind(), ErrorClass::NotFound | ErrorClass::Denied) => Err(key_not_found(name)),
        result => result,
    }
}

/// Rotates a key. As with `create`, only the new key goes to standard output.
async fn rotate(app: &App, name: &str, grace_period: Duration, format: Format) -> Result<()> {
    let management = app.management()?;
    let body = json!({ "spec": { "gracePeriodSeconds": grace_period.as_secs() } });
    let created: Value = with_key_kind(name, async |kind: &KindName| {
        let url_path = format!("{}/rotate", path(kind, None, Some(name)));
        let reply = management.post(url_path, &body).await?;
        management.parse(&reply)
    })
    .await?;
    if print_document(&app.output, format, &created)? {
        return Ok(());
    }
    let until = match grace_period.as_secs() {
        0 => "the old secret is no longer valid".to_owned(),
        _ => format!("the old secret stays valid for {}", age(grace_period)),
    };
    app.output.note(&format!(
        "rotated access key {name}. The new secret is shown only once, and {until}"
    ));
    app.output.line(tenant::text(&created, "/spec/key"))
}

async fn set_disabled(app: &App, name: &str, disable: bool) -> Result<()> {
    let management = app.management()?;
    with_key_kind(name, async |kind: &KindName| {
        update_with_retry(&management, kind, "access key", name, |key| {
            key["spec"]["disabled"] = disable.into();
            Ok(())
        })
        .await
    })
    .await?;
    app.output
        .line(&format!("{name} {}", if disable { "disabled" } else { "enabled" }))
}

async fn revoke(app: &App, name: &str) -> Result<()> {
    let management = app.management()?;
    if hanse_api::name::check_subdomain(name).is_err() {
        return Err(key_not_found(name));
    }
    if management.delete(&OWNED, None, name).await? {
        return app.output.line(&format!("{name} revoked"));
    }
    // The key may belong to another user, so try the administrative API.
    match management.delete(&STORAGE_ACCESS_KEYS, None, name).await {
        Ok(true) => app.output.line(&format!("{name} revoked")),
        Ok(false) => Err(key_not_found(name)),
        Err(error) if error.kind() == ErrorClass::Denied => Err(key_not_found(name)),
        Err(error) => Err(error),
    }
}

fn key_not_found(name: &str) -> Error {
    Error::not_found(format!("you have no access key {name:?}")).hint("run `hanse key list` to see your access keys")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::style::Painter;

    #[test]
    fn table_shows_owner_scope_and_expiry() {
        let now = Timestamp::from_millis(1_700_000_060_000);
        let keys = [
            json!({ "metadata": { "name": "a", "creationTimestamp": "2023-11-14T22:13:20Z" }, "spec": { "user": "ann",
                    "expires": "2023-11-14T22:16:20Z", "scope": { "projects": [{ "project": "x" }] } } }),
            json!({ "metadata": { "name": "b" }, "spec": { "team": "ops", "expires": "2020-01-01T00:00:00Z" } }),
            json!({ "metadata": { "name": "c" }, "spec": { "user": "ann", "disabled": true },
                    "status": { "lastActivity": "2023-11-14T22:12:20Z" } }),
        ];
        let text = table(&keys, now).render(Painter::new(false));
        let expected = "NAME   OWNER      STATE      SCOPE   EXPIRES   LAST USED   AGE   DISPLAY NAME\n\
                        a      ann        Active     x/*     in 2m     -           60s   -\n\
                        b      team ops   Expired    -       -         -           -     -\n\
                        c      ann        Disabled   -       -         2m ago      -     -\n";
        assert_eq!(text, expected);
    }
}
