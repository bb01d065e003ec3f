//! The project that a command acts on.
//!
//! It is the first of: the project in `PROJECT/NAME`, `--project`, `HANSE_PROJECT`, the choice of `hanse project use`,
//! the user's only project, and `default`.

use crate::app::App;
use crate::flags::{IN_PROJECT, NAME, TENANT, split_name};
use crate::logins::Logins;
use crate::suggest::name_list;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use hanse_api::access::Project;
use hanse_api::name::check_label;
use hanse_local::error::{Error, ErrorClass, Result};

/// ID of the `--project` flag.
pub(crate) const FLAG: &str = "project";
/// Environment variable that chooses the project.
pub(crate) const ENV_VAR: &str = "HANSE_PROJECT";
const DEFAULT: &str = "default";

/// What a command line says about its project.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Need {
    /// It needs no project.
    Nothing,
    /// It names this project.
    Named(String),
    /// It covers all projects, unless the user has chosen one.
    Chosen,
    /// It needs the current project.
    Current,
}

/// Returns the project of each name that was given as `PROJECT/NAME`, and `None` for each name without one.
fn project_prefixes<'a>(given: &[&Arg], matches: &'a ArgMatches) -> Vec<Option<&'a str>> {
    let mut prefixes = Vec::new();
    for arg in given {
        let value_names = arg.get_value_names().unwrap_or_default();
        if !value_names.iter().any(|name| name == TENANT || name == NAME) {
            continue;
        }

        for value in matches.get_raw(arg.get_id().as_str()).into_iter().flatten() {
            let (project, _name) = split_name(value.to_str().unwrap_or_default());
            prefixes.push(project);
        }
    }
    prefixes
}

/// Returns what the parsed command line says about its project. Fails if it names two projects for one object.
pub(crate) fn need(mut command: &Command, mut matches: &ArgMatches) -> Result<Need> {
    while let Some((name, inner)) = matches.subcommand()
        && let Some(subcommand) = command.find_subcommand(name)
    {
        command = subcommand;
        matches = inner;
    }
    let Some(flag) = command.get_arguments().find(|arg| arg.get_id() == FLAG) else {
        return Ok(Need::Nothing);
    };

    let is_given = |arg: &&Arg| matches.value_source(arg.get_id().as_str()) == Some(ValueSource::CommandLine);
    let given = Vec::from_iter(command.get_arguments().filter(is_given));
    let prefixes = project_prefixes(&given, matches);

    if given.contains(&flag)
        && let Some(project) = matches.get_one::<String>(FLAG)
    {
        return match prefixes.iter().flatten().find(|prefix| *prefix != project) {
            Some(other) => Err(Error::usage(format!(
                "the name is in project {other}, but --project is {project}"
            ))),
            None => Ok(Need::Named(project.clone())),
        };
    }

    if !prefixes.contains(&None)
        && let Some(Some(project)) = prefixes.first()
    {
        return Ok(Need::Named((*project).to_owned()));
    }

    let is_excluded = given
        .iter()
        .any(|arg| command.get_arg_conflicts_with(arg).contains(&flag));
    let is_unused = command.get_groups().any(|group| group.get_id() == IN_PROJECT) && !matches.contains_id(IN_PROJECT);
    Ok(if is_excluded || is_unused {
        Need::Nothing
    } else if !flag.get_default_values().is_empty() {
        Need::Current
    } else if command.get_arguments().any(|arg| arg.get_id() == "all_projects") {
        Need::Chosen
    } else {
        Need::Nothing
    })
}

/// Makes `project` the default of every `--project` flag.
pub(crate) fn with_default(command: Command, project: &str) -> Command {
    let set = |arg: Arg| {
        if arg.get_id() == FLAG {
            arg.default_value(project.to_owned())
        } else {
            arg
        }
    };
    command
        .mut_args(set)
        .mut_subcommands(|inner| with_default(inner, project))
}

/// Returns the project that `HANSE_PROJECT` or `hanse project use` has chosen.
pub(crate) fn chosen(app: &App) -> Result<Option<String>> {
    if let Some(project) = std::env::var(ENV_VAR).ok().filter(|project| !project.is_empty()) {
        let invalid = |reason| Error::usage(format!("{ENV_VAR} is not a valid project name: {reason}"));
        return check_label(&project).map(|()| Some(project)).map_err(invalid);
    }
    Ok(Logins::load()?.project(&app.login()?.server).map(str::to_owned))
}

/// Returns the current project. Fails if the user has several projects without `default`, and has chosen none.
pub(crate) async fn current(app: &App) -> Result<String> {
    if let Some(project) = chosen(app)? {
        return Ok(project);
    }
    let mut projects = match app.management()?.api::<Project>().untyped().list().await {
        Err(error) if error.kind().retryable() => return Err(error),
        // A restricted key may not list projects. If the key is invalid, the command reports that.
        listed => listed.unwrap_or_default(),
    };
    projects.retain(|project| project.metadata.deletion_timestamp.is_none());
    match projects.as_slice() {
        [only] => Ok(only.name().to_owned()),
        all if all.is_empty() || all.iter().any(|project| project.name() == DEFAULT) => Ok(DEFAULT.to_owned()),
        all => Err(Error::usage(format!("you have several projects: {}", name_list(all)))
            .with_hint("choose one with `hanse project use NAME`, pass --project NAME, or write PROJECT/NAME")),
    }
}

/// Replaces the hint of a denied request if `project` is not one of the user's projects.
pub(crate) async fn explain(app: &App, project: &str, error: Error) -> Error {
    let (ErrorClass::Denied, Ok(management)) = (error.kind(), app.management()) else {
        return error;
    };
    let projects = management.api::<Project>().untyped().list().await.unwrap_or_default();
    if projects.is_empty() || projects.iter().any(|own| own.name() == project) {
        return error;
    }
    error.with_hint(format!(
        "{project} is not one of your projects, which are: {}; choose one with `hanse project use NAME`",
        name_list(&projects)
    ))
}
