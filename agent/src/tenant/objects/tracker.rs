//! Gives the applier the objects of a definition, which can be of any kind. This module discovers and watches those
//! kinds, and finds in the inventory what to prune and what has already run.
//!
//! The watch of a kind starts before its objects are applied, so no later change is missed. An object is applied again
//! only if an event shows another resource version than the one that the last apply returned.

use super::inventory::{self, Inventory, Removal, Storage, limit_range_id};
use super::runs::{self, Existing, Step};
use futures::StreamExt;
use futures::stream::{BoxStream, SelectAll};
use hanse_api::tenants::config::objects::{
    APPLIED_LABEL, MAX_CLAIMS, Manifest, ObjectBundle, ObjectId, parse_manifests,
};
use hanse_applier::{Applier, ApplyError, Entry, Goal};
use hanse_base::BoxError;
use hanse_base::clock::timeout;
use hanse_base::supervisor::error_chain;
use hanse_k8s::{ApiClient, ApiError, Change, Metadata, Object, Resource, Selection, optional};
use hanse_tenant_nodes::ADDON_NAMESPACES;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Maximum number of namespaces that get the LimitRange. With more, the sync reports a failure.
const MAX_NAMESPACES: usize = 1000;
/// Maximum number of retained objects that a report names.
const MAX_NAMED: usize = 5;
/// Time after a CustomResourceDefinition is applied during which a missing kind is awaited instead of reported.
const ESTABLISH_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between discovery requests during that time.
const ESTABLISH_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum number of steps for one object that runs to completion, in one pass. A new version takes up to six.
const MAX_RUN_STEPS: usize = 8;

/// The parsed objects of a definition.
#[derive(Debug, Default)]
pub(super) struct DesiredObjects {
    manifests: Vec<Manifest>,
    limit_range: Option<Manifest>,
}

impl DesiredObjects {
    pub(super) fn parse(bundle: &ObjectBundle) -> Option<Self> {
        let limit_range = match bundle.limit_range.as_str() {
            "" => None,
            text => Some(Manifest::new(serde_json::from_str(text).ok()?).ok()?),
        };
        Some(Self {
            manifests: parse_manifests(&bundle.manifests).ok()?,
            limit_range,
        })
    }

    /// Moves all objects into the namespace of a space.
    pub(super) fn confine(&mut self, namespace: &str) {
        for manifest in &mut self.manifests {
            namespace.clone_into(&mut manifest.id.namespace);
        }
    }

    fn ids(&self) -> BTreeSet<ObjectId> {
        let all = self.manifests.iter().chain(&self.limit_range);
        all.map(|manifest| manifest.id.clone()).collect()
    }
}

/// What a watch reports.
enum Event {
    /// The object at a path has this resource version, or none if it was deleted or lost its label.
    Object(String, Option<String>),
    Namespace,
    Ended,
}

/// The place of an object in the API server.
struct Location {
    path: String,
    /// True if a change of the object will be noticed.
    is_watched: bool,
}

/// API version and kind.
type KindKey = (String, String);

/// Tracks the objects of one definition.
pub(super) struct Tracker {
    api: ApiClient,
    /// Result of discovery by kind, or the reason why the kind cannot be used. Failures last for one pass.
    resources: BTreeMap<KindKey, Result<Option<Resource>, ApiError>>,
    /// Whether a watch has started, by collection and by whether it has the label selector. Failures last for one pass.
    watches: BTreeMap<(String, bool), bool>,
    events: SelectAll<BoxStream<'static, Event>>,
    applier: Applier,
    storage: Storage,
    /// The inventory as the storage has it. `None` until it is read, and after a write whose outcome is unknown.
    recorded: Option<Inventory>,
    /// The objects that the last pass has not pruned, because they may hold data.
    retained: BTreeSet<ObjectId>,
    has_drifted: bool,
    await_kinds_until: Duration,
}

impl Tracker {
    pub(super) fn new(api: ApiClient, storage: Storage) -> Self {
        Self {
            applier: Applier::new(&api),
            api,
            storage,
            resources: BTreeMap::new(),
            watches: BTreeMap::new(),
            events: SelectAll::new(),
            recorded: None,
            retained: BTreeSet::new(),
            has_drifted: false,
            await_kinds_until: Duration::ZERO,
        }
    }

