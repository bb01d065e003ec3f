//! `hanse up`: brings the local installation to a running state from any current state.

mod demo;
pub(crate) mod launcher;
mod templates;
mod tools;

use crate::app::App;
use crate::logins::{Login, Logins};
use crate::output::progress::{Step, format_duration};
use clap::Args;
use hanse_agent::tools::ToolSearch;
use hanse_local::error::{Error, Result};
use hanse_local::files;
use hanse_local::generate::{self, GenerateDeps};
use hanse_local::installation::{Installation, InstallationLock};
use hanse_local::layout::{Layout, Plan};
use hanse_local::{allow_outbound, cleanup, exec_on_host, preflight, real_nodes, required_isolation};
use hanse_net::address::Rule;
use launcher::{DEMO_TENANT, Launcher};

/// Default regions of a new installation.
const DEFAULT_REGIONS: [&str; 3] = ["eu", "us", "ap"];

/// Options of `up`.
#[derive(Clone, Debug, Args)]
pub(crate) struct UpArgs {
    /// Comma-separated region names for a new installation [default: eu,us,ap]
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    pub(crate) regions: Option<Vec<String>>,
    /// Loopback address block for a new installation: addresses start at 127.<B>.0.1 [default: 0]
    #[arg(long, value_name = "B")]
    pub(crate) address_block: Option<u8>,
    /// Do not create an initial tenant cluster
    #[arg(long)]
    pub(crate) no_tenant: bool,
    /// Add sample projects, users, templates and sleeping tenant clusters
    #[arg(long, conflicts_with = "no_tenant")]
    pub(crate) demo: bool,
    /// Let `kubectl exec` in a simulated pod run its command on this machine (only for trusted users)
    #[arg(long)]
    pub(crate) exec_on_host: bool,
    /// Let the webhooks and snapshot buckets of projects reach this local or private destination from now on
    #[arg(long, value_delimiter = ',', value_name = "ADDRESS:PORT")]
    pub(crate) allow_outbound: Vec<Rule>,
}

/// Runs `hanse up`.
pub(crate) async fn up(app: &App, args: &UpArgs) -> Result<()> {
    let start = app.clock.mono();
    let layout = app.layout()?;
    let (plan, existing) = resolve_plan(&layout, args)?;
    let is_new = !layout.home().exists();
    let location = tools::check(&layout, ToolSearch::from_env(None))?;
    preflight::run(&layout, &plan, &*app.clock).await?;

    let prepared = prepare(app, &layout, &plan, existing).await;
    if prepared.is_err() && is_new {
        // Nothing has started yet, so leave the machine as it was.
        cleanup::remove_all(&layout)?;
    }
    let (installation, lock) = prepared?;

    if let Some(location) = location {
        tools::save(&layout, &location)?;
    }
    let note = |text: &str| app.output.note(text);
    allow_outbound::apply(&installation, &args.allow_outbound, &*app.clock, note).await?;
    exec_on_host::apply(&installation, args.exec_on_host, &*app.clock, note).await?;
    required_isolation::apply(&installation, args.exec_on_host, &*app.clock, note).await?;

    let regions = installation.plan.regions();
    let launcher = Launcher::new(app, &installation, &lock)?;
    launcher.start_servers(&regions).await?;
    launcher.start_agents(&regions).await?;
    if let Err(error) = real_nodes::apply(&layout, real_nodes::Action::Boot).await {
        note(&format!("{error}; to replace it, run `hanse node delete`"));
    }

    let login = log_in(&installation)?;
    launcher.ensure_templates().await?;
    if !existing
        && regions.len() > 1
        && let Err(error) = launcher.wait_for_store_groups().await
    {
        note(&format!("warning: {error}; see `hanse store-group list`"));
    }
    let suggested = launcher.ensure_tenants(!args.no_tenant).await?;
    if args.demo {
        demo::apply(app, &launcher.management, &installation.plan.regions).await?;
    }

    let took = format_duration(app.clock.mono().saturating_sub(start));
    app.output
        .line(&summary(&installation.plan, suggested.as_deref(), &took))?;
    crate::commands::ui::print_local_link(app, &login).await
}

/// Returns the existing plan or a new one. The flag is true if the plan already existed.
fn resolve_plan(layout: &Layout, args: &UpArgs) -> Result<(Plan, bool)> {
    let Some(installation) = Installation::load(layout)? else {
        let regions = args
            .regions
            .clone()
            .unwrap_or_else(|| DEFAULT_REGIONS.map(str::to_owned).to_vec());
        return Ok((Plan::new(&regions, args.address_block.unwrap_or(0))?, false));
    };

    let plan = installation.plan;
    let mismatch = |setting: &str, actual: &str, requested: &str| {
        Error::usage(format!(
            "the installation in {} has {setting} {actual}, not {requested}",
            layout.home().display()
        ))
        .with_hint("omit the flag, or create another installation with --home DIR and --address-block N")
    };
    if let Some(requested) = &args.regions
        && *requested != plan.regions
    {
        return Err(mismatch("the regions", &plan.regions.join(","), &requested.join(",")));
    }
    if let Some(requested) = args.address_block
        && requested != plan.address_block
    {
        let actual = plan.address_block.to_string();
        return Err(mismatch("the address block", &actual, &requested.to_string()));
    }
    Ok((plan, true))
}

