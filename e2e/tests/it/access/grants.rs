//! Tests that roles and secrets granted by the platform take effect inside tenant clusters automatically, and grant
//! nothing more. It uses real kube-apiservers and real clients.

use crate::tenants::isolation::check_host_is_out_of_reach;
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

const INNER: &str = "/kubernetes/project/grants/virtualcluster/inner";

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
    let gail = TestUser::new(installation, "gail", INNER)?;
    let gus = TestUser::new(installation, "gus", INNER)?;
    installation.apply(MANAGEMENT, role("deployer", &["get", "list"], &["pods", "pods/log"]))?;
    // The tenant already has this role, so the platform's definition must not widen it.
    let own = ["create", "clusterrole", "own", "--verb=get", "--resource=services"];
    installation.kubectl(context, &own)?;
    installation.apply(MANAGEMENT, role("own", &["*"], &["*"]))?;
    let gus_rule = json!({ "users": ["gus"], "clusterRole": "own" });
    share(
        installation,
        &json!([{ "users": ["gail"], "clusterRole": "deployer" }, gus_rule]),
    )?;
    gail.wait_for_permission("list pods", true)?;
    gus.wait_for_permission("get services", true)?;
    for (user, what, allowed) in [
        (&gail, "get pods", true),
        (&gail, "get pods --subresource=log", true),
        (&gail, "get pods -n kube-system", true),
        (&gail, "watch pods", false),
        (&gail, "create pods", false),
        (&gail, "create pods --subresource=exec", false),
        (&gail, "list secrets", false),
        (&gail, "get services", false),
        (&gail, "bind clusterroles", false),
        (&gus, "list services", false),
        (&gus, "get pods", false),
    ] {
        ensure!(user.can_i(what)? == allowed, "{what}: not {allowed}");
    }
    gail.kubectl("get pods").run()?;
    gail.kubectl("get secrets").run_failing()?;
    ensure!(installation.kubectl(context, "get clusterrole deployer -o jsonpath={.metadata.labels.team}")? == "web");

    // A cluster administrator can check other users' permissions, as in any cluster.
    let binding = "create rolebinding reads --clusterrole=view --serviceaccount=default:reader";
    installation.kubectl(context, binding)?;
    for (user, what, allowed) in [
        ("system:serviceaccount:default:reader", "list pods", true),
        ("system:serviceaccount:default:reader", "create pods", false),
        ("gail", "list pods", true),
        ("gail", "list secrets", false),
        ("eve", "list pods", false),
    ] {
        let message = installation.kubectl(context, &format!("auth can-i --as {user} {what}"));
        ensure!(message.is_ok() == allowed, "{user}, {what}: not {allowed}: {message:?}");
    }

    // A change of the definition propagates to the tenant.
    installation.apply(MANAGEMENT, role("deployer", &["list"], &["configmaps"]))?;
    gail.wait_for_permission("list configmaps", true)?;
    gail.wait_for_permission("list pods", false)?;

    // Once no rule refers to a role, its objects are removed. The tenant's own role stays.
    share(installation, &json!([gus_rule]))?;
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
        "apiVersion": "management.loft.sh/v1", "kind": "ProjectSecret", "metadata": { "name": "mail", "namespace": "p-grants" },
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
    owner("gus")?;
    wait_for_secret("the Secret reports that the new owner has no access", &two, true)?;
    let three = json!({ "password": "dGhyZWU=" });
    installation.apply(MANAGEMENT, project_secret(&three))?;
    installation.hanse("member add --user gus --role user --project grants")?;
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
    let log = "/apis/management.loft.sh/v1/namespaces/p-grants/virtualclusterinstances/inner/log?tailLines=2";
    let raw = installation.management(&["get", "--raw", log])?;
    ensure!(raw.lines().count() == 2, "{raw}");
    ensure_fails(
        installation.management(&["get", "--raw", &format!("{log}&previous=true")]),
        "previous: unknown option",
    )?;
    share(
        installation,
        &json!([{ "users": ["gail"], "clusterRole": "cluster-admin" }]),
    )?;
    let why = "auth why get virtualclusterinstances/inner --subresource log --project grants --user";
    for (user, allowed) in [("gail", false), ("gus", true)] {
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
        ensure!(dan.run("hanse member invitations")?.contains("lead"));
        dan.run(&format!("hanse member {answer} grants"))?;
    }
    lead.hanse("owner offer inner -p grants --user dan")?;
    lead.hanse("owner withdraw inner -p grants")?;
    ensure_fails(dan.hanse("owner take inner -p grants"), "there is no tenant")?;
    lead.hanse("owner offer inner -p grants --user dan")?;
    dan.hanse("owner take inner -p grants")?;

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
    let token = user.kubectl("create token ci").run()?;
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
    // Users have lost access in the earlier steps, and the token of a Secret does not show that it is newer.
    ensure_fails(call(&stored), "without a date")?;

    lead.hanse("member add --user dan --role admin")?;
    lead.hanse("owner take inner -p grants")?;
    call(&token)?;
    lead.hanse("member remove --user dan")?;
    ensure_fails(call(&token), "revoked")?;
    eventually("the cut-off", || {
        anyhow::ensure!(lead.hanse("get inner -p grants")?.contains("dan lost access"));
        Ok(())
    })?;

    // The gateway holds the request until the cut-off time has passed.
    let new_token = installation.kubectl(context, "create token ci --duration 87600h")?;
    call(&new_token)?;
    lead.hanse("tenant revoke-credentials inner -p grants --yes")?;
    ensure_fails(call(&new_token), "revoked").map(drop)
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
    })?;
    check_synced_role(installation)
}

/// Tests that a role exists in a connected cluster, without a binding, for as long as it names that cluster.
fn check_synced_role(installation: &Installation) -> Result<()> {
    for (cluster, expected) in [("eu", 1), ("us", 0)] {
        let patch = json!({ "spec": { "clusters": [cluster] } }).to_string();
        installation.management(&["patch", "clusterroletemplate/planner", "--type=merge", "-p", &patch])?;
        eventually("the role follows its list of clusters", || {
            let found = installation.kubectl("hanse__eu", "get clusterroles,clusterrolebindings -o name")?;
            ensure!(found.matches("planner").count() == expected, "{found}");
            Ok(())
        })?;
    }
    Ok(())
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
    let installation = Installation::shared("grants")?;
    let context = installation.create_tenant("inner", "eu")?;
    check_status_and_events(&installation)?;
    check_roles(&installation, &context)?;
    check_secrets(&installation, &context)?;
    check_logs(&installation)?;
    check_grantors(&installation, &context)?;
    check_host_is_out_of_reach(&installation, "inner", &context)?;
    installation.finish()
}

/// Tests that reconfigure the agent.
mod e2e_clients {
    use super::*;

    #[test]
    fn cluster_access_takes_effect_in_a_connected_cluster() -> Result<()> {
        let installation = Installation::up_with_regions(&["eu"])?;
        installation.create_tenant("inner", "eu")?;
        check_connected_cluster(&installation)?;
        installation.finish()
    }
}