    /// Returns true if a change of any object will be noticed.
    pub(super) fn is_watching_all(&self) -> bool {
        self.watches.values().all(|has_started| *has_started)
    }

    /// Names the objects that have left the definition and are kept.
    pub(super) fn retained(&self) -> String {
        let names = Vec::from_iter(self.retained.iter().take(MAX_NAMED).map(ObjectId::to_string)).join(", ");
        match self.retained.len().saturating_sub(MAX_NAMED) {
            0 => names,
            more => format!("{names} and {more} more"),
        }
    }

    /// Handles the events of the watches for `duration`.
    pub(super) async fn observe_for(&mut self, duration: Duration) {
        let clock = self.api.clock.clone();
        let deadline = clock.mono() + duration;
        while clock.mono() < deadline {
            if timeout(&*clock, deadline.saturating_sub(clock.mono()), self.observe())
                .await
                .is_err()
            {
                return;
            }
        }
    }

    /// Waits until another pass is necessary.
    pub(super) async fn drifted(&mut self) {
        while !self.has_drifted {
            self.observe().await;
        }
    }

    /// Handles the next event. This function is cancel safe.
    async fn observe(&mut self) {
        let Some(event) = self.events.next().await else {
            return std::future::pending().await;
        };
        match event {
            Event::Object(path, version) => self.has_drifted |= self.applier.observe(&path, version.as_deref()),
            Event::Namespace => self.has_drifted = true,
            // Events may be lost, or a kind may be gone.
            Event::Ended => {
                *self = Self {
                    recorded: self.recorded.take(),
                    has_drifted: true,
                    ..Self::new(self.api.clone(), self.storage.clone())
                };
            }
        }
    }

    /// Applies the objects that are not known to be in sync, and prunes those that are no longer desired. The error
    /// describes the first failure. An object that fails does not hold up the others.
    pub(super) async fn pass(&mut self, desired: &DesiredObjects) -> Result<(), BoxError> {
        self.has_drifted = false;
        self.resources.retain(|_, resource| matches!(resource, Ok(Some(_))));
        self.watches.retain(|_, has_started| *has_started);

        let mut inventory = self.inventory().await?;
        let wanted = desired.ids();
        let stale = inventory.update(&wanted);
        self.record(inventory).await?;

        let mut errors = Vec::new();
        // The LimitRange must exist before the pods and workloads of the definition.
        let first_others = desired
            .manifests
            .partition_point(|manifest| manifest.id.kind == "Namespace");
        let (namespaces, others) = desired.manifests.split_at(first_others);
        for manifest in namespaces {
            errors.extend(self.apply(manifest).await.err());
        }
        if let Some(limit_range) = &desired.limit_range {
            errors.extend(self.apply_everywhere(limit_range).await.err());
        }
        for manifest in others {
            let outcome = if runs::runs_to_completion(manifest) {
                self.run_once(manifest).await
            } else {
                self.apply(manifest).await
            };
            errors.extend(outcome.err());
        }

        self.retained.clear();
        let mut inventory = self.inventory().await?;
        for id in stale {
            match self.prune(&id, &wanted).await {
                Ok(()) if self.retained.contains(&id) => {}
                Ok(()) => {
                    inventory.ids.remove(&id);
                }
                Err(error) => errors.push(describe("remove", &id, error)),
            }
        }
        errors.extend(self.record(inventory).await.err());

        match errors.as_slice() {
            [] => Ok(()),
            [only] => Err(only.as_str().into()),
            [first, ..] => Err(format!("{} objects failed, the first with: {first}", errors.len()).into()),
        }
    }

    /// Removes the finalizer of an interrupted start from every object of the stored inventory. The error describes the
    /// first failure.
    pub(super) async fn release_all(&mut self) -> Result<(), String> {
        let inventory = self.inventory().await?;

        let mut outcome = Ok(());
        for id in &inventory.ids {
            let released = self.release(id).await;
            outcome = outcome.and(released.map_err(|error| describe("remove the finalizer of", id, error)));
        }
        outcome
    }

