//! Syncs project secrets to the tenant clusters that request them (`hanse_api::tenants::secret_sync`). Spaces are
//! treated in the same way, and may also request shared secrets.
//!
//! A tenant cluster receives only the secrets that both its owner and its project may use.
//! As for long-running requests, the owner and the owner's permissions are checked again whenever permissions or
//! secrets change.
//!
//! The values of a secret are sent only after an audit event about that is committed: once per subscription, and again
//! after each change of the secret.

use crate::gateway::Gateway;
use crate::state::GatewayState;
use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt};
use hanse_api::access::grantors::REGISTRATION;
use hanse_api::access::{Owner, ProjectSecret, Target};
use hanse_api::audit_event::{AuditEvent, AuditUser, ObjectReference};
use hanse_api::kinds::{KindName, PLATFORM_NAMESPACE, PROJECT_SECRETS, SHARED_SECRETS};
use hanse_api::name::{check_subdomain, project_of_namespace};
use hanse_api::tenants::InstanceKind;
use hanse_api::tenants::secret_sync::{MAX_REQUESTED_SECRETS, SecretSyncRequest, SecretUpdate};
use hanse_api::tenants::virtual_cluster_instance::access;
use hanse_auth::permission_changes::PermissionChanges;
use hanse_base::clock::timeout;
use hanse_shares::{Eviction, Holder, Share};
use hanse_state::objects::ObjectKey;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Delay after a change, so that a burst of changes is handled in one pass.
const DEBOUNCE: Duration = Duration::from_millis(200);
/// Timeout for committing the audit event of a delivery.
const AUDIT_TIMEOUT: Duration = Duration::from_secs(5);

/// One tenant cluster's subscription to project secrets.
struct Subscription {
    state: Arc<GatewayState>,
    changes: PermissionChanges,
    /// Returns true while the requesting agent still hosts the tenant cluster.
    is_hosted: Box<dyn Fn() -> bool + Send + Sync>,
    _share: Share,
    /// Connected cluster whose agent receives the secrets.
    cluster: String,
    namespace: String,
    tenant: String,
    kind: InstanceKind,
    /// True if the requested secrets are shared secrets.
    shared: bool,
    requested: BTreeSet<String>,
    /// Secrets that remain to be checked in this pass, against `owner`.
    pending: Vec<String>,
    owner: Option<Owner>,
    /// Last revision sent for each secret, or 0 if the secret is missing or not allowed.
    sent_revisions: BTreeMap<String, i64>,
}

impl Gateway {
    /// Streams the secrets that a tenant cluster requests, one JSON line each, initially and after every change, while
    /// `is_hosted` returns true. Returns `None` if too many streams are open.
    pub fn watch_secrets(
        &self,
        cluster: &str,
        kind: InstanceKind,
        instance: ObjectKey,
        request: SecretSyncRequest,
        is_hosted: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Option<BoxStream<'static, Bytes>> {
        let holder = Holder::of_namespace(&instance.namespace).member("synced secrets");
        let eviction = Eviction::default();
        let share = self.state.shares.streams.acquire(&holder, 1, &eviction).ok()?;

        let valid_names = request.secrets.into_iter().filter(|name| check_subdomain(name).is_ok());
        let subscription = Subscription {
            state: Arc::clone(&self.state),
            // Subscribe before the first read, so that no change is missed.
            changes: self.state.context.authorizer.permission_changes(),
            is_hosted: Box::new(is_hosted),
            _share: share,
            cluster: cluster.to_owned(),
            namespace: instance.namespace,
            tenant: instance.name,
            kind,
            shared: request.shared && kind == InstanceKind::Space,
            requested: valid_names.take(MAX_REQUESTED_SECRETS).collect(),
            pending: Vec::new(),
            owner: None,
            sent_revisions: BTreeMap::new(),
        };

        let lines = stream::unfold((subscription, true), |(mut subscription, is_first)| async move {
            let line = subscription.next(is_first).await?;
            Some((line, (subscription, false)))
        });
        Some(lines.take_until(async move { eviction.wait().await }).boxed())
    }
}

impl Subscription {
    /// Returns the kind and the namespace of the requested secrets.
    fn source(&self) -> (&'static KindName, &str) {
        if self.shared {
            (&SHARED_SECRETS, PLATFORM_NAMESPACE)
        } else {
            (&PROJECT_SECRETS, self.namespace.as_str())
        }
    }

    /// Returns the project and the name of the tenant cluster, or `None` for a space.
    fn tenant_cluster(&self) -> Option<(&str, &str)> {
        let project = project_of_namespace(&self.namespace).filter(|_| self.kind == InstanceKind::Tenant)?;
        Some((project, &self.tenant))
    }

    /// Waits for a change. Returns `None` if the subscription must end.
    async fn changed(&mut self) -> Option<()> {
        let mut changes = self.changes.clone();
        tokio::select! {
            () = changes.changed() => {}
            () = self.state.drain() => return None,
            () = self.state.context.authenticator.expired_for(self.tenant_cluster()) => return None,
        }
        self.changes = changes;
        Some(())
    }

