//! The objects of the add-ons, as a pure function of the tenant's settings. They are in `addons/*.yaml`, with
//! placeholders of the form `${NAME}`. The servers have checked that no setting needs escaping.

use crate::observed::pod::ADDON_LABEL;
use hanse_api::fleet::intent::ControlPlaneConfig;
use hanse_api::nodes::addons::Addons;
use hanse_api::nodes::join::{API_SERVER_ADDRESS, cluster_dns};
use hanse_api::nodes::labels::SIMULATED as SIMULATED_LABEL;
use hanse_api::tenants::config::objects::{Manifest, parse_manifests};
use hanse_api::tenants::kubernetes_version::Version;
use hanse_api::yaml::InvalidYaml;
use hanse_applier::{Content, Entry, Goal, Ownership};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// Label that identifies the pods of one workload.
pub(super) const APP_LABEL: &str = "k8s-app";
const DEFAULT_VOLUME_PATH: &str = "/opt/local-path-provisioner";
/// Time after which the pod of a Deployment leaves a node that is not ready.
const NOT_READY_SECONDS: u32 = 60;

/// A set of objects that is installed or removed together.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Addon {
    pub(super) name: &'static str,
    /// Its section of `vcluster.yaml`. Empty if it cannot be turned off.
    pub(super) section: &'static str,
    template: &'static str,
    images: &'static [Image],
}

/// An image of an add-on.
#[derive(Debug, PartialEq, Eq)]
struct Image {
    /// Its name in the template.
    placeholder: &'static str,
    /// The setting that replaces it, within the section of the add-on.
    setting: &'static str,
    default: &'static str,
}

/// All add-ons. None depends on a later one.
pub(super) static ADDONS: [Addon; 8] = [
    Addon {
        name: "api-server",
        section: "",
        template: include_str!("addons/api-server.yaml"),
        images: &[],
    },
    Addon {
        name: "kube-proxy",
        section: "deploy.kubeProxy",
        template: include_str!("addons/kube-proxy.yaml"),
        images: &[Image {
            placeholder: "IMAGE",
            setting: "image",
            default: "registry.k8s.io/kube-proxy:v${VERSION}",
        }],
    },
    Addon {
        name: "flannel",
        section: "deploy.cni.flannel",
        template: include_str!("addons/flannel.yaml"),
        images: &[Image {
            placeholder: "IMAGE",
            setting: "image",
            default: "ghcr.io/flannel-io/flannel:v0.28.4",
        }],
    },
    Addon {
        name: "network-policy",
        section: "deploy.networkPolicy",
        template: include_str!("addons/network-policy.yaml"),
        images: &[Image {
            placeholder: "IMAGE",
            setting: "image",
            default: "docker.io/cloudnativelabs/kube-router:v2.1.0",
        }],
    },
    Addon {
        name: "coredns",
        section: "controlPlane.coredns",
        template: include_str!("addons/coredns.yaml"),
        images: &[Image {
            placeholder: "IMAGE",
            setting: "deployment.image",
            default: "registry.k8s.io/coredns/coredns:v1.13.2",
        }],
    },
    Addon {
        name: "local-path-provisioner",
        section: "deploy.localPathProvisioner",
        template: include_str!("addons/local-path.yaml"),
        images: &[
            Image {
                placeholder: "IMAGE",
                setting: "image",
                default: "docker.io/rancher/local-path-provisioner:v0.0.37",
            },
            Image {
                placeholder: "HELPER_IMAGE",
                setting: "helperImage",
                default: "docker.io/library/busybox:1.37.0",
            },
        ],
    },
    Addon {
        name: "metrics-server",
        section: "deploy.metricsServer",
        template: include_str!("addons/metrics-server.yaml"),
        images: &[Image {
            placeholder: "IMAGE",
            setting: "image",
            default: "registry.k8s.io/metrics-server/metrics-server:v0.8.1",
        }],
    },
    Addon {
        name: "metallb",
        section: "deploy.metallb",
        template: include_str!("addons/metallb.yaml"),
        images: &[
            Image {
                placeholder: "CONTROLLER_IMAGE",
                setting: "controllerImage",
                default: "quay.io/metallb/controller:v0.15.2",
            },
            Image {
                placeholder: "SPEAKER_IMAGE",
                setting: "speakerImage",
                default: "quay.io/metallb/speaker:v0.15.2",
            },
        ],
    },
];

/// The inputs that come from the intents and the watches.
#[derive(Default, PartialEq, Eq)]
pub(super) struct Inputs {
    pub(super) addons: Addons,
    pub(super) control_plane: ControlPlaneConfig,
    /// True if a claim has, or will have, a machine.
    pub(super) has_machine: bool,
    /// Keys of the taints that Deployments tolerate.
    pub(super) tolerated: BTreeSet<String>,
    /// True if a pod of metrics-server is ready.
    pub(super) serves_metrics: bool,
}

