//! The kubelet's files and arguments. Files are JSON, which the kubelet reads as YAML, so no value needs escaping.

use crate::state::DataDir;
use hanse_api::nodes::join::{API_SERVER_ADDRESS, NodeBootstrap};
use hanse_api::nodes::labels::{REGION, ZONE};
use serde_json::{Value, json};

/// Directory of the operator's own settings. Its `*.conf` files override the generated configuration.
pub(crate) const DROP_IN_DIR: &str = "kubelet.conf.d";
/// The kubelet's certificate, once it has one.
pub(crate) const CLIENT_CERT: &str = "kubelet-pki/kubelet-client-current.pem";
/// The resources that a kubelet can reserve. It exits on others.
const RESERVABLE: [&str; 4] = ["cpu", "memory", "ephemeral-storage", "pid"];
const CONFIG: &str = "kubelet.json";
const BOOTSTRAP_KUBECONFIG: &str = "bootstrap.kubeconfig";
/// The CAs of the tenant cluster.
pub(crate) const TENANT_CA: &str = "tenant-ca.crt";
/// The upstream resolvers of systemd-resolved. Pods cannot reach its stub, which `/etc/resolv.conf` names.
pub(crate) const RESOLVED_CONF: &str = "/run/systemd/resolve/resolv.conf";

/// The properties of the machine that the configuration depends on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Machine {
    pub(crate) systemd: bool,
    pub(crate) has_resolved: bool,
}

/// Returns the names and contents of the kubelet's files in the data directory.
pub(crate) fn files(dir: &DataDir, node: &NodeBootstrap, machine: Machine) -> [(&'static str, String); 3] {
    let ca = dir.path(TENANT_CA).display().to_string();
    let server = format!("https://{API_SERVER_ADDRESS}");
    let kubeconfig = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{ "name": "tenant", "cluster": { "server": server, "certificate-authority": ca } }],
        "users": [{ "name": "bootstrap", "user": { "token": node.bootstrap_token } }],
        "contexts": [{ "name": "bootstrap", "context": { "cluster": "tenant", "user": "bootstrap" } }],
        "current-context": "bootstrap",
    });

    let taints = node.taints.iter();
    let taints: Vec<Value> = taints
        .map(|taint| json!({ "key": taint.key, "value": taint.value, "effect": taint.effect }))
        .collect();
    let mut config = json!({
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "authentication": {
            "anonymous": { "enabled": false },
            "webhook": { "enabled": true },
            "x509": { "clientCAFile": ca },
        },
        "authorization": { "mode": "Webhook" },
        "cgroupDriver": if machine.systemd { "systemd" } else { "cgroupfs" },
        "clusterDNS": [node.cluster_dns],
        "clusterDomain": node.cluster_domain,
        // Swap stays on, and by default pods do not use it.
        "failSwapOn": false,
        "registerWithTaints": taints,
        "resolvConf": if machine.has_resolved { RESOLVED_CONF } else { "/etc/resolv.conf" },
        "rotateCertificates": true,
        // The API server verifies kubelets against the tenant's CA.
        "serverTLSBootstrap": true,
    });

    for (field, value) in &node.setup.kubelet_config {
        config[field] = value.clone();
    }
    // The autoscaler plans with the overhead of the node type, so that takes precedence.
    for (name, amount) in &node.kube_reserved {
        if RESERVABLE.contains(&name.as_str())
            && let reserved @ (Value::Null | Value::Object(_)) = &mut config["kubeReserved"]
        {
            reserved[name] = json!(amount);
        }
    }

    [
        (TENANT_CA, node.ca_pem.clone()),
        (BOOTSTRAP_KUBECONFIG, format!("{kubeconfig:#}\n")),
        (CONFIG, format!("{config:#}\n")),
    ]
}

/// Returns the arguments of the kubelet. They contain no secret.
pub(crate) fn args(dir: &DataDir, node: &NodeBootstrap, machine: Machine) -> Vec<String> {
    let path = |flag: &str, name: &str| format!("--{flag}={}", dir.path(name).display());
    let mut args = vec![
        path("config", CONFIG),
        path("config-dir", DROP_IN_DIR),
        path("bootstrap-kubeconfig", BOOTSTRAP_KUBECONFIG),
        path("kubeconfig", "kubelet.kubeconfig"),
        path("cert-dir", "kubelet-pki"),
        format!("--hostname-override={}", node.name),
    ];

    let labels = node.labels.iter().filter(|(key, _)| kubelet_may_set(key));
    let labels = Vec::from_iter(labels.map(|(key, value)| format!("{key}={value}")));
    if !labels.is_empty() {
        args.push(format!("--node-labels={}", labels.join(",")));
    }
    if !machine.systemd {
        // A kubelet that has outlived a killed `hanse node run` then makes way for its successor.
        args.extend([
            path("lock-file", "kubelet.lock"),
            "--exit-on-lock-contention".to_owned(),
        ]);
    }
    args.extend_from_slice(&node.setup.kubelet_args);
    args
}

/// Returns true if a kubelet may register with this label (KEP-279). It exits on others, which the agent sets instead.
fn kubelet_may_set(key: &str) -> bool {
    let prefix = key.split_once('/').map_or("", |(prefix, _)| prefix);
    let is_in = |domain: &str| {
        let rest = prefix.strip_suffix(domain);
        rest.is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    };
    let is_reserved = is_in("kubernetes.io") || is_in("k8s.io");
    !is_reserved || is_in("node.kubernetes.io") || is_in("kubelet.kubernetes.io") || [REGION, ZONE].contains(&key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_that_would_stop_the_kubelet_are_left_to_the_agent() {
        for (key, want) in [
            ("team", true),
            ("karpenter.sh/nodepool", true),
            ("notkubernetes.io/a", true),
            ("node.kubernetes.io/instance-type", true),
            ("topology.kubernetes.io/zone", true),
            ("node-role.kubernetes.io/worker", false),
            ("node-restriction.kubernetes.io/a", false),
            ("kubernetes.io/role", false),
            ("x.k8s.io/a", false),
        ] {
            assert_eq!(kubelet_may_set(key), want, "{key}");
        }
    }
}
