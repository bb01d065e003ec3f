//! The cluster-wide objects behind the limits: the admission policies, and the PriorityClass of control planes.

use super::storage::{OTHER_KIB, StorageLimits, is_measurable};
use super::{CONTROL_PLANE_CLASS, LimitsError};
use crate::config::{AllowList, LimitsConfig};
use crate::connected_cluster::host_namespace::{LABEL_CLUSTER, cluster_label};
use crate::tenant::roles::CLUSTER_MARKERS;
use hanse_api::access::Principal;
use hanse_api::nodes::gpus::OTHER_DEVICES;
use hanse_k8s::{ApiClient, ApiError, Confinement, Page, optional};
use k8s_openapi::api::scheduling::v1::PriorityClass;
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

/// User as whom the agent writes these objects, and the name of its ClusterRole and binding. The agent grants that role
/// itself, because an automatic upgrade replaces only its image.
const MANAGER: &str = "hanse:policy-manager";
const ADMISSION: &str = "admissionregistration.k8s.io";
const RBAC: &str = "rbac.authorization.k8s.io";
const PRIORITY_CLASSES: &str = "/apis/scheduling.k8s.io/v1/priorityclasses";
/// Priority of control planes. It keeps ordinary pods from preempting them.
const CONTROL_PLANE_PRIORITY: u32 = 1_000_000;
/// The taints below `node.kubernetes.io/` that Kubernetes makes every pod, or every pod of a DaemonSet, tolerate.
const NODE_TAINTS: [&str; 6] = [
    "not-ready",
    "unreachable",
    "disk-pressure",
    "memory-pressure",
    "pid-pressure",
    "unschedulable",
];

fn policy_name(cluster: &str) -> String {
    format!("hanse-{}", cluster_label(cluster))
}

/// An admission policy and its binding, which have the same name.
struct Policy {
    name: String,
    spec: Value,
    /// The `paramRef` of the binding, if the policy has a parameter.
    parameters: Option<Value>,
}

fn variable(name: &str, expression: &str) -> Value {
    json!({"name": name, "expression": expression})
}

/// Returns the variable for the list `name` of an [`AllowList`], which an annotation of the namespace can extend.
fn allowed(name: &str, list: &Value) -> Value {
    // A namespace cannot add PriorityClasses, because its quota exempts all that are not on the list.
    if name == "priority_classes" {
        return variable(name, &list.to_string());
    }

    let annotation = format!("namespaceObject.metadata.?annotations[?'allow.hanse.dev/{name}']");
    let expression = format!("{list} + {annotation}.optMap(text, text.split(',')).orValue([])");
    variable(name, &expression)
}

/// Returns the spec in `yaml` for the namespaces of `cluster`, with further `variables` before its own.
fn spec(yaml: &str, cluster: &str, mut variables: Vec<Value>) -> Result<Value, ApiError> {
    let mut spec: Value = serde_saphyr::from_str(yaml).map_err(|_| ApiError::Malformed)?;
    variables.extend(spec["variables"].as_array().into_iter().flatten().cloned());
    spec["variables"] = variables.into();
    spec["matchConstraints"]["namespaceSelector"]["matchLabels"] = json!({LABEL_CLUSTER: cluster_label(cluster)});
    Ok(spec)
}

/// Returns the policies for the namespaces of `cluster`. An API server learns of them in this order, so [`probe`] needs
/// to find only the last.
fn policies(cluster: &str, config: &LimitsConfig, allow: &AllowList) -> Result<[Policy; 3], ApiError> {
    let limits = StorageLimits::new(config);
    let reserve = vec![variable("counts", &json!(limits.counts()).to_string())];
    let storage = vec![
        variable("sizes", &json!(limits.sizes()).to_string()),
        variable("other_size", &OTHER_KIB.to_string()),
        variable("is_measurable", &is_measurable()),
        allowed("features", &json!(allow.features)),
    ];

    let mut general = vec![
        variable("max_grace", &config.max_grace_period_seconds.to_string()),
        variable("other_devices", &json!(OTHER_DEVICES).to_string()),
    ];
    for (name, list) in json!(allow).as_object().into_iter().flatten() {
        general.push(allowed(name, list));
    }

    let name = policy_name(cluster);
    Ok([
        Policy {
            name: format!("{name}.reserve"),
            spec: spec(include_str!("reserve.yaml"), cluster, reserve)?,
            parameters: Some(json!({"selector": {}, "parameterNotFoundAction": "Allow"})),
        },
        Policy {
            name: format!("{name}.storage"),
            spec: spec(include_str!("storage.yaml"), cluster, storage)?,
            parameters: None,
        },
        Policy {
            name,
            spec: spec(include_str!("policy.yaml"), cluster, general)?,
            parameters: None,
        },
    ])
}

