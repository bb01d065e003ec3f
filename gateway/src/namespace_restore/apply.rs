//! Carries out a plan, or previews it.
//!
//! Nothing is recorded between the objects. Each is compared with the tenant cluster just before it is written, so a
//! repetition continues where an interrupted restore has stopped.

use super::cluster::{Action, Cluster, Failure, Resource};
use super::manifest::{self, Manifest};
use super::object::{Format, Metadata, Object, Owner};
use super::plan::{self, Binding, Circumstances, Item, Plan, Step, Volume};
use futures::FutureExt as _;
use futures::future::try_join_all;
use hanse_api::services::namespace_restore::{Outcome, RestoredObject};
use http::StatusCode;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of objects that are restored at the same time.
const CONCURRENCY: usize = 8;
/// Number of attempts for an object that others write at the same time.
const MAX_ATTEMPTS: usize = 4;

/// The outcome for one object, and its message.
struct Verdict {
    outcome: Outcome,
    message: String,
}

impl Verdict {
    fn new(outcome: Outcome, message: impl Into<String>) -> Self {
        Self {
            outcome,
            message: message.into(),
        }
    }

    fn report(self, object: &Object) -> RestoredObject {
        RestoredObject {
            api_version: object.api_version.clone(),
            kind: object.kind.clone(),
            name: object.metadata.name.clone(),
            outcome: self.outcome,
            message: self.message,
        }
    }
}

/// Removes the objects that the caller may not list. Returns true if there were any.
///
/// A permission that was granted inside a namespace does not cover an earlier namespace with the same name, which may
/// have been another team's. With `is_new_namespace`, only permissions for the whole cluster count.
pub(super) async fn hide_forbidden(
    cluster: &Cluster,
    plan: &mut Plan,
    is_new_namespace: bool,
) -> Result<bool, Failure> {
    let namespace = if is_new_namespace {
        ""
    } else {
        plan.namespace.metadata.name.as_str()
    };

    let mut allowed_kinds: BTreeMap<(String, String), bool> = BTreeMap::new();
    let mut has_hidden = false;
    for wave in &mut plan.waves {
        for item in std::mem::take(wave) {
            let kind = (item.object.api_version.clone(), item.object.kind.clone());
            let is_allowed = match allowed_kinds.get(&kind).copied() {
                Some(is_allowed) => is_allowed,
                None => may_list(cluster, &item, namespace).await?,
            };
            allowed_kinds.insert(kind, is_allowed);

            if is_allowed {
                wave.push(item);
            } else {
                has_hidden = true;
            }
        }
    }
    Ok(has_hidden)
}

async fn may_list(cluster: &Cluster, item: &Item, namespace: &str) -> Result<bool, Failure> {
    let object = &item.object;
    let served = cluster.discover(&object.api_version, &object.kind).await?;
    let resource = served.map_or_else(|| item.stored_resource.clone(), |served| served.plural);
    let action = Action {
        verb: "list",
        api_version: &object.api_version,
        resource: &resource,
        namespace,
        name: "",
    };
    cluster.allows(action).await
}

/// One restore or preview.
pub(super) struct Restore<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) dry_run: bool,
    pub(super) overwrite: bool,
    /// See [`Circumstances::is_new_namespace`].
    pub(super) is_new_namespace: bool,
}

