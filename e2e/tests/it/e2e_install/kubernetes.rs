//! Runs the commands of docs/guides/install-kubernetes.md with the image and the charts of `cargo xtask dist`.
//!
//! All contexts of the guide lead to one real cluster, whose node is also the workstation. The optional name of the
//! whole installation has one address per region, without health checks.

use crate::deploy::read;
use hanse_base::clock::SystemClock;
use hanse_base::fault_injection::VERSION_VARIABLE;
use hanse_crypto::pki::{Ca, LeafSpec};
use hanse_e2e::guide;
use hanse_e2e::kube_cluster::KubeCluster;
use hanse_testkit::blocking::eventually;
use hanse_testkit::local_node_dir;
use std::fs;

const VERSION: &str = env!("CARGO_PKG_VERSION");
const IMAGE: &str = "registry.example.com/hanse";
const ZONE: [(&str, &str); 6] = [
    ("hanse.example.com", "hanse-eu/hanse"),
    ("hanse.example.com", "hanse-us/hanse"),
    ("hanse.example.com", "hanse-ap/hanse"),
    ("eu.hanse.example.com", "hanse-eu/hanse-0"),
    ("us.hanse.example.com", "hanse-us/hanse-0"),
    ("ap.hanse.example.com", "hanse-ap/hanse-0"),
];
/// Plans a module from a Git repository in the only server's pod, which has to have a sandbox.
const TEST_OPENTOFU: &str = r#"
kubectl -n hanse-eu exec hanse-0 -- sh -ec 'git init /tmp/module; cd /tmp/module; echo "locals {}" >main.tf; git add .
  git -c user.name=a -c user.email=a@example.com commit --message first'
(export KUBECONFIG=~/management; hanse connect --management </dev/null; kubectl apply -f -) <<EOF
apiVersion: management.loft.sh/v1
kind: NodeProvider
metadata: {name: git}
spec:
  terraform:
    nodeTemplate: {inline: 'module "node" { source = "git::file:///tmp/module" }'}
    nodeTypes: [{name: small, resources: {cpu: "1", memory: 1Gi}}]
EOF
hanse provider test git"#;

struct Operator(KubeCluster);

impl Operator {
    /// Provides what the guide lists under "Before you begin".
    fn new() -> Self {
        let dist = super::dist();
        let cluster = KubeCluster::start(&ZONE).unwrap();
        cluster
            .import_image(&dist.join(format!("hanse-{VERSION}.oci.tar")))
            .unwrap();
        let now = SystemClock::shared().wall();
        let ca = Ca::generate("public CA", 30, now).unwrap();
        let spec = LeafSpec {
            common_name: "hanse.example.com".into(),
            dns: vec!["hanse.example.com".into()],
            server: true,
            days: 30,
            ..LeafSpec::default()
        };
        let pair = ca.issue(&spec, now).unwrap();
        for (name, pem) in [
            ("public-ca.crt", ca.cert_pem()),
            ("tls.crt", &pair.cert),
            ("tls.key", &pair.key),
        ] {
            fs::write(cluster.dir().join(name), pem).unwrap();
        }
        let operator = Self(cluster);
        operator.run(&format!(
            "ln -s '{}'/* .
            ctr --namespace k8s.io images tag localhost/hanse:{VERSION} {IMAGE}:{VERSION}
            for context in eu us ap lab; do
              kubectl config set-context $context --cluster kubernetes --user kubernetes-super-admin
            done",
            dist.display(),
        ));
        operator
    }

    #[track_caller]
    fn run(&self, script: &str) -> String {
        self.try_run(script).unwrap()
    }

    fn try_run(&self, script: &str) -> anyhow::Result<String> {
        self.0.run(&format!("export SSL_CERT_FILE=~/public-ca.crt\n{script}"))
    }

    /// Runs the commands of a section, and returns their output.
    #[track_caller]
    fn follow(&self, heading: &str) -> String {
        let blocks = guide::section(&read("docs/guides/install-kubernetes.md"), heading).unwrap();
        let output = self.run(&String::from_iter(blocks.into_iter().map(|block| block.script)));
        eprintln!("## {heading}\n{output}");
        output
    }

    /// Repeats a command until it succeeds.
    #[track_caller]
    fn wait_for(&self, command: &str) {
        eventually(command, || self.try_run(command)).unwrap();
    }

    fn wait_for_log(&self, namespace: &str, text: &str) {
        self.wait_for(&format!(
            "kubectl --context eu -n {namespace} logs hanse-0 | grep '{text}'"
        ));
    }

    fn wait_for_voters(&self, online: usize) {
        self.wait_for(&format!(
            "hanse server list | grep Voter | grep -c Online | grep -x {online}"
        ));
    }

    /// Checks that the tenant has kept its data, and accepts writes.
    fn check_tenant(&self, step: &str) {
        self.wait_for(&format!(
            "kubectl --context tenant --request-timeout 10s label configmap data {step}=done"
        ));
    }

    /// Writes values with which all regions fit on one node with two CPUs.
    fn prepare(&self) {
        self.follow("1. Write the values");
        self.run("echo 'resources: {requests: {cpu: 100m}}' >>values.yaml");
    }

    /// Adds what the guide leaves optional: a global name with a public certificate, and restricted namespaces.
    fn add_global_name(&self) {
        self.run(
            "for region in eu us ap; do
              kubectl create namespace hanse-$region
              kubectl label namespace hanse-$region pod-security.kubernetes.io/enforce=restricted
              kubectl -n hanse-$region create secret tls hanse-tls --cert tls.crt --key tls.key
            done
            echo 'externalURL: https://hanse.example.com' >>values.yaml
            echo 'tls: {existingSecret: hanse-tls}' >>values.yaml",
        );
    }

