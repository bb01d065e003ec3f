//! A real single-node Kubernetes cluster in namespaces of this machine. It needs root.
//!
//! The scripts in `deploy/local-cluster` run a kubelet, containerd and kube-proxy. They also do what a cloud would:
//! they give volume claims hostPath volumes, Services DNS names, and those of type LoadBalancer addresses.
//!
//! Several clusters can run at once. This machine reaches the API server of each. Pods reach this machine's loopback
//! addresses other than 127.0.0.1, but no other cluster and no outside network.

use anyhow::Result;
use hanse_testkit::{Run as _, hanse_binary, local_node_dir, repo_path, tool};
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use tempfile::TempDir;

/// Prints the state of all pods, and the end of their logs.
const DIAGNOSTICS: &str = "set +e; export KUBECONFIG=/etc/kubernetes/super-admin.conf
    kubectl get pods,pvc,services --all-namespaces
    kubectl get events --all-namespaces --field-selector type=Warning | tail -n 20
    tail -n 15 /var/log/pods/*/*/*.log | cut -c 1-400";

/// A running cluster. Dropping the value that started it kills all of its processes, including those of scripts.
#[derive(Debug)]
pub struct KubeCluster {
    dir: PathBuf,
    /// The same directory, if this value started the cluster.
    owned: Option<TempDir>,
}

impl KubeCluster {
    /// Starts a cluster. Each entry of `zone` is a DNS name, and the `NAMESPACE/NAME` of a Service whose load balancer
    /// gets that name. Several Services may share a name. The cluster enforces NetworkPolicies.
    ///
    /// # Errors
    ///
    /// Returns an error if the node does not become ready.
    pub fn start(zone: &[(&str, &str)]) -> Result<Self> {
        let records = Vec::from_iter(zone.iter().map(|(name, service)| format!("{name} {service}\n")));
        Self::boot(|dir| {
            let image = "images/kube-router.tar";
            fs::create_dir(dir.join("images"))?;
            fs::copy(local_node_dir().with_file_name("addons").join(image), dir.join(image))?;
            fs::write(dir.join("zone"), records.concat())
        })
    }

    /// Starts a cluster with the subdirectories `images` and `charts` of `packages`.
    pub(crate) fn start_with_packages(packages: &Path) -> Result<Self> {
        Self::boot(|dir| {
            symlink(packages.join("images"), dir.join("images"))?;
            symlink(packages.join("charts"), dir.join("charts"))
        })
    }

    fn boot(prepare: impl FnOnce(&Path) -> std::io::Result<()>) -> Result<Self> {
        let dir = tempfile::Builder::new().prefix("cluster-").tempdir()?;
        prepare(dir.path())?;
        let cluster = Self {
            dir: dir.path().to_owned(),
            owned: Some(dir),
        };

        let mut start = cluster.script("start");
        start
            .arg(std::path::absolute(hanse_binary())?)
            .args(["etcd", "helm", "kubectl"].map(tool));
        start.env("LOCAL_NODE_TOOLS", local_node_dir()).run()?;
        Ok(cluster)
    }

    /// Returns the cluster that another process has started in `dir`.
    pub(crate) const fn attach(dir: PathBuf) -> Self {
        Self { dir, owned: None }
    }

    /// Adds the administrator's context to another kubeconfig.
    pub(crate) fn add_context(&self, name: &str, kubeconfig: &Path) -> Result<()> {
        self.script("context")
            .arg(name)
            .env("KUBECONFIG", kubeconfig)
            .run()
            .map(drop)
    }

    /// Returns the working directory and home of scripts.
    pub fn dir(&self) -> &Path {
        &self.dir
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
        self.script("run").arg(script).run()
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

    /// Kills all processes of the cluster at once, and removes its data.
    ///
    /// # Errors
    ///
    /// Returns an error if a process does not end.
    pub fn kill(&self) -> Result<()> {
        self.script("stop").run().map(drop)
    }

    fn script(&self, action: &str) -> Command {
        let mut command = Command::new(repo_path("deploy/local-cluster/cluster.sh"));
        command
            .arg(action)
            .arg(&self.dir)
            .stdin(Stdio::null())
            .env("KUBECONFIG", self.kubeconfig());
        command
    }
}

impl Drop for KubeCluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.run(DIAGNOSTICS).unwrap_or_else(|error| format!("{error:#}")));
        }
        if let Some(mut dir) = self.owned.take()
            && let Err(error) = self.kill()
        {
            eprintln!("cannot stop the cluster in {}: {error:#}", self.dir().display());
            dir.disable_cleanup(true);
        }
    }
}
