//! What commands show about a region that is cut off, on both sides of the partition (docs/guides/partitions.md).

use crate::app::App;
use crate::client::Served;
use crate::client::http::HttpRequest;
use crate::objects;
use crate::output::Format;
use crate::output::progress::age;
use crate::output::table::Table;
use futures::future::Either;
use hanse_api::Timestamp;
use hanse_api::fleet::StoreStatus;
use hanse_api::fleet::region::{RegionReport, RegionalTenant};
use hanse_api::name::project_namespace;
use hanse_api::nodes::NodeClaim;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_base::clock::timeout;
use hanse_local::error::{Error, ErrorClass, Result};
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Default time to wait for a server's report about its region.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);

/// Describes the time of the last contact, as in `since 2040-01-01T08:00:00Z (5m ago)`.
pub(crate) fn since(time: Timestamp, now: Timestamp) -> String {
    format!("since {time} ({} ago)", age(now.since(time)))
}

/// Warns about each region that is cut off, among those of the tenant clusters with these `stores`.
pub(crate) fn warn_about<'a>(app: &App, stores: impl IntoIterator<Item = &'a StoreStatus>) {
    let regions = stores
        .into_iter()
        .filter_map(|store| Some((&store.region, store.cut_off_since?)));
    for (region, time) in BTreeSet::from_iter(regions) {
        app.output.note(&format!(
            "warning: region {region} is cut off {}; its regional tenant clusters and their nodes are shown as they \
             were then",
            since(time, app.clock.wall())
        ));
    }
}

/// Like [`warn_about`], for those tenant clusters of `claims` that the user may see.
pub(crate) async fn warn_about_claims(app: &App, project: Option<&str>, claims: &[Served<NodeClaim>]) -> Result<()> {
    let owners = BTreeSet::from_iter(claims.iter().map(|c| (c.namespace(), c.spec.v_cluster_ref.as_str())));
    let api = app.management()?.api::<VirtualClusterInstance>();
    let tenants = match api.within(project.map(project_namespace).as_deref()).list().await {
        Err(error) if matches!(error.kind(), ErrorClass::Denied | ErrorClass::NotFound) => Vec::new(),
        listed => listed?,
    };
    let shown = tenants.iter().filter(|t| owners.contains(&(t.namespace(), t.name())));
    warn_about(app, shown.map(|tenant| &*tenant.status.store));
    Ok(())
}

/// Returns the server's report if it is cut off. Errors are left to the command, which the report only explains.
async fn report(app: &App) -> Option<RegionReport> {
    let management = app.management().ok()?;
    let request = HttpRequest::get("/region");
    let limit = app.lookup_timeout(REPORT_TIMEOUT);
    let sent = timeout(&*app.clock, limit, management.http().send_once(&request)).await;
    let response = management.check_status(sent.ok()?.ok()?).ok()?;
    let report: RegionReport = management.parse(&response).ok()?;
    report.cut_off_since.is_some().then_some(report)
}

/// Returns true if the status of a regional tenant cluster is only the last known one, on either side of a partition.
async fn is_outdated(app: &App, store: &StoreStatus) -> bool {
    let is_in_doubt = store.delegation.is_some() && app.contact.is_in_doubt.load(Ordering::Relaxed);
    store.cut_off_since.is_some() || (is_in_doubt && Box::pin(report(app)).await.is_some())
}

/// Fails if the status of `tenant` is only the last known one. A command calls this if it finds `tenant` in the `state`
/// that it asks for, such as `asleep`, because the region then gets no request and may have changed that state.
pub(crate) async fn require_confirmed(app: &App, tenant: &VirtualClusterInstance, state: &str) -> Result<()> {
    if !is_outdated(app, &tenant.status.store).await {
        return Ok(());
    }

    let name = tenant.name();
    let message = format!("tenant cluster {name} is shown as {state}, but a region is cut off, so this is not certain");
    Err(Error::failed(message).with_hint("repeat the command when the region is connected again"))
}

/// Warns if the server itself is cut off.
pub(crate) async fn warn_about_server(app: &App) {
    if let Some(RegionReport {
        server,
        region,
        cut_off_since: Some(time),
        credentials_expire,
        ..
    }) = report(app).await
    {
        app.output.note(&format!(
            "warning: server {server} in region {region} is cut off {}, and knows of no later changes elsewhere{}",
            since(time, app.clock.wall()),
            objects::cell(credentials_expire.map(|end| format!("; it accepts no credentials after {end}")))
        ));
    }
}

/// Runs `read`, which must change nothing. If the server rejects it, is cut off, and still serves tenant clusters that
/// are `wanted`, returns those instead of retrying.
pub(crate) async fn read_or_regional<T>(
    app: &App,
    read: impl Future<Output = Result<T>>,
    wanted: impl Fn(&RegionalTenant) -> bool,
) -> Result<Either<T, Vec<RegionalTenant>>> {
    let regional = async {
        app.contact.unavailable.notified().await;
        let mut tenants = report(app).await?.tenants;
        tenants.retain(wanted);
        (!tenants.is_empty()).then_some(tenants)
    };
    tokio::select! {
        outcome = Box::pin(read) => outcome.map(Either::Left),
        Some(tenants) = Box::pin(regional) => Ok(Either::Right(tenants)),
    }
}

/// Like [`read_or_regional`], for a command that prints. A document is never replaced, because a script would take the
/// replacement for complete.
pub(crate) async fn show_or_regional(
    app: &App,
    format: Format,
    command: impl Future<Output = Result<()>>,
    wanted: impl Fn(&RegionalTenant) -> bool,
) -> Result<()> {
    let wanted = |tenant: &RegionalTenant| matches!(format, Format::Table | Format::Wide) && wanted(tenant);
    let Either::Right(tenants) = read_or_regional(app, Box::pin(command), wanted).await? else {
        return Ok(());
    };

    let headers = ["NAME", "PROJECT", "CLUSTER", "PHASE", "STATUS AGE", "MESSAGE"];
    let table = Table::of(&headers, tenants, |tenant| {
        let phase = format!("{:?}", tenant.phase);
        let old = age(Duration::from_secs(tenant.age_seconds));
        vec![tenant.name, tenant.project, tenant.cluster, phase, old, tenant.message]
    });

    app.output
        .note("this server can show only the regional tenant clusters of its own region:");
    app.output.print(&table.render(app.output.out))
}
