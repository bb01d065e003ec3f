//! Persists the latest intent, so that the agent can keep applying it while disconnected, even across a restart.
//!
//! The intent contains tenant keys, so the file is private. An intent takes effect only after it is on disk, so a
//! restart never reverts to an older one. A replica loses its disk with its pod, so replicas also share a high-water
//! mark.
//!
//! The intents of regional registries have a file of their own.

use crate::error::AgentError;
use crate::files;
use crate::replica::records::StateFiles;
use hanse_api::fleet::intent::{Intent, RegionalPosition};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// Maximum size of an intent, in bytes.
pub const MAX_INTENT_BYTES: usize = hanse_tunnel::frame::INTENT_MAX;
/// Amount by which a restore or a recovery raises the store's revision (docs/design/backups.md).
pub const RESTORE_GAP: i64 = 1_000_000_000;

/// Outcome of [`IntentStore::accept`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AcceptOutcome {
    /// The intent is the newest one and has been persisted.
    Stored,
    /// The intent is not newer than the current one and was ignored.
    Stale,
}

/// Persistent copy of the latest intent.
#[derive(Debug)]
pub struct IntentStore {
    path: PathBuf,
    cluster: String,
    management: Option<Intent>,
    regional: RegionalIntents,
    /// The merge of both.
    last: Option<Intent>,
}

/// The latest intent of each regional registry, by group, and what earlier intents have listed.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct RegionalIntents {
    intents: BTreeMap<u32, Intent>,
    mark: HighWaterMark,
}

impl RegionalIntents {
    const FILE: &str = "regional-intents.json";
}

/// Returns true if `new` has a higher generation, epoch or revision than `old`, or else the keys of more tenants. A
/// server leaves out the keys that it cannot unseal.
pub fn supersedes(new: &Intent, old: Option<&Intent>) -> bool {
    let rank = |intent: &Intent| {
        let with_keys = intent.tenants.iter().filter(|tenant| tenant.pki.is_some());
        let generation = intent.regional.as_ref().map(|scope| scope.generation);
        (generation, intent.epoch, intent.revision, with_keys.count())
    };
    old.is_none_or(|old| rank(new) > rank(old))
}

/// Epoch and revision of an intent.
pub type IntentPosition = (i64, i64);

/// What the replicas remember of the newest intent that any of them has applied. It contains no keys.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct HighWaterMark {
    position: IntentPosition,
    vclusters: Vec<String>,
    /// The vClusters that the management group does not know on this host, because it went back to earlier data or only
    /// a region has listed them. No user has deleted them.
    forgotten: Vec<String>,
    /// Position and vClusters of the newest intent of each regional registry.
    regional: BTreeMap<u32, (RegionalPosition, Vec<String>)>,
}

impl HighWaterMark {
    const FILE: &str = "high-water-mark.json";
    /// Maximum number of forgotten vClusters. Those of the earliest restores are dropped.
    const MAX_FORGOTTEN: usize = 10_000;

    /// Returns the position of the stored mark.
    pub(crate) async fn read(state: &StateFiles) -> Result<IntentPosition, AgentError> {
        let [text] = state.read([Self::FILE]).await?;
        Ok(Self::parse(text.as_deref(), state)?.position)
    }

    /// Returns true if a replica has had a newer intent of any registry than those in the merged `intent`.
    pub(crate) async fn is_ahead_of(state: &StateFiles, intent: &Intent) -> Result<bool, AgentError> {
        let [text] = state.read([Self::FILE]).await?;
        Ok(Self::parse(text.as_deref(), state)?.exceeds(intent))
    }

    fn exceeds(&self, intent: &Intent) -> bool {
        let mut regional = self.regional.iter();
        self.position > (intent.epoch, intent.revision)
            || regional.any(|(group, (at, _))| Some(at) > intent.merged.get(group))
    }

    fn parse(text: Option<&str>, state: &StateFiles) -> Result<Self, AgentError> {
        serde_json::from_str(text.unwrap_or("{}")).map_err(|error| AgentError::Corrupt {
            path: state.location(Self::FILE),
            reason: error.to_string(),
            consequence: "a new pod trusts the first server that responds",
        })
    }

    fn raised_to(mut self, intent: &Intent) -> Self {
        if (intent.epoch, intent.revision) <= self.position {
            return self;
        }

        let (_epoch, revision) = self.position;
        if intent.revision.saturating_sub(revision) >= RESTORE_GAP {
            self.forgotten = [self.vclusters, self.forgotten].concat();
        }
        self.forgotten
            .retain(|old| intent.tenants.iter().all(|new| new.tenant != *old));
        self.forgotten.truncate(Self::MAX_FORGOTTEN);

        self.regional.retain(|group, ((generation, _, _), _)| {
            intent
                .registries
                .get(group)
                .is_some_and(|current| *current <= *generation)
        });
        Self {
            position: (intent.epoch, intent.revision),
            vclusters: vclusters(intent),
            ..self
        }
    }

