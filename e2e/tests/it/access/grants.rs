//! Tests that roles and secrets granted by the platform take effect inside tenant clusters automatically, and grant
//! nothing more. It uses real kube-apiservers and real clients.

use anyhow::{Context as _, Result, ensure};
use hanse_e2e::{Installation, MANAGEMENT, ensure_fails};
use hanse_testkit::Run as _;
use hanse_testkit::blocking::{eventually, eventually_within};
use serde_json::{Value, json};
use std::process::Command;
use std::time::Duration;

const TENANT: &str = "vci/inner";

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

    fn kubectl(&self, line: &str) -> Command {
        let mut command = self.installation.kubectl_command("", &[]);
        let server = format!("{}{}", self.installation.url().trim_end_matches('/'), self.api_path);
        command
            .env("KUBECONFIG", self.installation.scratch_path("none"))
            .args(["--server", &server, "--token", &self.key, "--certificate-authority"])
            .arg(self.installation.ca_file())
            .args(line.split(' '));
        command
    }

    /// Returns true if the user may perform `action`, given as `verb resource`.
    fn can_i(&self, action: &str) -> Result<bool> {
        let output = self.kubectl(&format!("auth can-i {action}")).output()?;
        // A reason may follow the verdict.
        match String::from_utf8_lossy(&output.stdout).split_whitespace().next() {
            Some("yes") => Ok(true),
            Some("no") => Ok(false),
            _ => anyhow::bail!("{action}: {}", String::from_utf8_lossy(&output.stderr)),
        }
    }

    fn wait_for_permission(&self, action: &str, allowed: bool) -> Result<()> {
        eventually(action, || {
            ensure!(self.can_i(action)? == allowed, "{action}: not {allowed}");
            Ok(())
        })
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
    let args = ["patch", TENANT, "--type=merge", "-p", &patch];
    installation.management(&args).map(|_| ())
}

/// Tests a role that a platform administrator defines, and a role that belongs to the tenant.
fn check_roles(installation: &Installation, context: &str) -> Result<()> {
    let (ann, bob) = (
        TestUser::new(installation, "ann", INNER)?,
        TestUser::new(installation, "bob", INNER)?,
    );
    installation.apply(MANAGEMENT, role("deployer", &["get", "list"], &["pods", "pods/log"]))?;
    // The tenant already has this role, so the platform's definition must not widen it.
    let own = ["create", "clusterrole", "own", "--verb=get", "--resource=services"];
    installation.kubectl(context, &own)?;
    installation.apply(MANAGEMENT, role("own", &["*"], &["*"]))?;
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
    ann.kubectl("get pods").run()?;
    ann.kubectl("get secrets").run_failing()?;
    ensure!(installation.kubectl(context, "get clusterrole deployer -o jsonpath={.metadata.labels.team}")? == "web");

    // A cluster administrator can check other users' permissions, as in any cluster.
    let binding = "create rolebinding reads --clusterrole=view --serviceaccount=default:reader";
    installation.kubectl(context, binding)?;
    for (user, what, allowed) in [
        ("system:serviceaccount:default:reader", "list pods", true),
        ("system:serviceaccount:default:reader", "create pods", false),
        ("ann", "list pods", true),
        ("ann", "list secrets", false),
        ("eve", "list pods", false),
    ] {
        let message = installation.kubectl(context, &format!("auth can-i --as {user} {what}"));
        ensure!(message.is_ok() == allowed, "{user}, {what}: not {allowed}: {message:?}");
    }

    // A change of the definition propagates to the tenant.
    installation.apply(MANAGEMENT, role("deployer", &["list"], &["configmaps"]))?;
    ann.wait_for_permission("list configmaps", true)?;
    ann.wait_for_permission("list pods", false)?;

    // Once no rule refers to a role, its objects are removed. The tenant's own role stays.
    share(installation, &json!([bob_rule]))?;
    let all = ["get", "clusterroles,clusterrolebindings", "-o", "name"];
    // Shorter than the periodic resync, which would hide a lost notification.
    let limit = Duration::from_secs(45);
    eventually_within("the role goes", limit, || {
        let left = installation.kubectl(context, &all)?;
        ensure!(!left.contains("deployer"), "{left}");
        ensure!(
            left.contains("clusterrolebinding.rbac.authorization.k8s.io/hanse:tenant-role:own"),
            "{left}"
        );
        Ok(())
    })?;
    share(installation, &json!([]))?;
    eventually_within("the tenant's own stays", limit, || {
        let left = installation.kubectl(context, &all)?;
        ensure!(!left.contains("hanse:tenant-role:own"), "{left}");
        ensure!(left.contains("clusterrole.rbac.authorization.k8s.io/own"), "{left}");
        Ok(())
    })
}

