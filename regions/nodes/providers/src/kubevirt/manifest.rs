//! Builds the VirtualMachine of a claim from the provider's template. No value of the claim's spec is used.

use crate::namespace::object_name;
use crate::provider::{MachineRequest, ProviderError};
use hanse_api::json::merge;
use hanse_api::nodes::amount;
use hanse_api::nodes::provider::{KubeVirtProvider, ProviderNodeType};
use serde_json::{Value, json};

/// Name of the volume and disk that are added for the user data.
const CLOUD_INIT_VOLUME: &str = "hanse-cloud-init";
/// The kinds of volume that pass data to cloud-init.
const CLOUD_INIT_SOURCES: [&str; 2] = ["cloudInitNoCloud", "cloudInitConfigDrive"];
/// The values of `runStrategy` with which KubeVirt starts a new machine by itself.
const RUN_STRATEGIES: [&str; 3] = ["Always", "RerunOnFailure", "Once"];

/// Returns the VirtualMachine of a request. It and its instance get `labels`.
pub(super) fn virtual_machine(
    provider: &KubeVirtProvider,
    request: &MachineRequest,
    labels: &Value,
) -> Result<Value, ProviderError> {
    let declared = request.declared_type(&provider.node_types)?;
    let template = provider.template_of(declared);
    if !template["spec"]["template"]["spec"].is_object() {
        let message = "virtualMachineTemplate has no spec.template.spec; set it in the NodeProvider";
        return Err(ProviderError::Invalid(message.to_owned()));
    }

    let run_strategy = template["spec"]["runStrategy"].as_str().unwrap_or("Always");
    if !RUN_STRATEGIES.contains(&run_strategy) {
        return Err(ProviderError::Invalid(format!(
            "spec.runStrategy of virtualMachineTemplate is {run_strategy}, so the machine would not start; remove it"
        )));
    }

    let mut machine = json!({ "apiVersion": "kubevirt.io/v1", "kind": "VirtualMachine", "spec": template["spec"] });
    let metadata = &template["metadata"];
    let inherited = json!({ "metadata": { "labels": metadata["labels"], "annotations": metadata["annotations"] } });
    merge(&mut machine, &inherited);

    let claim = &request.claim.metadata;
    let name = object_name(&claim.uid);
    let owner = format!("{}/{}", claim.namespace.as_deref().unwrap_or_default(), claim.name);
    let identity = json!({
        "metadata": { "name": name, "labels": labels, "annotations": { "hanse.dev/node-claim": owner } },
        "spec": { "running": null, "runStrategy": run_strategy, "template": { "metadata": { "labels": labels } } },
    });
    merge(&mut machine, &identity);

    set_size(&mut machine["spec"], declared);
    rename_data_volumes(&mut machine["spec"], &name);
    if !request.user_data.is_empty() {
        attach_user_data(&mut machine["spec"]["template"]["spec"], &name)?;
    }
    Ok(machine)
}

/// Takes the CPUs and the memory from the node type, unless the template sets them.
fn set_size(spec: &mut Value, declared: &ProviderNodeType) {
    if !spec["instancetype"].is_null() {
        return;
    }
    let cores = amount(&declared.resources, "cpu").as_millis().div_ceil(1000);
    let memory = declared.resources.get("memory");
    for (name, size) in [
        ("cpu", json!({ "cores": cores })),
        ("memory", json!({ "guest": memory })),
    ] {
        let instance = &mut spec["template"]["spec"];
        let domain = instance.get("domain").unwrap_or(&Value::Null);
        let resources = &domain["resources"];
        let settings = match name {
            "cpu" => ["cores", "sockets", "threads"].as_slice(),
            _ => ["guest"].as_slice(),
        };
        let is_set = settings.iter().any(|field| !domain[name][*field].is_null())
            || !resources["requests"][name].is_null()
            || !resources["limits"][name].is_null();
        if !is_set {
            merge(instance, &json!({ "domain": { name: size } }));
        }
    }
}

/// Gives the disks of each machine names of their own. Otherwise all machines would share one DataVolume.
fn rename_data_volumes(spec: &mut Value, machine: &str) {
    let mut renamed = Vec::new();
    for template in items_mut(spec, "/dataVolumeTemplates") {
        let name = template.pointer("/metadata/name").and_then(Value::as_str);
        let name = name.unwrap_or_default().to_owned();
        merge(
            template,
            &json!({ "metadata": { "name": format!("{machine}-{name}") } }),
        );
        renamed.push(name);
    }
    for volume in items_mut(spec, "/template/spec/volumes") {
        for reference in ["/dataVolume/name", "/persistentVolumeClaim/claimName"] {
            if let Some(Value::String(name)) = volume.pointer_mut(reference)
                && renamed.contains(name)
            {
                *name = format!("{machine}-{name}");
            }
        }
    }
}