/// The inputs that are requested from the API server.
pub(super) struct Cluster {
    pub(super) version: Version,
    /// True if the tenant has a default StorageClass of its own.
    pub(super) has_default_class: bool,
}

impl Addon {
    /// Returns its objects, in the order in which to apply them.
    pub(super) fn render(&self, inputs: &Inputs, cluster: &Cluster) -> Result<Vec<Manifest>, InvalidYaml> {
        let mut text = self.template.to_owned();
        // Images come first, because a default image may contain a placeholder.
        for image in self.images {
            let configured = inputs.addons.images.get(&format!("{}.{}", self.section, image.setting));
            let reference = configured
                .cloned()
                .unwrap_or_else(|| inputs.addons.mirrored(image.default));
            text = text.replace(&format!("${{{}}}", image.placeholder), &reference);
        }
        for (name, value) in placeholders(inputs, cluster) {
            text = text.replace(&format!("${{{name}}}"), &value);
        }

        let mut objects = parse_manifests(&text)?;
        for object in objects.iter_mut().filter(|object| !is_shared(object)) {
            object.body["metadata"]["labels"][ADDON_LABEL] = json!(self.name);

            let tolerations = match object.id.kind.as_str() {
                "DaemonSet" => json!([{ "operator": "Exists" }]),
                "Deployment" => tolerations(&inputs.tolerated),
                _ => continue,
            };
            let template = &mut object.body["spec"]["template"];
            template["metadata"]["labels"][ADDON_LABEL] = json!(self.name);
            complete_pod(&mut template["spec"], tolerations);
        }
        Ok(objects)
    }

    /// Returns the entry for one of its objects, or `None` if that is left as it is.
    pub(super) fn entry(&self, object: Manifest, inputs: &Inputs) -> Option<Entry> {
        let goal = match (self.wants(&object, inputs), is_shared(&object)) {
            (true, false) => Goal::Applied(Content::Reproducible),
            (true, true) => Goal::Labelled,
            (false, false) => Goal::Absent(Ownership::Label {
                key: ADDON_LABEL,
                value: self.name,
            }),
            (false, true) => return None,
        };
        Some(Entry::new(object.body, goal))
    }

    /// Returns true if one of its objects must exist.
    pub(super) fn wants(&self, object: &Manifest, inputs: &Inputs) -> bool {
        let has_pool = !inputs.addons.load_balancer_ranges.is_empty();
        let is_needed = match object.id.kind.as_str() {
            // An API that is registered but not served blocks the deletion of every namespace.
            "APIService" => inputs.serves_metrics,
            "IPAddressPool" => has_pool,
            "L2Advertisement" => has_pool && inputs.addons.l2_advertisement,
            _ => true,
        };
        is_needed && (self.section.is_empty() || inputs.addons.enabled.contains(self.section))
    }
}

/// Returns true for an object that may contain the tenant's own. It is never replaced or deleted.
fn is_shared(object: &Manifest) -> bool {
    matches!(object.id.kind.as_str(), "Namespace" | "CustomResourceDefinition")
}

fn placeholders(inputs: &Inputs, cluster: &Cluster) -> Vec<(&'static str, String)> {
    let addons = &inputs.addons;
    let network = &inputs.control_plane;
    let ranges = addons
        .load_balancer_ranges
        .iter()
        .map(|(first, last)| format!("{first}-{last}"));
    let volume_path = Some(addons.volume_path.as_str()).filter(|path| !path.is_empty());
    vec![
        ("ADDRESSES", Value::from_iter(ranges).to_string()),
        ("API_HOST", API_SERVER_ADDRESS.ip().to_string()),
        ("API_PORT", API_SERVER_ADDRESS.port().to_string()),
        ("CLUSTER_DNS", cluster_dns(network.service_cidr()).to_string()),
        ("CLUSTER_DOMAIN", network.cluster_domain().to_owned()),
        ("IS_DEFAULT_CLASS", (!cluster.has_default_class).to_string()),
        ("POD_CIDR", network.pod_cidr().to_owned()),
        ("RESOURCES", resources().to_string()),
        ("SERVICE_CIDR", network.service_cidr().to_owned()),
        ("SIMULATED_LABEL", SIMULATED_LABEL.to_owned()),
        ("VERSION", cluster.version.to_string()),
        ("VOLUME_PATH", volume_path.unwrap_or(DEFAULT_VOLUME_PATH).to_owned()),
    ]
}

