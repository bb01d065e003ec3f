//! Shell completion. The script of `hanse completion` calls this program, which asks the server for names.

use super::{block_on, help};
use crate::app::App;
use crate::client::AnyObject;
use crate::{current_project, flags, objects};
use clap::{Arg, Command};
use clap_complete::env::{CompleteEnv, Shells};
use clap_complete::{ArgValueCandidates, CompletionCandidate};
use hanse_api::kinds::{self, KindName};
use hanse_api::name::check_subdomain;
use hanse_base::clock::timeout;
use hanse_local::error::{Error, Result};
use std::time::Duration;

/// The shells that have a script.
pub(super) const SHELLS: [&str; 5] = ["bash", "elvish", "fish", "powershell", "zsh"];
/// Environment variable with which the script asks for completions.
const ENV_VAR: &str = "HANSE_COMPLETE";
/// Default time after which a shell gets no names, so that an unreachable server does not block it.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Runs `hanse completion`.
pub(super) fn print_script(app: &App, shell: &str) -> Result<()> {
    let shells = Shells::builtins();
    let mut script = Vec::new();
    let shell = shells.completer(shell).ok_or_else(|| Error::usage("unknown shell"))?;
    let written = shell.write_registration(ENV_VAR, "hanse", "hanse", "hanse", &mut script);
    written.map_err(|error| Error::failed(format!("cannot write the script: {error}")))?;
    app.output.write_bytes(&script)
}

/// Prints the completions and exits, if a shell has asked for them.
pub(super) fn exit_if_completing() {
    let tree = || help::tree().mut_subcommands(|command| with_names(command, ""));
    CompleteEnv::with_factory(tree).var(ENV_VAR).complete();
}

/// Returns the kind that a noun or the ID of an argument stands for.
fn kind_of(word: &str) -> Option<KindName> {
    Some(match word.replace('_', "-").as_str() {
        "tenant" => kinds::VIRTUAL_CLUSTER_INSTANCES,
        "project" => kinds::PROJECTS,
        "template" | "default-template" => kinds::VIRTUAL_CLUSTER_TEMPLATES,
        "space" => kinds::SPACE_INSTANCES,
        "app" => kinds::APP_INSTANCES,
        "snapshot" | "snapshots" => kinds::SNAPSHOTS,
        "node" => kinds::NODE_CLAIMS,
        "webhook" => kinds::WEBHOOKS,
        "user" => kinds::USERS,
        "team" => kinds::TEAMS,
        "key" => kinds::OWNED_ACCESS_KEYS,
        "cluster" => kinds::CLUSTERS,
        "region" => kinds::REGIONS,
        "server" | "voters" | "learner" => kinds::SERVERS,
        "store-group" => kinds::STORE_GROUPS,
        "provider" => kinds::NODE_PROVIDERS,
        "reservation" => kinds::GPU_RESERVATIONS,
        "placement-policy" => kinds::PLACEMENT_POLICIES,
        _ => return None,
    })
}

/// Adds the names of objects to the arguments of a command that belongs to `noun`, and to those of its subcommands.
fn with_names(command: Command, noun: &str) -> Command {
    let verb = command.get_name().to_owned();
    let add = |arg: Arg| {
        let has_value_name = |name: &str| arg.get_value_names().is_some_and(|all| all.iter().any(|v| v == name));
        let is_qualified = has_value_name(flags::TENANT) || has_value_name(flags::NAME);
        let kind = match (noun, verb.as_str(), arg.get_id().as_str()) {
            (_, "create", "name" | "app" | "snapshot") | ("space", _, "template") | ("auth", _, "provider") => None,
            (_, "login", _) | ("project", "undelete", _) => None,
            (_, "undelete", "name") => Some(kinds::DELETED_VIRTUAL_CLUSTERS),
            (_, "move", "to") => Some(kinds::CLUSTERS),
            _ if has_value_name(flags::TENANT) => kind_of("tenant"),
            ("rollout", _, "name") => kind_of("template"),
            (_, _, "name" | "name_or_id") if arg.is_positional() => kind_of(noun),
            (_, _, id) => kind_of(id),
        };
        match kind {
            Some(kind) => arg.add(ArgValueCandidates::new(move || candidates(&kind, is_qualified))),
            None => arg,
        }
    };
    command.mut_args(add).mut_subcommands(|inner| with_names(inner, &verb))
}

/// Returns the value of a flag in the line that is being completed.
fn flag_value(names: &[&str]) -> Option<String> {
    let words = Vec::from_iter(std::env::args_os().map(|word| word.to_string_lossy().into_owned()));
    let parts = words
        .iter()
        .flat_map(|word| word.split('='))
        .filter(|part| !part.is_empty());
    parts.skip_while(|part| !names.contains(part)).nth(1).map(str::to_owned)
}

fn candidates(kind: &KindName, is_qualified: bool) -> Vec<CompletionCandidate> {
    let app = App::new(
        None,
        flag_value(&["--server"]).or_else(|| std::env::var("HANSE_SERVER").ok()),
    );

    let limit = app.lookup_timeout(TIMEOUT);
    let found = block_on(async {
        let found = timeout(&*app.clock, limit, Box::pin(names(&app, kind, is_qualified))).await;
        found.unwrap_or_else(|_| Ok(Vec::new()))
    });

    let mut found = found.unwrap_or_default();
    // The shell inserts a candidate without quoting it.
    found.retain(|name| name.split('/').all(|part| check_subdomain(part).is_ok()));
    found.into_iter().map(CompletionCandidate::new).collect()
}

/// Returns the names in the current project. If `is_qualified`, adds the tenant clusters and spaces of other projects.
async fn names(app: &App, kind: &KindName, is_qualified: bool) -> Result<Vec<String>> {
    let management = app.management()?;
    let is_template = *kind == kinds::VIRTUAL_CLUSTER_TEMPLATES;
    let is_host = [kinds::CLUSTERS, kinds::REGIONS].contains(kind);
    let named = flag_value(&["-p", "--project"]);
    let project = match &named {
        None if kind.namespaced || is_template || is_host => current_project::current(app).await.ok(),
        named => named.clone(),
    };

    if is_host {
        return super::tenants::hosts::names(&management, project.as_deref(), kind).await;
    }
    if is_template && let Some(project) = &project {
        let allowed = super::tenants::template::allowed_in(&management, project).await?;
        return Ok(Vec::from_iter(
            allowed.virtual_cluster_templates.iter().map(|t| t.name().to_owned()),
        ));
    }

    let is_instance = [kinds::VIRTUAL_CLUSTER_INSTANCES, kinds::SPACE_INSTANCES].contains(kind);
    let includes_other_projects = is_qualified && is_instance && named.is_none();
    let api = match &project {
        Some(project) if !includes_other_projects => management.api_of(kind).project(project),
        _ => management.api_of::<AnyObject>(kind),
    };
    let all = api.list().await?;

    Ok(Vec::from_iter(all.iter().map(|object| {
        match objects::project(&object.metadata) {
            own if own.is_empty() || Some(own) == project.as_deref() => object.name().to_owned(),
            other => format!("{other}/{}", object.name()),
        }
    })))
}