/// Passes the Secret to cloud-init. KubeVirt allows one such volume, so a template's own, for network data, is reused.
fn attach_user_data(instance: &mut Value, secret: &str) -> Result<(), ProviderError> {
    let reference = json!({ "secretRef": { "name": secret } });
    for volume in items_mut(instance, "/volumes") {
        let Some(kind) = CLOUD_INIT_SOURCES.into_iter().find(|kind| volume.get(*kind).is_some()) else {
            continue;
        };
        let fields = ["userData", "userDataBase64", "secretRef"];
        if fields.into_iter().any(|field| volume[kind].get(field).is_some()) {
            let message = "virtualMachineTemplate sets user data, which would replace the join script; remove it";
            return Err(ProviderError::Invalid(message.to_owned()));
        }
        merge(volume, &json!({ kind: reference }));
        return Ok(());
    }

    let appended = |pointer: &str, item: Value| {
        let list = instance.pointer(pointer).and_then(Value::as_array);
        Vec::from_iter(list.into_iter().flatten().cloned().chain([item]))
    };
    let volumes = appended(
        "/volumes",
        json!({ "name": CLOUD_INIT_VOLUME, "cloudInitNoCloud": reference }),
    );
    let disks = appended(
        "/domain/devices/disks",
        json!({ "name": CLOUD_INIT_VOLUME, "disk": { "bus": "virtio" } }),
    );
    merge(
        instance,
        &json!({ "volumes": volumes, "domain": { "devices": { "disks": disks } } }),
    );
    Ok(())
}

fn items_mut<'a>(value: &'a mut Value, pointer: &str) -> &'a mut [Value] {
    match value.pointer_mut(pointer) {
        Some(Value::Array(items)) => items,
        _ => &mut [],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build(spec: Value, patch: Value) -> Result<Value, ProviderError> {
        let provider = json!({
            "virtualMachineTemplate": { "metadata": { "name": "ignored", "labels": { "team": "a" } }, "spec": spec },
            "nodeTypes": [{
                "name": "gpu", "resources": { "cpu": "3500m", "memory": "16Gi" }, "mergeVirtualMachineTemplate": patch,
            }],
        });
        let claim = json!({ "metadata": { "name": "n", "namespace": "p-a", "uid": "u" } });
        let request = MachineRequest {
            claim: serde_json::from_value(claim).unwrap(),
            node_type: "gpu".to_owned(),
            user_data: "join".to_owned(),
            ..MachineRequest::default()
        };
        virtual_machine(
            &serde_json::from_value(provider).unwrap(),
            &request,
            &json!({ "claim": "u" }),
        )
    }

    #[test]
    fn machine_gets_its_own_disks_its_size_and_the_user_data() {
        let spec = json!({
            "running": false,
            "dataVolumeTemplates": [{ "metadata": { "name": "root" } }],
            "template": { "spec": {
                "domain": { "cpu": { "model": "host-passthrough" }, "devices": { "disks": [{ "name": "root" }] } },
                "volumes": [
                    { "name": "root", "dataVolume": { "name": "root" } },
                    { "name": "models", "dataVolume": { "name": "shared" } },
                ],
            }},
        });
        let gpus = json!([{ "name": "gpu", "deviceName": "nvidia.com/H100" }]);
        let patch = json!({ "spec": { "template": { "spec": { "domain": { "devices": { "gpus": gpus } } } } } });
        let instance = json!({
            "domain": {
                "cpu": { "model": "host-passthrough", "cores": 4 },
                "memory": { "guest": "16Gi" },
                "devices": {
                    "disks": [{ "name": "root" }, { "name": "hanse-cloud-init", "disk": { "bus": "virtio" } }],
                    "gpus": gpus,
                },
            },
            "volumes": [
                { "name": "root", "dataVolume": { "name": "hanse-u-root" } },
                { "name": "models", "dataVolume": { "name": "shared" } },
                { "name": "hanse-cloud-init", "cloudInitNoCloud": { "secretRef": { "name": "hanse-u" } } },
            ],
        });
        let expected = json!({
            "apiVersion": "kubevirt.io/v1",
            "kind": "VirtualMachine",
            "metadata": {
                "name": "hanse-u",
                "labels": { "team": "a", "claim": "u" },
                "annotations": { "hanse.dev/node-claim": "p-a/n" },
            },
            "spec": {
                "runStrategy": "Always",
                "dataVolumeTemplates": [{ "metadata": { "name": "hanse-u-root" } }],
                "template": { "metadata": { "labels": { "claim": "u" } }, "spec": instance },
            },
        });
        assert_eq!(build(spec, patch), Ok(expected));
    }

    #[test]
    fn cloud_init_volume_of_the_template_is_reused_unless_it_has_user_data() {
        let with = |source: Value| {
            let volumes = json!([{ "name": "init", "cloudInitNoCloud": source }]);
            build(json!({ "template": { "spec": { "volumes": volumes } } }), json!({}))
        };
        let machine = with(json!({ "networkData": "version: 2" })).unwrap();
        let source = json!({ "networkData": "version: 2", "secretRef": { "name": "hanse-u" } });
        let volumes = &machine["spec"]["template"]["spec"]["volumes"];
        assert_eq!(*volumes, json!([{ "name": "init", "cloudInitNoCloud": source }]));
        assert!(matches!(
            with(json!({ "userData": "x" })),
            Err(ProviderError::Invalid(_))
        ));
    }

    #[test]
    fn run_strategy_must_start_the_machine() {
        let with = |strategy: &str| {
            build(
                json!({ "runStrategy": strategy, "template": { "spec": {} } }),
                json!({}),
            )
        };
        assert_eq!(with("Once").unwrap()["spec"]["runStrategy"], "Once");
        for strategy in ["Halted", "Manual"] {
            assert!(matches!(with(strategy), Err(ProviderError::Invalid(_))), "{strategy}");
        }
    }

    #[test]
    fn malformed_template_does_not_panic() {
        assert!(build(json!({ "template": "text" }), json!({})).is_err());
        let instance = json!({ "domain": 1, "volumes": [2, { "cloudInitNoCloud": 3 }] });
        let spec = json!({ "dataVolumeTemplates": [4], "template": { "metadata": 5, "spec": instance } });
        assert!(build(spec, json!({})).is_ok());
    }
}
