//! The `secret_sources` controller. Its key is a project secret, and its only step reads that secret's source.

use crate::cache::SourceCache;
use crate::problem::{Problem, Reading};
use crate::store::SecretStore;
use crate::update::{with_problem, with_values};
use crate::vault::{VaultClient, token_in};
use async_trait::async_trait;
use hanse_api::access::ProjectSecret;
use hanse_api::access::secret_source::Source;
use hanse_api::access::vault::{VaultPath, VaultSpec};
use hanse_api::kinds::{KindName, PLATFORM_NAMESPACE, PROJECT_SECRETS, SECRETS, SHARED_SECRETS};
use hanse_api::name::project_of_namespace;
use hanse_api::{ApiResult, Reason, Status, Timestamp, json};
use hanse_base::clock::SharedClock;
use hanse_controller::{Manager, ObjectRef, Plan, Reconciler, StepCtx, StepError, StepOutcome};
use hanse_net::http_client::Guard;
use hanse_state::objects::{ObjectKey, Op, StoredObject};
use hanse_telemetry::metrics::Registry;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;

/// Reconciler that copies the values of sources into project secrets. Cheap to clone.
#[derive(Clone)]
pub struct SecretSources {
    store: Arc<dyn SecretStore>,
    vault: Arc<VaultClient>,
}

/// The step of the `secret_sources` controller.
#[derive(Debug)]
pub struct Step {
    secret: ObjectRef,
    source: Source,
    project: String,
    project_uid: String,
    /// The project's Vault, if it is enabled.
    vault: Option<VaultSpec>,
}

/// An unsealed project secret or shared secret.
struct Unsealed {
    /// The object as its user wrote it.
    document: Value,
    secret: ProjectSecret,
    revision: i64,
}

impl SecretSources {
    /// Registers the controller and its metrics.
    pub fn register(
        manager: &mut Manager,
        store: Arc<dyn SecretStore>,
        guard: Guard,
        clock: SharedClock,
        registry: &Registry,
    ) {
        let vault = Arc::new(VaultClient::new(guard, clock, registry));
        let controller = Self { store, vault };
        let cache = manager.cache(SourceCache::default());
        cache.export_gauges(registry, "secret_sources", SourceCache::gauges);
        manager.on_fleet_lease(move |tenure| tenure.run(&cache, controller.clone()));
    }

    fn unseal(&self, kind: &KindName, stored: &StoredObject) -> ApiResult<Unsealed> {
        let mut document = self.store.unseal(kind, stored)?;
        if let Some(metadata) = document["metadata"].as_object_mut() {
            // It is not part of a stored object.
            metadata.remove("resourceVersion");
        }

        // The decoder's message may quote a value.
        let message = format!(
            "the secret {} cannot be decoded; ask an administrator to repair it",
            stored.name
        );
        let secret = json::decode(&document).map_err(|_| Status::new(Reason::InternalError, message))?;
        Ok(Unsealed {
            document,
            secret,
            revision: stored.revision,
        })
    }

    /// Reads a shared secret. Its grants and its values come from one revision, so no later value reaches a project
    /// whose grant has ended.
    async fn read_shared(&self, ctx: &StepCtx, step: &Step, name: &str) -> Reading {
        let project = &step.project;
        let message = format!(
            "the shared secret {name} does not exist, or is not granted to this project; ask an administrator to add \
             {project} to its spec.projects"
        );
        let not_granted = Problem::new("NotGranted", message);

        let key = ObjectKey::new(&SHARED_SECRETS, PLATFORM_NAMESPACE, name);
        let Some(stored) = ctx.objects.get_local(&key).await? else {
            return Ok(Err(not_granted));
        };

        Ok(match self.unseal(&SHARED_SECRETS, &stored) {
            Ok(shared) if shared.secret.spec.is_granted_to(project, &step.project_uid) => Ok(shared.secret.spec.data),
            Ok(_) => Err(not_granted),
            Err(status) => Err(Problem::unreadable(&status)),
        })
    }

    async fn read_vault(&self, ctx: &StepCtx, step: &Step, path: &VaultPath) -> Reading {
        let Some(vault) = &step.vault else {
            let message = "the project has no Vault; ask an administrator to enable spec.vault of the project";
            return Ok(Err(Problem::new("VaultNotConfigured", message)));
        };

        let namespace = &step.secret.namespace;
        let reference = &vault.auth.token_secret_ref;
        let stored = ctx
            .objects
            .get_local(&ObjectKey::new(&SECRETS, namespace, &reference.name))
            .await?;
        let token = match stored.map(|stored| self.store.unseal(&SECRETS, &stored)).transpose() {
            Ok(secret) => secret.and_then(|secret| token_in(&secret, reference.key())),
            Err(status) => return Ok(Err(Problem::unreadable(&status))),
        };
        let Some(token) = token else {
            let message = format!(
                "there is no token for Vault; put one into the key {} of the Secret {} in the namespace {namespace}",
                reference.key(),
                reference.name
            );
            return Ok(Err(Problem::new("VaultNotConfigured", message)));
        };

        Ok(self.vault.read(vault, token, path).await)
    }

