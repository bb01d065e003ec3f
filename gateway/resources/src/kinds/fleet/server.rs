//! Servers. Their addresses are stored, and their status is queried on each read. Deleting a server removes it from the
//! installation.

pub(crate) mod subresources;

use super::placement::survival::{Proposal, removal_warnings};
use crate::admission::{AuthzContext, TypedKind};
use crate::columns::{Column, cell, column, wide_column};
use crate::context::Context;
use async_trait::async_trait;
use hanse_api::fleet::Server;
use hanse_api::fleet::storage::StorageUsage;
use hanse_api::kinds::SERVERS;
use hanse_api::status::ApiResult;
use hanse_apiserver::backend::Backend;
use hanse_apiserver::hooks::{Caller, DeletePlan, Statuses};
use hanse_apiserver::kind::{KindInfo, Subresource};
use hanse_apiserver::object;
use serde_json::{Value, json};
use std::time::Duration;

/// Interval at which a watch looks for changes of the status.
pub(super) const STATUS_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) struct Servers;

#[async_trait]
impl TypedKind for Servers {
    type Object = Server;

    const INFO: KindInfo = KindInfo {
        description: "A Hanse server. Servers are added with `hanse server join`, and deleting one removes it \
            permanently. All tenant clusters then get new keys, with a grace period of 30 days. Its status is queried \
            on each read.",
        // Servers are created by `hanse server join`, and deletion is permanent.
        verbs: &["delete", "get", "list", "watch"],
        status_interval: Some(STATUS_INTERVAL),
        subresources: &[
            Subresource {
                name: "move",
                kind: "ServerMove",
                verbs: &["create"],
                description: "Changes the peer address (`spec.raft`) at which other members reach the server. For \
                    administrators.",
            },
            Subresource {
                name: "compromise",
                kind: "ServerCompromise",
                verbs: &["create"],
                description: "Reports that what the removed servers know is compromised. The gateway rejects those \
                    keys of tenant clusters at once. The name must be `removed`. For administrators.",
            },
        ],
        ..KindInfo::of::<Self::Object>(&SERVERS)
    };
    const COLUMNS: &[Column<Self::Object>] = &[
        column("Region", "Region of the server", |server| cell(&server.spec.region)),
        column("Online", "Whether the server is reachable", |server| {
            cell(server.status.online)
        }),
        column(
            "Role",
            "Voter, Promoting, Learner, or None if it is not a member",
            |server| cell(server.status.role),
        ),
        column("Raft State", "Raft state in the management group", |server| {
            cell(server.status.groups.first().map(|group| &group.role))
        }),
        column("Term", "Raft term of the management group", |server| {
            cell(server.status.groups.first().map(|group| &group.term))
        }),
        column("Applied", "Last applied log index of the management group", |server| {
            cell(server.status.groups.first().map(|group| &group.applied_index))
        }),
        wide_column("Version", "Version of the server binary", |server| {
            cell(&server.status.version)
        }),
        wide_column("Gateway", "Base URL of the server's gateway", |server| {
            cell(&server.spec.gateway)
        }),
    ];

    async fn admit_delete(
        _backend: &Backend,
        authz: Option<AuthzContext<'_>>,
        object: &Server,
    ) -> ApiResult<DeletePlan> {
        let mut plan = DeletePlan::default();
        if let Some(authz) = authz {
            plan.warnings = removal_warnings(authz.context, Proposal::RemoveServer(object.name())).await;
            plan.warnings
                .extend(storage_warning(authz.context, object.name()).await);
        }
        Ok(plan)
    }

    async fn custom_delete(context: &Context, object: &Server) -> ApiResult<bool> {
        let name = object.name();
        let id = object.spec.id;
        context.backend.objects.record_start().await?;
        let removed = context.cluster_status.remove(&context.backend.objects, name, id).await;
        removed
            .map_err(|error| subresources::membership_error(&format!("server {name:?} cannot be removed"), &error))?;
        Ok(true)
    }

    async fn decorate(context: &Context, _caller: Caller<'_>, objects: &mut [Value]) {
        if objects.is_empty() {
            return;
        }
        let live = context.cluster_status.servers().await;
        for object in objects {
            let name = object::name(object);
            let found = live.iter().find(|server| server.name() == name);
            object["status"] = found.map_or_else(|| json!({ "online": false }), |server| json!(server.status));
        }
    }

    async fn sample_statuses(context: &Context) -> Statuses {
        let servers = context.cluster_status.sampled_servers().await.into_iter();
        servers
            .map(|server| (server.metadata.name, serde_json::json!(server.status)))
            .collect()
    }
}

/// Returns the warning about the files that the built-in storage loses with the server `name`.
async fn storage_warning(context: &Context, name: &str) -> Option<String> {
    match context.cluster_status.built_in_storage().await {
        Ok(servers) => lost_files(servers.iter().find(|server| server.name == name)?.usage),
        Err(reason) => {
            tracing::warn!(reason, "cannot tell which files a removal loses");
            lost_files(None)
        }
    }
}

/// Describes the files that only one server has, from the `usage` that it has reported.
fn lost_files(usage: Option<StorageUsage>) -> Option<String> {
    if usage.is_some_and(|usage| usage.used_bytes == 0) {
        return None;
    }

    let files = match usage.and_then(|usage| usage.copies).map(|copies| copies.single) {
        Some(0) => return None,
        Some(count) => format!("{count} file(s) of backups and snapshots that only this server has"),
        None => "any backups and snapshots that only this server has, which it has not reported".to_owned(),
    };
    Some(format!(
        "storage: {files}; keep its directory data/storage, or first add a server to its region and wait until `hanse \
         storage get` shows the copies"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::fleet::storage::CopyCounts;

    #[test]
    fn removal_warns_unless_every_file_is_known_to_have_another_copy() {
        let usage = |used_bytes: u64, single: Option<u64>| StorageUsage {
            used_bytes,
            limit_bytes: 100,
            default_limit_bytes: 100,
            copies: single.map(|single| CopyCounts { single, lacking: 0 }),
        };
        for (reported, expected) in [
            (Some(usage(9, Some(0))), None),
            (Some(usage(0, None)), None),
            (Some(usage(9, Some(2))), Some("2 file(s)")),
            (Some(usage(9, None)), Some("not reported")),
            (None, Some("not reported")),
        ] {
            let warning = lost_files(reported);
            assert_eq!(warning.is_some(), expected.is_some(), "{reported:?}");
            assert!(warning.unwrap_or_default().contains(expected.unwrap_or_default()));
        }
    }
}
