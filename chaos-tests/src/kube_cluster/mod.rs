//! A real single-node Kubernetes cluster in namespaces of this machine. It needs root.
//!
//! The cluster has a kubelet, containerd and kube-proxy. `boot.sh` also does what a cloud would: it gives volume claims
//! hostPath volumes, and gives Services of type LoadBalancer addresses and DNS names. There is no cluster DNS.
//!
//! Several clusters can run at once. This machine reaches the API server of each. A cluster reaches no other cluster
//! and no outside network.

use crate::command::checked_stdout;
use anyhow::{Context as _, Result};
use hanse_testkit::{hanse_binary, local_node_dir, tool};
use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use tempfile::TempDir;

const NODE_SCRIPT: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../deploy/examples/nodes/local/local-node.sh"
);
const BOOT_SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/kube_cluster/boot.sh");
/// Time after which a script is stopped, in the format of timeout(1).
const SCRIPT_TIMEOUT: &str = "6m";
/// Prints the state of all pods, and the end of their logs.
const DIAGNOSTICS: &str = "set +e; export KUBECONFIG=/etc/kubernetes/super-admin.conf
    kubectl get pods,pvc,services --all-namespaces
    kubectl get events --all-namespaces --field-selector type=Warning | tail -n 20
    tail -n 15 /var/log/pods/*/*/*.log | cut -c 1-400";

/// A running cluster. Dropping it ends all of its processes, including those that scripts have left running.
#[derive(Debug)]
pub struct KubeCluster {
    dir: TempDir,
    id: String,
    path: String,
}

impl KubeCluster {
    /// Starts a cluster. Each entry of `zone` is a DNS name, and the `NAMESPACE/NAME` of a Service whose load balancer
    /// gets that name. Several Services may share a name.
    ///
    /// # Errors
    ///
    /// Returns an error if the node does not become ready.
    pub fn start(zone: &[(&str, &str)]) -> Result<Self> {
        let dir = tempfile::Builder::new().prefix("cluster-").tempdir()?;
        let (root, tools) = (dir.path().to_owned(), local_node_dir().join("bin"));
        let bin = root.join("bin");
        fs::create_dir(&bin)?;
        symlink(hanse_binary().canonicalize()?, bin.join("hanse"))?;
        symlink(
            tools.join("kubelet").canonicalize()?.with_file_name("kubeadm"),
            bin.join("kubeadm"),
        )?;
        for name in "etcd helm kubectl kube-apiserver kube-controller-manager kube-scheduler".split(' ') {
            symlink(tool(name), bin.join(name))?;
        }
        let records = Vec::from_iter(zone.iter().map(|(name, service)| format!("{name} {service}\n")));
        fs::write(root.join("zone"), records.concat())?;
        fs::write(
            root.join("user-data"),
            format!("bash '{BOOT_SCRIPT}' '{}'", root.display()),
        )?;
        let cluster = Self {
            id: root.file_name().unwrap_or_default().to_string_lossy().to_lowercase(),
            path: format!("{}:{}:/usr/bin:/bin:/usr/sbin:/sbin", bin.display(), tools.display()),
            dir,
        };
        cluster.node("start", File::open(root.join("user-data"))?.into())?;
        Ok(cluster)
    }

    /// Returns the working directory and home of scripts.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the administrator's kubeconfig, which also works outside the node.
    pub fn kubeconfig(&self) -> PathBuf {
        self.dir().join("kubeconfig")
    }

    /// Runs a Bash script on the node, with `hanse`, `kubectl`, `helm` and `ctr`, and returns its standard output.
    ///
    /// # Errors
    ///
    /// Returns an error with the end of the output if a command fails, or if the script takes too long.
    pub fn run(&self, script: &str) -> Result<String> {
        let pid = fs::read_to_string(self.dir().join(&self.id).join("pid")).context("the node is not running")?;
        let mut command = Command::new("nsenter");
        command.args(["--target", pid.trim(), "--mount", "--net", "--pid", "--uts"]);
        command.args(["env", "--chdir"]).arg(self.dir());
        command.args(["timeout", SCRIPT_TIMEOUT, "bash", "-eo", "pipefail", "-c", script]);
        command.env_clear().env("PATH", &self.path).env("HOME", self.dir());
        checked_stdout(script, command.env("KUBECONFIG", self.kubeconfig()).output()?)
    }

    /// Adds the image of an OCI archive to the node, under the name that the archive gives it.
    ///
    /// # Errors
    ///
    /// Returns an error if containerd rejects the archive.
    pub fn import_image(&self, archive: &Path) -> Result<()> {
        self.run(&format!("ctr --namespace k8s.io images import '{}'", archive.display()))
            .map(drop)
    }

    fn node(&self, action: &str, stdin: Stdio) -> Result<String> {
        let mut command = Command::new(NODE_SCRIPT);
        command.args([action, &self.id]).stdin(stdin).env("PATH", &self.path);
        command.env("LOCAL_NODE_TOOLS", local_node_dir());
        checked_stdout(NODE_SCRIPT, command.env("LOCAL_NODE_STATE", self.dir()).output()?)
    }
}

impl Drop for KubeCluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.run(DIAGNOSTICS).unwrap_or_else(|error| format!("{error:#}")));
        }
        if let Err(error) = self.node("stop", Stdio::null()) {
            eprintln!("cannot stop the cluster in {}: {error:#}", self.dir().display());
            self.dir.disable_cleanup(true);
        }
    }
}
