//! Differential test: sends the same requests to a tenant's API server directly and through the load balancer, gateway
//! and agent. Every difference that it tolerates is listed in docs/guides/tenant-clusters.md.

use anyhow::{Context as _, Result, ensure};
use hanse_base::clock::SystemClock;
use hanse_e2e::{Installation, MANAGEMENT};
use hanse_net::http_client::{Client, Limits, Trust};
use hanse_testkit::{TIMEOUT, eventually};
use serde_json::{Value, json};
use std::collections::BTreeMap;

const PREFIX: &str = "/kubernetes/project/default/virtualcluster/diff";
const NAMESPACE: &str = "/api/v1/namespaces/default";
const WHOAMI: &str = "POST /apis/authentication.k8s.io/v1/selfsubjectreviews\n\n\
                      {\"apiVersion\":\"authentication.k8s.io/v1\",\"kind\":\"SelfSubjectReview\"}";
/// Response headers that differ between any two responses, or that only frame the body.
const VOLATILE_HEADERS: [&str; 6] = [
    "audit-id",
    "date",
    "last-modified",
    "content-length",
    "transfer-encoding",
    "connection",
];
/// Fields that differ between any two responses, or between two objects that were created alike.
const VOLATILE_FIELDS: [&str; 4] = ["resourceVersion", "uid", "creationTimestamp", "time"];

/// Requests with the expected status code. `~` stands for the default namespace's path, and `OWN` for a name that is
/// different on each route.
const REQUESTS: &[(u16, &str)] = &[
    (200, "GET /version"),
    (200, "GET /apis/apps/v1"),
    (
        200,
        "GET /api\naccept: application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList",
    ),
    (200, "GET /openapi/v3/version"),
    (301, "GET /openapi/v3/api/v1?hash=outdated"),
    (
        201,
        "POST ~/configmaps\n\n{\"metadata\":{\"name\":\"OWN\"},\"data\":{\"a\":\"1\"}}",
    ),
    (409, "POST ~/configmaps\n\n{\"metadata\":{\"name\":\"OWN\"}}"),
    (422, "POST ~/configmaps\n\n{\"metadata\":{\"name\":\"Not Valid\"}}"),
    (400, "POST ~/configmaps\n\n{"),
    (415, "POST ~/configmaps\ncontent-type: text/plain\n\nx"),
    (
        200,
        "PUT ~/configmaps/OWN\n\n{\"metadata\":{\"name\":\"OWN\"},\"unknown\":\"causes a warning\"}",
    ),
    (
        200,
        "PATCH ~/configmaps/OWN\ncontent-type: application/merge-patch+json\n\n{\"data\":{\"b\":\"2\"}}",
    ),
    (
        200,
        "PATCH ~/configmaps/OWN\ncontent-type: application/strategic-merge-patch+json\n\n{\"data\":{\"c\":\"3\"}}",
    ),
    (
        200,
        "PATCH ~/configmaps/OWN\ncontent-type: application/json-patch+json\n\n[{\"op\":\"remove\",\"path\":\"/data/b\"}]",
    ),
    (
        200,
        "PATCH ~/configmaps/OWN?fieldManager=m\ncontent-type: application/apply-patch+yaml\n\napiVersion: v1\nkind: ConfigMap",
    ),
    (200, "GET ~/configmaps?fieldSelector=metadata.name%3DOWN"),
    (
        200,
        "GET ~/configmaps?fieldSelector=metadata.name%3DOWN&watch=1&timeoutSeconds=2",
    ),
    (200, "DELETE ~/configmaps/OWN"),
    (404, "GET ~/configmaps/OWN"),
    (405, "DELETE /api/v1/namespaces/default/status"),
    (406, "GET ~/serviceaccounts/root\naccept: text/html"),
    (
        200,
        "GET ~/serviceaccounts/root\naccept: application/vnd.kubernetes.protobuf",
    ),
    (200, "GET ~/serviceaccounts/root\naccept: application/yaml"),
    (
        200,
        "GET /apis/rbac.authorization.k8s.io/v1/clusterroles/view\naccept: application/json;as=Table;v=v1;g=meta.k8s.io",
    ),
    (200, "GET ~/pods/web/log"),
    (301, "GET ~/services/web:80/proxy"),
    (404, "GET ~/services/none:80/proxy/"),
    (403, "GET ~/pods\nimpersonate-user: nobody\nimpersonate-group: none"),
];

