//! `hanse auth`: checks which actions a user may perform, and explains which rule decides.

mod resources;

use crate::app::App;
use crate::client::management::path as api_path;
use crate::client::{ManagementClient, Reply, Served};
use crate::flags::OutputArgs;
use crate::output::Format;
use crate::output::table::Table;
use clap::{Args, Subcommand};
use hanse_api::access::User;
use hanse_api::kinds::{IDENTITY_PROVIDERS, WHO_CAN_REVIEWS};
use hanse_api::name::{check_label, project_namespace};
use hanse_api::requests::AllowedSubject;
use hanse_local::error::{Error, ErrorClass, Result};
use k8s_openapi::api::authorization::v1::{ResourceAttributes, SubjectAccessReviewStatus, SubjectRulesReviewStatus};
use resources::Resource;
use serde::Deserialize;
use serde_json::{Value, json};

const AUTHORIZATION_API: &str = "/kubernetes/management/apis/authorization.k8s.io/v1";

#[derive(Debug, Subcommand)]
pub(crate) enum AuthCommand {
    /// Check whether an action is allowed (exit code 4 if it is not)
    CanI(CanIArgs),
    /// Explain which rule allows or denies an action
    Why {
        #[command(flatten)]
        check: AccessCheckArgs,
        /// Check for this user instead of yourself
        #[arg(long, value_name = "NAME")]
        user: Option<String>,
    },
    /// List the users and teams that are allowed to perform an action
    WhoCan(AccessCheckArgs),
    /// Test the configuration of an identity provider, with a dry-run login
    TestLogin {
        /// Name of the identity provider, defined by an API object or in the server configuration
        provider: String,
        #[command(flatten)]
        output: OutputArgs,
    },
}

/// The action that `auth why` and `auth who-can` evaluate.
#[derive(Clone, Debug, Args)]
pub(crate) struct AccessCheckArgs {
    /// Verb to check, such as get, create or use
    pub(crate) verb: String,
    /// Resource to check, as KIND or KIND/NAME, such as tenant/demo
    pub(crate) resource: String,
    /// Project of the resource, for project-scoped kinds [default: the current project]
    #[arg(
        short,
        long,
        default_value = "default",
        hide_default_value = true,
        value_name = "NAME"
    )]
    pub(crate) project: String,
    /// Subresource such as status, or a field with its own permission, such as allowedClusters
    #[arg(long, visible_alias = "field", value_name = "NAME")]
    pub(crate) subresource: Option<String>,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
}

/// Options of `auth can-i`.
#[derive(Clone, Debug, Args)]
pub(crate) struct CanIArgs {
    /// Verb to check, such as get, create or use
    #[arg(required_unless_present = "list")]
    pub(crate) verb: Option<String>,
    /// Resource to check, as KIND or KIND/NAME, such as tenant/demo
    #[arg(required_unless_present = "list")]
    pub(crate) resource: Option<String>,
    /// List all actions that you are allowed to perform, in the project and globally
    #[arg(long, conflicts_with_all = ["verb", "resource", "subresource"])]
    pub(crate) list: bool,
    /// Project of the resource, for project-scoped kinds [default: the current project]
    #[arg(
        short,
        long,
        default_value = "default",
        hide_default_value = true,
        value_name = "NAME"
    )]
    pub(crate) project: String,
    /// Subresource such as status, or a field with its own permission, such as allowedClusters
    #[arg(long, visible_alias = "field", value_name = "NAME")]
    pub(crate) subresource: Option<String>,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
}

/// Runs an `auth` subcommand.
pub(crate) async fn auth(app: &App, command: &AuthCommand) -> Result<()> {
    let management = app.management()?;
    match command {
        AuthCommand::TestLogin { provider, output } => test_login(app, &management, provider, output.output).await,
        AuthCommand::CanI(args) => match access_check(args) {
            Some(check) => can_i(app, &management, &check).await,
            None => list(app, &management, &args.project, args.output.output).await,
        },
        AuthCommand::Why { check, user } => explain(app, &management, check, user.as_deref()).await,
        AuthCommand::WhoCan(check) => who_can(app, &management, check).await,
    }
}