async fn prepare(app: &App, layout: &Layout, plan: &Plan, existing: bool) -> Result<(Installation, InstallationLock)> {
    files::create_private_dir(layout.home())?;
    let lock = InstallationLock::acquire(layout, &*app.clock).await?;

    let step = Step::start(app.output, &app.clock, "configuration");
    let installation = match Installation::load(layout)? {
        Some(installation) => {
            generate::write_missing_configs(&installation)?;
            installation
        }
        None => {
            let deps = GenerateDeps {
                rng: &*app.rng,
                now: app.clock.wall(),
            };
            generate::generate(layout, plan, &deps)?
        }
    };

    let state = if existing { "found in" } else { "created in" };
    step.done(&format!("{state} {}", layout.home().display()));
    Ok((installation, lock))
}

/// Logs the user in to the installation, so that later commands use it.
fn log_in(installation: &Installation) -> Result<Login> {
    let mut logins = Logins::load()?;
    let login = Login {
        server: installation.plan.url(),
        access_key: installation.admin_key()?,
        insecure: false,
        ca: Some(installation.ca()?),
        gateways: Vec::new(),
    };
    logins.set(login.clone());
    logins.save().map(|()| login)
}

fn summary(plan: &Plan, tenant: Option<&str>, took: &str) -> String {
    let mut text = format!(
        "\nHanse is running with {} region{} ({}) at {}, and you are logged in. Startup took {took}.\n\n",
        plan.regions.len(),
        if plan.regions.len() == 1 { "" } else { "s" },
        plan.regions.join(", "),
        plan.url(),
    );

    let mut line = |command: &str, comment: &str| text.push_str(&format!("  {command:<34} # {comment}\n"));
    match tenant {
        Some(name) => line(&format!("hanse connect {name}"), "point kubectl at a tenant cluster"),
        None => line(
            &format!("hanse create {DEMO_TENANT}"),
            "create a tenant cluster, then run hanse connect",
        ),
    }
    line("kubectl get nodes", "list its nodes, once connected");

    let elsewhere = plan.regions.get(1).map(|region| format!(" --region {region}"));
    let another = format!("hanse create team-b{}", elsewhere.unwrap_or_default());
    line(&another, "create another tenant cluster");
    line("hanse template list", "see the templates to create one from");
    line("hanse status", "check the installation");
    if let [first, _, ..] = &plan.regions[..] {
        line(
            &format!("hanse kill {first}"),
            "kill a region (hanse start restarts it)",
        );
    }
    line("hanse down", "stop everything (--delete also removes the data)");

    text.truncate(text.trim_end().len());
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn existing_plan_cannot_be_changed() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::find(Some(dir.path())).unwrap();
        let args = |regions: &[&str], block| UpArgs {
            regions: (!regions.is_empty()).then(|| regions.iter().map(|r| (*r).to_owned()).collect()),
            address_block: block,
            no_tenant: false,
            demo: false,
            exec_on_host: false,
            allow_outbound: Vec::new(),
        };
        let (new, existing) = resolve_plan(&layout, &args(&[], None)).unwrap();
        assert_eq!(
            (new.regions.join(","), new.address_block, existing),
            ("eu,us,ap".to_owned(), 0, false)
        );
        std::fs::write(
            layout.plan(),
            format!(
                "format = {}\nregions = [\"a\", \"b\"]\naddress_block = 4\n",
                hanse_base::format::VERSION
            ),
        )
        .unwrap();
        assert!(resolve_plan(&layout, &args(&[], None)).unwrap().1);
        assert!(resolve_plan(&layout, &args(&["a", "b"], Some(4))).unwrap().1);
        let error = resolve_plan(&layout, &args(&["a"], None)).unwrap_err();
        assert!(error.to_string().contains("regions a,b, not a"), "{error}");
        assert!(
            resolve_plan(&layout, &args(&[], Some(5)))
                .unwrap_err()
                .hint()
                .unwrap()
                .contains("--home")
        );
    }

    #[test]
    fn summary_lists_next_steps() {
        let plan = Plan::new(&["eu".into(), "us".into()], 0).unwrap();
        let text = summary(&plan, Some("demo"), "12.3 s");
        for part in [
            "2 regions (eu, us)",
            "hanse connect demo",
            "hanse status",
            "hanse down",
            "12.3 s",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert!(summary(&plan, None, "").contains("hanse create demo"));
    }
}
