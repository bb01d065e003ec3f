//! Webhook: a receiver of the lifecycle events of one project, or of all projects.

use crate::admission::{AuthzContext, Change, ServedCommand, TypedKind, Written};
use crate::columns::{Column, cell, column, wide_column};
use crate::commands::{Apply, command};
use crate::kinds::access::grants::TAKE_OVER_GRANTS;
use crate::kinds::access::oidc::redact_last_applied;
use crate::kinds::access::project::require_active_project;
use async_trait::async_trait;
use hanse_api::access::Principal;
use hanse_api::commands::{Test, next_request};
use hanse_api::kinds::{KindName, PLATFORM_NAMESPACE, VIRTUAL_CLUSTER_INSTANCES, WEBHOOKS};
use hanse_api::quantity::format_bytes;
use hanse_api::services::webhook::{self, MAX_WEBHOOK_BYTES, MAX_WEBHOOKS, Webhook};
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::kind::KindInfo;
use hanse_apiserver::{errors, object};
use hanse_ledger::{Class, Scope, reserve_one};
use hanse_net::http_client::{Trust, tls_config};
use hanse_state::objects::{Op, Page};
use serde_json::json;

const SECRET_FIELD: &str = "secret";

pub(crate) struct Webhooks;

#[async_trait]
impl TypedKind for Webhooks {
    type Object = Webhook;

    const INFO: KindInfo = KindInfo {
        description: "An HTTPS endpoint that receives the signed lifecycle events of its project, at least once. In \
            the namespace `vcluster-platform`, it receives those of all projects.",
        example: || {
            json!({
                "metadata": { "name": "alerts", "namespace": "p-default" },
                "spec": {
                    "url": "https://hooks.example.com/hanse",
                    "events": ["tenant.failed", "tenant.failed_over"],
                    "secret": "whsec_ReplaceThisWithYourOwnRandomData",
                },
            })
        },
        has_status: true,
        secret_field: Some(SECRET_FIELD),
        hidden_fields: &[SECRET_FIELD],
        ..KindInfo::of::<Self::Object>(&WEBHOOKS)
    };
    const COMMANDS: &[&dyn ServedCommand] = &[TAKE_OVER_GRANTS, command::<Test, Webhook>()];
    const COLUMNS: &[Column<Self::Object>] = &[
        column("Delivering", "Whether the last request succeeded", |hook| {
            cell(hook.status.conditions.first().map(|condition| &condition.status))
        }),
        column("Pending", "Events that wait for delivery", |hook| {
            cell(hook.status.pending)
        }),
        column("Dropped", "Events that were discarded", |hook| {
            cell(hook.status.dropped)
        }),
        wide_column("URL", "URL of the receiver", |hook| cell(&hook.spec.url)),
        wide_column("Message", "Result of the last request", |hook| {
            cell(hook.status.conditions.first().map(|condition| &condition.message))
        }),
    ];
    const KEPT_FIELDS: &[&str] = &[SECRET_FIELD];

    fn prepare(_old: Option<&Webhook>, new: &mut Webhook, _caller: &Principal) {
        redact_last_applied(&mut new.metadata, SECRET_FIELD);
    }

    fn validate_written(written: Written<'_>) -> Vec<Cause> {
        let bytes = object::meta(written.new).to_string().len() + object::spec(written.new).to_string().len();
        let message = format!(
            "Too long: must have at most {}, including the metadata",
            format_bytes(MAX_WEBHOOK_BYTES as u64)
        );
        Vec::from_iter((bytes > MAX_WEBHOOK_BYTES).then(|| Cause::invalid("spec", message)))
    }

    fn validate(_old: Option<&Webhook>, new: &Webhook) -> Vec<Cause> {
        let mut errors = webhook::validate(new);
        let ca = &new.spec.ca_certificates;
        if !ca.is_empty() && tls_config(&Trust::Pinned(ca.clone())).is_err() {
            errors.push(Cause::invalid(
                "spec.caCertificates",
                "Invalid value: must be PEM certificates",
            ));
        }
        errors
    }

    async fn admit_change(authz: AuthzContext<'_>, change: Change<'_, Webhook>) -> ApiResult<()> {
        let Change { old, new, written } = change;
        if written.is_update() && old.spec == new.spec {
            return Ok(());
        }

        // Events reveal every tenant cluster in the webhook's scope.
        let namespace = new.namespace();
        if namespace != PLATFORM_NAMESPACE {
            authz
                .require("get", &VIRTUAL_CLUSTER_INSTANCES, None, namespace, None)
                .await?;
        } else if !authz.is_admin() {
            let message = "only platform administrators can subscribe to the events of all projects";
            return Err(Box::new(Status::new(Reason::Forbidden, message)));
        }

        let allowed = authz.context.outbound.check_url(&new.spec.url);
        allowed.map_err(|error| errors::invalid_field(&WEBHOOKS, new.name(), "spec.url", &error.to_string()))
    }

    async fn admit_create(backend: &Backend, new: &Webhook) -> ApiResult<Vec<Op>> {
        let namespace = new.namespace();
        let mut guards = match namespace {
            PLATFORM_NAMESPACE => Vec::new(),
            _ => require_active_project(backend, &WEBHOOKS, new.namespace(), new.name()).await?,
        };

        let existing = backend
            .objects
            .list(&WEBHOOKS, Some(namespace), Page::default())
            .await?;
        let others = existing.items.iter().filter(|other| other.name != new.name()).count();

        let scope = Scope::hashed(Class::Objects, &format!("webhooks/{namespace}"));
        let Some(reservation) = reserve_one(scope, existing.revision, others, MAX_WEBHOOKS as u64) else {
            let message = format!("namespace {namespace} has the maximum of {MAX_WEBHOOKS} webhooks; delete one first");
            return Err(Box::new(Status::new(Reason::Forbidden, message)));
        };

        guards.extend(reservation);
        Ok(guards)
    }
}

#[async_trait]
impl Apply<Webhook> for Test {
    async fn apply(self, _authz: AuthzContext<'_>, _kind: &KindName, webhook: &mut Webhook) -> ApiResult<()> {
        let status = &mut webhook.status;
        status.requested_test = next_request(status.requested_test, status.observed_test);
        Ok(())
    }
}