/// Returns the resources of every container. Zero fits a full node and a full quota, and as a limit it means none. It
/// is explicit because a quota rejects a missing amount, and a LimitRange fills it in.
fn resources() -> Value {
    json!({
        "requests": { "cpu": "0", "memory": "0", "ephemeral-storage": "0" },
        "limits": { "cpu": "0", "memory": "0" },
    })
}

/// Returns the tolerations of a Deployment. With all taints tolerated, its pod could be scheduled on a lost node.
fn tolerations(keys: &BTreeSet<String>) -> Value {
    let lost = ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"].map(|key| {
        json!({ "key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": NOT_READY_SECONDS })
    });
    let of_pools = keys.iter().map(|key| json!({ "key": key, "operator": "Exists" }));
    lost.into_iter().chain(of_pools).collect()
}

fn complete_pod(pod: &mut Value, tolerations: Value) {
    let is_real = json!({ "key": SIMULATED_LABEL, "operator": "DoesNotExist" });
    let nodes = json!({ "nodeSelectorTerms": [{ "matchExpressions": [is_real] }] });
    pod["affinity"] = json!({ "nodeAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": nodes } });
    pod["tolerations"] = tolerations;

    // This class protects a pod without requests from eviction and from the OOM killer.
    pod["priorityClassName"] = json!("system-node-critical");
    for list in ["initContainers", "containers"] {
        for container in pod.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten() {
            container["resources"] = resources();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observed::pod::ADDON_NAMESPACES;
    use hanse_api::tenants::Definition;
    use hanse_api::tenants::config::TenantConfig;

    const OPTIONAL: &str = "deploy: {metricsServer: {enabled: true}, metallb: {enabled: true}}";

    fn objects(values: &str) -> Vec<Manifest> {
        let values = format!("privateNodes: {{enabled: true}}\n{values}");
        let config = TenantConfig::parse(&Definition::with_values(values));
        assert_eq!((config.errors, config.unsupported), (Vec::new(), Vec::new()));
        let inputs = Inputs {
            addons: config.private_nodes.unwrap().addons,
            control_plane: config.control_plane,
            ..Inputs::default()
        };
        let cluster = Cluster {
            version: Version::parse("v1.34.3").unwrap(),
            has_default_class: false,
        };
        let mut wanted = Vec::new();
        for addon in &ADDONS {
            let all = addon.render(&inputs, &cluster).unwrap();
            wanted.extend(all.into_iter().filter(|object| addon.wants(object, &inputs)));
        }
        wanted
    }

    fn text(values: &str) -> String {
        objects(values).iter().map(|object| object.body.to_string()).collect()
    }

    #[test]
    fn every_addon_can_be_turned_off_and_every_image_replaced() {
        let nest = |path: &str, leaf: String| path.rsplit('.').fold(leaf, |inner, key| format!("{key}: {{{inner}}}"));
        for addon in &ADDONS[1..] {
            let label = format!("{ADDON_LABEL:?}:{:?}", addon.name);
            assert!(!text(&nest(addon.section, "enabled: false".into())).contains(&label));
            for Image { setting, .. } in addon.images {
                let image = nest(setting, String::new()).replace("{}", "own/image");
                let text = text(&nest(addon.section, format!("enabled: true, {image}")));
                assert!(text.contains(&label) && text.contains("own/image"), "{}", addon.name);
            }
        }
    }

    #[test]
    fn settings_reach_the_manifests() {
        let network = "networking: {serviceCIDR: 172.20.0.0/16, podCIDR: 10.32.0.0/12, advanced: {clusterDomain: a.b}}";
        let mirror = "controlPlane: {advanced: {defaultImageRegistry: mirror.example/k8s/}}";
        let text = text(&[network, mirror, OPTIONAL].join("\n"));
        for present in [
            "172.20.0.10",
            "10.32.0.0/12",
            "kubernetes a.b ",
            "mirror.example/k8s/kube-proxy:v1.34.3",
        ] {
            assert!(text.contains(present), "{present}");
        }
        for absent in [
            "10.96.",
            "10.244.",
            "cluster.local",
            "registry.k8s.io",
            "docker.io",
            "quay.io",
            "ghcr.io",
        ] {
            assert!(!text.contains(absent), "{absent}");
        }
    }

    #[test]
    fn workloads_are_identified_and_nothing_refers_to_a_missing_backend() {
        let mut apps = BTreeSet::new();
        for Manifest { id, body } in objects(OPTIONAL) {
            assert!(!["APIService", "IPAddressPool", "L2Advertisement"].contains(&id.kind.as_str()));
            if id.group() == "apps" {
                let app = body["spec"]["template"]["metadata"]["labels"][APP_LABEL].as_str();
                assert!(apps.insert(app.unwrap().to_owned()), "{id}");
                assert!(ADDON_NAMESPACES.contains(&id.namespace.as_str()), "{id}");
            }
        }
    }
}