    fn raised_to_all(mut self, management: &Intent, regional: &BTreeMap<u32, Intent>) -> Self {
        self = self.raised_to(management);
        let is_current = self.position == (management.epoch, management.revision);
        for intent in regional.values() {
            let Some(scope) = intent
                .regional
                .as_ref()
                .filter(|scope| is_current && management.honours(scope))
            else {
                continue;
            };
            let position = (scope.generation, intent.epoch, intent.revision);
            let before = self.regional.entry(scope.group).or_default();
            let (old_position, old_vclusters) = &*before;
            if position > *old_position {
                let listed = vclusters(intent);
                let is_new = |id: &&String| !old_vclusters.contains(id) && !self.vclusters.contains(id);
                self.forgotten.extend(listed.iter().filter(is_new).cloned());
                self.forgotten
                    .retain(|id| scope.absent.iter().all(|(moved, _)| moved != id));
                *before = (position, listed);
            }
        }
        self
    }
}

fn vclusters(intent: &Intent) -> Vec<String> {
    let releases = intent.tenants.iter().filter(|tenant| tenant.helm.is_some());
    releases.map(|tenant| tenant.tenant.clone()).collect()
}

/// Returns the file next to the intent store at `path` that marks `tenant` as forgotten by the servers.
pub(crate) fn forgotten_marker(path: &Path, tenant: &str) -> PathBuf {
    path.with_file_name(format!("forgotten-{}", crate::paths::short_hash(tenant)))
}

impl IntentStore {
    /// Opens the intent store of `cluster` at `path`.
    ///
    /// # Errors
    ///
    /// Returns an error if the file is unreadable, is corrupt, or belongs to another cluster.
    pub fn open(path: PathBuf, cluster: &str) -> Result<Self, AgentError> {
        let management = read(&path, |bytes| parse(bytes, cluster))?;
        let mut regional: RegionalIntents =
            read(&path.with_file_name(RegionalIntents::FILE), decode)?.unwrap_or_default();
        regional.intents.retain(|_, intent| intent.cluster == cluster);
        regional.mark = management
            .as_ref()
            .map(|intent| regional.mark.clone().raised_to(intent))
            .unwrap_or_default();
        Ok(Self {
            path,
            cluster: cluster.to_owned(),
            last: management
                .clone()
                .map(|intent| intent.merged_with(regional.intents.values())),
            management,
            regional,
        })
    }

    /// Returns the latest intent of the management group, merged with the regional ones.
    pub fn last(&self) -> Option<&Intent> {
        self.last.as_ref()
    }

    /// Persists an intent, unless it is stale.
    ///
    /// # Errors
    ///
    /// Returns an error if the intent is too large, is malformed, is for another cluster, or cannot be written.
    pub fn accept(&mut self, bytes: &[u8]) -> Result<AcceptOutcome, AgentError> {
        let malformed = |reason| AgentError::Malformed { what: "intent", reason };
        if bytes.len() > MAX_INTENT_BYTES {
            return Err(malformed(format!(
                "its size of {} bytes exceeds the limit of {MAX_INTENT_BYTES}",
                bytes.len()
            )));
        }
        let intent = parse(bytes, &self.cluster).map_err(malformed)?;

        let group = intent.regional.as_ref().map(|scope| scope.group);
        let old = match group {
            Some(group) => self.regional.intents.get(&group),
            None => self.management.as_ref(),
        };
        if !supersedes(&intent, old) {
            return Ok(AcceptOutcome::Stale);
        }

        let mut intents = self.regional.intents.clone();
        if let Some(group) = group {
            intents.insert(group, intent);
            self.store_regional(self.management.clone().as_ref(), intents, true)?;
        } else {
            // The intent of a new registry can arrive before the management group names that.
            intents.retain(|_, it| {
                let is_honoured = |by: &Intent| it.regional.as_ref().is_some_and(|scope| by.honours(scope));
                is_honoured(&intent) || !old.is_some_and(is_honoured)
            });
            let is_changed = intents.len() != self.regional.intents.len();
            self.store_regional(Some(&intent), intents, is_changed)?;
            files::write_atomic(&self.path, bytes)?;
            self.management = Some(intent);
        }

        self.last = self
            .management
            .clone()
            .map(|intent| intent.merged_with(self.regional.intents.values()));
        Ok(AcceptOutcome::Stored)
    }