fn project_secret(values: &Value) -> Value {
    json!({
        "apiVersion": "management.loft.sh/v1", "kind": "ProjectSecret", "metadata": { "name": "mail", "namespace": "p-default" },
        "spec": { "data": values },
    })
}

/// Tests a Secret in the tenant that requests the values of a project secret.
fn check_secrets(installation: &Installation, context: &str) -> Result<()> {
    installation.apply(MANAGEMENT, project_secret(&json!({ "password": "b25l" })))?;
    let synced_secret = json!({
        "apiVersion": "v1", "kind": "Secret", "type": "Opaque",
        "metadata": { "name": "smtp", "namespace": "default", "labels": { "loft.sh/project-secret-name": "mail" } },
    });
    installation.apply(context, &synced_secret)?;
    let wait_for_secret = |what: &str, data: &Value, has_error: bool| {
        eventually(what, || {
            let secret = installation.kubectl(context, "get secret smtp -n default -o json")?;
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
    installation.apply(MANAGEMENT, project_secret(&two))?;
    wait_for_secret("they follow", &two, false)?;

    // The owner can read everything in the tenant cluster, so it receives only the secrets that the owner may use.
    let owner = |user: &str| {
        let patch = json!({ "spec": { "owner": { "user": user } } }).to_string();
        installation.management(&["patch", TENANT, "--type=merge", "-p", &patch])
    };
    owner("bob")?;
    wait_for_secret("the Secret reports that the new owner has no access", &two, true)?;
    let three = json!({ "password": "dGhyZWU=" });
    installation.apply(MANAGEMENT, project_secret(&three))?;
    installation.hanse("member add --user bob --role user --project default")?;
    wait_for_secret("a member may", &three, false)?;
    installation.management("delete projectsecret mail")?;
    wait_for_secret("programs go on when the source is gone", &three, true)?;
    Ok(())
}

/// Checks that a tenant cluster's owner can read its control plane logs, and that its other users cannot.
fn check_logs(installation: &Installation) -> Result<()> {
    eventually("the scheduler has written to its log", || {
        let last = installation.hanse("logs inner --tail 1 --component kube-scheduler")?;
        ensure!(last.lines().count() == 1, "{last}");
        Ok(())
    })?;
    let log = "/apis/management.loft.sh/v1/namespaces/p-default/virtualclusterinstances/inner/log?tailLines=2";
    let raw = installation.management(&["get", "--raw", log])?;
    ensure!(raw.lines().count() == 2, "{raw}");
    ensure_fails(
        installation.management(&["get", "--raw", &format!("{log}&previous=true")]),
        "previous: unknown option",
    )?;
    share(
        installation,
        &json!([{ "users": ["ann"], "clusterRole": "cluster-admin" }]),
    )?;
    let why = "auth why get virtualclusterinstances/inner --subresource log --project default --user";
    for (user, allowed) in [("ann", false), ("bob", true)] {
        let output = installation.hanse_command().args(why.split(' ')).arg(user).output()?;
        let message = String::from_utf8_lossy(&output.stdout).into_owned();
        ensure!(message.starts_with("yes") == allowed, "{user}: {message}");
    }
    Ok(())
}

/// Follows a user from the invitation to the removal, which ends the tokens that the user has obtained.
fn check_grantors(installation: &Installation, context: &str) -> Result<()> {
    let lead = installation.add_user("lead", "admin")?;
    let user = TestUser::new(installation, "dan", INNER)?;
    let dan = installation.as_user(&user.key)?;
    ensure_fails(lead.hanse("member add --user dan"), "hanse member invite")?;
    for answer in ["decline", "accept"] {
        lead.hanse("member invite --user dan")?;
        ensure!(lead.hanse("member list")?.contains("user (invited)"));
        ensure!(dan.hanse("member invitations")?.contains("lead"));
        dan.hanse(&["member", answer, "default"])?;
    }
    lead.hanse("owner offer inner --user dan")?;
    lead.hanse("owner withdraw inner")?;
    ensure_fails(dan.hanse("owner take inner"), "there is no tenant")?;
    lead.hanse("owner offer inner --user dan")?;
    dan.hanse("owner take inner")?;

    installation.kubectl(context, "create serviceaccount ci")?;
    let metadata = json!({ "name": "ci", "annotations": { "kubernetes.io/service-account.name": "ci" } });
    let kind = "kubernetes.io/service-account-token";
    installation.apply(
        context,
        json!({ "apiVersion": "v1", "kind": "Secret", "metadata": metadata, "type": kind }),
    )?;
    let stored = eventually("the token", || {
        user.kubectl("get secret ci --template={{.data.token|base64decode}}")
            .run()
    })?;
    let tokens = [stored, user.kubectl("create token ci").run()?];
    let call = |token: &str| {
        let key = token.trim().to_owned();
        TestUser {
            installation,
            key,
            api_path: INNER,
        }
        .kubectl("get --raw /apis")
        .run()
    };
    lead.hanse("member add --user dan --role admin")?;
    lead.hanse("owner take inner")?;
    for token in &tokens {
        call(token)?;
    }
    lead.hanse("member remove --user dan")?;
    for token in &tokens {
        ensure_fails(call(token), "this token is suspended")?;
    }
    eventually("a new token", || {
        call(&installation.kubectl(context, "create token ci")?)
    })
    .map(|_| ())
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
    ensure_fails(
        installation.hanse("connect --cluster eu --no-switch"),
        "no Kubernetes API of its own",
    )?;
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
    installation.hanse("start eu")?;
    eventually("the agent runs without the file, and says so", || {
        ensure_fails(
            installation.hanse("connect --cluster eu --no-switch"),
            "later.kubeconfig",
        )
    })?;
    std::fs::copy(tenant.join("conf/kwok.kubeconfig"), &kubeconfig)?;

    eventually("the agent finds the file", || {
        installation.hanse("connect --cluster eu --no-switch").map(|_| ())
    })?;
    eventually("the administrator is one there too", || {
        installation.kubectl("hanse__eu", "get secrets -A")
    })?;
    let cat = TestUser::new(installation, "cat", "/kubernetes/cluster/eu")?;
    let check_denied = || ensure_fails(cat.kubectl("get pods").run(), "cannot");
    check_denied()?;
    installation.apply(MANAGEMENT, cluster_access("view"))?;
    cat.wait_for_permission("list pods", true)?;
    for what in ["create pods", "list secrets"] {
        ensure!(!cat.can_i(what)?, "{what}");
    }
    installation.apply(MANAGEMENT, role("planner", &["create"], &["configmaps"]))?;
    installation.apply(MANAGEMENT, cluster_access("planner"))?;
    cat.wait_for_permission("create configmaps", true)?;
    cat.wait_for_permission("list pods", false)?;
    installation.management("delete clusteraccess cats")?;
    eventually("access is revoked", check_denied)?;
    eventually("nothing of it is left", || {
        let left = installation.kubectl("hanse__eu", "get clusterroles,clusterrolebindings -o name")?;
        ensure!(!left.contains("planner"), "{left}");
        Ok(())
    })
}

/// Checks the conditions and events that Kubernetes tools and users rely on to follow a tenant's progress.
fn check_status_and_events(installation: &Installation) -> Result<()> {
    installation.management("wait vci/inner --for=condition=Ready --timeout=3m")?;
    let all = installation.management("get all -o name")?;
    ensure!(all.contains("virtualclusterinstance.management.loft.sh/inner"), "{all}");
    let events_output = installation.management("events --for vci/inner")?;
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
    let namespaces = installation.kubectl("", "--kubeconfig keyless get namespaces -o name")?;
    ensure!(namespaces.contains("namespace/default"), "{namespaces}");
    let described = installation.management("describe vci inner")?;
    let (_, events) = described
        .split_once("Events:")
        .context("the output has no Events section")?;
    ensure!(events.contains("ClusterChosen"), "{events}");
    Ok(())
}

#[test]
fn platform_grants_take_effect_inside_tenant_clusters() -> Result<()> {
    let installation = Installation::up_with_regions(&["eu"])?;
    let context = installation.create_tenant("inner", "eu")?;
    check_status_and_events(&installation)?;
    check_roles(&installation, &context)?;
    check_secrets(&installation, &context)?;
    check_logs(&installation)?;
    check_grantors(&installation, &context)?;
    check_connected_cluster(&installation)?;
    installation.finish()
}
