//! Finds the pods that the cluster would reject in an adopted namespace.
//!
//! The API server is the judge: each pod is created as a dry run, in a temporary namespace with the labels that the
//! adopted one would have. So the rules exist only once, and the namespace to adopt is not changed.

use super::{list, path};
use crate::config::LimitsConfig;
use crate::connected_cluster::host_limits::{self, LimitsError};
use crate::connected_cluster::host_namespace::{self, Owner, OwnerKind};
use futures::{StreamExt as _, stream};
use hanse_api::tenants::adoption::RejectedPod;
use hanse_k8s::{ApiClient, ApiError, Selection};
use k8s_openapi::api::core::v1::{Namespace, Pod};
use kube::ResourceExt as _;
use serde_json::{Value, json};

/// Stands for the UID of the owner of a temporary namespace.
const TRIAL_OWNER: &str = "adoption-trial";
/// Service account of the copies.
const ACCOUNT: &str = "trial";
/// Prefixes of the labels and annotations of a namespace that decide which pods it accepts.
const RULE_PREFIXES: [&str; 2] = ["allow.hanse.dev/", "pod-security.kubernetes.io/enforce"];
/// Fields of a pod's `spec` that admission, the scheduler or a debugger has added since its creation.
const ADDED_FIELDS: [&str; 6] = [
    "ephemeralContainers",
    "nodeName",
    "overhead",
    "preemptionPolicy",
    "priority",
    "serviceAccount",
];
const MAX_CONCURRENT_PODS: usize = 8;
/// Number of characters that are kept of a rejection.
const MAX_REASON_CHARS: usize = 600;
/// Maximum number of temporary namespaces that one trial deletes.
const MAX_LEFTOVERS: usize = 16;

/// One trial. The caller must not run two at a time, because each deletes what an interrupted one has left.
pub(super) struct Trial<'a> {
    pub(super) api: &'a ApiClient,
    pub(super) cluster: &'a str,
    pub(super) config: &'a LimitsConfig,
    pub(super) kind: OwnerKind,
    /// Name of the temporary namespace.
    pub(super) name: String,
}

/// The outcome of a trial.
#[derive(Default)]
pub(super) struct Verdicts {
    pub(super) rejected: Vec<RejectedPod>,
    /// The pods whose request has failed for another reason.
    pub(super) unchecked: Vec<RejectedPod>,
}

impl Trial<'_> {
    /// Tries the `pods` of `namespace`.
    pub(super) async fn run(&self, namespace: &Namespace, pods: &[Pod]) -> Result<Verdicts, LimitsError> {
        if pods.is_empty() {
            return Ok(Verdicts::default());
        }

        self.api
            .create("/api/v1/namespaces", &self.copy_namespace(namespace))
            .await?;
        let verdicts = self.judge(pods).await;

        let all = Selection::<Namespace>::of(None).labels(&self.owner().selector());
        let is_active = |found: &Namespace| found.metadata.deletion_timestamp.is_none();
        for found in list(self.api, all, MAX_LEFTOVERS, is_active).await? {
            self.api.delete_with(&path(&found.name_any()), &json!({})).await?;
        }
        verdicts
    }

    fn owner(&self) -> Owner<'_> {
        Owner {
            kind: self.kind,
            uid: TRIAL_OWNER,
            cluster: self.cluster,
        }
    }

    fn copy_namespace(&self, original: &Namespace) -> Value {
        let mut copy = Namespace::default();
        copy.metadata.name = Some(self.name.clone());
        copy.metadata.labels.clone_from(&original.metadata.labels);
        copy.metadata.annotations.clone_from(&original.metadata.annotations);

        let is_rule = |key: &String, _: &mut String| RULE_PREFIXES.iter().any(|prefix| key.starts_with(prefix));
        copy.labels_mut().retain(is_rule);
        copy.annotations_mut().retain(is_rule);

        let labels = host_namespace::adopted_labels(original, self.owner());
        copy.labels_mut().extend(labels);
        json!(copy)
    }

    async fn judge(&self, pods: &[Pod]) -> Result<Verdicts, LimitsError> {
        let namespace = path(&self.name);
        let account = json!({"metadata": {"name": ACCOUNT}});
        self.api
            .create(&format!("{namespace}/serviceaccounts"), &account)
            .await?;
        host_limits::await_policy(self.api, self.cluster, self.config, &namespace).await?;

        let mut api = self.api.clone();
        api.bounds.message_chars = MAX_REASON_CHARS;
        let collection = format!("{namespace}/pods?dryRun=All");
        let requests = Vec::from_iter(pods.iter().map(|pod| create_copy(&api, &collection, pod)));
        let outcomes: Vec<_> = stream::iter(requests).buffered(MAX_CONCURRENT_PODS).collect().await;

        let mut verdicts = Verdicts::default();
        for (pod, outcome) in pods.iter().zip(outcomes) {
            let Err(error) = outcome else { continue };
            let name = pod.name_any();
            match broken_rule(&error) {
                Some(reason) => verdicts.rejected.push(RejectedPod { name, reason }),
                None => verdicts.unchecked.push(RejectedPod {
                    name,
                    reason: error.to_string(),
                }),
            }
        }
        Ok(verdicts)
    }
}

/// Creates `pod` as its controller would create it again.
async fn create_copy(api: &ApiClient, collection: &str, pod: &Pod) -> Result<(), ApiError> {
    let mut spec = json!(pod.spec);
    if let Some(fields) = spec.as_object_mut() {
        fields.retain(|name, _| !ADDED_FIELDS.contains(&name.as_str()));
        fields.insert("serviceAccountName".to_owned(), ACCOUNT.into());
    }

    let metadata = json!({"name": pod.name_any(), "labels": pod.labels(), "annotations": pod.annotations()});
    let copy = json!({"metadata": metadata, "spec": spec});
    api.create(collection, &copy).await
}

/// Returns the message of the rule, if `error` is a rejection by Pod Security or by a policy of Hanse.
fn broken_rule(error: &ApiError) -> Option<String> {
    let ApiError::Rejected { message, .. } = error else {
        return None;
    };
    if let Some(start) = message.find("violates PodSecurity") {
        return Some(message[start..].to_owned());
    }

    let (_, denial) = message.split_once("Policy 'hanse-")?;
    let (_, reason) = denial.split_once("denied request: ")?;
    Some(reason.to_owned())
}