/// Impersonation headers, and whether the role `impersonator` allows them.
const IMPERSONATIONS: &[(bool, &str)] = &[
    (true, "impersonate-user: system:serviceaccount:default:ci"),
    (
        true,
        "impersonate-user: eve\nimpersonate-group: ops\nimpersonate-uid: 7\nimpersonate-extra-scopes: read",
    ),
    (false, "impersonate-user: system:serviceaccount:default:root"),
    (false, "impersonate-user: system:serviceaccount:default:ci:x"),
    (false, "impersonate-user: admin"),
    (false, "impersonate-user: eve\nimpersonate-group: other"),
    (false, "impersonate-user: eve\nimpersonate-uid: 8"),
    (false, "impersonate-user: eve\nimpersonate-extra-scopes: write"),
];

/// One way to reach the API server.
struct Route {
    /// Host and port.
    authority: String,
    prefix: &'static str,
    /// Replaces `OWN` in requests.
    own: &'static str,
    client: Client,
}

/// A response without the parts that are expected to differ.
#[derive(Debug, PartialEq)]
struct Outcome {
    code: u16,
    headers: BTreeMap<String, String>,
    body: Value,
}

impl Route {
    fn new(authority: &str, prefix: &'static str, own: &'static str, ca: String) -> Result<Self> {
        Ok(Self {
            authority: authority.to_owned(),
            prefix,
            own,
            client: Client::new(&Trust::Pinned(ca), TIMEOUT, SystemClock::shared())?,
        })
    }

    /// Sends `text`: a method and a path, then lines with headers, and a body after an empty line.
    async fn send(&self, token: &str, text: &str) -> Result<Outcome> {
        let text = text.replace('~', NAMESPACE).replace("OWN", self.own);
        let (head, body) = text.split_once("\n\n").unwrap_or((&text, ""));
        let mut lines = head.lines();
        let (method, path) = lines.next().and_then(|line| line.split_once(' ')).context("no path")?;
        let mut request = http::Request::builder()
            .method(method)
            .uri(format!("https://{}{}{path}", self.authority, self.prefix))
            .header("authorization", format!("Bearer {token}"));
        for (name, value) in lines.filter_map(|line| line.split_once(": ")) {
            request = request.header(name, value);
        }
        let limits = Limits {
            timeout: TIMEOUT,
            max_body_bytes: 16 << 20,
        };
        let response = self.client.fetch(request.body(body.to_owned())?, limits).await?;
        self.normalize(&response)
    }

    fn normalize(&self, response: &http::Response<Vec<u8>>) -> Result<Outcome> {
        let mut headers = BTreeMap::new();
        for (name, value) in response.headers() {
            let mut value = value.to_str()?;
            if name == "location" {
                value = value
                    .strip_prefix(self.prefix)
                    .context("redirected out of the cluster")?;
            }
            let is_added = ["content-security-policy", "x-content-type-options"].contains(&name.as_str());
            // Priority and fairness depends on the user, which is not always the same on both routes.
            if !is_added && !VOLATILE_HEADERS.contains(&name.as_str()) && !name.as_str().starts_with("x-kubernetes-pf")
            {
                headers.insert(name.to_string(), value.to_owned());
            }
        }
        let text = String::from_utf8_lossy(response.body()).replace(self.own, "OWN");
        let mut body = serde_json::from_str(&text).unwrap_or(Value::String(text));
        remove_volatile(&mut body);
        let code = response.status().as_u16();
        Ok(Outcome { code, headers, body })
    }
}

fn remove_volatile(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            // The UID of a user is compared.
            let is_user = fields.contains_key("username");
            fields.retain(|name, _| is_user || !VOLATILE_FIELDS.contains(&name.as_str()));
            if let Some(Value::Array(managers)) = fields.get_mut("managedFields") {
                managers.sort_by_cached_key(|entry| entry["fieldsV1"].to_string());
            }
            fields.values_mut().for_each(remove_volatile);
        }
        Value::Array(items) => items.iter_mut().for_each(remove_volatile),
        _ => {}
    }
}

/// A tenant cluster and both routes to it.
struct Tenant<'a> {
    installation: &'a Installation,
    context: String,
    direct: Route,
    gateway: Route,
}

