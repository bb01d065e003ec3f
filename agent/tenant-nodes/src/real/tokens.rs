//! Bootstrap token Secrets, and the permission of their holders to request a certificate.

use super::{RESYNC_INTERVAL, real_claims, wait_for_change};
use crate::session::{self, Session};
use hanse_api::nodes::labels::CLAIM_UID;
use hanse_applier::{Applier, ApplyError, Entry, Goal, Ownership, Scope, rbac};
use hanse_k8s::ApiClient;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The Secrets of the agent's tokens.
const SECRETS: Scope<'static> = Scope {
    api_version: "v1",
    kind: "Secret",
    namespace: Some("kube-system"),
    selector: CLAIM_UID,
};
/// Group of the holders of the agent's tokens.
const GROUP: &str = "system:bootstrappers:hanse";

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
            "metadata": { "name": name, "namespace": SECRETS.namespace, "labels": { (CLAIM_UID): self.claim_uid } },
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
        let tokens = desired(session);
        let mut delay = RESYNC_INTERVAL;
        if let Some(tokens) = &tokens {
            match sync(&session.api, tokens).await {
                Ok(()) => backoff.reset(),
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
    let mut entries = Vec::new();
    if !tokens.is_empty() {
        // The group may create certificate signing requests, and nothing else.
        let mut binding = rbac::binding(GROUP, "system:node-bootstrapper");
        binding["metadata"]["name"] = "hanse:kubelet-bootstrap".into();
        entries.push(Entry::new(binding, Goal::Exact(Ownership::Name)));
    }
    for (name, token) in tokens {
        entries.push(Entry::new(token.to_secret(name), Goal::Exists));
    }

    Applier::new(api).keep_only(&SECRETS, &entries).await
}
