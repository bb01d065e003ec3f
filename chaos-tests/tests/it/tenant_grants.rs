//! Tests that roles and secrets granted by the platform take effect inside tenant clusters automatically, and grant
//! nothing more. It uses real kube-apiservers and real clients.

use anyhow::{Context as _, Result, ensure};
use hanse_chaos_tests::Installation;
use serde_json::{Value, json};
use std::process::Command;
use std::time::Duration;

const BLOCK: u8 = 51;
const TIMEOUT: Duration = Duration::from_secs(60);
const MANAGEMENT: &str = "hanse_management";
const TENANT: &str = "vci/inner";

/// Creates or updates an object.
fn apply(installation: &Installation, context: &str, object: &Value) -> Result<()> {
    let path = installation.scratch_path("object.json");
    std::fs::write(&path, object.to_string())?;
    let path = path.display().to_string();
    installation.kubectl(context, &["apply", "-f", &path]).map(|_| ())
}

/// A user who accesses one cluster with only an access key.
struct TestUser<'a> {
    installation: &'a Installation,
    key: String,
    /// Path of the cluster's API.
    api_path: &'a str,
}

const INNER: &str = "/kubernetes/project/default/virtualcluster/inner";

impl<'a> TestUser<'a> {
    fn new(installation: &'a Installation, name: &str, api_path: &'a str) -> Result<Self> {
        installation.hanse(&["user", "create", name])?;
        let key = installation.hanse(&["key", "create", &format!("of-{name}"), "--user", name])?;
        let key = key.split_whitespace().find(|word| word.starts_with("hak1."));
        let key = key.context("no access key was returned")?.to_owned();
        Ok(Self {
            installation,
            key,
            api_path,
        })
    }

    fn kubectl(&self, args: &[&str]) -> Command {
        let mut command = self.installation.kubectl_command("", &[]);
        let server = format!("{}{}", self.installation.url().trim_end_matches('/'), self.api_path);
        command
            .env("KUBECONFIG", self.installation.scratch_path("none"))
            .args(["--server", &server, "--token", &self.key, "--certificate-authority"])
            .arg(self.installation.home().join("pki/ca.pem"))
            .args(args);
        command
    }

    /// Returns true if the user may perform `action`, given as `verb resource`.
    fn can_i(&self, action: &str) -> Result<bool> {
        let args: Vec<&str> = ["auth", "can-i"].into_iter().chain(action.split(' ')).collect();
        let output = self.kubectl(&args).output()?;
        // A reason may follow the verdict.
        match String::from_utf8_lossy(&output.stdout).split_whitespace().next() {
            Some("yes") => Ok(true),
            Some("no") => Ok(false),
            _ => anyhow::bail!("{action}: {}", String::from_utf8_lossy(&output.stderr)),
        }
    }

    fn wait_for_permission(&self, action: &str, allowed: bool) -> Result<()> {
        self.installation.wait_until(action, TIMEOUT, || {
            ensure!(self.can_i(action)? == allowed, "{action}: not {allowed}");
            Ok(())
        })?;
        Ok(())
    }
}

fn role(name: &str, verbs: &[&str], resources: &[&str]) -> Value {
    let rule = json!({ "apiGroups": [""], "resources": resources, "verbs": verbs });
    json!({
        "apiVersion": "management.loft.sh/v1", "kind": "ClusterRoleTemplate", "metadata": { "name": name },
        "spec": { "clusterRoleTemplate": { "metadata": { "labels": { "team": "web" } }, "rules": [rule] } },
    })
}

fn share(installation: &Installation, rules: &Value) -> Result<()> {
    let patch = json!({ "spec": { "extraAccessRules": rules } }).to_string();
    let args = ["patch", TENANT, "-n", "p-default", "--type=merge", "-p", &patch];
    installation.kubectl(MANAGEMENT, &args).map(|_| ())
}