impl<'a> Tenant<'a> {
    fn create(installation: &'a Installation) -> Result<Self> {
        let context = installation.create_tenant("diff", "eu")?;
        let processes = installation.all_processes();
        let api_server = processes.iter().find(|(_, line)| line.contains("--etcd-servers="));
        let (_, line) = api_server.context("no API server is running")?;
        let flag = |name| {
            line.split_whitespace()
                .find_map(|arg| arg.strip_prefix(name))
                .context(name)
        };
        let address = format!("{}:{}", flag("--bind-address=")?, flag("--secure-port=")?);
        let tenant_ca = std::fs::read_to_string(flag("--client-ca-file=")?)?;
        let ca = std::fs::read_to_string(installation.home().join("pki/ca.pem"))?;
        Ok(Self {
            installation,
            context,
            direct: Route::new(&address, "", "via-direct", tenant_ca)?,
            gateway: Route::new(
                installation.url().trim_start_matches("https://"),
                PREFIX,
                "via-hanse1",
                ca,
            )?,
        })
    }

    fn kubectl(&self, command: &str) -> Result<String> {
        let output = self.installation.kubectl(&self.context, command)?;
        Ok(output.trim().to_owned())
    }

    /// Creates a service account with a cluster role, and returns its token.
    fn service_account(&self, name: &str, role: &str) -> Result<String> {
        self.kubectl(&format!("create serviceaccount {name}"))?;
        self.kubectl(&format!(
            "create clusterrolebinding {name} --clusterrole={role} --serviceaccount=default:{name}"
        ))?;
        self.kubectl(&format!("create token {name}"))
    }

    /// Waits until `request` gets `code` directly.
    async fn wait_for(&self, token: &str, request: &str, code: u16) -> Result<()> {
        eventually(request, async || {
            self.direct.send(token, request).await.unwrap().code == code
        })
        .await
    }

    /// Sends `request` on both routes, each with its own token, and returns the direct and the proxied outcome.
    async fn both(&self, tokens: (&str, &str), request: &str) -> Result<(Outcome, Outcome)> {
        let direct = self.direct.send(tokens.0, request).await?;
        Ok((direct, self.gateway.send(tokens.1, request).await?))
    }
}

/// Compares [`REQUESTS`] for a Hanse user and for a service account, both of which administer the cluster.
async fn compare_requests(tenant: &Tenant<'_>, root: &str) -> Result<()> {
    tenant.kubectl("run web --image=web --port=80 --expose")?;
    tenant.wait_for(root, "GET ~/services/web:80/proxy", 301).await?;
    let key = std::fs::read_to_string(tenant.installation.home().join("pki/admin.key"))?;
    let mut differences = Vec::new();
    for token in [key.trim(), root] {
        for (code, request) in REQUESTS {
            let (direct, proxied) = tenant.both((root, token), request).await?;
            if direct.code != *code || direct != proxied {
                differences.push(format!("{request} ({code})\n direct: {direct:?}\nproxied: {proxied:?}"));
            }
        }
    }
    ensure!(differences.is_empty(), "{}", differences.join("\n\n"));
    Ok(())
}