    fn update_op(&self, key: &ObjectKey, old: &Unsealed, new: &ProjectSecret) -> Result<Op, StepError> {
        let document = json::encode_over(&old.document, new).map_err(|_| {
            let status = Status::new(Reason::InternalError, "the secret cannot be encoded");
            StepError::Rejected(Box::new(status))
        })?;
        let op = self.store.sealed_update(key.clone(), &document, old.revision);
        op.map_err(StepError::Rejected)
    }

    /// Stores `new`. Returns the problem if its values are rejected, for example by a limit of the project.
    async fn store_values(
        &self,
        ctx: &StepCtx,
        step: &Step,
        old: &Unsealed,
        new: &ProjectSecret,
    ) -> Result<Option<Problem>, StepError> {
        let key = step.secret.key(PROJECT_SECRETS);
        let ops = vec![self.update_op(&key, old, new)?];
        if new.spec.data == old.secret.spec.data {
            return ctx.commit(ops).await.map(|_| None);
        }

        let reason = format!("copied the values of {}", step.source);
        let checked = self.store.for_new_values(ctx, &key, &reason);
        match checked.commit(ops).await {
            Ok(_) => Ok(None),
            Err(StepError::Management(error)) if !error.retryable() => {
                let message = format!("the values of {} cannot be stored: {error}", step.source);
                Ok(Some(Problem::new("NotStored", message)))
            }
            Err(error) => Err(error),
        }
    }

    async fn sync(&self, ctx: &StepCtx, step: &Step) -> Result<(), StepError> {
        let reading = match &step.source {
            Source::Shared(name) => self.read_shared(ctx, step, name).await?,
            Source::Vault(path) => self.read_vault(ctx, step, path).await?,
        };

        let key = step.secret.key(PROJECT_SECRETS);
        let Some(stored) = ctx.objects.get_local(&key).await? else {
            return Ok(());
        };
        let old = self.unseal(&PROJECT_SECRETS, &stored).map_err(StepError::Rejected)?;
        if Source::of(&old.secret.metadata).as_ref() != Some(&step.source) {
            // That change queues the secret again.
            return Ok(());
        }

        let now = ctx.clock.wall();
        let problem = match reading.map(|values| with_values(&old.secret, &step.source, values, now)) {
            Ok(Some(new)) => self.store_values(ctx, step, &old, &new).await?,
            Ok(None) => None,
            Err(problem) => Some(problem),
        };

        if let Some(new) = problem.and_then(|problem| with_problem(&old.secret, &problem, now)) {
            ctx.commit(vec![self.update_op(&key, &old, &new)?]).await?;
        }
        Ok(())
    }
}

fn step_for(cache: &SourceCache, secret: &ObjectRef) -> Option<Step> {
    let name = project_of_namespace(&secret.namespace)?;
    let project = cache.project(name)?;
    Some(Step {
        secret: secret.clone(),
        source: cache.source(secret)?.clone(),
        project: name.to_owned(),
        project_uid: project.metadata.uid.clone(),
        vault: project.spec.vault.if_enabled().cloned(),
    })
}

#[async_trait]
impl Reconciler for SecretSources {
    type Cache = SourceCache;
    type Key = ObjectRef;
    type Step = Step;

    const NAME: &'static str = "secret_sources";
    /// A Vault that does not answer occupies a slot for each of its secrets, until the read times out.
    const CONCURRENCY: usize = 64;
    /// Bounds the delay for what is not watched: the default limits, and the size of the project's other secrets.
    const RESYNC_INTERVAL: Duration = Duration::from_secs(3600);

    fn affected_keys(&self, _cache: &SourceCache, secret: &ObjectRef) -> Vec<ObjectRef> {
        vec![secret.clone()]
    }

    fn keys(&self, cache: &SourceCache) -> Vec<ObjectRef> {
        cache.keys()
    }

    fn plan(&self, cache: &SourceCache, secret: &ObjectRef, now: Timestamp) -> Plan<Step> {
        let Some(step) = step_for(cache, secret) else {
            return Plan::converged();
        };

        let next_read = match &step.source {
            Source::Shared(_) => None,
            Source::Vault(_) => step.vault.as_ref().map(|vault| now.plus(vault.interval())),
        };
        Plan::one("its source may have changed", step).with_requeue(next_read)
    }

    /// Reports convergence even after a commit, because the secret is then as current as it can be.
    async fn step(&self, ctx: &StepCtx, step: &Step) -> Result<StepOutcome, StepError> {
        self.sync(ctx, step).await.map(|()| StepOutcome::Converged)
    }
}
