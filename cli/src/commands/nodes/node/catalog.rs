//! `hanse node list`, `types` and `pools`.

use super::tables::{self, POOL_HEADERS, PoolSet};
use crate::app::App;
use crate::client::Served;
use crate::client::management::path;
use crate::flags::{OutputArgs, ProjectArgs};
use crate::output::Format;
use crate::output::table::Table;
use crate::{objects, tenant};
use clap::Args;
use hanse_api::Timestamp;
use hanse_api::kinds::{NODE_POOL_SETS, PROJECTS};
use hanse_api::nodes::labels::{CAPACITY_TYPE, GPU_MODEL, NVLINK_DOMAIN, REGION, ZONE};
use hanse_api::nodes::node_type::ALL_CLAIMED;
use hanse_api::nodes::{NodeType, devices, gpus};
use hanse_local::error::Result;
use serde::Deserialize;

/// Options of the commands that list what one project has.
#[derive(Debug, Args)]
pub(crate) struct ScopeArgs {
    #[command(flatten)]
    pub(super) project: ProjectArgs,
    /// List those of all projects
    #[arg(short = 'A', long, conflicts_with = "project")]
    all_projects: bool,
    #[command(flatten)]
    pub(super) output: OutputArgs,
}

impl ScopeArgs {
    fn project(&self) -> Option<&str> {
        (!self.all_projects).then_some(&self.project.project)
    }
}

/// The subresource `nodetypes` of a project.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ProjectNodeTypes {
    node_types: Vec<Served<NodeType>>,
}

/// Runs `hanse node list`.
pub(super) async fn claims(app: &App, args: &ScopeArgs) -> Result<()> {
    let claims = tenant::list_in(app.management()?.api(), args.project()).await?;
    let format = args.output.output;
    let table = tables::claim_table(&claims, app.clock.wall(), true, format == Format::Wide);
    app.output
        .list(format, &claims, &table.or_note("no node claims found"))?;
    crate::partition::warn_about_claims(app, args.project(), &claims).await
}

/// Runs `hanse node pools`.
pub(super) async fn pools(app: &App, args: &ScopeArgs) -> Result<()> {
    let mut sets = tenant::list_in::<PoolSet>(app.management()?.api_of(&NODE_POOL_SETS), args.project()).await?;
    sets.retain(|set| !set.status.pools.is_empty());

    let mut headers = vec!["PROJECT", "TENANT"];
    headers.extend(POOL_HEADERS);
    let mut table = Table::new(&headers);
    for set in &sets {
        for pool in &set.status.pools {
            let mut row = vec![objects::project(&set.metadata).to_owned(), set.metadata.name.clone()];
            row.extend(tables::pool_cells(pool));
            table.row(row);
        }
    }

    let if_empty = "no node pools found; declare them in privateNodes.autoNodes, as the template gpu does";
    app.output.list(args.output.output, &sets, &table.or_note(if_empty))
}

/// Runs `hanse node types`.
pub(super) async fn types(app: &App, args: &ScopeArgs) -> Result<()> {
    let management = app.management()?;
    let project = &args.project.project;
    let format = args.output.output;

    let mut types: Vec<Served<NodeType>> = if args.all_projects {
        management.api::<NodeType>().list().await?
    } else {
        tenant::require_project(&management, project).await?;
        let subresource = format!("{}/nodetypes", path(&PROJECTS, None, Some(project)));
        management.fetch::<ProjectNodeTypes>(&subresource).await?.node_types
    };
    types.sort_by(|a, b| (&a.spec.provider_ref, a.spec.cost).cmp(&(&b.spec.provider_ref, b.spec.cost)));

    let table = type_table(&types, app.clock.wall(), format == Format::Wide);
    let if_empty = "no node types found; an administrator can add a NodeProvider, and allow its types with `hanse \
                    project update PROJECT --allow-node-types 'PROVIDER.*'`";
    app.output.list(format, &types, &table.or_note(if_empty))
}

fn type_table(types: &[Served<NodeType>], now: Timestamp, wide: bool) -> Table {
    let mut headers = vec![
        "NAME",
        "CPU",
        "MEMORY",
        "GPUS",
        "ZONE",
        "CAPACITY",
        "COST/HOUR",
        "CLAIMED",
    ];
    if wide {
        headers.extend(["REGION", "NVLINK"]);
    }
    let has_devices = types.iter().any(|node_type| !node_type.spec.devices.is_empty());
    if has_devices {
        headers.push("DEVICES");
    }
    headers.push("STATUS");

    let mut table = Table::new(&headers);
    for node_type in types {
        let spec = &node_type.spec;
        let status = &node_type.status;
        let property = |key| tables::property(&spec.properties, key);
        let claimed = status.capacity.claimed;

        let mut row = vec![
            node_type.metadata.name.clone(),
            tables::property(&spec.resources, "cpu"),
            tables::property(&spec.resources, "memory"),
            match gpus::physical(&spec.properties, &spec.resources) {
                0 => String::new(),
                count => tables::join(&[&count.to_string(), &property(GPU_MODEL)], " "),
            },
            property(ZONE),
            property(CAPACITY_TYPE),
            tables::cost(spec.cost),
            match spec.max_capacity {
                Some(total) => format!("{claimed}/{total}"),
                None => claimed.to_string(),
            },
        ];

        if wide {
            row.extend([property(REGION), property(NVLINK_DOMAIN)]);
        }
        if has_devices {
            row.push(devices::describe(&spec.devices));
        }
        row.push(match status.unavailable_until.filter(|until| *until > now) {
            Some(until) => format!("no capacity until {until}"),
            None if status.conditions.iter().any(|c| c.reason == ALL_CLAIMED) => "all claimed".to_owned(),
            None => "Available".to_owned(),
        });
        table.row(row);
    }
    table
}
