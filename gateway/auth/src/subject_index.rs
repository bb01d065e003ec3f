//! Index from subjects (users, teams and groups) to the objects that name them. It lets a caller who may see only a few
//! objects list them without a full scan (docs/design/management-api.md#filtered-lists-and-watches).
//!
//! The index only yields candidates, which are authorized like any other object. It is used only when it is known to be
//! complete at the listed revision. Otherwise the whole collection is scanned.

use futures::FutureExt;
use hanse_api::access::{ObjectAccess, Principal, Project, Subject, User};
use hanse_api::json;
use hanse_api::kinds::{self, KindName, PROJECTS, USERS};
use hanse_base::BoxError;
use hanse_base::clock::SharedClock;
use hanse_state::objects::{ObjectError, ObjectEvent, ObjectWatch, Objects, StoredObject};
use hanse_telemetry::metrics::{IntCounter, Registry, counter_vec, register};
use parking_lot::Mutex;
use serde_json::Value;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Interval between background updates of an index. The store buffers at most 1,024 events per watch.
const TICK: Duration = Duration::from_millis(500);
/// Maximum number of subject references per kind. Above it, the kind is not indexed.
const MAX_REFERENCES: usize = 1_000_000;
/// Ticks to wait before rebuilding an index that exceeded `MAX_REFERENCES`.
const REBUILD_BACKOFF_TICKS: u32 = 1200;
/// Maximum number of polls for the watch's progress before the index counts as incomplete.
const MAX_POLLS: usize = 8;

/// Namespace and name of an object.
pub(crate) type NamespacedName = (String, String);

/// Bidirectional index between subjects and the objects of one kind.
#[derive(Debug, Default)]
struct Index {
    objects: HashMap<Subject, BTreeSet<NamespacedName>>,
    subjects: HashMap<NamespacedName, Vec<Subject>>,
    references: usize,
}

impl Index {
    /// Sets the subjects that an object names, or none if it was deleted. Returns true if they changed.
    fn set(&mut self, object: NamespacedName, subjects: Vec<Subject>) -> bool {
        let previous = self.subjects.remove(&object).unwrap_or_default();
        let changed = previous != subjects;

        for subject in &previous {
            if let Some(objects) = self.objects.get_mut(subject) {
                objects.remove(&object);
                if objects.is_empty() {
                    self.objects.remove(subject);
                }
            }
        }

        self.references = self.references - previous.len() + subjects.len();
        for subject in &subjects {
            self.objects.entry(subject.clone()).or_default().insert(object.clone());
        }
        if !subjects.is_empty() {
            self.subjects.insert(object, subjects);
        }
        changed
    }

    /// Returns the objects that name `subject`.
    fn objects_with_subject(&self, subject: &Subject) -> impl Iterator<Item = &NamespacedName> {
        self.objects.get(subject).into_iter().flatten()
    }

    fn objects_for(&self, principal: &Principal) -> BTreeSet<NamespacedName> {
        let subjects = Subject::for_principal(principal);
        let objects = subjects.iter().filter_map(|subject| self.objects.get(subject));
        objects.flatten().cloned().collect()
    }
}

/// The objects that name a principal, and the revisions for which that result is valid.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct IndexMatches {
    pub(crate) objects: BTreeSet<NamespacedName>,
    /// First revision for which the result is valid.
    pub(crate) valid_from: i64,
    /// Last revision for which the result is valid.
    pub(crate) valid_to: i64,
}

/// An index and the watch that updates it.
#[derive(Debug)]
struct LiveIndex {
    index: Index,
    watch: ObjectWatch,
    valid_from: i64,
}

/// The index can no longer be updated and must be rebuilt.
#[derive(Debug)]
struct IndexInvalidated;

impl LiveIndex {
    /// Applies all pending events. Returns the revision up to which the index is complete, or `None` while events are
    /// still arriving.
    fn advance(&mut self, subjects: SubjectsFn) -> Result<Option<i64>, IndexInvalidated> {
        let mut polls = 0;
        loop {
            match self.watch.next().now_or_never() {
                Some(Some(Ok(event))) => self.apply(event, subjects)?,
                Some(Some(Err(_)) | None) => return Err(IndexInvalidated),
                None if self.index.references > MAX_REFERENCES => return Err(IndexInvalidated),
                None => match self.watch.progress() {
                    Some(valid_to) => return Ok(Some(valid_to)),
                    None if polls == MAX_POLLS => return Ok(None),
                    None => polls += 1,
                },
            }
        }
    }

