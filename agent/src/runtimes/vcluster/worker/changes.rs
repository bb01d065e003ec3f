//! The worker's changes in the connected cluster.

use super::{MAX_ATTEMPTS, Next, Worker};
use crate::helm::{Reach, UpgradeOptions};
use crate::runtimes::hosted::error::Error;
use crate::runtimes::hosted::observed::{Pod, Workload};
use crate::runtimes::vcluster::cluster::Cluster;
use crate::runtimes::vcluster::deployed;
use crate::runtimes::vcluster::host_content::HostContent;
use crate::runtimes::vcluster::plan::Change;
use crate::runtimes::vcluster::shared::desired_limits;
use crate::runtimes::vcluster::values::Rendered;
use crate::store::vcluster_state;
use hanse_api::fleet::intent::TenantIntent;
use hanse_k8s::ApiClient;
use std::time::Duration;

/// Interval at which the certificates in the Secrets of a release are checked for renewal.
const PREPARE_INTERVAL: Duration = Duration::from_secs(12 * 3600);
/// Time that helm has to apply the chart. It does not wait for pods.
const HELM_TIMEOUT: Duration = Duration::from_secs(60);

/// A tenant that should run, and the release that it needs.
pub(super) struct Wanted<'a> {
    pub(super) intent: &'a TenantIntent,
    pub(super) target: &'a Rendered,
}