    /// Replaces the regional intents, and raises the local mark.
    fn store_regional(
        &mut self,
        management: Option<&Intent>,
        intents: BTreeMap<u32, Intent>,
        is_changed: bool,
    ) -> Result<(), AgentError> {
        let mut mark = self.regional.mark.clone();
        if let Some(management) = management {
            mark = mark.raised_to_all(management, &intents);
        }
        self.mark_forgotten(&mark)?;

        let new = RegionalIntents { intents, mark };
        if is_changed || new.mark.forgotten != self.regional.mark.forgotten {
            let text = serde_json::json!(new).to_string();
            files::write_atomic(&self.path.with_file_name(RegionalIntents::FILE), text.as_bytes())?;
        }
        self.regional = new;
        Ok(())
    }

    /// Raises the mark of the replicas to the latest intent. Returns false if the mark is higher.
    pub(crate) async fn share(&mut self, state: &StateFiles) -> Result<bool, AgentError> {
        let Some(intent) = &self.management else {
            return Ok(false);
        };

        let mark = state.update([HighWaterMark::FILE], |[text]| {
            let mark = HighWaterMark::parse(text.as_deref(), state)?.raised_to_all(intent, &self.regional.intents);
            *text = Some(serde_json::json!(mark).to_string());
            Ok(mark)
        });
        let mark = mark.await?;

        self.mark_forgotten(&mark)?;
        self.regional.mark = mark;
        Ok(self.regional.mark.position == (intent.epoch, intent.revision))
    }

    /// Returns true if another replica had a newer intent of any registry at the last [`Self::share`].
    pub(crate) fn is_behind(&self) -> bool {
        self.last().is_some_and(|intent| self.regional.mark.exceeds(intent))
    }

    fn mark_forgotten(&self, mark: &HighWaterMark) -> Result<(), AgentError> {
        for tenant in &mark.forgotten {
            files::write_if_changed(&forgotten_marker(&self.path, tenant), b"")?;
        }
        let before = self.regional.mark.forgotten.iter();
        for known in before.filter(|tenant| !mark.forgotten.contains(tenant)) {
            files::remove_file(&forgotten_marker(&self.path, known))?;
        }
        Ok(())
    }
}

fn read<T>(path: &Path, parse: impl FnOnce(&[u8]) -> Result<T, String>) -> Result<Option<T>, AgentError> {
    let parsed = files::read_optional(path)?.map(|bytes| parse(&bytes)).transpose();
    parsed.map_err(|reason| AgentError::Corrupt {
        path: path.to_owned(),
        reason,
        consequence: "tenants stop until a server sends the next intent",
    })
}

fn decode<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    // Report only the position of the error, because the text contains keys.
    serde_json::from_slice(bytes)
        .map_err(|error| format!("line {} column {}: not an intent", error.line(), error.column()))
}