    async fn release(&mut self, id: &ObjectId) -> Result<(), ApiError> {
        match self.resource(id).await?.filter(|resource| self.can_have(resource)) {
            Some(resource) => self.disown(&resource.path(&id.namespace, &id.name)).await.map(drop),
            None => Ok(()),
        }
    }

    /// Returns the stored inventory.
    async fn inventory(&mut self) -> Result<Inventory, String> {
        if let Some(recorded) = &self.recorded {
            return Ok(recorded.clone());
        }

        let stored = Box::pin(self.storage.read()).await;
        let mut stored =
            stored.map_err(|error| format!("cannot read the list of applied objects: {}", error_chain(&*error)))?;
        if let Some(namespace) = self.api.namespace() {
            stored.confine(namespace);
        }
        Ok(self.recorded.insert(stored).clone())
    }

    /// Stores `inventory`, if it has changed.
    async fn record(&mut self, inventory: Inventory) -> Result<(), String> {
        if self.recorded.as_ref() == Some(&inventory) {
            return Ok(());
        }

        self.recorded = None;
        let written = Box::pin(self.storage.write(&inventory)).await;
        written.map_err(|error| format!("cannot write the list of applied objects: {}", error_chain(&*error)))?;
        self.recorded = Some(inventory);
        Ok(())
    }

    async fn apply_everywhere(&mut self, limit_range: &Manifest) -> Result<(), String> {
        let resource = Resource::core("namespaces", false);
        self.watch(&resource, false).await;
        let namespaces = self.api.list(&resource.collection(None), MAX_NAMESPACES + 1).await;
        let namespaces = namespaces.map_err(|error| format!("cannot list the namespaces: {error}"))?;

        let too_many = namespaces.len() > MAX_NAMESPACES;
        let mut first_error = too_many.then(|| format!("only {MAX_NAMESPACES} namespaces can get the LimitRange"));
        for namespace in namespaces.iter().take(MAX_NAMESPACES) {
            if namespace.deletion_timestamp.is_some() {
                continue;
            }

            let mut manifest = Manifest {
                id: limit_range_id(&namespace.name),
                body: limit_range.body.clone(),
            };
            // A minimum would reject the pods of add-ons, which request nothing.
            if ADDON_NAMESPACES.contains(&namespace.name.as_str())
                && let Some(Value::Object(limits)) = manifest.body.pointer_mut("/spec/limits/0")
            {
                limits.remove("min");
            }

            let error = self.apply(&manifest).await.err();
            first_error = first_error.or(error);
        }
        first_error.map_or(Ok(()), Err)
    }

    async fn apply(&mut self, manifest: &Manifest) -> Result<(), String> {
        let id = &manifest.id;
        let location = self.locate(id).await?;
        if self.applier.is_settled(&location.path) {
            return Ok(());
        }

        let entry = Entry {
            id: id.clone(),
            path: location.path.clone(),
            body: labelled(manifest.body.clone()),
            goal: Goal::Applied(inventory::content(id)),
        };
        let kept = self.applier.keep(&entry).await;
        kept.map_err(|error| self.handle_failure(id, &location, &error))?;

        if !location.is_watched {
            self.applier.forget(&location.path);
        }
        if id.kind == "CustomResourceDefinition" {
            self.await_kinds_until = self.api.clock.mono() + ESTABLISH_TIMEOUT;
        }
        Ok(())
    }

