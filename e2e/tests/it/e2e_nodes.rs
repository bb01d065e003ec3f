//! Real kubelets in local namespaces: one from a node pool through OpenTofu, and one that is joined by hand.

mod application;
mod autonomy;
mod csi;
mod machine;
mod mirror;
mod networks;
mod rotation;
mod standby;
mod stock_os;

use anyhow::{Context as _, Result, ensure};
use hanse_e2e::{Background, Installation, MANAGEMENT, ensure_fails};
use hanse_testkit::blocking::eventually;
use hanse_testkit::{Run as _, TIMEOUT, hanse_binary, local_node_dir, tool};
use machine::{Machine, module_file};
use serde_json::{Value, json};
use std::ffi::OsString;
use std::io::{BufRead as _, BufReader, ErrorKind, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::Stdio;

const TENANT: &str = "hanse_real_default";
const CLAIMS: &str = "get nodeclaims -n p-default -o=jsonpath={.items[*].metadata.name}";
const ADDONS: &str = "get vci real -n p-default -o=jsonpath={.status.conditions[?(@.type=='AddonsReady')]}";
const READY: &str = "-o=jsonpath={.status.conditions[?(@.type=='Ready')].status}";

/// The node reaches no registry. It has a network plugin of its own, and an image of kube-proxy.
const POOL_VALUES: &str = "
privateNodes:
  enabled: true
  autoNodes:
  - provider: local
    dynamic: [{name: workers, limits: {nodes: 1}, disruption: {consolidateAfter: 5s}}]
networking: {serviceCIDR: 10.128.0.0/20, podCIDR: 10.32.0.0/20, advanced: {clusterDomain: real.test}}
# The pod of the test uses the whole quota.
policies: {resourceQuota: {quota: {requests.cpu: 100m}}, limitRange: {min: {cpu: 10m}}}
deploy:
  metricsServer: {enabled: true}
  kubeProxy: {image: 'localhost/kube-proxy:local'}
  cni: {flannel: {enabled: false}}
controlPlane: {coredns: {enabled: false}}
";
/// The pods of the other add-ons are created, but get no images.
const MANUAL_VALUES: &str = "
privateNodes: {enabled: true}
policies: {podSecurityStandard: baseline}
deploy: {kubeProxy: {image: 'localhost/kube-proxy:local'}}
";
/// All add-ons but one are turned off, and its image lacks the program.
const CRASHING_VALUES: &str = "
privateNodes: {enabled: true}
policies: {podSecurityStandard: baseline}
deploy:
  kubeProxy: {image: 'localhost/busybox:local'}
  cni: {flannel: {enabled: false}}
  localPathProvisioner: {enabled: false}
controlPlane: {coredns: {enabled: false}}
";

/// Returns `PATH` with `hanse` and `tofu` on it.
fn search_path() -> Result<OsString> {
    let dirs = [hanse_binary(), tool("tofu")].map(|program| program.parent().unwrap().to_owned());
    let inherited = std::env::var_os("PATH").unwrap_or_default();
    Ok(std::env::join_paths(
        dirs.into_iter().chain(std::env::split_paths(&inherited)),
    )?)
}

struct Journey(Installation);

impl Journey {
    fn start() -> Result<Self> {
        Self::start_with("--regions=eu")
    }

    /// Starts an installation with `flags` of `hanse up`. Only the server of eu can create nodes.
    fn start_with(flags: &str) -> Result<Self> {
        let installation = Installation::new()?;
        installation.start(flags)?;
        installation.hanse("down")?;
        // The module creates namespaces and mounts on the server's machine.
        let config = installation.region_dir("eu").join("server.toml");
        let section = "\n[isolation.providers.local]\nunconfined = true\n";
        std::fs::write(&config, std::fs::read_to_string(&config)? + section)?;
        installation.up_command(flags).env("PATH", search_path()?).run()?;
        installation.hanse("connect --management --no-switch")?;
        installation.hanse("project update default --allow-node-types=local.*")?;
        Ok(Self(installation))
    }

    fn create_tenant(&self, values: &str, simulated_nodes: &str) -> Result<()> {
        let file = self.0.write("vcluster.yaml", values)?;
        self.0
            .hanse(&["create", "real", "--simulated-nodes", simulated_nodes, "-f", &file])?;
        self.0.hanse("connect real").map(drop)
    }

    fn kubectl(&self, context: &str, line: &str) -> Result<String> {
        let output = self.0.kubectl(context, line)?;
        Ok(output.trim().to_owned())
    }

    /// Waits until the output of a kubectl command contains `expected`, or is empty if that is. Returns the output.
    fn wait_for(&self, context: &str, line: &str, expected: &str) -> Result<String> {
        let output = eventually(line, || {
            let output = self.kubectl(context, line)?;
            ensure!(
                output.contains(expected) && output.is_empty() == expected.is_empty(),
                "{output:?}"
            );
            Ok(output)
        });
        if output.is_err() {
            eprintln!("{}", self.kubectl(MANAGEMENT, "get nodeclaims -A -o=yaml")?);
            eprintln!("{}", self.kubectl(TENANT, "get nodes,csr,pods,events -A -o=wide")?);
        }
        output
    }

    /// Registers a webhook, waits until a request fails with `expected`, and removes the webhook.
    fn check_webhook(&self, client: &Value, expected: &str) -> Result<()> {
        let rule = json!({
            "apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["podtemplates"],
        });
        let configuration = json!({
            "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration",
            "metadata": { "name": "hook" },
            "webhooks": [{
                "name": "hook.example.com", "clientConfig": client, "rules": [rule],
                "admissionReviewVersions": ["v1"], "sideEffects": "None",
            }],
        });
        self.0.apply(TENANT, &configuration)?;
        let template = json!({
            "apiVersion": "v1", "kind": "PodTemplate", "metadata": { "name": "t" },
            "template": { "spec": { "containers": [{ "name": "c", "image": "none" }] } },
        });
        eventually(expected, || {
            self.kubectl(TENANT, "delete podtemplate t --ignore-not-found")?;
            ensure_fails(self.0.apply(TENANT, &template), expected)
        })?;
        self.kubectl(TENANT, "delete validatingwebhookconfiguration hook")
            .map(drop)
    }

    /// Returns the response of the pod through `kubectl port-forward`.
    fn forwarded_response(&self) -> Result<String> {
        let mut command = self.0.kubectl_command(TENANT, "port-forward pod/web :8080");
        let mut child = Background(command.stdout(Stdio::piped()).spawn()?);
        let mut output = BufReader::new(child.0.stdout.take().context("open a pipe")?);
        let mut line = String::new();
        let mut response = String::new();
        output.read_line(&mut line)?;
        let address = line
            .split(' ')
            .nth(2)
            .with_context(|| format!("no address in {line:?}"))?;
        let mut stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
        stream.read_to_string(&mut response)?;
        Ok(response)
    }
}

fn provider(machine: &Machine) -> Result<Value> {
    Ok(json!({
        "apiVersion": "management.loft.sh/v1", "kind": "NodeProvider", "metadata": { "name": "local" },
        "spec": {
            "properties": {
                "local.hanse.dev/script": module_file("local-node.sh"),
                "local.hanse.dev/tools": local_node_dir(),
                "local.hanse.dev/state": machine.state(),
            },
            "terraform": {
                "nodeTemplate": { "inline": std::fs::read_to_string(module_file("main.tf"))? },
                "nodeTypes": [{ "name": "small", "resources": { "cpu": "1", "memory": "1Gi" } }],
            },
        },
    }))
}

/// Returns a pod that serves HTTP and a webhook, and its Service.
fn workload(node_selector: &Value) -> Value {
    let container = json!({
        "name": "web", "image": "localhost/busybox:local", "command": ["node-probe", "serve", "web.default.svc"],
        "ports": [{ "containerPort": 8080 }],
        "readinessProbe": { "httpGet": { "port": 8080 }, "periodSeconds": 1 },
        "resources": { "requests": { "cpu": "100m" } },
    });
    let ports = json!([
        { "name": "http", "port": 80, "targetPort": 8080 },
        { "name": "https", "port": 443, "targetPort": 8443 },
    ]);
    json!({ "apiVersion": "v1", "kind": "List", "items": [
        {
            "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "web", "labels": { "app": "web" } },
            "spec": { "containers": [container], "nodeSelector": node_selector, "terminationGracePeriodSeconds": 1 },
        },
        {
            "apiVersion": "v1", "kind": "Service", "metadata": { "name": "web" },
            "spec": { "selector": { "app": "web" }, "ports": ports },
        },
    ] })
}

#[test]
fn pool_scales_a_real_node_from_zero_and_leaves_nothing_behind() -> Result<()> {
    let mut machine = Machine::new()?;
    let journey = Journey::start()?;
    journey.0.apply(MANAGEMENT, provider(&machine)?)?;
    journey.create_tenant(POOL_VALUES, "0")?;
    ensure!(journey.kubectl(TENANT, "get nodes,daemonsets -A -o=name")?.is_empty());

    journey.0.apply(TENANT, workload(&json!({})))?;
    journey.wait_for(TENANT, &format!("get pod web {READY}"), "True")?;
    let node = journey.kubectl(TENANT, "get pod web -o=jsonpath={.spec.nodeName}")?;
    ensure!(journey.kubectl(MANAGEMENT, CLAIMS)? == node);
    machine.observe()?;

    journey.wait_for(TENANT, "get pod web -o=jsonpath={.status.podIP}", "10.32.0.")?;
    journey.wait_for(TENANT, "exec web -- cat /etc/resolv.conf", "svc.real.test")?;
    journey.wait_for(MANAGEMENT, ADDONS, "cannot pull the image docker.io/rancher/")?;
    journey.wait_for(MANAGEMENT, &format!("get vci real -n p-default {READY}"), "True")?;
    ensure!(!journey.kubectl(TENANT, "get apiservices")?.contains("metrics"));

    let logs = journey.wait_for(TENANT, "logs web", "caBundle ")?;
    ensure!(journey.kubectl(TENANT, "exec web -- hostname")? == "web");
    let response = journey.forwarded_response()?;
    ensure!(response.contains("hello from web"), "{response}");
    // Discovery requires a valid service account token.
    journey.wait_for(TENANT, "exec web -- node-probe get https://10.128.0.1/api", "200 OK")?;
    let ip = journey.kubectl(TENANT, "get service web -o=jsonpath={.spec.clusterIP}")?;
    journey.wait_for(
        TENANT,
        &format!("exec web -- node-probe get http://{ip}"),
        "hello from web",
    )?;
    let proxy = "/api/v1/namespaces/default/pods/web/proxy";
    let server = journey.kubectl(TENANT, "config view --minify -o=jsonpath={.clusters[0].cluster.server}")?;
    // Only some versions of kubectl put the path of the server's URL before that of `--raw`.
    let (origin, prefix) = server.split_at(server.find("/kubernetes/").context("the URL has no path")?);
    let line = format!("get --server {origin} --raw {prefix}{proxy}/");
    journey.wait_for(TENANT, &line, "hello from web")?;
    let service = json!({ "namespace": "default", "name": "web", "path": "/deny" });
    let bundle = logs.split_whitespace().nth(1);
    journey.check_webhook(&json!({ "service": service, "caBundle": bundle }), "denied by a pod")?;

    // A webhook for the `kubernetes` Service follows the pod's redirect without the egress proxy.
    let on_host = TcpListener::bind("127.0.0.1:0")?;
    let port = on_host.local_addr()?.port();
    let service = json!({ "namespace": "default", "name": "kubernetes", "path": format!("{proxy}/redirect/{port}") });
    journey.check_webhook(
        &json!({ "service": service }),
        &format!("{port}: connect: permission denied"),
    )?;
    on_host.set_nonblocking(true)?;
    ensure!(
        on_host
            .accept()
            .is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
    );

    journey.kubectl(TENANT, "delete pod web")?;
    journey.wait_for(MANAGEMENT, CLAIMS, "")?;
    machine.ensure_clean()?;
    journey.wait_for(TENANT, "get nodes -o=name", "")?;
    journey.wait_for(MANAGEMENT, ADDONS, "")?;
    journey.0.finish()
}

#[test]
fn token_joins_one_machine_until_its_claim_is_deleted() -> Result<()> {
    let mut machine = Machine::new()?;
    let journey = Journey::start()?;
    journey.create_tenant(MANUAL_VALUES, "1")?;
    let kim = journey.0.add_user("kim", "admin")?;
    let command = &kim.hanse("node token real")?;
    let node = journey.kubectl(MANAGEMENT, CLAIMS)?;
    let tokens = "get secrets -n kube-system --field-selector=type=bootstrap.kubernetes.io/token -o=name";
    journey.wait_for(TENANT, tokens, "bootstrap-token-")?;

    let first = format!("{}-a", std::process::id());
    let second = format!("{}-b", std::process::id());
    machine.run("start", &first, command)?;
    journey.wait_for(TENANT, &format!("get node {node} {READY}"), "True")?;
    journey.wait_for(TENANT, tokens, "")?;
    journey
        .0
        .apply(TENANT, workload(&json!({ "kubernetes.io/hostname": node })))?;
    journey.wait_for(TENANT, "exec web -- node-probe get https://10.96.0.1/api", "200 OK")?;
    machine.observe()?;
    for addon in ["kube-proxy", "flannel", "kube-dns"] {
        let line = format!("get pods -n kube-system -l k8s-app={addon} -o=jsonpath={{.items[*].spec.nodeName}}");
        let nodes = journey.wait_for(TENANT, &line, &node)?;
        ensure!(nodes == node, "{addon} also runs on a simulated node: {nodes}");
    }

    journey.0.hanse("member remove --user kim")?;
    journey.wait_for(MANAGEMENT, "get nodeclaims -n p-default -o=wide", "is suspended")?;
    let exec = "exec web -- node-probe get https://10.96.0.1/api";
    ensure_fails(journey.kubectl(TENANT, exec), "not connected")?;
    journey.wait_for(TENANT, &format!("get pod web {READY}"), "False")?;
    journey.0.hanse(&format!("owner take-grants node/{node} --from kim"))?;
    journey.wait_for(TENANT, exec, "200 OK")?;
    journey.wait_for(TENANT, &format!("get pod web {READY}"), "True")?;

    let file = journey.0.write("vcluster.yaml", CRASHING_VALUES)?;
    journey.0.hanse(&["update", "real", "-f", &file])?;
    journey.wait_for(MANAGEMENT, ADDONS, "the container kube-proxy fails")?;
    journey.wait_for(TENANT, "get deployments,storageclasses -A -o=name", "")?;
    journey.wait_for(TENANT, "get namespace local-path-storage", "Active")?;

    ensure_fails(machine.run("start", &second, command), "used by another machine")?;
    machine.run("stop", &second, "")?;

    journey.kubectl(TENANT, "delete pod web")?;
    machine.run("stop", &first, "")?;
    journey.wait_for(TENANT, &format!("get node {node} {READY}"), "Unknown")?;
    journey.kubectl(
        MANAGEMENT,
        &format!("delete nodeclaim {node} -n p-default --wait=false"),
    )?;
    journey.wait_for(MANAGEMENT, CLAIMS, "")?;
    journey.wait_for(TENANT, &format!("get node {node} --ignore-not-found -o=name"), "")?;
    machine.ensure_clean()?;
    journey.0.finish()
}