fn parse(bytes: &[u8], cluster: &str) -> Result<Intent, String> {
    let intent: Intent = decode(bytes)?;
    if intent.cluster != cluster {
        return Err(format!(
            "it is for cluster {:?}, but this agent serves {cluster:?}",
            intent.cluster
        ));
    }
    Ok(intent)
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::fleet::intent::{RegionalScope, TenantIntent};
    use std::os::unix::fs::PermissionsExt;

    fn intent(epoch: i64, revision: i64) -> Vec<u8> {
        let intent = Intent {
            cluster: "eu".into(),
            epoch,
            revision,
            ..Intent::default()
        };
        serde_json::to_vec(&intent).unwrap()
    }

    #[test]
    fn only_newer_intents_are_stored_and_they_survive_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("intent.json");
        let mut intent_store = IntentStore::open(path.clone(), "eu").unwrap();
        assert!(intent_store.last().is_none());
        let cases = [
            ((5, 10), AcceptOutcome::Stored),
            ((5, 10), AcceptOutcome::Stale),
            ((5, 9), AcceptOutcome::Stale),
            ((4, 99), AcceptOutcome::Stale),
            ((5, 11), AcceptOutcome::Stored),
            ((6, 1), AcceptOutcome::Stored),
            ((5, 12), AcceptOutcome::Stale),
        ];
        for ((epoch, revision), expected) in cases {
            assert_eq!(
                intent_store.accept(&intent(epoch, revision)).unwrap(),
                expected,
                "{epoch}/{revision}"
            );
        }
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        let reopened = IntentStore::open(path, "eu").unwrap();
        assert_eq!(reopened.last().map(|i| (i.epoch, i.revision)), Some((6, 1)));
    }

    #[test]
    fn foreign_and_malformed_intents_are_rejected_without_leaking_content() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("intent.json");
        let mut intent_store = IntentStore::open(path.clone(), "us").unwrap();
        assert!(
            intent_store
                .accept(&intent(1, 1))
                .unwrap_err()
                .to_string()
                .contains("this agent serves \"us\"")
        );
        let text = intent_store
            .accept(br#"{"cluster": "us", "epoch": "SECRET"}"#)
            .unwrap_err()
            .to_string();
        assert!(!text.contains("SECRET"), "{text}");
        std::fs::write(&path, "{").unwrap();
        assert!(matches!(IntentStore::open(path, "us"), Err(AgentError::Corrupt { .. })));
    }

    #[test]
    fn only_a_restore_marks_a_missing_vcluster_as_forgotten() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("intent.json");
        let mut store = IntentStore::open(path.clone(), "eu").unwrap();
        let all = ["purged", "newer", "older"];
        for (skipped, revision) in [1, 2, 2 + RESTORE_GAP].into_iter().enumerate() {
            let tenants = all[skipped..].iter().map(|tenant| TenantIntent {
                tenant: (*tenant).to_owned(),
                helm: Some(Box::default()),
                ..TenantIntent::default()
            });
            let intent = Intent {
                cluster: "eu".into(),
                revision,
                tenants: tenants.collect(),
                ..Intent::default()
            };
            store.accept(&serde_json::to_vec(&intent).unwrap()).unwrap();
        }
        assert_eq!(
            all.map(|tenant| forgotten_marker(&path, tenant).exists()),
            [false, true, false]
        );
    }

    #[tokio::test]
    async fn new_pod_recognizes_a_stale_intent_and_a_restore() {
        let state = crate::replica::records::tests::shared_state();
        let mut first: Intent = serde_json::from_slice(&intent(1, 5)).unwrap();
        first.tenants.push(TenantIntent::default());
        first.tenants[0].helm = Some(Box::default());
        for (bytes, is_current, is_forgotten) in [
            (serde_json::to_vec(&first).unwrap(), true, false),
            (intent(1, 4), false, false),
            (intent(2, 5 + RESTORE_GAP), true, true),
            (intent(2, 5 + RESTORE_GAP), true, true),
        ] {
            let pod = tempfile::tempdir().unwrap();
            let mut store = IntentStore::open(pod.path().join("intent.json"), "eu").unwrap();
            store.accept(&bytes).unwrap();
            assert_eq!(store.share(&state).await.unwrap(), is_current);
            assert_eq!(forgotten_marker(&store.path, "").exists(), is_forgotten);
        }
    }

    #[tokio::test]
    async fn new_pod_is_behind_until_it_has_the_regional_intent() {
        let state = crate::replica::records::tests::shared_state();
        let mut management: Intent = decode(&intent(1, 5)).unwrap();
        let mut regional = management.clone();
        management.registries.insert(0, 0);
        regional.regional = Some(RegionalScope::default());
        for is_new in [false, true] {
            let pod = tempfile::tempdir().unwrap();
            let mut store = IntentStore::open(pod.path().join("intent.json"), "eu").unwrap();
            for (next, is_behind) in [(&management, is_new), (&regional, false)] {
                store.accept(&serde_json::to_vec(next).unwrap()).unwrap();
                assert!(store.share(&state).await.unwrap());
                assert_eq!(store.is_behind(), is_behind);
            }
        }
    }

    #[test]
    fn vcluster_that_only_a_region_has_listed_keeps_its_volumes() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("intent.json");
        // Whether the intent is regional, its generation and revision, its tenants, and the resulting ones.
        for (is_regional, generation, revision, listed, running) in [
            (false, 5, 100, "", ""),
            (true, 5, 9, "ab", "ab"),
            (true, 5, 8, "", "ab"),
            (false, 5, 101, "a", "ab"),
            (false, 5, 102, "", "ab"),
            (true, 5, 10, "ab", "ab"),
            (false, 6, 103, "", ""),
            (true, 5, 11, "ab", ""),
            (true, 6, 1, "c", "c"),
        ] {
            let mut next: Intent = decode(&intent(1, revision)).unwrap();
            next.tenants.extend(listed.chars().map(|id| TenantIntent {
                tenant: id.into(),
                helm: Some(Box::default()),
                ..TenantIntent::default()
            }));
            next.registries.insert(2, generation);
            next.regional = is_regional.then(|| RegionalScope {
                group: 2,
                generation,
                absent: Vec::new(),
            });
            let mut store = IntentStore::open(path.clone(), "eu").unwrap();
            store.accept(&serde_json::to_vec(&next).unwrap()).unwrap();
            assert_eq!(vclusters(store.last().unwrap()).concat(), running, "{revision}");
        }
        assert_eq!(["a", "b"].map(|id| forgotten_marker(&path, id).exists()), [false, true]);
    }

    #[test]
    fn same_revision_can_add_keys_but_not_remove_them() {
        let mut without = Intent::default();
        without.tenants.push(TenantIntent::default());
        let mut with = without.clone();
        with.tenants[0].pki = Some(hanse_api::fleet::intent::TenantPki::default());
        assert!(supersedes(&with, Some(&without)) && !supersedes(&without, Some(&with)));
    }
}
