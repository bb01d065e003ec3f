//! `hanse placement-policy`, and the `--placement-policy` flag of tenant clusters and projects.

use crate::app::App;
use crate::client::{ManagementClient, Served};
use crate::confirm::ConfirmArgs;
use crate::duration::parse_timeout;
use crate::flags::OutputArgs;
use crate::objects;
use crate::output::table::Table;
use clap::{Args, Subcommand};
use hanse_api::fleet::intent::BackingStore;
use hanse_api::fleet::placement_policy::{FailbackPolicy, FailoverPolicy};
use hanse_api::fleet::{PlacementPolicy, PlacementPolicySpec};
use hanse_api::kinds::PLACEMENT_POLICIES;
use hanse_api::name::check_label;
use hanse_local::error::{Error, Result};
use std::time::Duration;

/// Name of the kind in messages.
const NOUN: &str = "placement policy";

/// The subcommands of `placement-policy`.
#[derive(Debug, Subcommand)]
pub(crate) enum PlacementPolicyCommand {
    /// List placement policies
    #[command(visible_alias = "ls")]
    List(OutputArgs),
    /// Show a placement policy
    Get {
        /// Name of the placement policy
        name: String,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Create a placement policy (administrators only); --placement-policy selects it for a project or tenant cluster
    Create(CreateArgs),
    /// Delete a placement policy (administrators only)
    Delete {
        /// Name of the policy
        name: String,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
}

/// Options of `placement-policy create`.
#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    /// Name of the policy
    name: String,
    /// Comma-separated regions in which control planes may run [default: all]
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    allowed_regions: Vec<String>,
    /// Comma-separated regions to try first, in this order
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    preferred_regions: Vec<String>,
    /// Give a tenant cluster another host if its own is unreachable; --failover=false turns that off [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    failover: Option<bool>,
    /// Time for which the host must be unreachable first, from 3s to 24h [default: 10s; 60s for a vCluster]
    #[arg(long, value_name = "TIME", value_parser = parse_timeout)]
    failover_after: Option<Duration>,
    /// Return a tenant cluster to its requested region after a failover or a drain [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    failback: Option<bool>,
    /// Time for which the region must be healthy first, from 3s to 24h [default: 5m]
    #[arg(long, value_name = "TIME", value_parser = parse_timeout)]
    failback_after: Option<Duration>,
    /// Give each tenant cluster a standby API server, unless it has its own setting [default: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    standby: Option<bool>,
    /// Let a failover or a drain move a vCluster that has volume claims, which deletes its volumes [default: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    discard_volumes: Option<bool>,
    /// Where new vClusters store their objects: platform, or cluster, from which they cannot move [default: platform]
    #[arg(long, value_name = "STORE", value_parser = parse_backing_store)]
    backing_store: Option<BackingStore>,
}

fn parse_backing_store(text: &str) -> std::result::Result<BackingStore, &'static str> {
    match text.to_lowercase().as_str() {
        "platform" => Ok(BackingStore::Platform),
        "cluster" => Ok(BackingStore::Cluster),
        _ => Err("expected platform or cluster"),
    }
}

/// The `--placement-policy` flag.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct PlacementPolicyArgs {
    /// Placement policy, which sets the regions and failover (see `hanse placement-policy list`); '' removes it
    #[arg(long, value_name = "NAME")]
    placement_policy: Option<String>,
}

impl PlacementPolicyArgs {
    /// Returns true if the flag is set.
    pub(crate) const fn is_set(&self) -> bool {
        self.placement_policy.is_some()
    }

    /// Checks that the named policy exists.
    pub(crate) async fn check_name(&self, management: &ManagementClient) -> Result<()> {
        match self.placement_policy.as_deref() {
            None | Some("") => Ok(()),
            Some(name) => {
                check_policy_name(name)?;
                management.api::<PlacementPolicy>().require_exists(name).await
            }
        }
    }