/// Tests a role that a platform administrator defines, and a role that belongs to the tenant.
fn check_roles(installation: &Installation, context: &str) -> Result<()> {
    let (ann, bob) = (
        TestUser::new(installation, "ann", INNER)?,
        TestUser::new(installation, "bob", INNER)?,
    );
    apply(
        installation,
        MANAGEMENT,
        &role("deployer", &["get", "list"], &["pods", "pods/log"]),
    )?;
    // The tenant already has this role, so the platform's definition must not widen it.
    let own = ["create", "clusterrole", "own", "--verb=get", "--resource=services"];
    installation.kubectl(context, &own)?;
    apply(installation, MANAGEMENT, &role("own", &["*"], &["*"]))?;
    let bob_rule = json!({ "users": ["bob"], "clusterRole": "own" });
    share(
        installation,
        &json!([{ "users": ["ann"], "clusterRole": "deployer" }, bob_rule]),
    )?;
    ann.wait_for_permission("list pods", true)?;
    bob.wait_for_permission("get services", true)?;
    for (user, what, allowed) in [
        (&ann, "get pods", true),
        (&ann, "get pods --subresource=log", true),
        (&ann, "get pods -n kube-system", true),
        (&ann, "watch pods", false),
        (&ann, "create pods", false),
        (&ann, "create pods --subresource=exec", false),
        (&ann, "list secrets", false),
        (&ann, "get services", false),
        (&ann, "bind clusterroles", false),
        (&bob, "list services", false),
        (&bob, "get pods", false),
    ] {
        ensure!(user.can_i(what)? == allowed, "{what}: not {allowed}");
    }
    ensure!(
        ann.kubectl(&["get", "pods"]).status()?.success(),
        "ann cannot list pods"
    );
    ensure!(
        !ann.kubectl(&["get", "secrets"]).status()?.success(),
        "ann can list secrets"
    );
    let label = [
        "get",
        "clusterrole",
        "deployer",
        "-o",
        "jsonpath={.metadata.labels.team}",
    ];
    ensure!(
        installation.kubectl(context, &label)? == "web",
        "the expected labels are missing"
    );

    // A cluster administrator can check other users' permissions, as in any cluster.
    let binding = "create rolebinding reads --clusterrole=view --serviceaccount=default:reader";
    installation.kubectl(context, &binding.split(' ').collect::<Vec<_>>())?;
    for (user, what, allowed) in [
        ("system:serviceaccount:default:reader", "list pods", true),
        ("system:serviceaccount:default:reader", "create pods", false),
        ("ann", "list pods", true),
        ("ann", "list secrets", false),
        ("eve", "list pods", false),
    ] {
        let args: Vec<&str> = ["auth", "can-i", "--as", user]
            .into_iter()
            .chain(what.split(' '))
            .collect();
        let message = installation.kubectl(context, &args);
        ensure!(message.is_ok() == allowed, "{user}, {what}: not {allowed}: {message:?}");
    }

    // A change of the definition propagates to the tenant.
    apply(installation, MANAGEMENT, &role("deployer", &["list"], &["configmaps"]))?;
    ann.wait_for_permission("list configmaps", true)?;
    ann.wait_for_permission("list pods", false)?;

    // Once no rule refers to a role, its objects are removed. The tenant's own role stays.
    share(installation, &json!([bob_rule]))?;
    let all = ["get", "clusterroles,clusterrolebindings", "-o", "name"];
    installation.wait_until("the role goes", TIMEOUT, || {
        let left = installation.kubectl(context, &all)?;
        ensure!(!left.contains("deployer"), "{left}");
        ensure!(
            left.contains("clusterrolebinding.rbac.authorization.k8s.io/hanse:tenant-role:own"),
            "{left}"
        );
        Ok(())
    })?;
    share(installation, &json!([]))?;
    installation.wait_until("the tenant's own stays", TIMEOUT, || {
        let left = installation.kubectl(context, &all)?;
        ensure!(!left.contains("hanse:tenant-role:own"), "{left}");
        ensure!(left.contains("clusterrole.rbac.authorization.k8s.io/own"), "{left}");
        Ok(())
    })?;
    Ok(())
}

fn project_secret(values: &Value) -> Value {
    json!({
        "apiVersion": "management.loft.sh/v1", "kind": "ProjectSecret", "metadata": { "name": "mail", "namespace": "p-default" },
        "spec": { "data": values },
    })
}

