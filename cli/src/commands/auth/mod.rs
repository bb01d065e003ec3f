//! `hanse auth`: checks which actions a user may perform, and explains which rule decides.

use super::resources::{self, Resource};
use super::{people, print_document, sso, tenant};
use crate::access_args::{AccessCheckArgs, AuthCommand, CanIArgs};
use crate::app::App;
use crate::client::ManagementClient;
use crate::error::{Error, ErrorClass, Result};
use crate::output::Format;
use crate::output::table::Table;
use hanse_api::kinds::{HANSE_GROUP, KindName, USERS};
use hanse_api::name::project_namespace;
use serde_json::{Value, json};

/// Kind of the review that lists the subjects allowed to perform an action.
const WHO_CAN: KindName = KindName {
    group: HANSE_GROUP,
    version: "v1",
    kind: "WhoCanReview",
    plural: "whocanreviews",
    namespaced: false,
};

const AUTHORIZATION_API: &str = "/kubernetes/management/apis/authorization.k8s.io/v1";

/// Runs an `auth` subcommand.
pub(crate) async fn auth(app: &App, command: &AuthCommand) -> Result<()> {
    let management = app.management()?;
    match command {
        AuthCommand::TestLogin { provider, output } => sso::test_login(app, &management, provider, output.output).await,
        AuthCommand::CanI(args) => match access_check(args) {
            Some(check) => can_i(app, &management, &check).await,
            None => list(app, &management, &args.project, args.output.output).await,
        },
        AuthCommand::Why { question: check, user } => explain(app, &management, check, user.as_deref()).await,
        AuthCommand::WhoCan(check) => who_can(app, &management, check).await,
    }
}

/// Returns the action to check, or `None` for `--list`.
fn access_check(args: &CanIArgs) -> Option<AccessCheckArgs> {
    Some(AccessCheckArgs {
        verb: args.verb.clone()?,
        what: args.what.clone()?,
        project: args.project.clone(),
        subresource: args.subresource.clone(),
        output: args.output,
    })
}

/// Builds the `resourceAttributes` of a review. Unknown verbs and kinds are rejected here, because the server would
/// simply deny them, as Kubernetes does.
async fn resolve_attributes(management: &ManagementClient, check: &AccessCheckArgs) -> Result<Value> {
    resources::check_verb(&check.verb)?;
    let kind = check.what.split_once('/').map_or(check.what.as_str(), |(kind, _)| kind);
    Ok(attributes(check, &resources::find(management, kind).await?))
}

fn attributes(check: &AccessCheckArgs, resource: &Resource) -> Value {
    let name = check.what.split_once('/').map_or("", |(_, name)| name);
    let mut attributes = json!({
        "verb": check.verb, "group": resource.group, "version": resource.version, "resource": resource.plural, "name": name,
    });
    if resource.namespaced {
        attributes["namespace"] = project_namespace(&check.project).into();
    }
    if let Some(subresource) = &check.subresource {
        attributes["subresource"] = subresource.as_str().into();
    }
    attributes
}

async fn review_access(
    management: &ManagementClient,
    attributes: &Value,
    user: Option<(&str, &[String])>,
) -> Result<Value> {
    let mut spec = json!({ "resourceAttributes": attributes });
    let resource = match user {
        None => "selfsubjectaccessreviews",
        Some((user, groups)) => {
            spec["user"] = user.into();
            spec["groups"] = json!(groups);
            "subjectaccessreviews"
        }
    };
    let reply = management
        .post(format!("{AUTHORIZATION_API}/{resource}"), &json!({ "spec": spec }))
        .await?;
    let review: Value = management.parse(&reply)?;
    Ok(review["status"].clone())
}

fn allowed(status: &Value) -> bool {
    status["allowed"] == true
}

async fn can_i(app: &App, management: &ManagementClient, check: &AccessCheckArgs) -> Result<()> {
    let status = review_access(management, &resolve_attributes(management, check).await?, None).await?;
    if !print_document(&app.output, check.output.output, &status)? {
        app.output.line(if allowed(&status) { "yes" } else { "no" })?;
    }
    if allowed(&status) {
        return Ok(());
    }
    Err(Error::new(
        ErrorClass::Denied,
        tenant::text(&status, "/reason").to_owned(),
    ))
}

async fn explain(app: &App, management: &ManagementClient, check: &AccessCheckArgs, user: Option<&str>) -> Result<()> {
    let attributes = resolve_attributes(management, check).await?;
    // Names with a colon are reserved for the system and have no `User` object.
    if let Some(user) = user.filter(|user| !user.contains(':')) {
        people::require_exists(management, &USERS, "user", user).await?;
    }
    let status = review_access(management, &attributes, user.map(|u| (u, &[][..]))).await?;
    if print_document(&app.output, check.output.output, &status)? {
        return Ok(());
    }
    let verdict = if allowed(&status) { "yes" } else { "no" };
    app.output
        .line(&format!("{verdict}: {}", tenant::text(&status, "/reason")))
}

