//! The agent's admission policy, as the member of a space meets it on a real API server.

use super::spaces::start;
use anyhow::{Context as _, Result};
use hanse_e2e::connected::CLUSTER;
use hanse_e2e::ensure_fails;

/// Each line has a kind, the fields of an object, and a part of the reason for its rejection. A `+` marks those that
/// [`ALLOW`] admits. `RUN` stands for a container, and `SIZE` for the required fields of a claim.
const CASES: &str = "
Pod | spec: {RUN, terminationGracePeriodSeconds: 600} | ok
Pod | spec: {RUN, terminationGracePeriodSeconds: 601} | at most 600
Pod | spec: {RUN, nodeName: a} | +only the scheduler
Pod | spec: {RUN, tolerations: [{operator: Exists}]} | spec.tolerations
Pod | spec: {RUN, tolerations: [{key: a.io/b, operator: Exists}]} | +spec.tolerations
Pod | spec: {containers: [{name: a, image: a, resources: {limits: {a.io/b: 1}}}], tolerations: [{key: a.io/b}]} | ok
Pod | spec: {RUN, priorityClassName: system-node-critical} | spec.priorityClassName
Pod | spec: {RUN, priorityClassName: hanse-control-plane} | spec.priorityClassName
Pod | spec: {RUN, affinity: {podAntiAffinity: {REQUIRED: [{topologyKey: a}]}}} | ok
Pod | spec: {RUN, affinity: {podAntiAffinity: {REQUIRED: [{topologyKey: a, namespaces: [a]}]}}} | other namespaces
Pod | spec: {RUN, affinity: {podAntiAffinity: {REQUIRED: [{topologyKey: a, namespaceSelector: {}}]}}} | other namespaces
Pod | spec: {RUN, volumes: [{name: a, nfs: {server: a, path: /}}]} | spec.volumes
Pod | spec: {RUN, volumes: [{name: a, csi: {driver: a}}]} | +spec.volumes
Pod | spec: {RUN, resourceClaims: [{name: a, resourceClaimName: a}]} | +dynamically allocated
Pod | spec: {containers: [{name: a, image: a, livenessProbe: {httpGet: {port: 1}}}]} | ok
Pod | spec: {containers: [{name: a, image: a, livenessProbe: {httpGet: {port: 1, host: a}}}]} | host
Pod | spec: {containers: [{name: a, image: a, lifecycle: {postStart: {exec: {command: [a]}}}}]} | postStart hook
Pod | metadata: {name: a, labels: {app: loft}}, spec: {RUN} | are reserved
Pod | metadata: {name: a, labels: {app: vcluster-snapshot}}, spec: {RUN} | are reserved
Pod | spec: {containers: [{name: a, image: a, env: [{name: GPUS, value: void}]}]} | ok
Pod | spec: {containers: [{name: a, image: a, envFrom: [{secretRef: {name: a}}]}]} | ok
Pod | spec: {RUN, initContainers: [{name: b, image: a, env: [{name: GPUS, value: all}]}]} | choose its GPUs
Pod | spec: {containers: [{name: a, image: a, envFrom: [{prefix: NV, secretRef: {name: a}}]}]} | choose its GPUs
Pod | spec: {containers: [{name: a, image: a, volumeMounts: [{name: a, MOUNT}]}], volumes: [{name: a}]} | its GPUs
ConfigMap | data: {GPUS: all} | choose its GPUs
Secret | stringData: {GPUS: all} | choose its GPUs
Pod | metadata: {name: a, annotations: {a.io/b: c}}, spec: {RUN} | ok
Pod | metadata: {name: a, annotations: {cdi.k8s.io/a: b}}, spec: {RUN} | annotation cdi.k8s.io/a
Pod | metadata: {name: a, annotations: {k8s.v1.cni.cncf.io/networks: a/b}}, spec: {RUN} | the annotation
Pod | spec: {RUN, runtimeClassName: space-policy} | +spec.runtimeClassName
Ingress | metadata: {name: a, annotations: {a.io/b: c}}, spec: {rules: [{host: own.test}]} | +the annotation
Service | metadata: {name: a, annotations: {b.io/b: c}}, spec: {ports: [{port: 1}], type: LoadBalancer} | the annotation
Service | spec: {ports: [{port: 1}]} | ok
Service | spec: {type: ExternalName, externalName: a.b.svc} | type of Service
Service | spec: {ports: [{port: 1}], loadBalancerIP: 192.0.2.1} | +can capture
Service | spec: {ports: [{port: 1}], type: NodePort} | type of Service
Service | spec: {ports: [{port: 1}], type: LoadBalancer} | +type of Service
Service | spec: {ports: [{port: 1}], externalIPs: [192.0.2.1]} | +can capture
Endpoints | subsets: [] | ok
Endpoints | subsets: [{addresses: [{ip: 192.0.2.1}]}] | +their own addresses
EndpointSlice | addressType: IPv4 | ok
EndpointSlice | addressType: IPv4, endpoints: [{addresses: [192.0.2.1]}] | +their own addresses
Ingress | spec: {rules: [{host: a.own.test}]} | +needs hosts
Ingress | spec: {rules: [{host: shown.test}]} | needs hosts
Ingress | spec: {rules: [{host: own.test}], tls: [{hosts: [other.test]}]} | needs hosts
PersistentVolumeClaim | spec: {SIZE} | ok
PersistentVolumeClaim | spec: {SIZE, storageClassName: fast} | +one of [local
PersistentVolumeClaim | spec: {SIZE, storageClassName: \"\"} | one of [local
PersistentVolumeClaim | metadata: {name: a, annotations: {CLASS: a}}, spec: {SIZE} | one of [local
PersistentVolumeClaim | spec: {SIZE, volumeName: a} | +existing volume
PersistentVolumeClaim | spec: {SIZE, selector: {}} | +existing volume
PersistentVolumeClaim | spec: {SIZE, dataSource: {kind: PersistentVolumeClaim, name: b}} | ok
PersistentVolumeClaim | spec: {SIZE, dataSourceRef: {apiGroup: a.io, kind: A, name: b}} | +data source
NetworkPolicy | spec: {ingress: [{from: [{podSelector: {}}]}]} | ok
NetworkPolicy | spec: {egress: [{}]} | +only pods of this namespace
NetworkPolicy | spec: {ingress: [{from: [{namespaceSelector: {}}]}]} | +only pods of this namespace
ConfigMap | metadata: {name: a, labels: {SYNCED: shop, vcluster.loft.sh/snapshot-request: a}} | cannot request
Secret | metadata: {name: a, labels: {SYNCED: shop, owner: helm, name: web}} | ok
Secret | metadata: {name: a, labels: {SYNCED: shop, owner: helm, name: shop}} | add a revision
";
const ABBREVIATIONS: [(&str, &str); 7] = [
    ("GPUS", "NVIDIA_VISIBLE_DEVICES"),
    ("MOUNT", "mountPath: /var/run/nvidia-container-devices/all"),
    ("RUN", "containers: [{name: a, image: a}]"),
    (
        "SIZE",
        "accessModes: [ReadWriteOnce], resources: {requests: {storage: 1}}",
    ),
    ("REQUIRED", "requiredDuringSchedulingIgnoredDuringExecution"),
    ("CLASS", "volume.beta.kubernetes.io/storage-class"),
    ("SYNCED", "vcluster.loft.sh/managed-by"),
];
/// Annotations that widen the allow-list, as Bash expands them.
const ALLOW: &str = "allow.hanse.dev/{tolerations=a.io/b,csi_drivers=a,storage_classes=fast,ingress_domains=own.test} \
    allow.hanse.dev/{annotations=a.io/,runtime_classes=space-policy} \
    allow.hanse.dev/features=NodeName,LoadBalancer,ExternalIPs,Endpoints,VolumeName,ResourceClaims,NetworkPolicies";
/// Requests for existing objects, and a part of the reason for their rejection.
const CHANGES: &str = r#"
delete pod old --wait=false --grace-period 601 | at most 600
create --raw $POD/eviction -f - <<< '{EVICTION, "deleteOptions": {"gracePeriodSeconds": 601}}' | an eviction cannot
delete pod old --force --grace-period 0 | cannot be shortened
create --raw $POD/binding -f - <<< '{"metadata": {"name": "old"}, "target": {"name": "a"}}' | only the scheduler
patch pod old --type json -p '[{op: add, path: /spec/tolerations/-, value: {operator: Exists}}]' | spec.tolerations
debug old --image a --profile baseline --env NVIDIA_VISIBLE_DEVICES=all | choose its GPUs
annotate pod old cdi.k8s.io/a=b | the annotation
label pod old app=loft | are reserved
delete networkpolicy hanse-space-isolation | belongs to the space
"#;

/// Returns the command that tries the object of a line of [`CASES`], and the expected result.
fn case(line: &str) -> Option<(String, &str)> {
    let (kind, rest) = line.split_once(" | ")?;
    let (fields, expected) = rest.split_once(" | ")?;
    let fields = ABBREVIATIONS
        .iter()
        .fold(fields.to_owned(), |text, (short, long)| text.replace(short, long));
    let group = match kind {
        "EndpointSlice" => "discovery.k8s.io/",
        "Ingress" | "NetworkPolicy" => "networking.k8s.io/",
        _ => "",
    };
    let name = if fields.starts_with("metadata") {
        ""
    } else {
        "metadata: {name: a},"
    };
    let object = format!("---\n{{apiVersion: {group}v1, kind: {kind}, {name} {fields}}}");
    Some((
        format!("kubectl create --validate=false --dry-run=server -f - <<< '{object}'"),
        expected,
    ))
}

#[test]
fn managed_namespace_admits_only_what_the_operator_allows() -> Result<()> {
    let (admin, member) = start("space-policy")?;
    let namespace = member.run("kubectl config view --minify -o jsonpath={..namespace}")?;
    let namespace = namespace.trim();
    let host = format!("kubectl --context {CLUSTER}");
    // A vCluster's syncer has more permissions than the role admin.
    admin.run(&format!(
        "{host} -n {namespace} create rolebinding all --clusterrole cluster-admin --user hanse:space-user:space-policy
         {host} -n default create service nodeport unmanaged --tcp 1 --dry-run=server"
    ))?;
    let class = "apiVersion: node.k8s.io/v1\nkind: RuntimeClass\nmetadata: {name: space-policy}\nhandler: a";
    admin.defer(&format!("{host} delete --ignore-not-found runtimeclass space-policy"));
    admin.run(&format!("{host} apply -f - <<< '{class}'"))?;
    let check_all = |is_widened: bool| -> Result<()> {
        for line in CASES.trim().lines() {
            let (create, expected) = case(line).context(line)?;
            match expected == "ok" || is_widened && expected.starts_with('+') {
                true => drop(member.wait_for(&create).context(line)?),
                false => drop(ensure_fails(member.run(&create), expected.trim_start_matches('+')).context(line)?),
            }
        }
        Ok(())
    };
    check_all(false)?;

    member.run("kubectl run old --image a --image-pull-policy Never")?;
    let url = format!("/api/v1/namespaces/{namespace}/pods/old");
    let eviction = r#""apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "old"}"#;
    member.wait_for("kubectl wait pod/old --for condition=PodScheduled --timeout 0")?;
    for (change, expected) in CHANGES.lines().filter_map(|line| line.split_once(" | ")) {
        let script = format!("POD={url}; kubectl {}", change.replace("EVICTION", eviction));
        ensure_fails(member.run(&script), expected).context(change)?;
    }

    let objects = format!(
        "-n {namespace} validatingadmissionpolicy{{,binding}}/hanse-{CLUSTER} resourcequota/hanse-space-quota \
         networkpolicy/hanse-space-isolation"
    );
    admin.run(&format!(
        "{host} delete --wait=false {objects}; {host} annotate namespace {namespace} {ALLOW}"
    ))?;
    admin.wait_for(&format!("{host} get {objects}"))?;
    member.wait_for("! kubectl create service nodeport a --tcp 1 --dry-run=server")?;
    check_all(true)
}