    fn apply(&mut self, event: ObjectEvent, subjects: SubjectsFn) -> Result<(), IndexInvalidated> {
        let (object, new_subjects, revision) = match event {
            ObjectEvent::Put { new, .. } => {
                let new_subjects = subjects(&new);
                ((new.namespace, new.name), new_subjects, new.revision)
            }
            ObjectEvent::Deleted { old, revision } => ((old.namespace, old.name), Vec::new(), revision),
            ObjectEvent::Progress { .. } => return Ok(()),
            ObjectEvent::Expired { .. } => return Err(IndexInvalidated),
        };
        if self.index.set(object, new_subjects) {
            self.valid_from = revision;
        }
        Ok(())
    }
}

/// Extracts the subjects that a stored object names.
type SubjectsFn = fn(&StoredObject) -> Vec<Subject>;

fn object_subjects(stored: &StoredObject) -> Vec<Subject> {
    let object = json::from_slice::<Value>(&stored.value).unwrap_or_default();
    Subject::in_object(&ObjectAccess::from_object(&object))
}

fn project_subjects(stored: &StoredObject) -> Vec<Subject> {
    // An undecodable object grants no permissions.
    json::from_slice(&stored.value).map_or(Vec::new(), |project: Project| Subject::in_project(&project.spec))
}

/// Converts an email address to an index key.
fn email_key(text: &str) -> Subject {
    Subject::User(text.to_lowercase())
}

fn user_subjects(stored: &StoredObject) -> Vec<Subject> {
    let email = json::from_slice(&stored.value).map(|user: User| user.spec.email).ok();
    Vec::from_iter(email.as_deref().filter(|email| !email.is_empty()).map(email_key))
}

struct KindIndex {
    kind: KindName,
    subjects: SubjectsFn,
    live: Mutex<Option<LiveIndex>>,
    /// Ticks until the next rebuild, after the index exceeded `MAX_REFERENCES`.
    backoff_ticks: AtomicU32,
}

impl KindIndex {
    fn new(kind: KindName, subjects: SubjectsFn) -> Self {
        Self {
            kind,
            subjects,
            live: Mutex::new(None),
            backoff_ticks: AtomicU32::new(0),
        }
    }

    /// Updates the index and runs `query` on it. Returns `None` if the index is unavailable or incomplete.
    fn query<T>(&self, query: impl FnOnce(&LiveIndex, i64) -> T) -> Option<T> {
        // If another task is updating the index, a scan is no slower than waiting might be.
        let mut live = self.live.try_lock()?;
        match live.as_mut()?.advance(self.subjects) {
            Ok(valid_to) => Some(query(live.as_ref()?, valid_to?)),
            Err(IndexInvalidated) => {
                *live = None;
                None
            }
        }
    }

    async fn refresh(&self, objects: &Objects) -> Result<(), ObjectError> {
        self.query(|_, _| ());
        let backoff_ticks = self.backoff_ticks.load(Ordering::Relaxed);
        if backoff_ticks > 0 {
            self.backoff_ticks.store(backoff_ticks - 1, Ordering::Relaxed);
            return Ok(());
        }
        if self.live.lock().is_some() {
            return Ok(());
        }

        let mut pages = objects.pager(&self.kind, None).local();
        let mut index = Index::default();
        let mut revision = 0;
        while let Some(list) = pages.next().await? {
            revision = list.revision;
            for stored in &list.items {
                index.set((stored.namespace.clone(), stored.name.clone()), (self.subjects)(stored));
            }
            if index.references > MAX_REFERENCES {
                tracing::warn!(
                    kind = self.kind.plural,
                    "too many subject references to index; lists will use a full scan"
                );
                self.backoff_ticks.store(REBUILD_BACKOFF_TICKS, Ordering::Relaxed);
                return Ok(());
            }
        }

        let watch = objects.watch(&self.kind, None, revision).await?;
        *self.live.lock() = Some(LiveIndex {
            index,
            watch,
            valid_from: revision,
        });
        Ok(())
    }
}

/// Subject indexes for all kinds that callers may list in part.
#[derive(Clone)]
pub struct SubjectIndex {
    kinds: Arc<[KindIndex]>,
    /// Index of users by email address.
    emails: Arc<KindIndex>,
    /// Number of filtered lists served from the index, and by a full scan.
    pub(crate) indexed_lists: IntCounter,
    pub(crate) scanned_lists: IntCounter,
}