/// Lists the users and teams that may perform the action, each with the rule that allows it.
async fn who_can(app: &App, management: &ManagementClient, check: &AccessCheckArgs) -> Result<()> {
    let body = json!({ "spec": { "resourceAttributes": resolve_attributes(management, check).await? } });
    let review: Value = management.create(&WHO_CAN, None, &body).await?;
    let subjects = review["status"]["allowed"]
        .as_array()
        .map(Vec::as_slice)
        .unwrap_or_default();
    if print_document(&app.output, check.output.output, &subjects)? {
        return Ok(());
    }
    if subjects.is_empty() {
        app.output.note("no user or team is allowed to do this");
        return Ok(());
    }
    let mut table = Table::new(&["KIND", "NAME", "REASON"]);
    for subject in subjects {
        table.row(
            ["/kind", "/name", "/reason"]
                .map(|p| tenant::text(subject, p).to_owned())
                .into(),
        );
    }
    app.output.print(&table.render(app.output.out))
}

/// Lists all rules that apply to the caller.
async fn list(app: &App, management: &ManagementClient, project: &str, format: Format) -> Result<()> {
    let body = json!({ "spec": { "namespace": project_namespace(project) } });
    let reply = management
        .post(format!("{AUTHORIZATION_API}/selfsubjectrulesreviews"), &body)
        .await?;
    let review: Value = management.parse(&reply)?;
    let status = &review["status"];
    if print_document(&app.output, format, status)? {
        return Ok(());
    }
    app.output.print(&rules_table(status).render(app.output.out))?;
    if status["incomplete"] == true {
        app.output.note(
            "this list is incomplete: it omits permissions on individual objects that you own or that are \
                 shared with you",
        );
    }
    Ok(())
}

fn rules_table(status: &Value) -> Table {
    let texts = |list: &Value| -> Vec<String> {
        let list = list.as_array().map(Vec::as_slice).unwrap_or_default();
        list.iter()
            .filter_map(|text| text.as_str().map(str::to_owned))
            .collect()
    };
    let list = |field: &str| status[field].as_array().map(Vec::as_slice).unwrap_or_default();
    let mut table = Table::new(&["RESOURCES", "NAMES", "VERBS"]);
    for rule in list("resourceRules") {
        let groups = texts(&rule["apiGroups"]);
        let resources = texts(&rule["resources"]);
        let with_group = |resource: &String| match groups.as_slice() {
            [group] if !group.is_empty() => format!("{resource}.{group}"),
            _ => resource.clone(),
        };
        let resources: Vec<String> = resources.iter().map(with_group).collect();
        table.row(vec![
            resources.join(","),
            texts(&rule["resourceNames"]).join(","),
            texts(&rule["verbs"]).join(","),
        ]);
    }
    for rule in list("nonResourceRules") {
        table.row(vec![
            texts(&rule["nonResourceURLs"]).join(","),
            String::new(),
            texts(&rule["verbs"]).join(","),
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access_args::AuthCommand;
    use crate::args::{Cli, Command};
    use clap::Parser as _;

    fn attributes_for(args: &[&str]) -> Value {
        let cli = Cli::try_parse_from([&["hanse", "auth", "can-i"], args].concat()).unwrap();
        match cli.command {
            Command::Auth {
                command: AuthCommand::CanI(check),
            } => {
                let check = super::access_check(&check).unwrap();
                let kind = check.what.split('/').next().unwrap();
                attributes(&check, &resources::find_builtin(kind).unwrap())
            }
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn short_names_resolve_to_resource_and_namespace() {
        let tenant = attributes_for(&["use", "tenant/demo", "--project", "x"]);
        assert_eq!(tenant["resource"], "virtualclusterinstances");
        assert_eq!((&tenant["namespace"], &tenant["name"]), (&json!("p-x"), &json!("demo")));
        let users = attributes_for(&["list", "users"]);
        assert_eq!(users["resource"], "users");
        assert!(users.get("namespace").is_none());
        let field = attributes_for(&["update", "project/x", "--field", "allowedClusters"]);
        assert_eq!(field["subresource"], "allowedClusters");
    }

    #[test]
    fn rules_table_shows_resources_and_names() {
        let status = json!({
            "resourceRules": [
                { "verbs": ["get", "list"], "apiGroups": ["hanse.dev"], "resources": ["regions"] },
                { "verbs": ["get"], "apiGroups": ["management.loft.sh"], "resources": ["users"], "resourceNames": ["ann"] },
            ],
            "nonResourceRules": [{ "verbs": ["get"], "nonResourceURLs": ["/version"] }],
        });
        let text = rules_table(&status).render(crate::output::style::Painter::new(false));
        for row in ["regions.hanse.dev", "users.management.loft.sh   ann", "/version"] {
            assert!(text.contains(row), "{text}");
        }
    }
}
