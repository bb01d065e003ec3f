//! Reads secrets from Vault's key-value engines (<https://developer.hashicorp.com/vault/api-docs/secret/kv>).
//!
//! A problem quotes nothing from a response, apart from its status and the names of its keys.

use crate::problem::{Problem, Values};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hanse_api::access::secret::{self, MAX_SECRET_BYTES, SecretSpec};
use hanse_api::access::vault::{KvVersion, VaultPath, VaultSpec};
use hanse_api::json;
use hanse_base::clock::SharedClock;
use hanse_net::http_client::{FailureStage, Guard, GuardedClients, Limits, TransportError};
use hanse_telemetry::metrics::{IntCounter, Registry, counter_vec, register};
use http::{HeaderValue, Request, StatusCode};
use serde_json::Value;
use std::time::Duration;

/// Timeout for the lookup, the connection and the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Limits of one read. The response has the values and some metadata.
const LIMITS: Limits = Limits {
    timeout: Duration::from_secs(10),
    max_body_bytes: MAX_SECRET_BYTES + (64 << 10),
};

/// Client of the Vaults of all projects.
pub(crate) struct VaultClient {
    clients: GuardedClients,
    successes: IntCounter,
    failures: IntCounter,
}

impl VaultClient {
    pub(crate) fn new(guard: Guard, clock: SharedClock, registry: &Registry) -> Self {
        let help = "Attempts to read a secret from Vault.";
        let reads = register(registry, counter_vec("hanse_vault_reads_total", help, &["result"]));
        Self {
            clients: GuardedClients::new(guard, CONNECT_TIMEOUT, clock),
            successes: reads.with_label_values(&["success"]),
            failures: reads.with_label_values(&["failure"]),
        }
    }

    /// Returns the values of the secret at `path`.
    pub(crate) async fn read(
        &self,
        vault: &VaultSpec,
        token: HeaderValue,
        path: &VaultPath,
    ) -> Result<Values, Problem> {
        let result = self.fetch(vault, token, path).await;
        if result.is_ok() {
            self.successes.inc();
        } else {
            self.failures.inc();
        }
        result
    }

    async fn fetch(&self, vault: &VaultSpec, token: HeaderValue, path: &VaultPath) -> Result<Values, Problem> {
        let unusable =
            |reason: String| Problem::new("VaultNotConfigured", format!("spec.vault of the project: {reason}"));
        let client = self.clients.trusting(&vault.ca_certificates);
        let client = client.map_err(|error| unusable(error.to_string()))?;

        // Vault Agent and Vault Proxy can be configured to reject requests without `X-Vault-Request`.
        let mut request = Request::get(vault.url(path))
            .header("x-vault-token", token)
            .header("x-vault-request", "true");
        if !vault.namespace.is_empty() {
            request = request.header("x-vault-namespace", &vault.namespace);
        }
        let request = request
            .body(String::new())
            .map_err(|error| unusable(error.to_string()))?;

        let response = client
            .fetch(request, LIMITS)
            .await
            .map_err(|error| unavailable(&error))?;
        values_of(response.status(), response.body(), path)
    }
}

/// Returns the token in the key `key` of an unsealed Kubernetes Secret.
pub(crate) fn token_in(secret: &Value, key: &str) -> Option<HeaderValue> {
    let bytes = STANDARD.decode(secret["data"][key].as_str()?).ok()?;
    // A token from a file usually ends with a newline.
    let mut token = HeaderValue::from_bytes(bytes.trim_ascii()).ok()?;
    token.set_sensitive(true);
    (!token.is_empty()).then_some(token)
}

fn unavailable(error: &TransportError) -> Problem {
    let remedy = if error.stage == FailureStage::Untrusted {
        "; put its CA into spec.vault.caCertificates of the project"
    } else {
        ""
    };
    Problem::new("VaultUnavailable", format!("cannot read from Vault: {error}{remedy}"))
}

