//! Durable state: files in the data directory, or Secrets in the namespace of an agent that has replicas.

use crate::error::AgentError;
use crate::files;
use crate::paths::KEY_FILE;
use hanse_base::clock::SharedClock;
use hanse_base::format::{self, MARKER_FILE};
use hanse_k8s::{ApiClient, ApiError, Selection, optional};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::time::Duration;

/// Label of the objects that an agent creates in its own namespace, with the name of its Deployment.
const LABEL_AGENT: &str = "hanse.dev/agent";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of times that an update is repeated because another replica was faster.
const MAX_CONFLICTS: usize = 10;

/// The namespace in which the replicas of the agent `name` keep their objects.
#[derive(Clone)]
pub(crate) struct OwnNamespace {
    pub(crate) api: ApiClient,
    pub(crate) namespace: String,
    pub(crate) name: String,
}

impl OwnNamespace {
    pub(crate) fn new(client: kube::Client, name: &str, clock: SharedClock) -> Self {
        let namespace = client.default_namespace().to_owned();
        let name = name.to_owned();
        let mut api = ApiClient::new(client, clock);
        api.bounds.timeout = REQUEST_TIMEOUT;
        Self { api, namespace, name }
    }

    pub(crate) fn metadata(&self, name: &str) -> Value {
        json!({ "name": name, "labels": { LABEL_AGENT: self.name } })
    }

    fn secrets(&self) -> String {
        format!("/api/v1/namespaces/{}/secrets", self.namespace)
    }

    fn record_name(&self, key: &str) -> String {
        format!("{}-release-{key}", self.name)
    }

    fn record_path(&self, key: &str) -> String {
        format!("{}/{}", self.secrets(), self.record_name(key))
    }
}

/// Small text files of the agent itself. Replicas share them as the keys of one Secret, which the chart creates.
#[derive(Clone)]
pub struct StateFiles {
    pub(crate) dir: PathBuf,
    pub(crate) shared: Option<OwnNamespace>,
}

impl StateFiles {
    pub(crate) const fn on_disk(dir: PathBuf) -> Self {
        Self { dir, shared: None }
    }

    /// Returns where the file `name` is, for messages.
    pub(crate) fn location(&self, name: &str) -> PathBuf {
        match &self.shared {
            Some(own) => format!("{name} in secret/{}-state", own.name).into(),
            None => self.dir.join(name),
        }
    }

    /// Fails if the state has another format. State without a key is new, and gets the format of this build.
    pub(crate) async fn ensure_format(&self) -> Result<(), AgentError> {
        let checked = self.update([MARKER_FILE, KEY_FILE], |[marker, key]| {
            if marker.is_none() && key.is_none() {
                *marker = Some(format::marker());
            }
            Ok(format::check_text(marker.as_deref()))
        });

        checked.await?.map_err(|other| {
            let location = match &self.shared {
                Some(own) => format!("secret/{}-state", own.name),
                None => self.dir.display().to_string(),
            };
            AgentError::UnsupportedFormat { location, other }
        })
    }

    pub(crate) async fn read<const N: usize>(&self, names: [&str; N]) -> Result<[Option<String>; N], AgentError> {
        self.update(names, |contents| Ok(contents.clone())).await
    }

    /// Stores what `change` makes of the files `names`: atomically in a Secret, and in their order on disk.
    pub(crate) async fn update<const N: usize, T>(
        &self,
        names: [&str; N],
        change: impl Fn(&mut [Option<String>; N]) -> Result<T, AgentError>,
    ) -> Result<T, AgentError> {
        let Some(own) = &self.shared else {
            return self.update_on_disk(names, change);
        };

        let path = format!("{}/{}-state", own.secrets(), own.name);
        let mut conflicts = 0;
        loop {
            let secret: Secret = Box::pin(own.api.get(&path)).await.map_err(AgentError::SharedState)?;
            let data = secret.data.unwrap_or_default();
            let old = names.map(|name| Some(String::from_utf8_lossy(&data.get(name)?.0).into_owned()));

            let mut new = old.clone();
            let output = change(&mut new)?;
            if new == old {
                return Ok(output);
            }

            let new = new.map(|text| text.map(|text| ByteString(text.into_bytes())));
            let data = BTreeMap::from_iter(names.into_iter().zip(new));
            let patch = json!({ "metadata": { "resourceVersion": secret.metadata.resource_version }, "data": data });
            match Box::pin(own.api.merge(&path, &patch)).await {
                Err(ApiError::Rejected { code: 409, .. }) if conflicts < MAX_CONFLICTS => conflicts += 1,
                result => return result.map(|()| output).map_err(AgentError::SharedState),
            }
        }
    }

    fn update_on_disk<const N: usize, T>(
        &self,
        names: [&str; N],
        change: impl Fn(&mut [Option<String>; N]) -> Result<T, AgentError>,
    ) -> Result<T, AgentError> {
        let paths = names.map(|name| self.dir.join(name));
        let mut old = [const { None }; N];
        for (path, text) in paths.iter().zip(&mut old) {
            *text = files::read_optional(path)?.map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        }

        let mut new = old.clone();
        let output = change(&mut new)?;
        for (path, (old, new)) in paths.iter().zip(old.iter().zip(&new)) {
            if old == new {
                continue;
            }
            match new {
                Some(text) => files::write_atomic(path, text.as_bytes())?,
                None => files::remove_file(path)?,
            }
        }
        Ok(output)
    }
}