/// Tests a Secret in the tenant that requests the values of a project secret.
fn check_secrets(installation: &Installation, context: &str) -> Result<()> {
    apply(
        installation,
        MANAGEMENT,
        &project_secret(&json!({ "password": "b25l" })),
    )?;
    let synced_secret = json!({
        "apiVersion": "v1", "kind": "Secret", "type": "Opaque",
        "metadata": { "name": "smtp", "namespace": "default", "labels": { "loft.sh/project-secret-name": "mail" } },
    });
    apply(installation, context, &synced_secret)?;
    let wait_for_secret = |what: &str, data: &Value, has_error: bool| {
        installation.wait_until(what, TIMEOUT, || {
            let secret = installation.kubectl(context, &["get", "secret", "smtp", "-n", "default", "-o", "json"])?;
            let secret: Value = serde_json::from_str(&secret)?;
            let error = &secret["metadata"]["annotations"]["hanse.dev/project-secret-error"];
            ensure!(
                secret["data"] == *data && error.is_string() == has_error,
                "{} {error}",
                secret["data"]
            );
            Ok(())
        })
    };
    wait_for_secret("the values arrive", &json!({ "password": "b25l" }), false)?;
    let two = json!({ "password": "dHdv", "user": "YW5u" });
    apply(installation, MANAGEMENT, &project_secret(&two))?;
    wait_for_secret("they follow", &two, false)?;

    // The owner can read everything in the tenant cluster, so it receives only the secrets that the owner may use.
    let owner = |user: &str| {
        let patch = json!({ "spec": { "owner": { "user": user } } }).to_string();
        installation.kubectl(
            MANAGEMENT,
            &["patch", TENANT, "-n", "p-default", "--type=merge", "-p", &patch],
        )
    };
    owner("bob")?;
    wait_for_secret("the Secret reports that the new owner has no access", &two, true)?;
    let three = json!({ "password": "dGhyZWU=" });
    apply(installation, MANAGEMENT, &project_secret(&three))?;
    installation.hanse(&[
        "members",
        "add",
        "--user",
        "bob",
        "--role",
        "user",
        "--project",
        "default",
    ])?;
    wait_for_secret("a member may", &three, false)?;
    installation.kubectl(MANAGEMENT, &["delete", "projectsecret", "mail", "-n", "p-default"])?;
    wait_for_secret("programs go on when the source is gone", &three, true)?;
    Ok(())
}

/// Checks that a tenant cluster's owner can read its control plane logs, and that its other users cannot.
fn check_logs(installation: &Installation) -> Result<()> {
    installation.wait_until("the scheduler has written to its log", TIMEOUT, || {
        let last = installation.hanse(&["logs", "inner", "--tail", "1", "--component", "kube-scheduler"])?;
        ensure!(last.lines().count() == 1, "{last}");
        Ok(())
    })?;
    let log = "/apis/management.loft.sh/v1/namespaces/p-default/virtualclusterinstances/inner/log?tailLines=2";
    let raw = installation.kubectl(MANAGEMENT, &["get", "--raw", log])?;
    ensure!(raw.lines().count() == 2, "{raw}");
    let error = installation.kubectl(MANAGEMENT, &["get", "--raw", &format!("{log}&previous=true")]);
    let error = error.err().context("an unknown option was accepted")?.to_string();
    ensure!(error.contains("previous: unknown option"), "{error}");
    share(
        installation,
        &json!([{ "users": ["ann"], "clusterRole": "cluster-admin" }]),
    )?;
    let auth_args = [
        "auth",
        "why",
        "get",
        "virtualclusterinstances/inner",
        "--subresource",
        "log",
        "--user",
    ];
    for (user, allowed) in [("ann", false), ("bob", true)] {
        let args: Vec<&str> = auth_args.into_iter().chain([user, "--project", "default"]).collect();
        let output = installation.hanse_command().args(args).output()?;
        let message = String::from_utf8_lossy(&output.stdout).into_owned();
        ensure!(message.starts_with("yes") == allowed, "{user}: {message}");
    }
    Ok(())
}

fn cluster_access(role: &str) -> Value {
    let spec = json!({ "users": [{ "user": "cat" }], "clusterRoles": [{ "name": role }] });
    json!({
        "apiVersion": "management.loft.sh/v1", "kind": "ClusterAccess", "metadata": { "name": "cats" },
        "spec": { "clusters": ["eu"], "localClusterAccessTemplate": { "spec": spec } },
    })
}