/// Compares a Hanse user through the gateway with a service account that has the same role and connects directly.
async fn compare_impersonation(tenant: &Tenant<'_>) -> Result<()> {
    let rule = |group: &str, resource: &str, name: &str| json!({ "verbs": ["impersonate"], "apiGroups": [group], "resources": [resource], "resourceNames": [name] });
    let role = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": { "name": "impersonator" },
        "rules": [
            rule("", "serviceaccounts", "ci"), rule("", "users", "eve"), rule("", "groups", "ops"),
            rule("authentication.k8s.io", "uids", "7"), rule("authentication.k8s.io", "userextras/scopes", "read"),
        ],
    });
    let installation = tenant.installation;
    let file = tenant.installation.scratch_path("role.json");
    std::fs::write(&file, role.to_string())?;
    tenant.kubectl(&format!("create -f {}", file.display()))?;
    tenant.kubectl("create clusterrolebinding ann --clusterrole=impersonator --user=ann")?;
    let twin = tenant.service_account("twin", "impersonator")?;
    installation.hanse("user create ann")?;
    let share = r#"{"spec":{"extraAccessRules":[{"users":["ann"],"clusterRole":"view"}]}}"#;
    let patch = ["patch", "vci/diff", "-n", "p-default", "--type=merge", "-p", share];
    installation.kubectl(MANAGEMENT, &patch)?;
    let created = installation.hanse("key create of-ann --user ann")?;
    let key = created.split_whitespace().find(|word| word.starts_with("hak1."));
    let key = key.context("no access key was returned")?;
    let whoami = |headers: &str| WHOAMI.replacen('\n', &format!("\n{headers}\n"), 1);
    tenant.wait_for(&twin, &whoami(IMPERSONATIONS[0].1), 201).await?;
    for (allowed, headers) in IMPERSONATIONS {
        let (direct, mut proxied) = tenant.both((&twin, key), &whoami(headers)).await?;
        ensure!((direct.code == 201) == *allowed, "{headers}: {direct:?}");
        if *allowed {
            let user = proxied.body["status"]["userInfo"].as_object_mut().context("no user")?;
            let extra = user["extra"].as_object_mut().context("no extra attributes")?;
            ensure!(extra.remove("original-user.hanse.dev").is_some());
            user.retain(|_, value| *value != json!({}));
            ensure!(direct == proxied, "{headers}: {direct:?} and {proxied:?}");
        } else {
            let message = direct.body["message"].as_str().unwrap_or_default();
            let message = message.replace("system:serviceaccount:default:twin", "ann");
            ensure!(
                proxied.code == 403 && proxied.body["message"] == message,
                "{message} and {proxied:?}"
            );
        }
        let (direct, proxied) = tenant.both((&twin, &twin), &whoami(headers)).await?;
        ensure!(direct == proxied, "{headers}: {direct:?} and {proxied:?}");
    }
    Ok(())
}

/// Checks that a token has exactly its own permissions, and that the API server can still reject it.
async fn compare_tokens(tenant: &Tenant<'_>) -> Result<()> {
    let token = tenant.service_account("ci", "view")?;
    let foreign = tenant.kubectl("create token ci --audience=other")?;
    tenant.wait_for(&token, "GET ~/pods", 200).await?;
    let compare = async |token: &str, request: &str, code: u16| {
        let (direct, proxied) = tenant.both((token, token), request).await?;
        ensure!(
            direct.code == code && direct == proxied,
            "{request}: {direct:?} and {proxied:?}"
        );
        Ok(())
    };
    compare(&token, WHOAMI, 201).await?;
    compare(&token, "GET ~/secrets", 403).await?;
    compare(&token, "GET ~/pods\nimpersonate-user: admin", 403).await?;
    compare(&foreign, "GET ~/pods", 401).await?;
    tenant.kubectl("delete serviceaccount ci")?;
    tenant.wait_for(&token, "GET ~/pods", 401).await?;
    compare(&token, "GET ~/pods", 401).await
}

/// Checks the events for kubectl's protobuf request, for the tenant's keys, and the address behind the load balancer.
fn check_audit_log(installation: &Installation) -> Result<()> {
    let file = installation.scratch_path("audit.jsonl");
    installation.hanse(&["audit", "export", &file.display().to_string()])?;
    let text = std::fs::read_to_string(file)?;
    let events = text
        .lines()
        .map(serde_json::from_str)
        .collect::<Result<Vec<Value>, _>>()?;
    let find = |field: &str, value: &str| events.iter().find(|event| event["objectRef"][field] == value);
    let binding = find("resource", "clusterrolebindings").context("the binding was not audited")?;
    ensure!(binding["objectRef"]["name"] == "root", "{binding}");
    ensure!(binding["sourceIPs"] == json!(["127.0.0.1"]), "{binding}");
    let keys = find("subresource", "tenantkeys").context("the delivery of keys was not audited")?;
    ensure!(keys["annotations"]["hanse.dev/tenants"] == "default/diff", "{keys}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn tenant_behaves_through_the_gateway_as_it_does_directly() -> Result<()> {
    let installation = Installation::up_with_regions(&["eu"])?;
    let tenant = Tenant::create(&installation)?;
    let root = tenant.service_account("root", "cluster-admin")?;
    compare_requests(&tenant, &root).await?;
    compare_impersonation(&tenant).await?;
    compare_tokens(&tenant).await?;
    check_audit_log(&installation)?;
    drop(tenant);
    installation.finish()
}
