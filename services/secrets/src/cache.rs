//! The project secrets that have a source, and the changes after which that is read again. Values stay in the store.

use hanse_api::Conditions;
use hanse_api::access::secret_source::{CONDITION_SYNCED, Source};
use hanse_api::access::{Project, ProjectSecret};
use hanse_api::kinds::{PROJECT_SECRETS, PROJECTS, SECRETS, SHARED_SECRETS};
use hanse_api::name::{project_namespace, project_of_namespace};
use hanse_controller::{Cache, Delta, Handlers, KindCache, ObjectRef};
use hanse_telemetry::metrics::{MetricFamily, gauge_value, with_label};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A project secret that has a source.
struct Follower {
    uid: String,
    source: Source,
    is_synced: bool,
}

impl Follower {
    fn of(secret: &ProjectSecret) -> Option<Self> {
        Some(Self {
            uid: secret.metadata.uid.clone(),
            source: Source::of(&secret.metadata)?,
            is_synced: secret.status.conditions.is_true(CONDITION_SYNCED),
        })
    }
}

/// The cache of the `secret_sources` controller. Its changes are the secrets whose source must be read.
#[derive(Default)]
pub struct SourceCache {
    followers: BTreeMap<ObjectRef, Follower>,
    projects: KindCache<Project>,
}

impl SourceCache {
    pub(crate) fn keys(&self) -> Vec<ObjectRef> {
        self.followers.keys().cloned().collect()
    }

    pub(crate) fn source(&self, secret: &ObjectRef) -> Option<&Source> {
        Some(&self.followers.get(secret)?.source)
    }

    pub(crate) fn project(&self, name: &str) -> Option<&Project> {
        self.projects.object(&ObjectRef::cluster_scoped(name))
    }

    pub(crate) fn gauges(&self) -> Vec<MetricFamily> {
        let help = "Project secrets that follow a source. Only the fleet coordinator counts them.";
        let gauge = |(state, is_synced): (&str, bool)| {
            let count = self.followers.values().filter(|it| it.is_synced == is_synced).count();
            with_label(gauge_value("hanse_sourced_secrets", help, count as u64), "state", state)
        };
        Vec::from([("synced", true), ("stale", false)].map(gauge))
    }

    /// Returns the secret if it has a new source. The controller's own writes cause no read, so a source that differs
    /// each time cannot keep it busy.
    fn apply_secret(&mut self, delta: &Delta) -> Option<ObjectRef> {
        let before = self.followers.remove(&delta.key);
        let secret: Arc<ProjectSecret> = delta.object()?;
        let after = Follower::of(&secret)?;

        let is_new = before.is_none_or(|before| before.uid != after.uid || before.source != after.source);
        self.followers.insert(delta.key.clone(), after);
        is_new.then(|| delta.key.clone())
    }

    fn apply_project(&mut self, delta: &Delta) -> Vec<ObjectRef> {
        let inputs =
            |Project { metadata, spec, .. }: &Project| (metadata.uid.clone(), spec.limits.clone(), spec.vault.clone());
        if !self.projects.apply_and_compare(delta, inputs) {
            return Vec::new();
        }
        self.followers_in(&project_namespace(&delta.key.name))
    }

    fn followers_in(&self, namespace: &str) -> Vec<ObjectRef> {
        let later = self.followers.range(ObjectRef::new(namespace, "")..);
        let keys = later.map(|(key, _)| key);
        keys.take_while(|key| key.namespace == namespace).cloned().collect()
    }

    /// Returns the secrets of a project if the Kubernetes Secret `key` has its token for Vault.
    fn users_of_token(&self, key: &ObjectRef) -> Vec<ObjectRef> {
        let project = project_of_namespace(&key.namespace).and_then(|name| self.project(name));
        if project.is_none_or(|project| project.spec.vault.auth.token_secret_ref.name != key.name) {
            return Vec::new();
        }
        self.followers_in(&key.namespace)
    }

    fn followers_of_shared(&self, name: &str) -> Vec<ObjectRef> {
        let source = Source::Shared(name.to_owned());
        let followers = self.followers.iter().filter(|(_, follower)| follower.source == source);
        followers.map(|(key, _)| key.clone()).collect()
    }
}

impl Cache for SourceCache {
    type Change = ObjectRef;

    fn handlers(&self) -> Handlers<Self> {
        Handlers::<Self>::default()
            .on(PROJECT_SECRETS, Self::apply_secret)
            .on(PROJECTS, Self::apply_project)
            .on(SECRETS, |cache, delta| cache.users_of_token(&delta.key))
            .on(SHARED_SECRETS, |cache, delta| {
                cache.followers_of_shared(&delta.key.name)
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::kinds::{KindName, PLATFORM_NAMESPACE};
    use hanse_api::tenants::secret_sync::LABEL_SHARED_SECRET;
    use serde_json::{Value, json};

    /// Returns the secrets whose source is read after a write.
    fn put(cache: &mut SourceCache, kind: KindName, namespace: &str, name: &str, object: &Value) -> Vec<String> {
        let delta = Delta::put(kind, ObjectRef::new(namespace, name), object.to_string(), 1);
        cache.apply(&delta).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn source_is_read_only_after_a_change_that_concerns_it() {
        let follower = |shared: &str| json!({ "metadata": { "labels": { LABEL_SHARED_SECRET: shared } } });
        let mut written = follower("mail");
        written["sealed"] = json!("other");
        let project = json!({ "metadata": { "uid": "1" } });
        let mut with_vault = project.clone();
        with_vault["spec"] = json!({ "vault": { "auth": { "tokenSecretRef": { "name": "token" } } } });

        let mut cache = SourceCache::default();
        for (kind, namespace, name, object, expected) in [
            (PROJECT_SECRETS, "p-a", "plain", json!({}), vec![]),
            (PROJECT_SECRETS, "p-a", "x", follower("mail"), vec!["p-a/x"]),
            (PROJECT_SECRETS, "p-a", "x", written, vec![]),
            (PROJECT_SECRETS, "p-ab", "y", follower("db"), vec!["p-ab/y"]),
            (SHARED_SECRETS, PLATFORM_NAMESPACE, "mail", json!({}), vec!["p-a/x"]),
            (PROJECTS, "", "a", project.clone(), vec!["p-a/x"]),
            (PROJECTS, "", "a", project, vec![]),
            (PROJECTS, "", "a", with_vault, vec!["p-a/x"]),
            (SECRETS, "p-a", "token", json!({}), vec!["p-a/x"]),
            (SECRETS, "p-a", "other", json!({}), vec![]),
            (PROJECT_SECRETS, "p-a", "x", follower("db"), vec!["p-a/x"]),
            (PROJECT_SECRETS, "p-a", "x", json!({}), vec![]),
            (SHARED_SECRETS, PLATFORM_NAMESPACE, "db", json!({}), vec!["p-ab/y"]),
        ] {
            assert_eq!(
                put(&mut cache, kind, namespace, name, &object),
                expected,
                "{name}: {object}"
            );
        }
    }
}