    /// Starts an object that runs to completion, unless this version of its manifest has been started before.
    async fn run_once(&mut self, manifest: &Manifest) -> Result<(), String> {
        let id = &manifest.id;
        let location = self.locate(id).await?;
        let path = &location.path;
        if self.applier.is_settled(path) {
            return Ok(());
        }

        let version = runs::version(&manifest.body);
        for _ in 0..MAX_RUN_STEPS {
            let existing = optional(self.api.get::<Existing>(path).await);
            let existing = existing.map_err(|error| describe("read", id, error))?;
            let mut inventory = self.inventory().await?;
            let recorded = inventory.runs.get(id).map(String::as_str);
            let step = runs::next_step(&version, recorded, existing.as_ref());
            let metadata = existing.map(|existing| existing.metadata).unwrap_or_default();

            match step {
                Step::Start => {
                    let body = runs::marked(&manifest.body, &version);
                    let body = body.ok_or_else(|| format!("{id} has malformed annotations or finalizers"))?;
                    // An existing object may still be running, so it is never replaced here.
                    let started = self.api.apply(path, &labelled(body)).await;
                    started
                        .map_err(|error| self.handle_failure(id, &location, &ApplyError::new("apply", id, error)))?;
                }
                Step::Record => {
                    inventory.runs.insert(id.clone(), version.clone());
                    self.record(inventory).await?;
                }
                Step::Release => {
                    let released = self.api.remove_finalizer(path, &metadata, runs::FINALIZER).await;
                    released.map_err(|error| describe("remove the finalizer of", id, error))?;
                }
                Step::DeletePrevious => {
                    let deleted = self.api.delete(path, &metadata.uid).await;
                    deleted.map_err(|error| describe("replace", id, error))?;
                }
                Step::AwaitPrevious => {
                    return Err(format!(
                        "the new version of {id} starts when the previous one has ended; wait, or delete that one"
                    ));
                }
                Step::Done => {
                    if location.is_watched {
                        self.applier.accept(location.path, metadata.resource_version);
                    }
                    return Ok(());
                }
            }
        }
        Err(format!("cannot start {id}, because something else keeps changing it"))
    }

    /// Finds the place of an object, and starts to watch its kind.
    async fn locate(&mut self, id: &ObjectId) -> Result<Location, String> {
        let resource = self.resource(id).await.map_err(|error| describe("apply", id, error))?;
        let Some(resource) = resource else {
            let kind = &id.kind;
            let version = &id.api_version;
            return Err(format!(
                "kind {kind} of {version} is missing; create its CustomResourceDefinition"
            ));
        };
        if !self.can_have(&resource) {
            return Err(format!(
                "a space or a spaceTemplate cannot have {id}, because it is not namespaced"
            ));
        }
        Ok(Location {
            is_watched: self.watch(&resource, true).await,
            path: resource.path(&id.namespace, &id.name),
        })
    }

    /// Handles a failure to apply an object, and returns its description.
    fn handle_failure(&mut self, id: &ObjectId, location: &Location, error: &ApplyError) -> String {
        if !location.is_watched {
            // Without a watch, nothing else would show that the kind is gone.
            self.resources.remove(&(id.api_version.clone(), id.kind.clone()));
        }

        error.to_string()
    }

    fn can_have(&self, resource: &Resource) -> bool {
        resource.is_namespaced || self.api.namespace().is_none()
    }

    async fn prune(&mut self, id: &ObjectId, wanted: &BTreeSet<ObjectId>) -> Result<(), ApiError> {
        let Some(resource) = self.resource(id).await?.filter(|resource| self.can_have(resource)) else {
            return Ok(());
        };
        let path = resource.path(&id.namespace, &id.name);
        match inventory::removal(id, resource.is_namespaced, wanted) {
            Removal::Keep => Ok(()),
            Removal::Release => {
                let body = json!({ "apiVersion": id.api_version, "kind": id.kind, "metadata": { "name": id.name } });
                self.api.apply(&path, &body).await.map(drop)
            }
            Removal::Delete if *id == limit_range_id("default") => {
                let namespaces = self
                    .api
                    .list(&Resource::core("namespaces", false).collection(None), MAX_NAMESPACES)
                    .await?;
                for namespace in namespaces {
                    self.delete(&resource.path(&namespace.name, &id.name)).await?;
                }
                Ok(())
            }
            Removal::Delete => self.delete(&path).await,
            removal @ (Removal::OnRequest | Removal::UnlessOwner) => self.prune_data(id, &resource, removal).await,
        }
    }