impl SubjectIndex {
    /// Creates empty indexes. Spawn [`SubjectIndex::run`] to fill them.
    pub fn new(metrics: &Registry) -> Self {
        let shareable = kinds::with(|traits| traits.shareable).into_iter();
        let kinds = std::iter::once(KindIndex::new(PROJECTS, project_subjects))
            .chain(shareable.map(|kind| KindIndex::new(*kind, object_subjects)))
            .collect();
        let help = "Number of filtered lists, by whether they were served from the subject index or by a full scan.";
        let lists = register(
            metrics,
            counter_vec("hanse_gateway_filtered_lists_total", help, &["source"]),
        );
        Self {
            kinds,
            emails: Arc::new(KindIndex::new(USERS, user_subjects)),
            indexed_lists: lists.with_label_values(&["index"]),
            scanned_lists: lists.with_label_values(&["scan"]),
        }
    }

    /// Returns the names of the users with this email address, or `None` if the index is not up to date.
    pub(crate) fn users_with_email(&self, email: &str) -> Option<Vec<String>> {
        let key = email_key(email);
        self.emails.query(|live, _| {
            live.index
                .objects_with_subject(&key)
                .map(|(_, name)| name.clone())
                .collect()
        })
    }

    /// Returns the objects of `kind` that name `principal`, or `None` if the index is not up to date.
    pub(crate) fn lookup(&self, kind: &KindName, principal: &Principal) -> Option<IndexMatches> {
        let kind_index = self.kinds.iter().find(|kind_index| kind_index.kind == *kind)?;
        kind_index.query(|live, valid_to| IndexMatches {
            objects: live.index.objects_for(principal),
            valid_from: live.valid_from,
            valid_to,
        })
    }

    /// Returns the projects that name `principal` or one of its teams, or `None` if the index is not up to date.
    pub(crate) fn projects_naming(&self, principal: &Principal) -> Option<BTreeSet<String>> {
        let everyone = Subject::User("*".to_owned());
        let mut subjects = Subject::for_principal(principal);
        subjects.retain(|subject| *subject != everyone);

        let projects = self.kinds.iter().find(|kind_index| kind_index.kind == PROJECTS)?;
        projects.query(|live, _| {
            let objects = subjects.iter().flat_map(|one| live.index.objects_with_subject(one));
            objects.map(|(_, name)| name.clone()).collect()
        })
    }

    /// Maintains the indexes until `stop` is cancelled.
    ///
    /// # Errors
    ///
    /// Logs failures and continues. The result is for the supervisor.
    pub async fn run(self, objects: Objects, clock: SharedClock, stop: CancellationToken) -> Result<(), BoxError> {
        loop {
            for kind_index in self.kinds.iter().chain([self.emails.as_ref()]) {
                if let Err(error) = kind_index.refresh(&objects).await {
                    tracing::debug!(%error, kind = kind_index.kind.plural, "cannot build the subject index");
                }
            }
            tokio::select! {
                () = stop.cancelled() => return Ok(()),
                () = clock.sleep(TICK) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn user(name: &str) -> Subject {
        Subject::User(name.into())
    }

    proptest! {
        #[test]
        fn index_reflects_the_latest_subjects_of_each_object(
            steps in prop::collection::vec((0..5_u8, prop::collection::btree_set(0..4_u8, 0..3)), 0..40),
        ) {
            let mut index = Index::default();
            let mut last = HashMap::new();
            for (object, names) in steps {
                let names: Vec<Subject> = names.iter().map(|n| user(&n.to_string())).collect();
                let object = (String::new(), object.to_string());
                let previous: Option<Vec<Subject>> = last.insert(object.clone(), names.clone());
                prop_assert_eq!(index.set(object, names.clone()), previous.unwrap_or_default() != names);
            }
            for n in 0..4_u8 {
                let principal = Principal { user: n.to_string(), ..Principal::default() };
                let want = last.iter().filter(|(_, names)| names.contains(&user(&n.to_string())));
                prop_assert_eq!(index.objects_for(&principal), want.map(|(object, _)| object.clone()).collect());
            }
            prop_assert_eq!(index.references, last.values().map(Vec::len).sum::<usize>());
            last.keys().for_each(|object| { index.set(object.clone(), Vec::new()); });
            prop_assert!(index.references == 0 && index.objects.is_empty() && index.subjects.is_empty());
        }
    }
}