    /// Sets or removes the policy of a project or tenant cluster.
    pub(crate) fn apply(&self, selected: &mut Option<String>) {
        if let Some(name) = &self.placement_policy {
            *selected = Some(name.clone()).filter(|name| !name.is_empty());
        }
    }
}

fn check_policy_name(name: &str) -> Result<()> {
    check_label(name).map_err(|reason| Error::usage(format!("{name:?} is not a valid {NOUN} name: {reason}")))
}

/// Runs a subcommand of `placement-policy`.
pub(crate) async fn placement_policy(app: &App, command: &PlacementPolicyCommand) -> Result<()> {
    let management = app.management()?;
    match command {
        PlacementPolicyCommand::List(output) => {
            let all = management.api::<PlacementPolicy>().list().await?;
            let table =
                table(&all).or_note("no placement policies found; make one with `hanse placement-policy create`");
            app.output.list(output.output, &all, &table)
        }
        PlacementPolicyCommand::Get { name, output } => objects::get::<PlacementPolicy>(app, name, output.output).await,
        PlacementPolicyCommand::Create(args) => {
            check_policy_name(&args.name)?;

            let seconds = |wait: Duration| u32::try_from(wait.as_secs()).unwrap_or(u32::MAX);
            let spec = PlacementPolicySpec {
                allowed_regions: args.allowed_regions.clone(),
                preferred_regions: args.preferred_regions.clone(),
                standby: args.standby,
                discard_volumes: args.discard_volumes,
                backing_store: args.backing_store,
                failback: FailbackPolicy {
                    enabled: args.failback,
                    after_seconds: args.failback_after.map(seconds),
                },
                failover: FailoverPolicy {
                    enabled: args.failover,
                    after_seconds: args.failover_after.map(seconds),
                },
            };

            let policy = PlacementPolicy::new(&PLACEMENT_POLICIES, "", &args.name, spec);
            objects::create(management.api(), &policy).await?;
            app.output.line(&format!("{} created", args.name))
        }
        PlacementPolicyCommand::Delete { name, confirm } => {
            objects::delete::<PlacementPolicy>(app, name, "its settings are lost", *confirm).await
        }
    }
}

/// Builds the table of policies. An unset field is left empty, because it is inherited from the project's policy.
fn table(policies: &[Served<PlacementPolicy>]) -> Table {
    let mut table = Table::new(&[
        "NAME",
        "ALLOWED REGIONS",
        "PREFERRED REGIONS",
        "FAILOVER",
        "AFTER",
        "STORE",
        "FAILBACK",
        "STANDBY",
    ]);
    for policy in policies {
        let spec = &policy.spec;
        let failover_after = spec.failover.after_seconds.map(|seconds| format!("{seconds} s"));
        let failback = match (spec.failback.enabled, spec.failback.after_seconds) {
            (Some(false), _) => "no".to_owned(),
            (_, Some(seconds)) => format!("after {seconds} s"),
            (Some(true), None) => "yes".to_owned(),
            (None, None) => String::new(),
        };

        table.row(vec![
            policy.metadata.name.clone(),
            spec.allowed_regions.join(","),
            spec.preferred_regions.join(","),
            switch_cell(spec.failover.enabled),
            failover_after.unwrap_or_default(),
            spec.backing_store.map(|store| format!("{store:?}")).unwrap_or_default(),
            failback,
            switch_cell(spec.standby),
        ]);
    }
    table
}

fn switch_cell(switch: Option<bool>) -> String {
    let text = match switch {
        Some(true) => "yes",
        Some(false) => "no",
        None => "",
    };
    text.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flag_sets_keeps_or_removes_the_policy() {
        let mut selected = None;
        for (flag, expected) in [
            (Some(""), None),
            (Some("west"), Some("west")),
            (None, Some("west")),
            (Some(""), None),
        ] {
            let placement_policy = flag.map(str::to_owned);
            PlacementPolicyArgs { placement_policy }.apply(&mut selected);
            assert_eq!(selected.as_deref(), expected, "{flag:?}");
        }
    }
}