    /// Retains an object that holds data, unless its annotation asks for its deletion. The watch reports when a user
    /// annotates, releases or deletes it.
    async fn prune_data(&mut self, id: &ObjectId, resource: &Resource, removal: Removal) -> Result<(), ApiError> {
        let path = resource.path(&id.namespace, &id.name);
        self.watch(resource, true).await;
        let found = self.disown(&path).await?;
        let Some(found) = found.filter(|found| found.deletion_timestamp.is_none()) else {
            return Ok(());
        };

        let mut is_kept = found.annotations.prune.as_deref() != Some("true");
        if is_kept && removal == Removal::UnlessOwner {
            let collection = if resource.is_namespaced {
                format!("/api/v1/namespaces/{}/persistentvolumeclaims", id.namespace)
            } else {
                "/api/v1/persistentvolumeclaims".to_owned()
            };
            let claims = self.api.list(&collection, MAX_CLAIMS + 1).await?;
            let mut owners = claims.iter().flat_map(|claim| &claim.owner_references);
            is_kept = claims.len() > MAX_CLAIMS || owners.any(|owner| owner.uid == found.uid);
        }

        if !is_kept {
            return self.api.delete(&path, &found.uid).await;
        }
        self.applier.accept(path, found.resource_version);
        self.retained.insert(id.clone());
        Ok(())
    }

    /// Deletes an object if the agent has applied it.
    async fn delete(&mut self, path: &str) -> Result<(), ApiError> {
        match self.disown(path).await? {
            Some(metadata) => self.api.delete(path, &metadata.uid).await,
            None => Ok(()),
        }
    }

    /// Stops maintaining an object, and removes the finalizer of an interrupted start. Returns its metadata if the
    /// agent has applied it. An entry of the inventory alone does not prove that.
    async fn disown(&mut self, path: &str) -> Result<Option<Metadata>, ApiError> {
        self.applier.forget(path);
        let Some(metadata) = optional(self.api.get_metadata(path).await)? else {
            return Ok(None);
        };
        self.api.remove_finalizer(path, &metadata, runs::FINALIZER).await?;
        Ok(metadata.labels.applied.is_some().then_some(metadata))
    }

    async fn resource(&mut self, id: &ObjectId) -> Result<Option<Resource>, ApiError> {
        let key = (id.api_version.clone(), id.kind.clone());
        if let Some(known) = self.resources.get(&key) {
            return known.clone();
        }

        let mut resource = self.api.discover(id).await;
        while resource == Ok(None) && self.api.clock.mono() < self.await_kinds_until {
            self.api.clock.sleep(ESTABLISH_INTERVAL).await;
            resource = self.api.discover(id).await;
        }

        self.resources.insert(key, resource.clone());
        resource
    }

    /// Starts a watch unless it runs already. Returns false if it cannot be started.
    async fn watch(&mut self, resource: &Resource, only_applied: bool) -> bool {
        let key = (resource.collection(None), only_applied);
        if let Some(has_started) = self.watches.get(&key) {
            return *has_started;
        }

        let selector = if only_applied { APPLIED_LABEL } else { "" };
        let selection = Selection::metadata(resource.collection(self.api.namespace())).labels(selector);
        let changes = self.api.changes(&selection).await.ok();
        let has_started = changes.is_some();

        if let Some(changes) = changes {
            let resource = resource.clone();
            let events = changes.map(move |change| {
                if !only_applied {
                    return Event::Namespace;
                }

                let is_deleted = matches!(change, Change::Deleted(_));
                let (Change::Applied(Object { metadata }) | Change::Deleted(Object { metadata })) = change;
                let path = resource.path(&metadata.namespace, &metadata.name);
                Event::Object(path, (!is_deleted).then_some(metadata.resource_version))
            });
            self.events
                .push(events.chain(futures::stream::iter([Event::Ended])).boxed());
        }

        self.watches.insert(key, has_started);
        has_started
    }
}

/// Returns `body` as the agent applies it, with its label.
fn labelled(mut body: Value) -> Value {
    body["metadata"]["labels"][APPLIED_LABEL] = "true".into();
    if let Some(metadata) = body["metadata"].as_object_mut() {
        // The path has the namespace, if the kind has one.
        metadata.remove("namespace");
    }
    body
}

fn describe(verb: &'static str, id: &ObjectId, error: ApiError) -> String {
    ApplyError::new(verb, id, error).to_string()
}