/// One record per tenant: the file `KEY.json`, or a Secret of its own, because together they may not fit into one.
#[derive(Clone)]
pub(crate) struct Records {
    pub(crate) dir: PathBuf,
    pub(crate) shared: Option<OwnNamespace>,
}

impl Records {
    /// Returns the file or the Secret of a record.
    pub(crate) fn location(&self, key: &str) -> PathBuf {
        match &self.shared {
            Some(own) => format!("secret/{}", own.record_name(key)).into(),
            None => self.dir.join(format!("{key}.json")),
        }
    }

    pub(crate) async fn get(&self, key: &str) -> Result<Option<Vec<u8>>, AgentError> {
        let Some(own) = &self.shared else {
            return files::read_optional(&self.location(key));
        };
        let secret = optional(Box::pin(own.api.get::<Secret>(&own.record_path(key))).await);
        let secret = secret.map_err(AgentError::SharedState)?;
        Ok(secret.and_then(|secret| Some(secret.data?.remove(key)?.0)))
    }

    pub(crate) async fn put(&self, key: &str, record: &[u8]) -> Result<(), AgentError> {
        let Some(own) = &self.shared else {
            files::private_dir(&self.dir)?;
            return files::write_atomic(&self.location(key), record);
        };
        let metadata = own.metadata(&own.record_name(key));
        let record = ByteString(record.to_vec());
        let secret = json!({ "apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": { key: record } });
        let applied = Box::pin(own.api.apply(&own.record_path(key), &secret)).await;
        applied.map(drop).map_err(AgentError::SharedState)
    }

    pub(crate) async fn remove(&self, key: &str) -> Result<(), AgentError> {
        let Some(own) = &self.shared else {
            return files::remove_file(&self.location(key));
        };
        let deleted = Box::pin(own.api.delete_with(&own.record_path(key), &json!({}))).await;
        deleted.map_err(AgentError::SharedState)
    }

    pub(crate) async fn list(&self) -> Result<BTreeMap<String, Vec<u8>>, AgentError> {
        let mut all = BTreeMap::new();
        let Some(own) = &self.shared else {
            let names = files::list_names(&self.dir)?;
            for key in names.iter().filter_map(|name| name.strip_suffix(".json")) {
                if let Some(record) = files::read_optional(&self.location(key))? {
                    all.insert(key.to_owned(), record);
                }
            }
            return Ok(all);
        };

        let selection = Selection::at(format!("{}?labelSelector={LABEL_AGENT}%3D{}", own.secrets(), own.name));
        let add = |secret: Secret| {
            all.extend(secret.data.into_iter().flatten().map(|(key, record)| (key, record.0)));
            ControlFlow::Continue(())
        };
        let listed = Box::pin(own.api.for_each(&selection, add)).await;
        listed.map(|()| all).map_err(AgentError::SharedState)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use hanse_base::clock::SystemClock;
    use kube::client::Body;
    use std::sync::Arc;

    /// Returns state in an API server that has one object, and rejects patches of an outdated version.
    pub(crate) fn shared_state() -> StateFiles {
        let object = Arc::new(parking_lot::Mutex::new(
            json!({ "metadata": { "resourceVersion": "1" } }),
        ));
        let service = tower::service_fn(move |request: http::Request<Body>| {
            let object = object.clone();
            async move {
                tokio::task::yield_now().await;
                let body = request.into_body().collect_bytes().await.unwrap();
                let mut object = object.lock();
                if let Ok(patch) = serde_json::from_slice::<Value>(&body) {
                    let version = patch["metadata"]["resourceVersion"].as_str().unwrap();
                    if object["metadata"]["resourceVersion"] != version {
                        return http::Response::builder().status(409).body(Body::from(b"{}".to_vec()));
                    }
                    object["metadata"]["resourceVersion"] = format!("{version}1").into();
                    for (key, value) in patch["data"].as_object().unwrap() {
                        object["data"][key] = value.clone();
                    }
                    object["data"]
                        .as_object_mut()
                        .unwrap()
                        .retain(|_, value| !value.is_null());
                }
                http::Response::builder().body(Body::from(object.to_string().into_bytes()))
            }
        });
        let own = OwnNamespace::new(kube::Client::new(service, "hanse"), "agent", SystemClock::shared());
        StateFiles {
            dir: PathBuf::new(),
            shared: Some(own),
        }
    }

    #[tokio::test]
    async fn state_of_an_older_build_is_refused_and_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        for state in [StateFiles::on_disk(dir.path().to_owned()), shared_state()] {
            state.ensure_format().await.unwrap();
            assert_eq!(state.read([MARKER_FILE]).await.unwrap(), [Some(format::marker())]);

            for marker in [None, Some("1".to_owned())] {
                let older = [marker, Some("key".to_owned())];
                let stored = state.update([MARKER_FILE, KEY_FILE], |files| {
                    files.clone_from(&older);
                    Ok(())
                });
                stored.await.unwrap();

                let error = state.ensure_format().await.unwrap_err();
                assert!(error.to_string().contains("an older build"), "{error}");
                assert_eq!(state.read([MARKER_FILE, KEY_FILE]).await.unwrap(), older);
            }
        }
    }
}