/// Grants [`MANAGER`] its role, and returns a client that impersonates it.
pub(super) async fn manager(api: &ApiClient, config: &LimitsConfig) -> Result<ApiClient, ApiError> {
    // `hanse cluster remove` removes everything with this label.
    let metadata = json!({"name": MANAGER, "labels": {CLUSTER_MARKERS.label: "policy"}});
    let policies = ["validatingadmissionpolicies", "validatingadmissionpolicybindings"];
    let mut role = json!({
        "apiVersion": format!("{RBAC}/v1"), "kind": "ClusterRole", "metadata": metadata,
        "rules": [
            {"apiGroups": [ADMISSION], "resources": policies, "verbs": ["get", "create", "patch", "delete"]},
            {"apiGroups": ["scheduling.k8s.io"], "resources": ["priorityclasses"], "verbs": ["list", "create"]},
            {"apiGroups": ["storage.k8s.io"], "resources": ["storageclasses"], "verbs": ["list"]},
            // The author of a policy must be able to read its parameters.
            {"apiGroups": [""], "resources": ["resourcequotas"], "verbs": ["get", "list"]},
        ],
    });
    if let Some(rules) = role["rules"].as_array_mut().filter(|_| config.admission_policy) {
        // The agent measures the objects of these resources.
        for resource in StorageLimits::new(config).resources() {
            let (plural, group) = resource.split_once('.').unwrap_or((resource, ""));
            rules.push(json!({"apiGroups": [group], "resources": [plural], "verbs": ["list", "watch"]}));
        }
    }

    api.apply(&format!("/apis/{RBAC}/v1/clusterroles/{MANAGER}"), &role)
        .await?;
    let bindings = format!("/apis/{RBAC}/v1/clusterrolebindings");
    if optional(api.get::<Value>(&format!("{bindings}/{MANAGER}")).await)?.is_none() {
        let binding = json!({
            "metadata": metadata,
            "roleRef": {"apiGroup": RBAC, "kind": "ClusterRole", "name": MANAGER},
            "subjects": [{"apiGroup": RBAC, "kind": "User", "name": MANAGER}],
        });
        api.create(&bindings, &binding).await?;
    }

    let identity = Principal {
        user: MANAGER.to_owned(),
        ..Principal::default()
    };
    Ok(api.clone().confined(Confinement {
        namespace: String::new(),
        identity,
    }))
}

/// Returns all classes at `path`.
async fn classes<K: DeserializeOwned>(api: &ApiClient, path: &str) -> Result<Vec<K>, ApiError> {
    Ok(api.get::<Page<K>>(path).await?.items.unwrap_or_default())
}

/// Creates or repairs the objects. Returns the PriorityClasses that only control planes can have.
pub(super) async fn apply(api: &ApiClient, cluster: &str, config: &LimitsConfig) -> Result<Vec<String>, LimitsError> {
    let api = manager(api, config).await?;
    let mut priorities: Vec<PriorityClass> = classes(&api, PRIORITY_CLASSES).await?;
    let mut reserved = Vec::from_iter(priorities.iter().map(ResourceExt::name_any));
    if !reserved.iter().any(|name| name == CONTROL_PLANE_CLASS) {
        let metadata = json!({"name": CONTROL_PLANE_CLASS});
        let class = json!({"metadata": metadata, "value": CONTROL_PLANE_PRIORITY, "preemptionPolicy": "Never"});
        api.create(PRIORITY_CLASSES, &class).await?;
        reserved.push(CONTROL_PLANE_CLASS.to_owned());
    }

    let mut storage: Vec<StorageClass> = classes(&api, "/apis/storage.k8s.io/v1/storageclasses").await?;
    let default = "storageclass.kubernetes.io/is-default-class";
    storage.retain(|class| class.annotations().get(default).is_some_and(|value| value == "true"));
    priorities.retain(|class| class.global_default == Some(true));

    let mut allow = config.allow.clone();
    allow.storage_classes.extend(storage.iter().map(ResourceExt::name_any));
    allow
        .priority_classes
        .extend(priorities.iter().map(ResourceExt::name_any));
    allow
        .tolerations
        .extend(NODE_TAINTS.map(|taint| format!("node.kubernetes.io/{taint}")));
    reserved.retain(|name| !allow.priority_classes.contains(name));

    for policy in policies(cluster, config, &allow)? {
        install(&api, policy, config.admission_policy).await?;
    }
    Ok(reserved)
}

/// Applies `policy` and its binding, or deletes them if it is not enabled.
async fn install(api: &ApiClient, policy: Policy, is_enabled: bool) -> Result<(), LimitsError> {
    let name = policy.name;
    let mut binding = json!({"policyName": name, "validationActions": ["Deny"]});
    if let Some(parameters) = policy.parameters {
        binding["paramRef"] = parameters;
    }

    for (resource, kind, spec) in [
        ("validatingadmissionpolicies", "ValidatingAdmissionPolicy", policy.spec),
        (
            "validatingadmissionpolicybindings",
            "ValidatingAdmissionPolicyBinding",
            binding,
        ),
    ] {
        let path = format!("/apis/{ADMISSION}/v1/{resource}/{name}");
        let version = format!("{ADMISSION}/v1");
        let object = json!({"apiVersion": version, "kind": kind, "metadata": {"name": name}, "spec": spec});
        if is_enabled {
            optional(api.apply(&path, &object).await)?.ok_or(LimitsError::Unsupported)?;
        } else {
            api.delete_with(&path, &json!({})).await?;
        }
    }
    Ok(())
}

/// Succeeds if the API server enforces the policy in the namespace at `path`. A new policy takes about a second.
pub(super) async fn probe(api: &ApiClient, cluster: &str, path: &str) -> Result<(), LimitsError> {
    let labels = json!({"vcluster.loft.sh/managed-by": "probe", "vcluster.loft.sh/snapshot-request": ""});
    let forbidden = json!({"metadata": {"generateName": "hanse-probe-", "labels": labels}});
    match api.create(&format!("{path}/configmaps?dryRun=All"), &forbidden).await {
        Err(ApiError::Rejected { message, .. }) if message.contains("Policy 'hanse-") => Ok(()),
        Err(error) => Err(error.into()),
        Ok(()) => Err(LimitsError::Pending(format!(
            "ValidatingAdmissionPolicy {}",
            policy_name(cluster)
        ))),
    }
}
