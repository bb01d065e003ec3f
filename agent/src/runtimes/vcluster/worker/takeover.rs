//! The worker's part in the adoption of a running vCluster, and in its release (docs/design/adoption.md).

use super::Worker;
use crate::adoption::{self, AdoptionError, Claim};
use crate::runtimes::hosted::error::Error;
use crate::runtimes::vcluster::cluster::Cluster;
use crate::runtimes::vcluster::values::Config;
use hanse_api::fleet::intent::{Adoption, TenantIntent};
use hanse_api::tenants::kubernetes_version::Version;
use hanse_k8s::ApiClient;

impl Worker<'_> {
    fn api(&self, cluster: &Cluster<'_>) -> ApiClient {
        ApiClient::new(cluster.reader.client.clone(), self.host.clock.clone())
    }

    /// Adopts the vCluster unless that is done. Returns `intent` with the vCluster's own keys.
    pub(super) async fn adopt(
        &mut self,
        cluster: &Cluster<'_>,
        intent: &TenantIntent,
        wanted: &Adoption,
    ) -> Result<Box<TenantIntent>, Error> {
        let api = self.api(cluster);
        let release = &cluster.release;
        if self.is_leader {
            let claim = Claim {
                api: &api,
                namespace: &release.namespace,
                release: &release.name,
                owner: cluster.reader.owner,
                adoption: wanted,
            };
            Box::pin(self.take_over(&claim)).await?;
        } else if self.record.rollout.is_none() {
            // No watch would tell of the leader's next record, so this is retried.
            return Err(Error::NoPod);
        }

        let keys = adoption::read_keys(&api, &release.namespace, &release.name).await;
        if matches!(keys, Err(AdoptionError::Refused(_))) {
            Box::pin(self.start_without_keys(cluster, intent)).await?;
            let is_ready = self.observed.ready().next().is_some();
            let is_late = self.observed_at >= self.attempt.started + self.runtime.ready_timeout;
            await_keys(is_ready, is_late)?;
        }

        let mut intent = Box::new(intent.clone());
        intent.pki = Some(keys?);
        Ok(intent)
    }

    /// Wakes a vCluster whose Secret is missing. It writes that when it starts.
    async fn start_without_keys(&mut self, cluster: &Cluster<'_>, intent: &TenantIntent) -> Result<(), Error> {
        self.observe(cluster).await?;
        let mut asleep = self.observed.workloads.clone();
        asleep.retain(|workload| workload.awake_replicas.is_some());
        if !self.is_leader || asleep.is_empty() {
            return Ok(());
        }

        self.host.leadership.confirm(&*self.host.clock).await?;
        Box::pin(self.prepare(cluster, intent)).await?;
        for workload in &asleep {
            Box::pin(self.wake(cluster, workload)).await?;
        }
        Ok(())
    }

    async fn take_over(&mut self, claim: &Claim<'_>) -> Result<(), Error> {
        let checked = claim.check().await;
        if matches!(checked, Err(AdoptionError::Refused(_))) {
            self.traffic.close();
        }

        match checked? {
            Some(checked) => {
                let (release, version) = checked.vcluster.as_ref().ok_or(Error::NotVcluster)?;
                let found = Config::found(&release.chart_version, *version, release.values.clone());
                self.record.start_from(found);
                // The next agent must find the values once the namespace is the tenant's.
                self.save().await?;
                claim.commit(&checked).await.map_err(AdoptionError::Api)?;
            }
            // The agent has lost its record, so it continues from the release as that is now.
            None if self.record.found.is_none() => {
                let release = adoption::read_release(claim.api, claim.namespace, claim.release).await?;
                let tag = release.values["controlPlane"]["distro"]["k8s"]["image"]["tag"].as_str();
                let version = tag.and_then(Version::parse);
                let version = version.or_else(|| Version::parse(&claim.adoption.kubernetes_version));

                let found = Config::found(
                    &release.chart_version,
                    version.ok_or(Error::NotVcluster)?,
                    release.values,
                );
                self.record.start_from(found);
            }
            None => {}
        }
        Ok(())
    }

    /// Gives up the namespace of a vCluster that is awake.
    pub(super) async fn release(&mut self, cluster: &Cluster<'_>) -> Result<(), Error> {
        let api = self.api(cluster);
        let release = adoption::release(&api, &cluster.release.namespace, cluster.reader.owner);
        let released = self.limits.suspended(Box::pin(release)).await;
        Ok(released.map_err(AdoptionError::Api)?)
    }
}

/// Returns a temporary error while a vCluster may still write its missing Secret. It does that after its pod is ready.
fn await_keys(is_ready: bool, is_late: bool) -> Result<(), Error> {
    match (is_ready, is_late) {
        (false, _) => Err(Error::NoPod),
        (true, false) => Err(Error::NoCredentials),
        (true, true) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ready_pod_has_time_to_write_its_secret() {
        assert!(await_keys(false, false).is_err_and(|error| error.retryable()));
        assert!(await_keys(true, false).is_err_and(|error| error.retryable()));
        assert!(await_keys(true, true).is_ok());
    }
}
