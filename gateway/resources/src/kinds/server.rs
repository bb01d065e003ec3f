//! Servers. Their addresses are stored, and their status is queried on each read. Deleting a server removes it from the
//! installation.

pub(crate) mod subresources;

use crate::admission::KindHooks;
use crate::context::Context;
use async_trait::async_trait;
use hanse_api::kinds::{KindName, SERVERS};
use hanse_api::status::{ApiResult, Cause};
use hanse_apiserver::hooks::{Caller, Statuses};
use hanse_apiserver::kind::schema::KindSchemas;
use hanse_apiserver::kind::{Column, Kind, Subresource, cell, column, wide_column};
use hanse_apiserver::object;
use serde_json::Value;
use std::time::Duration;

/// Interval at which a watch looks for changes of the status.
const STATUS_INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct Servers;

impl Kind for Servers {
    fn names(&self) -> &'static KindName {
        &SERVERS
    }

    fn singular(&self) -> &'static str {
        "server"
    }

    fn description(&self) -> &'static str {
        "A Hanse server. Servers are added with `hanse server join`, and deleting one removes it permanently. Its \
         status is queried on each read."
    }

    fn verbs(&self) -> &'static [&'static str] {
        // Servers are created by `hanse server join`, and deletion is permanent.
        &["delete", "get", "list", "watch"]
    }

    fn subresources(&self) -> &'static [Subresource] {
        &[
            Subresource {
                name: "move",
                kind: "ServerMove",
                verbs: &["create"],
                description: "Changes the peer address (`spec.raft`) at which other members reach the server. For administrators.",
            },
            Subresource {
                name: "keyrotation",
                kind: "ServerKeyRotation",
                verbs: &["create"],
                description: "Replaces the service account signing keys that removed servers know, which restarts the API \
                          servers of all tenant clusters. The name must be `removed`. For administrators.",
            },
        ]
    }

    fn has_status(&self) -> bool {
        false
    }

    fn status_interval(&self) -> Option<Duration> {
        Some(STATUS_INTERVAL)
    }

    fn schemas(&self) -> KindSchemas {
        KindSchemas::of::<hanse_api::resources::ServerSpec, hanse_api::resources::ServerStatus>()
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            column("Region", "Region of the server"),
            column("Online", "Whether the server is reachable"),
            column("Role", "Voter, Promoting, Learner, or None if it is not a member"),
            column("Raft State", "Raft state in the management group"),
            column("Term", "Raft term of the management group"),
            column("Applied", "Last applied log index of the management group"),
            wide_column("Version", "Version of the server binary"),
            wide_column("Gateway", "Base URL of the server's gateway"),
        ];
        COLUMNS
    }

    fn cells(&self, object: &Value) -> Vec<Value> {
        vec![
            cell(object, "/spec/region"),
            cell(object, "/status/online"),
            cell(object, "/status/role"),
            cell(object, "/status/groups/0/role"),
            cell(object, "/status/groups/0/term"),
            cell(object, "/status/groups/0/appliedIndex"),
            cell(object, "/status/version"),
            cell(object, "/spec/gateway"),
        ]
    }

    fn validate(&self, _object: &Value) -> Vec<Cause> {
        Vec::new()
    }
}

#[async_trait]
impl KindHooks for Servers {
    async fn custom_delete(&self, context: &Context, object: &Value) -> ApiResult<bool> {
        let id = object.pointer("/spec/id").and_then(Value::as_u64).unwrap_or_default();
        let name = object::name(object);
        context.backend.objects.record_start().await?;
        let removed = context.cluster_status.remove(&context.backend.objects, name, id).await;
        removed
            .map_err(|error| subresources::membership_error(&format!("server {name:?} cannot be removed"), &error))?;
        Ok(true)
    }

    async fn sample_statuses(&self, context: &Context) -> Statuses {
        let servers = context.cluster_status.sampled_servers().await.into_iter();
        servers
            .map(|server| (server.metadata.name, serde_json::json!(server.status)))
            .collect()
    }

    async fn decorate(&self, context: &Context, _caller: Caller<'_>, objects: &mut [Value]) {
        if objects.is_empty() {
            return;
        }
        let live = context.cluster_status.servers().await;
        for object in objects {
            let name = object::name(object);
            let status = live
                .iter()
                .find(|s| s.metadata.name == name)
                .map(|s| serde_json::to_value(&s.status));
            object["status"] = match status {
                Some(Ok(status)) => status,
                Some(Err(_)) | None => serde_json::json!({ "online": false }),
            };
        }
    }
}