    /// Returns the next line, or `None` when the server drains or is cut off, the tenant cluster has moved or a
    /// delivery cannot be audited. The agent then subscribes again, on any server.
    async fn next(&mut self, is_first: bool) -> Option<Bytes> {
        let mut refresh = is_first;
        loop {
            let authenticator = &self.state.context.authenticator;
            if !(self.is_hosted)() || authenticator.is_expired_for(self.tenant_cluster()).await {
                return None;
            }

            if refresh {
                self.owner = self.owner().await;
                self.pending = self.requested.iter().cloned().collect();
            }

            while let Some(secret) = self.pending.pop() {
                let (revision, data) = self.read(&secret).await.unzip();
                let revision = revision.unwrap_or(0);
                if self.sent_revisions.get(&secret) == Some(&revision) {
                    continue;
                }

                if data.is_some() {
                    // A tenant can cause deliveries at will. The secret and the owner's permissions may change while it
                    // waits for its budget, so they are read again afterwards.
                    let account = format!("secrets of {}/{}", self.namespace, self.tenant);
                    if let Err(wait) = self.state.proxy_recorder.reserve(&account) {
                        tokio::select! {
                            () = self.state.deps.clock.sleep(wait) => {}
                            () = self.state.drain() => return None,
                        }
                        self.owner = self.owner().await;
                        self.pending.push(secret);
                        continue;
                    }
                    if !self.audit_delivery(&secret, revision).await || !(self.is_hosted)() {
                        return None;
                    }
                }

                self.sent_revisions.insert(secret.clone(), revision);
                tracing::info!(
                    tenant = self.tenant,
                    namespace = self.namespace,
                    secret,
                    has_data = data.is_some(),
                    "syncing a project secret to a tenant cluster"
                );
                let mut line = serde_json::to_vec(&SecretUpdate { secret, data }).ok()?;
                line.push(b'\n');
                return Some(line.into());
            }

            self.changed().await?;
            self.state.deps.clock.sleep(DEBOUNCE).await;
            refresh = true;
        }
    }

    /// Commits the audit event for the delivery of `secret` at `revision`. Returns false if that fails.
    async fn audit_delivery(&self, secret: &str, revision: i64) -> bool {
        let deps = &self.state.deps;
        let sessions = deps.hub.sessions().into_iter();
        let replicas = sessions.filter(|session| session.cluster == self.cluster);
        let recipients = match self.kind {
            InstanceKind::Tenant => "hanse.dev/tenants",
            InstanceKind::Space => "hanse.dev/spaces",
        };

        let (kind, namespace) = self.source();
        let project = project_of_namespace(&self.namespace).unwrap_or_default();
        let mut object = ObjectReference::new(kind, namespace, secret);
        object.resource_version = revision.to_string();
        let user = AuditUser::agent(&self.cluster);
        let mut event = AuditEvent::new(deps.rng.uuid(), user, "deliver", object, deps.clock.wall());
        event.source_ips = Vec::from_iter(replicas.map(|session| session.source_ip()));
        event.annotate(recipients, format!("{project}/{}", self.tenant));

        let registry = match self.tenant_cluster() {
            Some((project, name)) => self.state.delegations().registry_of(project, name).await,
            None => deps.objects.clone(),
        };
        let write = registry.record_audit_events(vec![event.to_string()]);
        let error = match timeout(deps.clock.as_ref(), AUDIT_TIMEOUT, write).await {
            Ok(Ok(())) => return true,
            Ok(Err(error)) => error.to_string(),
            Err(elapsed) => elapsed.to_string(),
        };

        tracing::warn!(
            error,
            secret,
            "holding back a project secret, because its delivery cannot be audited"
        );
        false
    }

    /// Returns the owner of the tenant cluster, unless it is external and its registration has ended.
    async fn owner(&self) -> Option<Owner> {
        let instances = self.state.context.backend.objects.api_of(self.kind.instances());
        let instance = instances.local().within(&self.namespace).get(&self.tenant).await.ok()?;
        let access = access(&instance.object);

        let authorizer = &self.state.context.authorizer;
        if let Some(grantor) = access.grantors.get(REGISTRATION) {
            authorizer
                .grantor_in(grantor, project_of_namespace(&self.namespace)?)
                .await?;
        }
        Some(access.owner)
    }

    /// Returns the revision and data of a secret, if the owner and the project may use it.
    async fn read(&self, secret: &str) -> Option<(i64, BTreeMap<String, String>)> {
        let backend = &self.state.context.backend;
        let (kind, namespace) = self.source();
        let target = Target::Resource {
            group: kind.group,
            resource: kind.plural,
            subresource: None,
            namespace: Some(namespace),
            name: Some(secret),
        };
        let authorizer = &self.state.context.authorizer;
        let owner = self.owner.as_ref()?;
        let project = project_of_namespace(&self.namespace)?;
        Box::pin(authorizer.authorize_in_project(owner, project, "use", &target))
            .await
            .ok()?;

        let key = ObjectKey::new(kind, namespace, secret);
        let stored = backend.objects.get_local(&key).await.ok()??;
        let ProjectSecret { metadata, spec, .. } = backend.unseal(kind, &stored).ok()?;
        let is_live = metadata.deletion_timestamp.is_none();
        is_live.then_some((stored.revision, spec.data))
    }
}