    /// Installs the three regions, and creates a tenant with some data.
    fn install(&self) {
        self.prepare();
        self.run("echo 'config: {isolation: {required: true, providers: {git: {read: [/tmp/module]}}}}' >>values.yaml");
        self.follow("2. Install the first region");
        self.run(TEST_OPENTOFU);
        self.follow("3. Join the other regions");
        self.wait_for_voters(3);
        // The node cannot pull images, so the agent may offer only the version that is imported.
        self.run(&format!(
            "version=$(kubeadm version --output short)
            for image in '{}'/images/*-$version.tar; do ctr --namespace k8s.io images import $image; done
            helm -n hanse-us upgrade hanse hanse-{VERSION}.tgz --reuse-values \
              --set agent.pod.kubernetesVersions[0]=${{version#v}}",
            local_node_dir().with_file_name("control-plane").display()
        ));
        self.follow("4. Let a cluster run tenant clusters");
        self.wait_for("hanse connect --cluster local-us && kubectl get node local-node");
        assert!(self.follow("5. Create a tenant cluster").contains("kube-system"));
        // Without a load balancer, kubectl needs the context of a region that survives.
        self.run("kubectl create configmap data; kubectl config rename-context hanse_demo_default_us tenant");
    }
}

#[test]
fn guide_installs_three_regions_that_survive_a_restart_and_the_loss_of_one() {
    let operator = Operator::new();
    operator.install();

    assert!(operator.follow("Connect another cluster").contains("local-node"));
    for account in ["hanse-agent:hanse-agent", "hanse-eu:hanse"] {
        let check = format!(
            "kubectl --context eu -n hanse-eu --as system:serviceaccount:{account} auth can-i get secret/hanse-tls"
        );
        assert_eq!(operator.run(&format!("{check} || true")).trim(), "no");
    }

    // The platform replaces the image of an agent that is behind. Only a debug build can simulate a version.
    let debug_image = std::env::var("HANSE_DEBUG_IMAGE").unwrap();
    operator.0.import_image(debug_image.as_ref()).unwrap();
    operator.run(&format!(
        "ctr --namespace k8s.io images tag localhost/hanse:{VERSION} {IMAGE}:0.0.1"
    ));
    let lab = "kubectl --context lab -n hanse-agent";
    operator.run(&format!(
        "helm --kube-context lab -n hanse-agent upgrade hanse-agent hanse-agent-{VERSION}.tgz --reuse-values \
           --set 'image.tag=0.0.1,env[0].name={VERSION_VARIABLE},env[0].value=0.0.1'"
    ));
    operator.wait_for(&format!("{lab} get deployment -o wide | grep -F {IMAGE}:{VERSION}"));
    operator.run(&format!("{lab} rollout status deployment/hanse-agent"));

    operator.follow("Restart or upgrade the servers");
    operator.wait_for_voters(3);
    operator.check_tenant("restart");

    // The first region stops responding, without closing any connection.
    operator.run(
        "for ip in $(kubectl --context eu -n hanse-eu get pods -o jsonpath='{.items[*].status.podIP}'); do
           ip route add blackhole $ip
         done",
    );
    operator.wait_for_voters(2);
    operator.check_tenant("region-loss");
    operator.wait_for("hanse agent token create --cluster after-the-loss --region us >/dev/null");
    operator.run("ip route flush type blackhole");
    operator.wait_for_voters(3);
}

#[test]
fn mistakes_and_lost_volumes_never_create_a_second_installation() {
    let operator = Operator::new();
    let eu = "kubectl --context eu -n hanse-eu";
    operator.prepare();
    operator.add_global_name();
    operator.run("echo 'agent: {rbac: {clusterAccess: true}}' >>values.yaml");
    operator.follow("2. Install the first region");
    operator.wait_for("curl --fail https://hanse.example.com/readyz --cacert public-ca.crt");

    // With one server, the login keeps working only if that server's data is kept.
    operator.follow("Uninstall");
    operator.run(&format!("{eu} wait --for delete --timeout 3m pod/hanse-0"));
    operator.follow("GitOps");
    operator.wait_for_voters(1);

    operator.run(&format!(
        "helm -n hanse-us install hanse hanse-{VERSION}.tgz -f values.yaml \
           --set 'region=us,initialRegion=us,addresses={{us.hanse.example.com}}'"
    ));
    operator.wait_for_log("hanse-us", "is not the UID of its namespace");
    operator.run(&format!(
        "helm -n hanse-us upgrade hanse hanse-{VERSION}.tgz --reuse-values \
           --set initialNamespaceUID=$(kubectl get namespace hanse-us -o jsonpath='{{.metadata.uid}}')
        kubectl -n hanse-us delete pod hanse-0"
    ));
    operator.wait_for_log("hanse-us", "already has an installation");
    operator.follow("3. Join the other regions");
    operator.wait_for_voters(3);

    operator.run(&format!("{eu} delete pvc/data-hanse-0 pod/hanse-0"));
    operator.wait_for_log("hanse-eu", "refusing to create a second one");
    operator.follow("Replace a lost volume");
    operator.wait_for_voters(3);
    operator.wait_for("hanse connect --cluster local-eu && kubectl get node local-node");

    operator.follow("Run a command on a stopped server");
    operator.wait_for_voters(3);
}