impl Restore<'_> {
    /// Restores the objects of `plan`, and returns the outcome for each. Fails only if the tenant cluster does.
    pub(super) async fn run(&self, plan: Plan) -> Result<Vec<RestoredObject>, Failure> {
        let namespace = Item {
            object: plan.namespace,
            stored_resource: "namespaces".to_owned(),
            left_out: None,
        };
        // The old UIDs of the objects that a preview has reported as created. They count as existing owners.
        let mut previewed = BTreeSet::new();

        let reported = self.restore(&namespace, &previewed).boxed().await?;
        let has_failed = reported.outcome == Outcome::Failed;
        let mut report = vec![reported];
        if has_failed && !self.exists(&namespace.object).boxed().await? {
            return Ok(report);
        }
        if self.dry_run {
            previewed.insert(namespace.object.metadata.uid);
        }

        for wave in &plan.waves {
            for batch in wave.chunks(CONCURRENCY) {
                let mut pending = Vec::new();
                for item in batch {
                    pending.push(self.restore(item, &previewed).boxed());
                }
                let outcomes = try_join_all(pending).await?;

                for (item, reported) in batch.iter().zip(outcomes) {
                    if self.dry_run && reported.outcome == Outcome::Create {
                        previewed.insert(item.object.metadata.uid.clone());
                    }
                    report.push(reported);
                }
            }
        }
        Ok(report)
    }

    async fn exists(&self, namespace: &Object) -> Result<bool, Failure> {
        let path = Resource::core("namespaces").path("", &namespace.metadata.name);
        Ok(self.cluster.get(path, Format::Json).await?.is_some())
    }

    async fn restore(&self, item: &Item, previewed: &BTreeSet<String>) -> Result<RestoredObject, Failure> {
        let past = &item.object;
        if let Some(reason) = item.left_out {
            return Ok(Verdict::new(Outcome::LeftOut, reason).report(past));
        }

        let mut attempts = 1;
        let verdict = loop {
            match self.attempt(past, previewed).await {
                Ok(verdict) => break verdict,
                Err(failure) if failure.is(StatusCode::CONFLICT) && attempts < MAX_ATTEMPTS => attempts += 1,
                Err(Failure::Object { message, .. }) => break Verdict::new(Outcome::Failed, message),
                Err(unavailable) => return Err(unavailable),
            }
        };
        Ok(verdict.report(past))
    }

    async fn attempt(&self, past: &Object, previewed: &BTreeSet<String>) -> Result<Verdict, Failure> {
        let Some(resource) = self.cluster.discover(&past.api_version, &past.kind).await? else {
            let message = format!(
                "the tenant cluster does not serve {} in {}; install a CustomResourceDefinition that serves this \
                 version, and repeat the restore",
                past.kind, past.api_version
            );
            return Ok(Verdict::new(Outcome::Failed, message));
        };

        let path = resource.path(&past.metadata.namespace, &past.metadata.name);
        let current = self.cluster.get(path, past.format).boxed().await?;
        let circumstances = Circumstances {
            overwrite: self.overwrite,
            has_status: resource.has_status,
            is_new_namespace: self.is_new_namespace,
        };

        match plan::step(past, current.as_ref(), circumstances) {
            Step::Create => self.create(&resource, past, previewed).boxed().await,
            Step::Replace(outcome) => {
                let current = current.ok_or_else(Failure::malformed)?;
                let note = self.replace(&resource, past, &current.metadata).boxed().await?;
                Ok(Verdict::new(outcome, note))
            }
            Step::Keep(outcome) => Ok(Verdict::new(outcome, "")),
            Step::AwaitDeletion => {
                let message = "it is still being deleted; repeat the restore when it is gone";
                Ok(Verdict::new(Outcome::Failed, message))
            }
        }
    }

    async fn create(
        &self,
        resource: &Resource,
        past: &Object,
        previewed: &BTreeSet<String>,
    ) -> Result<Verdict, Failure> {
        let owners = self.existing_owners(&past.metadata, previewed).boxed().await?;
        let has_lost_owners = owners.is_empty() && !past.metadata.owner_references.is_empty();
        // The caller has asked for the Namespace itself, so that is restored even without its owners.
        if has_lost_owners && resource.is_namespaced {
            let reason = "its owner does not exist, so it would be deleted again";
            return Ok(Verdict::new(Outcome::LeftOut, reason));
        }

        let mut manifests = manifest::manifests(past).ok_or_else(Failure::malformed)?;
        for manifest in &mut manifests {
            manifest.object.metadata.owner_references.clone_from(&owners);
            if let Some(volume) = manifest::volume_name(&manifest.object) {
                self.find_volume(manifest, &volume).boxed().await?;
            }
        }

        let note = self.write(resource, manifests).boxed().await?;
        Ok(Verdict::new(Outcome::Create, note))
    }

    /// Returns references to those owners of the past that exist, with the UIDs that they have now.
    async fn existing_owners(&self, past: &Metadata, previewed: &BTreeSet<String>) -> Result<Vec<Owner>, Failure> {
        let mut owners = Vec::new();
        for owner in &past.owner_references {
            if previewed.contains(&owner.uid) {
                owners.push(owner.clone());
                continue;
            }

            let Some(resource) = self.cluster.discover(&owner.api_version, &owner.kind).await? else {
                continue;
            };
            let path = resource.path(&past.namespace, &owner.name);
            let current = self.cluster.get(path, Format::Json).await?;
            if let Some(current) = current.filter(|current| !current.metadata.is_deleting) {
                owners.push(Owner {
                    uid: current.metadata.uid,
                    ..owner.clone()
                });
            }
        }
        Ok(owners)
    }

    /// Prepares a claim and its old `volume` for binding to each other, or else the claim for a new volume.
    async fn find_volume(&self, claim: &mut Manifest, volume: &str) -> Result<(), Failure> {
        let volumes = Resource::core("persistentvolumes");
        let path = volumes.path("", volume);
        let current = match self.cluster.get_json::<Volume>(path.clone()).await {
            Ok(Some(current)) => current,
            Ok(None) => return use_new_volume(claim, "its old one is gone"),
            Err(failure) if failure.is(StatusCode::FORBIDDEN) => {
                return use_new_volume(claim, "you may not read its old PersistentVolume");
            }
            Err(failure) => return Err(failure),
        };

        match plan::binding(&claim.object.metadata, &current) {
            Binding::New => return use_new_volume(claim, "its old one is being deleted, or has another claim"),
            Binding::Old => {}
            Binding::Released if self.dry_run => self.require("patch", &volumes, "", volume).await?,
            Binding::Released => {
                // The volume stays reserved for the name of the claim, so no other claim can take it meanwhile.
                let patch = json!({
                    "metadata": { "resourceVersion": current.metadata.resource_version },
                    "spec": { "claimRef": { "uid": null, "resourceVersion": null } },
                });
                self.cluster.patch(path, &patch).await?;
            }
        }
        claim.note = format!("it gets its old volume {volume}, with the contents that this has now");
        Ok(())
    }

    /// Replaces an object. It keeps its identity, its owners and its finalizers.
    async fn replace(&self, resource: &Resource, past: &Object, current: &Metadata) -> Result<String, Failure> {
        let mut manifests = manifest::manifests(past).ok_or_else(Failure::malformed)?;
        for manifest in &mut manifests {
            let metadata = &mut manifest.object.metadata;
            metadata.uid.clone_from(&current.uid);
            metadata.resource_version.clone_from(&current.resource_version);
            metadata.owner_references.clone_from(&current.owner_references);
            metadata.finalizers.clone_from(&current.finalizers);
        }

        match self.write(resource, manifests).await {
            Err(Failure::Object { code, message }) if code == StatusCode::UNPROCESSABLE_ENTITY => {
                let message = format!("{message}; to get the old object, delete this one and repeat the restore");
                Err(Failure::Object { code, message })
            }
            result => result,
        }
    }

    /// Writes the first of `manifests` that is valid, and returns its note.
    ///
    /// A preview checks only the permission. The API server could not validate an object whose namespace is missing.
    async fn write(&self, resource: &Resource, manifests: Vec<Manifest>) -> Result<String, Failure> {
        let mut last_failure = Failure::malformed();
        for Manifest { object, note } in manifests {
            let metadata = &object.metadata;
            let written = if !self.dry_run {
                self.cluster.write(resource, &object).await
            } else if metadata.resource_version.is_empty() {
                self.require("create", resource, &metadata.namespace, "").await
            } else {
                self.require("update", resource, &metadata.namespace, &metadata.name)
                    .await
            };

            match written {
                Ok(()) => return Ok(note),
                Err(failure) if failure.is(StatusCode::UNPROCESSABLE_ENTITY) => last_failure = failure,
                Err(failure) => return Err(failure),
            }
        }
        Err(last_failure)
    }

    async fn require(&self, verb: &str, resource: &Resource, namespace: &str, name: &str) -> Result<(), Failure> {
        let action = Action {
            verb,
            api_version: &resource.api_version,
            resource: &resource.plural,
            namespace,
            name,
        };
        if self.cluster.allows(action).boxed().await? {
            return Ok(());
        }

        Err(Failure::Object {
            code: StatusCode::FORBIDDEN,
            message: format!(
                "you may not {verb} {}; ask an administrator of the tenant cluster to repeat the restore",
                resource.plural
            ),
        })
    }
}

fn use_new_volume(claim: &mut Manifest, reason: &str) -> Result<(), Failure> {
    claim.object = manifest::without_volume(&claim.object).ok_or_else(Failure::malformed)?;
    claim.note = format!("it gets a new, empty volume, because {reason}");
    Ok(())
}
