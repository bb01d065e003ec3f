//! The pods of a vCluster. Its syncer gives each one a token for ten years when it creates the pod, and never another.
//!
//! The agent replaces only the pods of CoreDNS. It reports the others, whose owners know when they can be restarted.

use hanse_api::Timestamp;
use hanse_api::fleet::intent::TenantPki;
use hanse_k8s::{ApiClient, ApiError, Selection, optional};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;
use std::ops::ControlFlow;

/// The ConfigMap that records since when the vCluster signs with its current key.
const RECORD_NAME: &str = "hanse-signing-key";
const CONFIG_MAPS: &str = "/api/v1/namespaces/kube-system/configmaps";
const CORE_DNS: &str = "/apis/apps/v1/namespaces/kube-system/deployments/coredns";
/// Annotation of the pods of CoreDNS, whose change replaces them.
const KEY_ANNOTATION: &str = "hanse.dev/signing-key";

#[derive(Default, Deserialize)]
#[serde(default)]
struct Record {
    data: RecordData,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct RecordData {
    key: String,
    since: Option<Timestamp>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Pod {
    metadata: PodMetadata,
    spec: PodSpec,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct PodMetadata {
    namespace: String,
    name: String,
    creation_timestamp: Timestamp,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct PodSpec {
    volumes: Vec<Volume>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Volume {
    projected: Projection,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Projection {
    sources: Vec<Source>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Source {
    service_account_token: Option<IgnoredAny>,
}

impl Pod {
    fn has_token_from_before(&self, time: Timestamp) -> bool {
        let mut sources = self.spec.volumes.iter().flat_map(|volume| &volume.projected.sources);
        // The API server stores whole seconds.
        let is_older = self.metadata.creation_timestamp.as_millis() / 1000 < time.as_millis() / 1000;
        is_older && sources.any(|source| source.service_account_token.is_some())
    }
}

/// Gives CoreDNS a token of the key `key_id`. Returns a description of the pods that need the previous key, if any do.
pub(super) async fn renew(api: &ApiClient, pki: &TenantPki, key_id: &str) -> Result<Option<String>, ApiError> {
    // After a compromise, the previous key can be retired before the first pass has succeeded.
    let since = signs_since(api, key_id).await?;
    if !pki.trusts_previous() {
        return Ok(None);
    }

    let mut count = 0_usize;
    let mut example = None;
    let visit = |pod: Pod| {
        if pod.has_token_from_before(since) {
            count += 1;
            example.get_or_insert(pod.metadata);
        }
        ControlFlow::Continue(())
    };
    let running = Selection::at("/api/v1/pods").with("fieldSelector", "status.phase!=Succeeded,status.phase!=Failed");
    api.for_each(&running, visit).await?;

    Ok(example.map(|PodMetadata { namespace, name, .. }| {
        format!(
            "restart {count} pod(s) from before {since}, whose tokens vCluster cannot renew, such as {namespace}/{name}"
        )
    }))
}

/// Returns the time from which new pods have tokens of the key `key_id`. The first call for a key replaces CoreDNS.
async fn signs_since(api: &ApiClient, key_id: &str) -> Result<Timestamp, ApiError> {
    let path = format!("{CONFIG_MAPS}/{RECORD_NAME}");
    let record = optional(api.get::<Record>(&path).await)?.unwrap_or_default().data;
    if let Some(since) = record.since.filter(|_| record.key == key_id) {
        return Ok(since);
    }

    let now = api.clock.wall();
    let template = json!({ "metadata": { "annotations": { KEY_ANNOTATION: key_id } } });
    optional(api.merge(CORE_DNS, &json!({ "spec": { "template": template } })).await)?;

    let record = json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": { "name": RECORD_NAME },
        "data": { "key": key_id, "since": now },
    });
    api.apply(&path, &record).await?;
    Ok(now)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_older_pod_with_a_projected_token_needs_a_restart() {
        let since = Timestamp::from_millis(10_500);
        let token = json!({ "projected": { "sources": [{ "configMap": {} }, { "serviceAccountToken": {} }] } });
        for (created, volume, expected) in [(9, &token, true), (10, &token, false), (9, &json!({}), false)] {
            let metadata = json!({ "creationTimestamp": Timestamp::from_millis(created * 1000) });
            let pod = json!({ "metadata": metadata, "spec": { "volumes": [volume] } });
            let pod: Pod = serde_json::from_value(pod).unwrap();
            assert_eq!(pod.has_token_from_before(since), expected, "{created} {volume}");
        }
    }
}