impl Worker<'_> {
    /// Makes `change`, unless the worker follows or backs off. `wanted` is set for a tenant that should run.
    pub(super) async fn try_change(
        &mut self,
        cluster: &Cluster<'_>,
        change: Change,
        wanted: Option<Wanted<'_>>,
    ) -> Next {
        let error = self.attempt.error.as_ref();
        if !self.is_leader || error.is_some_and(|(_, retry_at)| self.observed_at < *retry_at) {
            return Next::Wait;
        }

        let repeated = self.attempt.last_change.take_if(|(last, _)| *last == change);
        let repeats = repeated.map_or(0, |(_, count)| count);
        tracing::debug!(tenant = self.tenant, ?change, "next change");
        let outcome = if repeats < MAX_ATTEMPTS {
            Box::pin(self.change(cluster, &change, wanted)).await
        } else {
            Err(Error::NoEffect)
        };

        match outcome {
            Ok(()) => {
                self.attempt.error = None;
                self.attempt.last_change = Some((change, repeats + 1));
            }
            Err(error) => {
                self.log(&error, self.attempt.error.as_ref());
                let retry_at = self.host.clock.mono() + self.change_backoff.next(&*self.host.rng);
                self.attempt.error = Some((error, retry_at));
            }
        }
        Next::Continue
    }

    async fn change(
        &mut self,
        cluster: &Cluster<'_>,
        change: &Change,
        wanted: Option<Wanted<'_>>,
    ) -> Result<(), Error> {
        self.host.leadership.confirm(&*self.host.clock).await?;
        match (change, wanted) {
            (Change::Prepare, Some(Wanted { intent, .. })) => self.prepare(cluster, intent).await,
            (Change::Resync, Some(Wanted { intent, .. })) => {
                Box::pin(cluster.delete_synced_settings()).await?;
                self.prepare(cluster, intent).await
            }
            (Change::Apply, Some(Wanted { intent, target })) => self.apply(cluster, intent, target).await,
            // Only the plan of a tenant that should run contains these changes.
            (Change::Prepare | Change::Resync | Change::Apply, None) => Ok(()),
            (Change::Hold(workload, is_held), _) => cluster.hold(workload, *is_held).await,
            (Change::DeletePod(pod), _) => cluster.delete_pod(pod).await,
            (Change::ScaleDown(workload), _) => cluster.scale(workload, 0, Some(workload.replicas)).await,
            (Change::ScaleUp(workload), _) => self.wake(cluster, workload).await,
            (Change::DeleteSyncedPods, _) => cluster.delete_synced_pods().await,
            (Change::Uninstall, _) => Ok(self.host.helm.uninstall_without_hooks(&cluster.release).await?),
            (Change::DeleteNamespace, _) => {
                let content = HostContent::new(self.runtime, self.tenant);
                Box::pin(content.release(&cluster.release.namespace)).await;
                cluster.delete_namespace().await
            }
            (Change::Release, _) => self.release(cluster).await,
        }
    }

    pub(super) async fn prepare(&mut self, cluster: &Cluster<'_>, intent: &TenantIntent) -> Result<(), Error> {
        cluster.ensure_namespace().await?;
        self.limits
            .ensure(&desired_limits(intent).ok_or(Error::WrongRuntime)?)
            .await?;

        // An adopted vCluster keeps its keys.
        if self.record.adoption.is_some() {
            self.attempt.prepare_at = self.host.clock.mono() + PREPARE_INTERVAL;
            return Ok(());
        }

        let release = &cluster.release;
        let grant = self.grant.as_ref();
        let now = self.host.clock.wall();
        let secrets = vcluster_state::apply(
            &cluster.reader.client,
            &release.namespace,
            &release.name,
            intent,
            grant,
            now,
        );
        self.runtime
            .connected
            .bounded("write the tenant's certificates", secrets)
            .await?;

        self.record.epoch = grant.map(|_| intent.epoch);
        self.attempt.prepare_at = self.host.clock.mono() + PREPARE_INTERVAL;
        Ok(())
    }

    async fn apply(&mut self, cluster: &Cluster<'_>, intent: &TenantIntent, target: &Rendered) -> Result<(), Error> {
        let helm = &self.host.helm;
        let release = &cluster.release;
        let values = [target.values.as_str()];

        // Only administrators can choose the source of the vCluster chart.
        let source = self.runtime.defaults.source(&target.chart);
        let chart = helm.fetch(&source, &Reach::Any).await.map_err(Error::Check)?;
        let manifests = helm.template(release, &chart, &values).await.map_err(Error::Check)?;
        if !manifests.contains(&target.fingerprint) {
            return Err(Error::NotVcluster);
        }

        self.prepare(cluster, intent).await?;
        let is_new = self.observed.control_plane().is_none() && self.observed.pods.is_empty();
        if is_new && let Some(grant) = &self.grant {
            Box::pin(vcluster_state::prepare_install(grant)).await?;
        } else if !is_new {
            Box::pin(self.forget_deployed(target)).await?;
        }

        self.record.applied = None;
        self.save().await?;
        cluster.delete_unfinished_revisions().await?;

        let options = UpgradeOptions {
            timeout: HELM_TIMEOUT,
            recover: false,
            ..UpgradeOptions::default()
        };
        helm.upgrade(release, &chart, &values, &options).await?;
        tracing::info!(
            tenant = self.tenant,
            chart = target.chart.version,
            "applied the release"
        );

        self.record.applied = Some(target.fingerprint.clone());
        self.attempt.started = self.host.clock.mono();
        self.save().await
    }

    /// Keeps the next control plane from uninstalling anything.
    async fn forget_deployed(&mut self, target: &Rendered) -> Result<(), Error> {
        let rollout = self.record.rollout.as_ref();
        let upgrade = rollout.and_then(|rollout| Some((rollout.active(), rollout.candidate()?)));
        match (upgrade, self.traffic.client(), &self.grant) {
            // Without its record, vCluster would upgrade every chart.
            (Some((active, next)), ..) if !next.may_uninstall_after(active) => Ok(()),
            (Some((active, next)), Some(client), _) => {
                let known = [
                    self.traffic.serving().map(|pod| pod.fingerprint),
                    Some(&target.fingerprint),
                ];
                let is_other = |pod: &Pod| !pod.is_terminating && !known.contains(&Some(&pod.instance.fingerprint));
                let has_other_pod = self.observed.pods.iter().any(is_other);
                let api = ApiClient::new(client, self.host.clock.clone());
                let forget = deployed::forget(&api, active.deployed(), next.deployed(), has_other_pod);
                self.runtime
                    .connected
                    .bounded("read what vCluster has installed", forget)
                    .await
            }
            (.., Some(grant)) => Ok(vcluster_state::forget_deployed(grant).await?),
            (Some(_), None, None) => Err(Error::WouldUninstall),
            (None, _, None) => Ok(()),
        }
    }

    pub(super) async fn wake(&mut self, cluster: &Cluster<'_>, workload: &Workload) -> Result<(), Error> {
        if let Some(grant) = &self.grant {
            let observed = cluster.reader.observe(true).await?;
            if observed.pods.is_empty() && !observed.has_synced_pods {
                if vcluster_state::is_restored(grant).await? {
                    Box::pin(cluster.delete_synced_settings()).await?;
                    Box::pin(cluster.delete_synced_routes()).await?;
                    Box::pin(vcluster_state::prepare_install(grant)).await?;
                } else {
                    vcluster_state::prepare_wake(grant).await?;
                }
            }
        }
        cluster
            .scale(workload, workload.awake_replicas.unwrap_or(1), None)
            .await
    }
}
