//! The objects that real nodes need. These are pure functions of the tenant's settings.
//!
//! Every add-on is a DaemonSet, including CoreDNS. The pending pods of a Deployment would make the autoscaler add a
//! node, and its running pods would keep the last one from being released.

use crate::proxy::egress::ClusterRanges;
use crate::tenant::render::SIMULATED_LABEL;
use hanse_api::nodes::join::{API_SERVER_ADDRESS, cluster_dns};
use hanse_api::nodes::pool::Addons;
use hanse_api::tenants::kubernetes_version::Version;
use serde_json::{Value, json};

/// Label of each object of an add-on. Its value is the name of the add-on.
pub(super) const ADDON_LABEL: &str = "hanse.dev/addon";
const NAMESPACE: &str = "kube-system";
const RBAC: &str = "rbac.authorization.k8s.io";
/// Default images. kube-proxy has the version of the API server.
const KUBE_PROXY_REPOSITORY: &str = "registry.k8s.io/kube-proxy";
const FLANNEL_IMAGE: &str = "ghcr.io/flannel-io/flannel:v0.27.4";
const FLANNEL_PLUGIN_IMAGE: &str = "ghcr.io/flannel-io/flannel-cni-plugin:v1.8.0-flannel1";
const COREDNS_IMAGE: &str = "registry.k8s.io/coredns/coredns:v1.12.1";