/// Returns the values in a response. A value that is not a string becomes its JSON text.
fn values_of(status: StatusCode, body: &[u8], path: &VaultPath) -> Result<Values, Problem> {
    check_status(status, path)?;

    let invalid = |reason: &str| Problem::new("InvalidValues", format!("{path} in Vault {reason}"));
    let response = json::parse(body).unwrap_or_default();
    let data = match path.version {
        KvVersion::V1 => &response["data"],
        KvVersion::V2 => &response["data"]["data"],
    };
    // Other engines issue a new credential for each read. Older versions of Vault do not name the engine.
    let is_key_value = matches!(response["mount_type"].as_str(), None | Some("" | "kv" | "generic"));
    let Some(data) = data.as_object().filter(|_| is_key_value) else {
        return Err(invalid(
            "is not a secret of a KV engine; check its mount and the engine's version",
        ));
    };

    let mut spec = SecretSpec::default();
    for (key, value) in data {
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        spec.data.insert(key.clone(), STANDARD.encode(text));
    }
    match secret::validate(&spec).first() {
        Some(cause) => Err(invalid(&format!("does not fit into a Secret: {}", cause.message))),
        None => Ok(spec.data),
    }
}

fn check_status(status: StatusCode, path: &VaultPath) -> Result<(), Problem> {
    let (reason, advice) = match status {
        StatusCode::OK => return Ok(()),
        StatusCode::FORBIDDEN => (
            "VaultDenied",
            "replace the project's token, or let its policy read this path",
        ),
        StatusCode::NOT_FOUND => ("VaultNotFound", "check the path, the mount and the engine's version"),
        StatusCode::SERVICE_UNAVAILABLE => ("VaultUnavailable", "it may be sealed"),
        _ if status.is_redirection() => (
            "VaultUnavailable",
            "redirects are not followed; use the active node's address",
        ),
        _ => ("VaultUnavailable", "see Vault's log"),
    };
    let message = format!("Vault answered HTTP {status} for {path}; {advice}");
    Err(Problem::new(reason, message))
}

#[cfg(test)]
mod tests {
    use super::*;
    use KvVersion::{V1, V2};
    use serde_json::json;

    #[test]
    fn response_gives_values_or_a_problem_that_quotes_none() {
        let stored = json!({ "password": "canary", "port": 5432 });
        let values = json!({ "password": "Y2FuYXJ5", "port": "NTQzMg==" });
        let versioned = json!({ "data": { "data": stored, "metadata": {} }, "mount_type": "kv" });
        for (version, status, body, expected) in [
            (V2, 200, versioned, Ok(values.clone())),
            (V1, 200, json!({ "data": stored }), Ok(values)),
            (V2, 200, json!({ "data": stored }), Err("InvalidValues")),
            (
                V1,
                200,
                json!({ "data": stored, "mount_type": "token" }),
                Err("InvalidValues"),
            ),
            (V1, 200, json!({ "data": { "a/b": "canary" } }), Err("InvalidValues")),
            (V1, 200, json!("canary"), Err("InvalidValues")),
            (V2, 404, json!({ "data": { "data": null } }), Err("VaultNotFound")),
            (V2, 403, json!({ "errors": ["canary"] }), Err("VaultDenied")),
            (V2, 503, json!({ "errors": ["canary"] }), Err("VaultUnavailable")),
            (V2, 307, json!({}), Err("VaultUnavailable")),
        ] {
            let path = VaultPath {
                version,
                mount: "kv".to_owned(),
                path: "db".to_owned(),
            };
            let status = StatusCode::from_u16(status).unwrap();
            let result = values_of(status, body.to_string().as_bytes(), &path);

            assert!(!format!("{result:?}").contains("canary"), "{result:?}");
            let result = result.map(|values| json!(values)).map_err(|problem| problem.reason);
            assert_eq!(result, expected, "{body}");
        }
    }

    #[test]
    fn token_is_one_line_of_text() {
        for (text, expected) in [("hvs.a\n", Some("hvs.a")), ("\n", None), ("a\r\nhost: b", None)] {
            let secret = json!({ "data": { "token": STANDARD.encode(text) } });
            let token = token_in(&secret, "token");
            assert_eq!(token.as_ref().map(|token| token.to_str().unwrap()), expected);
        }
    }
}