/// Tests access to a connected cluster's own Kubernetes API with the roles that ClusterAccess objects grant.
fn check_connected_cluster(installation: &Installation) -> Result<()> {
    let none = installation.hanse(&["connect", "--cluster", "eu", "--no-switch"]);
    let error = none
        .err()
        .context("a plain host must not have a Kubernetes API")?
        .to_string();
    ensure!(error.contains("no Kubernetes API of its own"), "{error}");
    // Any API server can stand in for the cluster's. This one is run by the same agent and outlives it.
    let tenants = installation.region_dir("eu").join("agent/tenants");
    let tenant = std::fs::read_dir(&tenants)?
        .next()
        .context("the agent has no tenant directory")??
        .path();
    let file = installation.region_dir("eu").join("agent.toml");
    let config = std::fs::read_to_string(&file)?;
    let kubeconfig = tenant.join("later.kubeconfig");
    std::fs::write(&file, format!("{config}\n[kubernetes]\nkubeconfig = {kubeconfig:?}\n"))?;
    installation.process("agent", "eu")?.kill()?;
    installation.hanse(&["start", "eu"])?;
    installation.wait_until("the agent runs without the file, and says so", TIMEOUT, || {
        let none = installation.hanse(&["connect", "--cluster", "eu", "--no-switch"]);
        let error = none
            .err()
            .context("expected the command to fail without a kubeconfig")?
            .to_string();
        ensure!(error.contains("later.kubeconfig"), "{error}");
        Ok(())
    })?;
    std::fs::copy(tenant.join("conf/kwok.kubeconfig"), &kubeconfig)?;

    installation.wait_until("the agent finds the file", TIMEOUT, || {
        installation
            .hanse(&["connect", "--cluster", "eu", "--no-switch"])
            .map(|_| ())
    })?;
    installation.wait_until("the administrator is one there too", TIMEOUT, || {
        installation.kubectl("hanse__eu", &["get", "secrets", "-A"]).map(|_| ())
    })?;
    let cat = TestUser::new(installation, "cat", "/kubernetes/cluster/eu")?;
    let check_denied = || -> Result<()> {
        let output = cat.kubectl(&["get", "pods"]).output()?;
        let message = String::from_utf8_lossy(&output.stderr);
        ensure!(message.contains("cannot"), "expected a permission error: {message}");
        Ok(())
    };
    check_denied()?;
    apply(installation, MANAGEMENT, &cluster_access("view"))?;
    cat.wait_for_permission("list pods", true)?;
    for what in ["create pods", "list secrets"] {
        ensure!(!cat.can_i(what)?, "{what}");
    }
    apply(installation, MANAGEMENT, &role("planner", &["create"], &["configmaps"]))?;
    apply(installation, MANAGEMENT, &cluster_access("planner"))?;
    cat.wait_for_permission("create configmaps", true)?;
    cat.wait_for_permission("list pods", false)?;
    installation.kubectl(MANAGEMENT, &["delete", "clusteraccess", "cats"])?;
    installation.wait_until("access is revoked", TIMEOUT, check_denied)?;
    installation.wait_until("nothing of it is left", TIMEOUT, || {
        let left = installation.kubectl("hanse__eu", &["get", "clusterroles,clusterrolebindings", "-o", "name"])?;
        ensure!(!left.contains("planner"), "{left}");
        Ok(())
    })?;
    Ok(())
}

/// Checks the conditions and events that Kubernetes tools and users rely on to follow a tenant's progress.
fn check_status_and_events(installation: &Installation) -> Result<()> {
    let management = |args: &str| {
        let args: Vec<&str> = args.split(' ').collect();
        installation.kubectl(MANAGEMENT, &args)
    };
    management("wait vci/inner -n p-default --for=condition=Ready --timeout=60s")?;
    let all = management("get all -n p-default -o name")?;
    ensure!(all.contains("virtualclusterinstance.management.loft.sh/inner"), "{all}");
    let events_output = management("events --for vci/inner -n p-default")?;
    ensure!(
        events_output.contains("placed on cluster eu") && events_output.contains("Reachable"),
        "{events_output}"
    );
    // The kubeconfig contains no key. kubectl gets a token from the exec plugin.
    let file = installation.scratch_path("keyless").display().to_string();
    installation.hanse(&["connect", "inner", "--no-key", "--kubeconfig", &file])?;
    let text = std::fs::read_to_string(&file)?;
    ensure!(text.contains("ExecCredential") || text.contains("exec:"), "{text}");
    ensure!(!text.contains("hak1."), "an access key leaked into the kubeconfig");
    let mut keyless = installation.kubectl_command("", &[]);
    let output = keyless
        .env("KUBECONFIG", &file)
        .args(["get", "namespaces", "-o", "name"])
        .output()?;
    let (message, error) = (
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr),
    );
    ensure!(message.contains("namespace/default"), "{message}{error}");
    let described = management("describe vci inner -n p-default")?;
    let (_, events) = described
        .split_once("Events:")
        .context("the output has no Events section")?;
    ensure!(events.contains("ClusterChosen"), "{events}");
    Ok(())
}

#[test]
fn platform_grants_take_effect_inside_tenant_clusters() -> Result<()> {
    let installation = Installation::up_with_regions(BLOCK, &["eu"])?;
    installation.hanse(&["connect", "--management", "--no-switch"])?;
    let context = installation.create_tenant("inner", "eu")?;
    check_status_and_events(&installation)?;
    check_roles(&installation, &context)?;
    check_secrets(&installation, &context)?;
    check_logs(&installation)?;
    check_connected_cluster(&installation)?;
    installation.finish()
}