/// Returns the action to check, or `None` for `--list`.
fn access_check(args: &CanIArgs) -> Option<AccessCheckArgs> {
    Some(AccessCheckArgs {
        verb: args.verb.clone()?,
        resource: args.resource.clone()?,
        project: args.project.clone(),
        subresource: args.subresource.clone(),
        output: args.output,
    })
}

/// Builds the `resourceAttributes` of a review. Unknown verbs and kinds are rejected here, because the server would
/// simply deny them, as Kubernetes does.
async fn resolve_attributes(management: &ManagementClient, check: &AccessCheckArgs) -> Result<Value> {
    resources::check_verb(&check.verb)?;
    let kind = check
        .resource
        .split_once('/')
        .map_or(check.resource.as_str(), |(kind, _)| kind);
    Ok(attributes(check, &resources::find(management, kind).await?))
}

fn attributes(check: &AccessCheckArgs, resource: &Resource) -> Value {
    let name = check.resource.split_once('/').map_or("", |(_, name)| name);
    let attributes = ResourceAttributes {
        verb: Some(check.verb.clone()),
        group: Some(resource.group.clone()),
        version: Some(resource.version.clone()),
        resource: Some(resource.plural.clone()),
        name: Some(name.to_owned()),
        namespace: resource.namespaced.then(|| project_namespace(&check.project)),
        subresource: check.subresource.clone(),
        ..ResourceAttributes::default()
    };
    json!(attributes)
}

/// Asks whether `user`, or else the caller, may perform an action.
pub(crate) async fn review_access(
    management: &ManagementClient,
    attributes: &Value,
    user: Option<&str>,
) -> Result<Served<SubjectAccessReviewStatus>> {
    let (prefix, spec) = match user {
        None => ("self", json!({ "resourceAttributes": attributes })),
        Some(user) => (
            "",
            json!({ "resourceAttributes": attributes, "user": user, "groups": [] }),
        ),
    };
    let path = format!("{AUTHORIZATION_API}/{prefix}subjectaccessreviews");
    let Reply { status } = management.call(path, &json!({ "spec": spec })).await?;
    Ok(status)
}

async fn can_i(app: &App, management: &ManagementClient, check: &AccessCheckArgs) -> Result<()> {
    let status = review_access(management, &resolve_attributes(management, check).await?, None).await?;
    if !app.output.print_document(check.output.output, &status)? {
        app.output.line(if status.allowed { "yes" } else { "no" })?;
    }
    if status.allowed {
        return Ok(());
    }
    Err(Error::new(
        ErrorClass::Denied,
        status.reason.as_deref().unwrap_or_default().to_owned(),
    ))
}

async fn explain(app: &App, management: &ManagementClient, check: &AccessCheckArgs, user: Option<&str>) -> Result<()> {
    let attributes = resolve_attributes(management, check).await?;
    // Names with a colon are reserved for the system and have no `User` object.
    if let Some(user) = user.filter(|user| !user.contains(':')) {
        management.api::<User>().require_exists(user).await?;
    }
    let status = review_access(management, &attributes, user).await?;
    let verdict = if status.allowed { "yes" } else { "no" };
    let text = format!("{verdict}: {}", status.reason.as_deref().unwrap_or_default());
    app.output.show(check.output.output, &status, &text)
}

/// Lists the users and teams that may perform the action, each with the rule that allows it.
async fn who_can(app: &App, management: &ManagementClient, check: &AccessCheckArgs) -> Result<()> {
    #[derive(Deserialize)]
    struct Subjects {
        #[serde(default)]
        allowed: Vec<Served<AllowedSubject>>,
    }

    let body = json!({ "spec": { "resourceAttributes": resolve_attributes(management, check).await? } });
    let Reply::<Subjects> { status } = management.call(api_path(&WHO_CAN_REVIEWS, None, None), &body).await?;

    let table = Table::of(&["KIND", "NAME", "REASON"], &status.allowed, |subject| {
        vec![subject.kind.clone(), subject.name.clone(), subject.reason.clone()]
    });
    let table = table.or_note("no user or team is allowed to do this");
    app.output.list(check.output.output, &status.allowed, &table)
}

