//! Bootstrap token Secrets, and the permission of their holders to request a certificate.

use super::{RESYNC_INTERVAL, real_claims, wait_for_change};
use crate::tenant::apply::{ApplyError, Content, apply};
use crate::tenant::nodes::session::{self, Session, ignore_race};
use hanse_api::nodes::labels::CLAIM_UID;
use hanse_k8s::{ApiClient, ApiError, Resource};
use serde_json::{Value, json};
use std::collections::BTreeMap;

const SECRETS: &str = "/api/v1/namespaces/kube-system/secrets";
/// Group of the holders of the agent's tokens.
const GROUP: &str = "system:bootstrappers:hanse";
/// Maximum number of Secrets that one pass examines.
const MAX_SECRETS: usize = 2000;

/// The bootstrap token of one claim. It has no `Debug`, because it contains a secret.
#[derive(PartialEq, Eq)]
struct Token {
    id: String,
    secret: String,
    claim_uid: String,
}

impl Token {
    fn to_secret(&self, name: &str) -> Value {
        json!({
            "apiVersion": "v1",
            "kind": "Secret",
            "metadata": { "name": name, "labels": { (CLAIM_UID): self.claim_uid } },
            "type": "bootstrap.kubernetes.io/token",
            "stringData": {
                "token-id": self.id,
                "token-secret": self.secret,
                "usage-bootstrap-authentication": "true",
                "auth-extra-groups": GROUP,
            },
        })
    }
}

/// Returns the tokens of the latest intent by the names of their Secrets, or `None` before the first intent.
fn desired(session: &Session) -> Option<BTreeMap<String, Token>> {
    let intent = session.intent.borrow().clone()?;
    let tokens = real_claims(&intent).filter_map(|claim| {
        let (id, secret) = claim.bootstrap_token.split_once('.')?;
        let token = Token {
            id: id.to_owned(),
            secret: secret.to_owned(),
            claim_uid: claim.claim_uid.clone(),
        };
        Some((format!("bootstrap-token-{id}"), token))
    });
    let tokens: BTreeMap<String, Token> = tokens.collect();
    Some(tokens)
}

/// Keeps exactly the tokens of the intent valid, until the future is dropped.
pub(super) async fn run(session: &Session) {
    let mut backoff = session::backoff();
    loop {
        let (tokens, mut delay) = (desired(session), RESYNC_INTERVAL);
        if let Some(tokens) = &tokens {
            match sync(&session.api, tokens).await {
                Ok(()) => backoff.reset(),
                // A webhook's message may quote the Secret.
                Err(ApplyError::Api(ApiError::Rejected { code, .. })) => {
                    tracing::warn!(tenant = session.tenant, code, "a bootstrap token was rejected");
                    delay = backoff.next(&*session.rng);
                }
                Err(error) => {
                    tracing::warn!(tenant = session.tenant, %error, "failed to update bootstrap tokens");
                    delay = backoff.next(&*session.rng);
                }
            }
        }
        wait_for_change(session, desired, &tokens, delay).await;
    }
}

async fn sync(api: &ApiClient, tokens: &BTreeMap<String, Token>) -> Result<(), ApplyError> {
    let path = format!("{SECRETS}?labelSelector={CLAIM_UID}");
    let secrets = api.list(&path, MAX_SECRETS).await?.into_iter();
    let present: BTreeMap<String, String> = secrets.map(|s| (s.name, s.uid)).collect();

    // One failure must not keep other tokens from being created or revoked.
    let mut result = Ok(());
    for (name, uid) in &present {
        if !tokens.contains_key(name) {
            let path = Resource::core("secrets", true).path("kube-system", name);
            let deleted = ignore_race(api.delete(&path, uid).await);
            result = result.and(deleted.map_err(ApplyError::Api));
        }
    }

    if !tokens.is_empty() {
        // The group may create certificate signing requests, and nothing else.
        let (rbac, name) = ("rbac.authorization.k8s.io", "hanse:kubelet-bootstrap");
        let binding = json!({
            "apiVersion": format!("{rbac}/v1"), "kind": "ClusterRoleBinding", "metadata": { "name": name },
            "roleRef": { "apiGroup": rbac, "kind": "ClusterRole", "name": "system:node-bootstrapper" },
            "subjects": [{ "apiGroup": rbac, "kind": "Group", "name": GROUP }],
        });
        let path = format!("/apis/{rbac}/v1/clusterrolebindings/{name}");
        let applied = Box::pin(apply(api, &path, &binding, Content::Reproducible)).await;
        result = result.and(applied.map(drop));
    }

    for (name, token) in tokens {
        if !present.contains_key(name) {
            let created = ignore_race(api.create(SECRETS, &token.to_secret(name)).await);
            result = result.and(created.map_err(ApplyError::Api));
        }
    }
    result
}
