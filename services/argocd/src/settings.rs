//! Writes and removes a project's login and its AppProject at a destination.

use hanse_api::access::Member;
use hanse_api::services::argocd::{ArgoProject, ArgoSso};
use serde_json::{Value, json};

use crate::client::{APP_PROJECTS, CONFIG_MAPS, Client};
use crate::error::{Problem, problem};
use crate::login::{self, OIDC_KEY, POLICY_MAP, SETTINGS_MAP};
use crate::registration::RegistrationSpec;
use crate::secret::LABEL_PROJECT_UID;

/// What a project configures in Argo CD. Each part is `None` unless it is enabled.
#[derive(Debug, Default)]
pub(crate) struct Settings {
    pub(crate) sso: Option<ArgoSso>,
    pub(crate) app_project: Option<ArgoProject>,
    /// The members of the project, with its owner.
    pub(crate) members: Vec<Member>,
}

/// The settings of one project at one destination.
pub(crate) struct SettingsWriter<'a> {
    pub(crate) client: &'a Client<'a>,
    pub(crate) registration: &'a RegistrationSpec,
}

impl SettingsWriter<'_> {
    /// Makes Hanse the identity provider of the Argo CD at `url`. Only the lead changes an existing configuration,
    /// because projects may have recorded different URLs of Hanse.
    pub(crate) async fn write_login(&self, url: &str, ca_pem: Option<&str>, is_lead: bool) -> Result<(), Problem> {
        let id = self.registration.destination.client_id();
        let map = self.require_map(SETTINGS_MAP).await?;
        login::require_no_other(&map["data"], &id)?;
        if !is_lead && login::is_configured(&map["data"], &id) {
            return Ok(());
        }

        let provider = login::provider(&id, &self.registration.url, ca_pem);
        self.set(SETTINGS_MAP, &map, json!({ "url": url, OIDC_KEY: provider }))
            .await
    }

    /// Removes Hanse as the identity provider, if it still is.
    pub(crate) async fn remove_login(&self) -> Result<(), Problem> {
        let id = self.registration.destination.client_id();
        match self.client.read(&CONFIG_MAPS, SETTINGS_MAP).await? {
            Some(map) if login::is_configured(&map["data"], &id) => {
                self.set(SETTINGS_MAP, &map, json!({ OIDC_KEY: null })).await
            }
            _ => Ok(()),
        }
    }

    /// Sets the project's part of the policy. An empty one is removed.
    pub(crate) async fn write_policy(&self, policy: &str) -> Result<(), Problem> {
        let key = login::policy_key(&self.registration.destination.project);
        if !policy.is_empty() {
            let map = self.require_map(POLICY_MAP).await?;
            return self.set(POLICY_MAP, &map, json!({ key: policy })).await;
        }

        match self.client.read(&CONFIG_MAPS, POLICY_MAP).await? {
            Some(map) => self.set(POLICY_MAP, &map, json!({ key: null })).await,
            None => Ok(()),
        }
    }

    /// Creates or repairs the AppProject. It never changes one that belongs to something else.
    pub(crate) async fn write_app_project(&self, mut wanted: Value) -> Result<(), Problem> {
        let destination = &self.registration.destination;
        let name = &destination.project;
        match self.client.read(&APP_PROJECTS, name).await? {
            // An apply removes only the fields that an earlier apply has set, so this claims nothing but the name.
            None => {
                let metadata = json!({ "name": name, "labels": { LABEL_PROJECT_UID: destination.project_uid } });
                let empty = json!({ "apiVersion": wanted["apiVersion"], "kind": wanted["kind"], "metadata": metadata, "spec": {} });
                self.client.create(&APP_PROJECTS, &empty).await?;
            }
            Some(actual) if !self.owns(&actual) => {
                let uid = &destination.project_uid;
                let message = format!(
                    "the AppProject {name} does not belong to this project; delete it, or hand it over with the label \
                     {LABEL_PROJECT_UID}={uid}"
                );
                return Err(problem("AppProjectConflict", message));
            }
            Some(actual) if crate::app_project::is_current(&actual, &wanted) => return Ok(()),
            Some(actual) => wanted["metadata"]["uid"] = actual["metadata"]["uid"].clone(),
        }
        self.client.apply(&APP_PROJECTS, name, &wanted).await
    }

    /// Deletes the AppProject, if it belongs to the project. Argo CD leaves what its Applications have deployed.
    pub(crate) async fn remove_app_project(&self) -> Result<(), Problem> {
        let name = &self.registration.destination.project;
        match self.client.read(&APP_PROJECTS, name).await? {
            Some(actual) if self.owns(&actual) => {
                let uid = actual["metadata"]["uid"].as_str().unwrap_or_default();
                self.client.remove(&APP_PROJECTS, name, uid).await
            }
            _ => Ok(()),
        }
    }

    fn owns(&self, object: &Value) -> bool {
        object["metadata"]["labels"][LABEL_PROJECT_UID] == self.registration.destination.project_uid
    }

    async fn require_map(&self, name: &str) -> Result<Value, Problem> {
        let namespace = self.registration.destination.spec.namespace();
        let message = format!("namespace {namespace} has no ConfigMap {name}; install Argo CD there");
        let map = self.client.read(&CONFIG_MAPS, name).await?;
        map.ok_or_else(|| problem("NotInstalled", message))
    }

    /// Gives the ConfigMap that was read as `map` the entries of `data`. A null removes one.
    async fn set(&self, name: &str, map: &Value, data: Value) -> Result<(), Problem> {
        let is_current = |(key, value): (&String, &Value)| map["data"][key] == *value;
        if data.as_object().is_some_and(|entries| entries.iter().all(is_current)) {
            return Ok(());
        }

        let patch = json!({ "metadata": { "resourceVersion": map["metadata"]["resourceVersion"] }, "data": data });
        self.client.merge(&CONFIG_MAPS, name, &patch).await
    }
}
