//! What the worker does in an agent that is not the leader: it reads the leader's objects, and routes requests.

use super::{Cluster, Namespace, Worker};
use crate::runtimes::hosted::error::Error;
use hanse_api::fleet::intent::TenantIntent;

impl Worker<'_> {
    /// Serves the pods that the stored state allows. It changes no object.
    pub(super) async fn follow(&mut self, desired: Option<&TenantIntent>) -> Result<(), Error> {
        self.upgrade_permit.release();
        self.pods.ready_candidate = None;

        let Some(intent) = desired else {
            self.forget_namespace();
            return Ok(());
        };
        self.route(intent)?;

        if self.namespaces.is_none() {
            let any = Cluster::unused(&self.runtime.connected, self.tenant).await?;
            self.namespaces = Some(any.watch_namespaces());
        }

        // This starts the listener before the first pod connects to it.
        self.runtime.connected.store().await?;
        self.reload().await?;
        let cluster = self.namespace.as_ref().map(|namespace| namespace.cluster.clone());
        let Some((cluster, state)) = cluster.zip(self.state.clone()) else {
            return Ok(());
        };
        let Some((grant, _)) = self.grant(intent).await? else {
            self.traffic.close();
            self.pods.was_ready = false;
            return Ok(());
        };

        self.pods.observed = cluster.reader.observe(false).await?;
        self.pods.observed_at = self.now;
        self.route(intent)?;

        // The report counts the pods that should run, and must be right at the moment of a promotion.
        self.render(&state.sized(intent), &state, &grant).map(drop)
    }

    /// Finds the tenant's namespace, and reads the state that another agent has stored there.
    pub(super) async fn reload(&mut self) -> Result<(), Error> {
        let found = Cluster::find(&self.runtime.connected, self.tenant).await?;
        if let Some(known) = &self.namespace
            && found
                .as_ref()
                .is_none_or(|found| found.reader.namespace != known.cluster.reader.namespace)
        {
            self.forget_namespace();
        }

        if let Some(cluster) = found {
            self.state = cluster.load_state().await?.or(self.state.take());
            match &mut self.namespace {
                Some(namespace) => namespace.cluster = cluster,
                None => self.namespace = Some(Namespace::new(cluster)),
            }
        }
        Ok(())
    }
}
