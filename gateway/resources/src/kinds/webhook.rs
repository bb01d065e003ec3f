//! Webhook: a receiver of the lifecycle events of one project, or of all projects.

use super::oidc::redact_last_applied;
use super::project::require_active_project;
use crate::admission::{AuthzContext, KindHooks, TypedChange};
use async_trait::async_trait;
use hanse_api::access::Principal;
use hanse_api::kinds::{KindName, PLATFORM_NAMESPACE, VIRTUAL_CLUSTER_INSTANCES, WEBHOOKS};
use hanse_api::name::project_of_namespace;
use hanse_api::resources::webhook::{self, MAX_WEBHOOK_BYTES, MAX_WEBHOOKS, Webhook, WebhookSpec, WebhookStatus};
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::kind::schema::KindSchemas;
use hanse_apiserver::kind::{Column, Kind, cell, check, column, wide_column};
use hanse_apiserver::object;
use hanse_runtime::http_client::{Trust, tls_config};
use hanse_state::objects::{Op, Page};
use serde_json::{Value, json};

const SECRET_FIELD: &str = "secret";

pub(super) struct Webhooks;

fn invalid(field: &str, message: String) -> Cause {
    Cause::invalid(field, message)
}

impl Kind for Webhooks {
    fn names(&self) -> &'static KindName {
        &WEBHOOKS
    }

    fn singular(&self) -> &'static str {
        "webhook"
    }

    fn description(&self) -> &'static str {
        "An HTTPS endpoint that receives the signed lifecycle events of its project, at least once. In the namespace \
         `vcluster-platform`, it receives those of all projects."
    }

    fn example(&self) -> Value {
        json!({
            "metadata": { "name": "alerts", "namespace": "p-default" },
            "spec": {
                "url": "https://hooks.example.com/hanse",
                "events": ["tenant.failed", "tenant.failed_over"],
                "secret": "whsec_ReplaceThisWithYourOwnRandomData",
            },
        })
    }

    fn project<'a>(&self, namespace: &'a str, _name: &'a str) -> Option<&'a str> {
        project_of_namespace(namespace)
    }

    fn schemas(&self) -> KindSchemas {
        KindSchemas::of::<WebhookSpec, WebhookStatus>()
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            column("Delivering", "Whether the last request succeeded"),
            column("Pending", "Events that wait for delivery"),
            column("Dropped", "Events that were discarded"),
            wide_column("URL", "URL of the receiver"),
            wide_column("Message", "Result of the last request"),
        ];
        COLUMNS
    }

    fn cells(&self, object: &Value) -> Vec<Value> {
        let count = |field: &str| Value::from(object["status"][field].as_u64().unwrap_or(0).to_string());
        vec![
            cell(object, "/status/conditions/0/status"),
            count("pending"),
            count("dropped"),
            cell(object, "/spec/url"),
            cell(object, "/status/conditions/0/message"),
        ]
    }

    fn secret_field(&self) -> Option<&'static str> {
        Some(SECRET_FIELD)
    }

    fn redact(&self, object: &mut Value) {
        if let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) {
            spec.remove(SECRET_FIELD);
        }
    }

    fn prepare(&self, object: &mut Value, _caller: &Principal) {
        redact_last_applied(object, SECRET_FIELD);
    }

    fn prepare_update(&self, old: &Value, new: &mut Value) {
        if let (None, Some(secret)) = (new["spec"].get(SECRET_FIELD), old["spec"].get(SECRET_FIELD)) {
            object::member_mut(new, "spec").insert(SECRET_FIELD.into(), secret.clone());
        }
        redact_last_applied(new, SECRET_FIELD);
    }

    fn validate(&self, object: &Value) -> Vec<Cause> {
        if object["metadata"].to_string().len() + object["spec"].to_string().len() > MAX_WEBHOOK_BYTES {
            let message = format!("Too long: must have at most {MAX_WEBHOOK_BYTES} bytes, including the metadata");
            return vec![invalid("spec", message)];
        }
        check(object, |hook: &Webhook| {
            let (mut errors, ca) = (webhook::validate(hook), &hook.spec.ca_certificates);
            if !ca.is_empty() && tls_config(&Trust::Pinned(ca.clone())).is_err() {
                errors.push(invalid(
                    "spec.caCertificates",
                    "Invalid value: must be PEM certificates".into(),
                ));
            }
            errors
        })
    }
}

#[async_trait]
impl KindHooks for Webhooks {
    async fn admit_change(&self, authz_context: AuthzContext<'_>, old: Option<&Value>, new: &Value) -> ApiResult<()> {
        let change = TypedChange::<Webhook>::decode(old, new)?;
        if old.is_some() && change.old.spec == change.new.spec {
            return Ok(());
        }
        // Events reveal every tenant cluster in the webhook's scope.
        let namespace = object::meta_str(new, "namespace");
        if namespace != PLATFORM_NAMESPACE {
            authz_context
                .require("get", &VIRTUAL_CLUSTER_INSTANCES, None, (namespace, None))
                .await?;
        } else if !authz_context.is_admin() {
            let message = "only platform administrators can subscribe to the events of all projects";
            return Err(Box::new(Status::new(Reason::Forbidden, message)));
        }
        authz_context.outbound.check_url(&change.new.spec.url).map_err(|error| {
            let errors = vec![invalid("spec.url", format!("Invalid value: {error}"))];
            Box::new(Status::invalid(
                WEBHOOKS.group,
                WEBHOOKS.kind,
                object::name(new),
                errors,
            ))
        })
    }

    async fn admit_create(&self, backend: &Backend, object: &Value) -> ApiResult<Vec<Op>> {
        let namespace = object::meta_str(object, "namespace");
        let mut guards = match namespace {
            PLATFORM_NAMESPACE => Vec::new(),
            _ => require_active_project(backend, &WEBHOOKS, object).await?,
        };
        let existing = backend.objects.list(&WEBHOOKS, Some(namespace), Page::default()).await;
        let existing = existing?;
        if existing
            .items
            .iter()
            .filter(|other| other.name != object::name(object))
            .count()
            >= MAX_WEBHOOKS
        {
            let message = format!("namespace {namespace} has the maximum of {MAX_WEBHOOKS} webhooks; delete one first");
            return Err(Box::new(Status::new(Reason::Forbidden, message)));
        }
        guards.push(Op::none_created_since(&WEBHOOKS, namespace, existing.revision));
        Ok(guards)
    }
}