/// Lists all rules that apply to the caller.
async fn list(app: &App, management: &ManagementClient, project: &str, format: Format) -> Result<()> {
    let body = json!({ "spec": { "namespace": project_namespace(project) } });
    let path = format!("{AUTHORIZATION_API}/selfsubjectrulesreviews");
    let Reply::<Served<SubjectRulesReviewStatus>> { status } = &management.call(path, &body).await?;
    if app.output.print_document(format, status)? {
        return Ok(());
    }

    app.output.print(&rules_table(status).render(app.output.out))?;
    if status.incomplete {
        app.output.note(
            "this list is incomplete: it omits permissions on individual objects that you own or that are \
                 shared with you",
        );
    }
    Ok(())
}

fn rules_table(status: &SubjectRulesReviewStatus) -> Table {
    let joined = |list: &Option<Vec<String>>| list.as_deref().unwrap_or_default().join(",");
    let mut table = Table::of(&["RESOURCES", "NAMES", "VERBS"], &status.resource_rules, |rule| {
        let with_group = |resource: &String| match rule.api_groups.as_deref() {
            Some([group]) if !group.is_empty() => format!("{resource}.{group}"),
            _ => resource.clone(),
        };
        let resources = Vec::from_iter(rule.resources.iter().flatten().map(with_group));
        vec![resources.join(","), joined(&rule.resource_names), rule.verbs.join(",")]
    });
    for rule in &status.non_resource_rules {
        table.row(vec![
            joined(&rule.non_resource_urls),
            String::new(),
            rule.verbs.join(","),
        ]);
    }
    table
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct LoginTest {
    checks: Vec<LoginCheck>,
    succeeded: bool,
    #[serde(rename = "loginURL")]
    login_url: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct LoginCheck {
    result: String,
    check: String,
    message: String,
}

/// Runs `hanse auth test-login`: shows the server's checks of a provider, and fails if its configuration must be
/// changed.
async fn test_login(app: &App, management: &ManagementClient, provider: &str, format: Format) -> Result<()> {
    check_label(provider).map_err(|reason| Error::usage(format!("provider {provider:?}: {reason}")))?;

    let path = format!("{}/test", api_path(&IDENTITY_PROVIDERS, None, Some(provider)));
    let result: Served<Reply<LoginTest>> = management.call(path, &json!({})).await?;

    let row = |c: &LoginCheck| vec![c.result.clone(), c.check.clone(), c.message.clone()];
    let table = Table::of(&["RESULT", "CHECK", "MESSAGE"], &result.status.checks, row);
    app.output.list(format, &result, &table)?;

    if !result.status.succeeded {
        return Err(Error::failed(format!(
            "login through {provider:?} does not work with its current configuration"
        )));
    }

    let page = result.status.login_url.as_deref().unwrap_or_default();
    app.output.note(&format!(
        "open this URL for a test login, which shows the resulting identity without creating a session:\n  {page}"
    ));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::AuthCommand;
    use super::*;
    use crate::client::decoded;
    use crate::commands::{Cli, Command};
    use clap::Parser as _;

    fn attributes_for(args: &[&str]) -> Value {
        let cli = Cli::try_parse_from([&["hanse", "auth", "can-i"], args].concat()).unwrap();
        match cli.command {
            Command::Auth(AuthCommand::CanI(check)) => {
                let check = super::access_check(&check).unwrap();
                let kind = check.resource.split('/').next().unwrap();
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
        let text = rules_table(&decoded(status)).render(crate::output::style::Painter::new(false));
        for row in ["regions.hanse.dev", "users.management.loft.sh   ann", "/version"] {
            assert!(text.contains(row), "{text}");
        }
    }
}
