//! `hanse store-group`: manages the Raft groups that store the objects of tenant clusters.

use super::store_repair;
use crate::app::App;
use crate::client::Served;
use crate::confirm::ConfirmArgs;
use crate::flags::{OutputArgs, TimeoutArgs};
use crate::objects;
use crate::output::progress::Step;
use crate::output::table::Table;
use crate::wait::{Progress, Wait};
use clap::{Args, Subcommand};
use hanse_api::fleet::diagnostics::rules::{Finding, Severity};
use hanse_api::fleet::store_group::restore_notice;
use hanse_api::fleet::{MemberRole, StoreClass, StoreGroup, StoreGroupSpec};
use hanse_api::kinds::STORE_GROUPS;
use hanse_api::quantity::format_bytes;
use hanse_api::tenants::loss::ANNOTATION_CONFIRM;
use hanse_local::error::{Error, Result};
use std::collections::BTreeSet;

/// The subcommands of `store-group`.
#[derive(Debug, Subcommand)]
pub(crate) enum StoreGroupCommand {
    /// List store groups with their members, leader, tenant clusters, size and lag
    #[command(visible_alias = "ls")]
    List(OutputArgs),
    /// Show a store group, and the progress of each member
    Get {
        /// Name of the store group
        name: String,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Create a store group, by default on the servers of one region
    Create {
        #[command(flatten)]
        group: GroupArgs,
        /// Region of the voters, or of the leader with --multi-region
        #[arg(long, value_name = "NAME")]
        region: String,
        #[command(flatten)]
        members: MemberArgs,
        /// Keep a replica on every server, so that the group survives the loss of its region
        #[arg(long, conflicts_with_all = ["voters", "learner"])]
        multi_region: bool,
    },
    /// Change the servers of a regional store group
    Update {
        #[command(flatten)]
        group: GroupArgs,
        #[command(flatten)]
        members: MemberArgs,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
    /// Continue a regional store group whose quorum is lost for good, from its newest replica or backup
    Repair {
        #[command(flatten)]
        group: GroupArgs,
        #[command(flatten)]
        options: RepairArgs,
    },
    /// Delete a store group that has no tenant clusters
    Delete {
        /// Name of the store group
        name: String,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
}

/// The group that a command changes, and how long the command waits for it.
#[derive(Debug, Args)]
pub(crate) struct GroupArgs {
    /// Name of the store group
    name: String,
    /// Do not wait until the group is ready with these servers
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    timeout: TimeoutArgs,
}

/// The options of a repair.
#[derive(Debug, Args)]
pub(crate) struct RepairArgs {
    /// Make this server the only voter [default: running servers of the group's region]
    #[arg(long, value_name = "SERVER")]
    on: Option<String>,
    /// Only show the source and what would be lost
    #[arg(long)]
    dry_run: bool,
    /// Withdraw a repair that has not begun, or stop restoring tenant clusters
    #[arg(long, conflicts_with_all = ["on", "dry_run"])]
    abort: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

/// The servers of a regional group.
#[derive(Debug, Args)]
pub(crate) struct MemberArgs {
    /// Comma-separated servers of the region that vote [default for a new group: up to three]
    #[arg(long, value_delimiter = ',', value_name = "SERVERS")]
    voters: Option<Vec<String>>,
    /// Server in another region that keeps a copy, for which writes do not wait; '' removes it
    #[arg(long, value_name = "SERVER")]
    learner: Option<String>,
}

impl MemberArgs {
    fn apply(&self, spec: &mut StoreGroupSpec) {
        if let Some(voters) = &self.voters {
            spec.voters.clone_from(voters);
        }
        if let Some(learner) = &self.learner {
            spec.learner.clone_from(learner);
        }
    }
}

/// Runs a subcommand of `store-group`.
pub(crate) async fn run(app: &App, command: &StoreGroupCommand) -> Result<()> {
    let api = app.management()?.api::<StoreGroup>();
    match command {
        StoreGroupCommand::List(output) => {
            let all = api.list().await?;
            let table = table(&all, &[]).or_note("no store groups found; they appear once the servers have started");
            app.output.list(output.output, &all, &table)
        }
        StoreGroupCommand::Get { name, output } => objects::get::<StoreGroup>(app, name, output.output).await,
        StoreGroupCommand::Create {
            group,
            region,
            members,
            multi_region,
        } => {
            let class = if *multi_region {
                StoreClass::MultiRegion
            } else {
                StoreClass::Regional
            };
            let mut spec = StoreGroupSpec {
                class,
                region: region.clone(),
                ..StoreGroupSpec::default()
            };
            members.apply(&mut spec);

            objects::create(api, &StoreGroup::new(&STORE_GROUPS, "", &group.name, spec)).await?;
            finish(app, group, "created").await
        }
        StoreGroupCommand::Update {
            group,
            members,
            confirm,
        } => {
            if members.voters.is_none() && members.learner.is_none() {
                return Err(Error::usage("nothing to change").with_hint("pass --voters or --learner"));
            }
            let request = |code: String| {
                api.update_with(&group.name, move |new| {
                    members.apply(&mut new.spec);
                    objects::annotate(&mut new.metadata, ANNOTATION_CONFIRM, &code);
                })
            };
            confirm.send(app, "store group", &group.name, request).await?;
            finish(app, group, "updated").await
        }
        StoreGroupCommand::Repair { group, options } => Box::pin(repair(app, group, options)).await,
        StoreGroupCommand::Delete { name, confirm } => {
            let loss = "its servers erase their replicas, with any writes of tenant clusters that were moving to it";
            objects::delete::<StoreGroup>(app, name, loss, *confirm).await
        }
    }
}

/// Shows the plan of a repair, asks, and follows it. A repair that is underway is only followed.
async fn repair(app: &App, group: &GroupArgs, options: &RepairArgs) -> Result<()> {
    let management = app.management()?;
    let name = &group.name;
    if options.abort {
        let outcome = store_repair::abort(&management, name).await?;
        return app.output.line(&outcome);
    }

    let on = options.on.as_deref().unwrap_or_default();
    if options.dry_run || !on.is_empty() || !store_repair::is_underway(&management, name).await? {
        let plan = store_repair::plan(&management, name, on).await?;
        let description = store_repair::describe(name, &plan);
        if options.dry_run {
            return app.output.line(&description);
        }

        options.confirm.show_and_ask(app, &description, "store group", name)?;
        store_repair::request(&management, name, on, &plan).await?;
    }

    if !group.no_wait {
        store_repair::wait(app, name, group.timeout.timeout).await?;
    }
    finish(app, group, "repaired").await
}

/// Waits until a change has taken effect, and reports its `outcome`.
async fn finish(app: &App, args: &GroupArgs, outcome: &str) -> Result<()> {
    let name = &args.name;
    if args.no_wait {
        return app.output.line(&format!("{name} is being {outcome}"));
    }

    let api = app.management()?.api::<StoreGroup>();
    let mut step = Step::start(app.output, &app.clock, &format!("store group {name}"));
    let message = |waited: &str, status: &str| format!("store group {name} is not ready after {waited}: {status}");
    let group = Wait::new(&mut step, args.timeout.timeout, message)
        .hint(format!(
            "the change continues in the background; see `hanse store-group get {name}`"
        ))
        .poll(async || {
            let group = api.require(name).await?;
            Ok(match pending(&group) {
                Some(reason) => Progress::Polling(reason),
                None => Progress::Done(group),
            })
        })
        .await?;
    step.done(&format!("led by {}", group.status.leader));

    if !group.status.redundant {
        let remedy = if group.spec.is_regional() {
            format!("name three servers with `hanse store-group update {name} --voters A,B,C`")
        } else {
            "add servers until there are three".to_owned()
        };
        app.output.note(&format!(
            "warning: {name} is not redundant, and stops if one voter fails; {remedy}"
        ));
    }
    app.output.line(&format!("{name} {outcome}"))
}

fn servers(group: &StoreGroup, role: MemberRole) -> BTreeSet<&str> {
    let members = group.status.members.iter().filter(|member| member.role == role);
    members.map(|member| member.server.as_str()).collect()
}

/// Returns why a group is not yet ready with the servers that it should have.
fn pending(group: &StoreGroup) -> Option<String> {
    let spec = &group.spec;
    let status = &group.status;
    let voters = BTreeSet::from_iter(spec.voters.iter().map(String::as_str));
    let learners = BTreeSet::from_iter(Some(spec.learner.as_str()).filter(|name| !name.is_empty()));
    let differs = servers(group, MemberRole::Voter) != voters || servers(group, MemberRole::Learner) != learners;

    let reason = if group.metadata.deletion_timestamp.is_some() {
        "it is being deleted"
    } else if !status.ready {
        status.message.as_str()
    } else if spec.is_regional() && differs {
        "its servers are changing"
    } else {
        return None;
    };
    Some(reason.to_owned())
}

fn state(group: &StoreGroup) -> String {
    let status = &group.status;
    if status.ready && !status.restore_command.is_empty() {
        return restore_notice(&status.restore_command);
    }

    let is_ready = status.ready && status.cut_off_since.is_none();
    let mut parts = vec![if is_ready { "Ready" } else { "Not ready" }.to_owned()];
    if let Some(reason) = pending(group) {
        parts.push(reason);
    }
    if let Some(time) = status.cut_off_since {
        parts.push(format!("cut off since {time}"));
    }

    if status.ready {
        let offline = status.members.iter().filter(|member| !member.online);
        parts.extend(offline.map(|member| format!("{} is offline", member.server)));
        if !status.redundant {
            parts.push("not redundant".to_owned());
        }
    }
    parts.join(", ")
}

/// Builds the table of store groups. The lag is that of the slowest member. A failure among the `findings` of
/// `hanse doctor` replaces the state of its group.
pub(super) fn table(groups: &[Served<StoreGroup>], findings: &[Finding]) -> Table {
    let headers = [
        "NAME", "CLASS", "REGION", "VOTERS", "LEARNERS", "LEADER", "TENANTS", "SIZE", "LAG", "STATUS",
    ];
    Table::of(&headers, groups, |group| {
        let names = |role| Vec::from_iter(servers(group, role)).join(",");
        let subject = format!("store group {}", group.name());
        let is_failure = |finding: &&Finding| finding.subject == subject && finding.status == Severity::Failed;
        let failure = findings.iter().find(is_failure);
        vec![
            group.name().to_owned(),
            objects::variant(group.spec.class),
            group.spec.region.clone(),
            names(MemberRole::Voter),
            names(MemberRole::Learner),
            group.status.leader.clone(),
            group.status.tenants.to_string(),
            format_bytes(group.status.bytes),
            objects::cell(group.status.members.iter().filter_map(|member| member.lag).max()),
            failure.map_or_else(|| state(group), |failure| format!("Not ready, {}", failure.message)),
        ]
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::decoded;
    use serde_json::json;

    fn group(voters: &[&str], learner: &str) -> Served<StoreGroup> {
        decoded(
            json!({"spec": {"voters": voters, "learner": learner}, "status": {"ready": true, "members": [
                {"server": "eu-1", "role": "Voter", "online": true, "revision": 12},
                {"server": "us-1", "role": "Learner", "online": true, "revision": 9},
            ]}}),
        )
    }

    #[test]
    fn change_is_pending_until_the_members_match() {
        assert_eq!(state(&group(&["eu-1"], "us-1")), "Ready, not redundant");
        assert!(pending(&group(&["eu-1", "eu-2"], "us-1")).is_some());
        assert!(pending(&group(&["eu-1"], "")).is_some());
    }
}