/// The imports read the optional ConfigMap `coredns-custom`, because changes to this file are reverted.
const COREFILE: &str = ".:53 {
    errors
    health {
        lameduck 5s
    }
    ready
    kubernetes cluster.local in-addr.arpa ip6.arpa {
        pods insecure
        fallthrough in-addr.arpa ip6.arpa
    }
    prometheus :9153
    import /etc/coredns-custom/*.override
    forward . /etc/resolv.conf
    cache 30
    loop
    reload
    loadbalance
}
import /etc/coredns-custom/*.server
";

/// An object, and where it is served.
pub(super) struct Manifest {
    /// Path of its resource, within its namespace.
    pub(super) collection: String,
    name: String,
    pub(super) body: Value,
}

impl Manifest {
    /// Completes `body` to an object. `namespace` is empty for a kind without one.
    fn new(api_version: &str, kind: &str, namespace: &str, name: &str, mut body: Value) -> Self {
        body["apiVersion"] = json!(api_version);
        body["kind"] = json!(kind);
        body["metadata"]["name"] = json!(name);
        let root = if api_version == "v1" { "api" } else { "apis" };
        let scope = match namespace {
            "" => String::new(),
            _ => format!("/namespaces/{namespace}"),
        };
        let singular = kind.trim_end_matches('s').to_lowercase();
        Self {
            collection: format!("/{root}/{api_version}{scope}/{singular}s"),
            name: name.to_owned(),
            body,
        }
    }

    /// Returns the path of the object.
    pub(super) fn path(&self) -> String {
        format!("{}/{}", self.collection, self.name)
    }
}

/// A set of objects that is installed or removed together.
pub(super) struct Addon {
    pub(super) name: &'static str,
    pub(super) is_enabled: bool,
    pub(super) objects: Vec<Manifest>,
}

/// Returns all add-ons, including those that are disabled.
pub(super) fn all(addons: &Addons, version: Version, ranges: ClusterRanges) -> [Addon; 4] {
    let image = |setting: &Option<String>, default: &str| {
        let configured = setting.as_deref().filter(|image| !image.is_empty());
        configured.unwrap_or(default).to_owned()
    };
    let addon = |name: &'static str, is_enabled: bool, mut objects: Vec<Manifest>| {
        for object in &mut objects {
            object.body["metadata"]["labels"][ADDON_LABEL] = json!(name);
        }
        Addon {
            name,
            is_enabled,
            objects,
        }
    };
    let proxy = image(&addons.kube_proxy_image, &format!("{KUBE_PROXY_REPOSITORY}:v{version}"));
    let cni = image(&addons.cni_image, FLANNEL_IMAGE);
    let plugin = image(&addons.cni_plugin_image, FLANNEL_PLUGIN_IMAGE);
    let dns = image(&addons.dns_image, COREDNS_IMAGE);
    [
        addon("api-server", true, api_server_endpoints()),
        addon(
            "kube-proxy",
            addons.kube_proxy_image.is_some(),
            kube_proxy(&proxy, ranges),
        ),
        addon("flannel", addons.cni_image.is_some(), flannel(&cni, &plugin, ranges)),
        addon("coredns", addons.dns_image.is_some(), coredns(&dns, ranges)),
    ]
}

/// Lets the members of `group` create certificate signing requests, and nothing else.
pub(super) fn bootstrap_binding(group: &str) -> Manifest {
    let subject = json!({ "apiGroup": RBAC, "kind": "Group", "name": group });
    binding("hanse:kubelet-bootstrap", "system:node-bootstrapper", &subject)
}

fn binding(name: &str, role: &str, subject: &Value) -> Manifest {
    let body = json!({ "roleRef": { "apiGroup": RBAC, "kind": "ClusterRole", "name": role }, "subjects": [subject] });
    Manifest::new(&format!("{RBAC}/v1"), "ClusterRoleBinding", "", name, body)
}

/// Returns the service account `name`, and its binding to `role`.
fn account(name: &str, role: &str) -> Vec<Manifest> {
    let subject = json!({ "kind": "ServiceAccount", "namespace": NAMESPACE, "name": name });
    vec![
        Manifest::new("v1", "ServiceAccount", NAMESPACE, name, json!({})),
        binding(&format!("hanse:{name}"), role, &subject),
    ]
}

/// Returns the service account `name`, with a role of its own that has `rules`.
fn account_with_rules(name: &str, rules: &Value) -> Vec<Manifest> {
    let (role, body) = (format!("hanse:{name}"), json!({ "rules": rules }));
    let mut objects = account(name, &role);
    objects.push(Manifest::new(&format!("{RBAC}/v1"), "ClusterRole", "", &role, body));
    objects
}

/// Returns a DaemonSet that runs `pod` on every real node, with the service account `name` and the label `k8s-app`.
fn daemon_set(name: &str, app: &str, mut pod: Value) -> Manifest {
    let is_real = json!({ "key": SIMULATED_LABEL, "operator": "DoesNotExist" });
    let nodes = json!({ "nodeSelectorTerms": [{ "matchExpressions": [is_real] }] });
    pod["affinity"] = json!({ "nodeAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": nodes } });
    pod["tolerations"] = json!([{ "operator": "Exists" }]);
    pod["priorityClassName"] = json!("system-node-critical");
    pod["serviceAccountName"] = json!(name);
    let labels = json!({ "k8s-app": app });
    let body = json!({
        "metadata": { "labels": labels },
        "spec": {
            "selector": { "matchLabels": labels },
            "template": { "metadata": { "labels": labels }, "spec": pod },
        },
    });
    Manifest::new("apps/v1", "DaemonSet", NAMESPACE, name, body)
}

/// Points the `kubernetes` Service at `hanse node`. Some clients still read the deprecated Endpoints object.
fn api_server_endpoints() -> Vec<Manifest> {
    let ip = API_SERVER_ADDRESS.ip().to_string();
    let ports = json!([{ "name": "https", "protocol": "TCP", "port": API_SERVER_ADDRESS.port() }]);
    let slice = json!({
        "metadata": { "labels": { "kubernetes.io/service-name": "kubernetes" } },
        "addressType": "IPv4",
        "endpoints": [{ "addresses": [ip], "conditions": { "ready": true } }],
        "ports": ports,
    });
    let endpoints = json!({
        "metadata": { "labels": { "endpointslice.kubernetes.io/skip-mirror": "true" } },
        "subsets": [{ "addresses": [{ "ip": ip }], "ports": ports }],
    });
    vec![
        Manifest::new("discovery.k8s.io/v1", "EndpointSlice", "default", "kubernetes", slice),
        Manifest::new("v1", "Endpoints", "default", "kubernetes", endpoints),
    ]
}

/// Returns the environment of a container that needs the API server before Services work. `fields` are the names of
/// further variables, with the fields of the pod that they contain.
fn node_local_env(fields: &[(&str, &str)]) -> Vec<Value> {
    let mut env = vec![
        json!({ "name": "KUBERNETES_SERVICE_HOST", "value": API_SERVER_ADDRESS.ip().to_string() }),
        json!({ "name": "KUBERNETES_SERVICE_PORT", "value": API_SERVER_ADDRESS.port().to_string() }),
    ];
    for (name, path) in fields {
        env.push(json!({ "name": name, "valueFrom": { "fieldRef": { "fieldPath": path } } }));
    }
    env
}

fn kube_proxy(image: &str, ranges: ClusterRanges) -> Vec<Manifest> {
    let container = json!({
        "name": "kube-proxy",
        "image": image,
        "command": [
            "/usr/local/bin/kube-proxy",
            "--proxy-mode=nftables",
            "--hostname-override=$(NODE_NAME)",
            format!("--cluster-cidr={}", ranges.pods),
        ],
        "env": node_local_env(&[("NODE_NAME", "spec.nodeName")]),
        "resources": { "requests": { "cpu": "50m", "memory": "64Mi" } },
        "securityContext": { "privileged": true },
    });
    let pod = json!({ "hostNetwork": true, "containers": [container] });
    let mut objects = account("kube-proxy", "system:node-proxier");
    objects.push(daemon_set("kube-proxy", "kube-proxy", pod));
    objects
}

fn flannel(image: &str, plugin_image: &str, ranges: ClusterRanges) -> Vec<Manifest> {
    let network = json!({ "Network": ranges.pods.to_string(), "EnableNFTables": true, "Backend": { "Type": "vxlan" } });
    let plugins = json!([
        { "type": "flannel", "delegate": { "hairpinMode": true, "isDefaultGateway": true } },
        { "type": "portmap", "capabilities": { "portMappings": true } },
    ]);
    let cni = json!({ "name": "cbr0", "cniVersion": "1.0.0", "plugins": plugins });
    let config = json!({ "data": { "net-conf.json": network.to_string(), "cni-conf.json": cni.to_string() } });
    let on_host =
        |name: &str, path: &str| json!({ "name": name, "hostPath": { "path": path, "type": "DirectoryOrCreate" } });
    let mount = |name: &str, path: &str| json!({ "name": name, "mountPath": path });
    let pod = json!({
        "hostNetwork": true,
        "initContainers": [
            {
                "name": "install-plugin",
                "image": plugin_image,
                "command": ["cp", "-f", "/flannel", "/opt/cni/bin/flannel"],
                "volumeMounts": [mount("plugins", "/opt/cni/bin")],
            },
            {
                "name": "install-network",
                "image": image,
                "command": ["cp", "-f", "/etc/kube-flannel/cni-conf.json", "/etc/cni/net.d/10-flannel.conflist"],
                "volumeMounts": [mount("networks", "/etc/cni/net.d"), mount("config", "/etc/kube-flannel")],
            },
        ],
        "containers": [{
            "name": "flannel",
            "image": image,
            "command": ["/opt/bin/flanneld", "--ip-masq", "--kube-subnet-mgr"],
            "env": node_local_env(&[("POD_NAME", "metadata.name"), ("POD_NAMESPACE", "metadata.namespace")]),
            "resources": { "requests": { "cpu": "50m", "memory": "50Mi" } },
            "securityContext": { "capabilities": { "add": ["NET_ADMIN", "NET_RAW"] } },
            "volumeMounts": [mount("run", "/run/flannel"), mount("config", "/etc/kube-flannel")],
        }],
        "volumes": [
            on_host("plugins", "/opt/cni/bin"),
            on_host("networks", "/etc/cni/net.d"),
            on_host("run", "/run/flannel"),
            { "name": "config", "configMap": { "name": "flannel" } },
        ],
    });
    let rules = json!([
        { "apiGroups": [""], "resources": ["pods"], "verbs": ["get"] },
        { "apiGroups": [""], "resources": ["nodes"], "verbs": ["get", "list", "watch"] },
        { "apiGroups": [""], "resources": ["nodes/status"], "verbs": ["patch"] },
    ]);
    let mut objects = account_with_rules("flannel", &rules);
    objects.push(Manifest::new("v1", "ConfigMap", NAMESPACE, "flannel", config));
    objects.push(daemon_set("flannel", "flannel", pod));
    objects
}

fn coredns(image: &str, ranges: ClusterRanges) -> Vec<Manifest> {
    let ports = [("dns", 53, "UDP"), ("dns-tcp", 53, "TCP"), ("metrics", 9153, "TCP")];
    let ports_as =
        |key: &str| ports.map(|(name, port, protocol)| json!({ "name": name, (key): port, "protocol": protocol }));
    let pod = json!({
        // CoreDNS forwards other names to the node's resolvers.
        "dnsPolicy": "Default",
        "containers": [{
            "name": "coredns",
            "image": image,
            "args": ["-conf", "/etc/coredns/Corefile"],
            "ports": ports_as("containerPort"),
            "resources": { "requests": { "cpu": "50m", "memory": "70Mi" }, "limits": { "memory": "256Mi" } },
            "livenessProbe": { "httpGet": { "path": "/health", "port": 8080 }, "initialDelaySeconds": 60 },
            "readinessProbe": { "httpGet": { "path": "/ready", "port": 8181 }, "periodSeconds": 2 },
            "securityContext": {
                "allowPrivilegeEscalation": false,
                "readOnlyRootFilesystem": true,
                "capabilities": { "drop": ["ALL"], "add": ["NET_BIND_SERVICE"] },
            },
            "volumeMounts": [
                { "name": "config", "mountPath": "/etc/coredns" },
                { "name": "custom", "mountPath": "/etc/coredns-custom" },
            ],
        }],
        "volumes": [
            { "name": "config", "configMap": { "name": "coredns" } },
            { "name": "custom", "configMap": { "name": "coredns-custom", "optional": true } },
        ],
    });
    let service = json!({
        "metadata": { "labels": { "k8s-app": "kube-dns" } },
        "spec": {
            "clusterIP": cluster_dns(&ranges.services.to_string()).to_string(),
            "selector": { "k8s-app": "kube-dns" },
            "ports": ports_as("port"),
        },
    });
    let rules = json!([
        { "apiGroups": [""], "resources": ["namespaces", "pods", "services"], "verbs": ["list", "watch"] },
        { "apiGroups": ["discovery.k8s.io"], "resources": ["endpointslices"], "verbs": ["list", "watch"] },
    ]);
    let config = json!({ "data": { "Corefile": COREFILE } });
    let mut objects = account_with_rules("coredns", &rules);
    objects.push(Manifest::new("v1", "ConfigMap", NAMESPACE, "coredns", config));
    objects.push(Manifest::new("v1", "Service", NAMESPACE, "kube-dns", service));
    objects.push(daemon_set("coredns", "kube-dns", pod));
    objects
}

#[cfg(test)]
mod tests {
    use super::*;

    fn objects(addons: Value) -> Vec<Manifest> {
        let ranges = ClusterRanges {
            pods: "10.244.0.0/16".parse().unwrap(),
            services: "172.20.0.0/16".parse().unwrap(),
        };
        let addons: Addons = serde_json::from_value(addons).unwrap();
        let all = all(&addons, Version::parse("v1.34.3").unwrap(), ranges);
        let enabled = all.into_iter().filter(|addon| addon.is_enabled);
        enabled.flat_map(|addon| addon.objects).collect()
    }

    #[test]
    fn settings_choose_the_images_and_the_address_of_dns() {
        let objects = objects(json!({ "kubeProxyImage": "", "dnsImage": "mirror.example/dns:1" }));
        let of_kind = |kind: &'static str| objects.iter().map(|o| &o.body).filter(move |body| body["kind"] == kind);
        let images = of_kind("DaemonSet").map(|body| &body["spec"]["template"]["spec"]["containers"][0]["image"]);
        assert_eq!(
            Vec::from_iter(images),
            ["registry.k8s.io/kube-proxy:v1.34.3", "mirror.example/dns:1"]
        );
        assert_eq!(of_kind("Service").next().unwrap()["spec"]["clusterIP"], "172.20.0.10");
    }

    #[test]
    fn api_server_has_an_endpoint_without_any_addon() {
        let paths = Vec::from_iter(objects(json!({})).iter().map(Manifest::path));
        let expected = [
            "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/kubernetes",
            "/api/v1/namespaces/default/endpoints/kubernetes",
        ];
        assert_eq!(paths, expected);
        // The API server rejects such endpoints.
        assert!(!API_SERVER_ADDRESS.ip().is_link_local() && !API_SERVER_ADDRESS.ip().is_loopback());
    }
}
