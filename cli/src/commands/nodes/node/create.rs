//! `hanse node create`: claims one machine from a provider.

use super::{claim, tables};
use crate::app::App;
use crate::client::{ManagementClient, Served};
use crate::flags::{self, OutputArgs, ProjectArgs, TimeoutArgs, parse_pair};
use crate::output::progress::Step;
use crate::output::table::sanitize;
use crate::tenant;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::{ArgGroup, Args};
use hanse_api::access::{ProjectSecret, SecretSpec};
use hanse_api::kinds::{NODE_CLAIMS, PROJECT_SECRETS};
use hanse_api::name::check_subdomain;
use hanse_api::nodes::NodeClaim;
use hanse_api::nodes::claim::NodeClaimSpec;
use hanse_api::nodes::scheduling::{Operator, Requirement};
use hanse_api::nodes::user_data::{MAX_BYTES, SECRET_KEY, SSH_KEYS, are_public_keys};
use hanse_api::ownership::OwnerReference;
use hanse_local::error::{Error, Result};
use hanse_local::files::read_required;
use std::path::PathBuf;

/// Options of `node create`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("source").required(true).args(["node_type", "provider"])))]
pub(crate) struct CreateArgs {
    /// Name of the node claim
    #[arg(value_name = flags::NAME, value_parser = flags::parse_name)]
    name: String,
    #[command(flatten)]
    project: ProjectArgs,
    /// Node type, as `hanse node types` lists it
    #[arg(long = "type", value_name = "NAME")]
    node_type: Option<String>,
    /// Provider whose cheapest suitable node type is chosen
    #[arg(long, value_name = "NAME")]
    provider: Option<String>,
    /// Resource that the machine must have at least, such as nvidia.com/gpu=8 (repeatable)
    #[arg(long, value_name = "NAME=AMOUNT", value_parser = parse_pair)]
    resource: Vec<(String, String)>,
    /// Property that the node type must have, such as hanse.dev/gpu-model=h100,a100 (repeatable)
    #[arg(long, value_name = "KEY=VALUES", value_parser = parse_pair)]
    require: Vec<(String, String)>,
    /// Property that is passed to the provider (repeatable)
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_pair)]
    property: Vec<(String, String)>,
    /// Tenant cluster that the machine joins [default: none, a standalone machine]
    #[arg(long, value_name = "NAME")]
    tenant: Option<String>,
    /// Node profile [default: the project's]
    #[arg(long, value_name = "NAME", requires = "tenant")]
    profile: Option<String>,
    /// File with public SSH keys that may log in to a standalone machine (repeatable)
    #[arg(long, value_name = "FILE", conflicts_with = "tenant")]
    ssh_key: Vec<PathBuf>,
    /// File with cloud-init user data for a standalone machine; it is kept in the project secret NAME-user-data
    #[arg(long, value_name = "FILE", conflicts_with = "tenant")]
    user_data: Option<PathBuf>,
    /// Return as soon as the claim exists
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    timeout: TimeoutArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl CreateArgs {
    fn spec(&self) -> NodeClaimSpec {
        let requirement = |(key, values): &(String, String)| Requirement {
            key: key.clone(),
            operator: Operator::In,
            values: values.split(',').map(str::to_owned).collect(),
        };
        NodeClaimSpec {
            provider_ref: self.provider.clone().unwrap_or_default(),
            type_ref: self.node_type.clone().unwrap_or_default(),
            requirements: self.require.iter().map(requirement).collect(),
            desired_capacity: self.resource.iter().cloned().collect(),
            properties: self.property.iter().cloned().collect(),
            v_cluster_ref: self.tenant.clone().unwrap_or_default(),
            profile_ref: self.profile.clone().unwrap_or_default(),
            ..NodeClaimSpec::default()
        }
    }
}

/// Creates the claim, and the secret with its user data, which is deleted with it.
async fn submit(management: &ManagementClient, args: &CreateArgs) -> Result<Served<NodeClaim>> {
    let mut claim = NodeClaim::new(&NODE_CLAIMS, "", &args.name, args.spec());
    for path in &args.ssh_key {
        let keys = read_required(path)?;
        // A private key must not leave this machine.
        if !are_public_keys(&keys) {
            let error = Error::usage(format!("{} is not a file of public SSH keys", path.display()));
            return Err(error.with_hint("use a file such as ~/.ssh/id_ed25519.pub"));
        }
        let all = claim.spec.properties.entry(SSH_KEYS.to_owned()).or_default();
        *all = format!("{all}\n{keys}").trim().to_owned();
    }

    let claims = management.api::<NodeClaim>().project(&args.project.project);
    let Some(path) = &args.user_data else {
        return claims.create(&claim).await;
    };

    let name = format!("{}-user-data", args.name);
    let text = read_required(path)?;
    if text.len() > MAX_BYTES {
        let error = Error::usage(format!("{} has more than {MAX_BYTES} bytes", path.display()));
        return Err(error.with_hint("let the user data download the rest"));
    }

    let mut secret = ProjectSecret::new(&PROJECT_SECRETS, "", &name, SecretSpec::default());
    secret.spec.data.insert(SECRET_KEY.to_owned(), STANDARD.encode(text));
    let secrets = management.api::<ProjectSecret>().project(&args.project.project);
    secrets.create(&secret).await?;

    claim.spec.user_data_secret.clone_from(&name);
    let created = match claims.create(&claim).await {
        Ok(created) => created,
        Err(error) => {
            secrets.delete(&name).await?;
            return Err(error);
        }
    };

    let owner = OwnerReference {
        api_version: claim.api_version,
        kind: claim.kind,
        name: args.name.clone(),
        uid: created.metadata.uid.clone(),
        ..OwnerReference::default()
    };
    let adopt = |secret: &mut ProjectSecret| secret.metadata.owner_references = vec![owner.clone()];
    secrets.update_with(&name, adopt).await?;
    Ok(created)
}

/// Runs `hanse node create`.
pub(super) async fn create(app: &App, args: &CreateArgs) -> Result<()> {
    let name = &args.name;
    let project = &args.project.project;
    check_subdomain(name).map_err(|problem| Error::usage(format!("invalid name {name:?}: {problem}")))?;

    let management = app.management()?;
    tenant::require_project(&management, project).await?;
    let mut created = Box::pin(submit(&management, args)).await?;

    if !args.no_wait {
        let mut step = Step::start(app.output, &app.clock, &format!("node {name}"));
        let is_done = |current: &NodeClaim| matches!(tables::phase(current), "Available" | "Failed");
        let outcome = claim::wait(&management, &created, &mut step, args.timeout.timeout, is_done).await?;
        created = outcome.ok_or_else(|| Error::failed(format!("node claim {name} was deleted in the meantime")))?;
        if tables::phase(&created) == "Failed" {
            let message = format!("node claim {name} failed: {}", sanitize(tables::message(&created)));
            return Err(Error::failed(message).with_hint(format!(
                "read `hanse node logs {name} --project {project}`, then remove the claim with `hanse node delete`"
            )));
        }
        step.done("available");
    }

    let text = claim::describe(&created, app.clock.wall(), app.output.out);
    app.output.show(args.output.output, &created, &text)
}
