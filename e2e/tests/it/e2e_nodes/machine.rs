//! Nodes in local namespaces, and what they could leave behind on this machine.

use anyhow::{Result, ensure};
use hanse_testkit::{Run as _, repo_path, require_root};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;

/// Settings of the whole machine that the kubelet, kube-proxy or a network plugin change on an ordinary node.
const SYSCTLS: &str = "vm/overcommit_memory vm/panic_on_oom kernel/panic kernel/panic_on_oops kernel/hostname \
                       kernel/keys/root_maxkeys kernel/keys/root_maxbytes net/ipv4/ip_forward \
                       net/ipv4/conf/all/route_localnet net/netfilter/nf_conntrack_max";
/// Paths that they create.
const PATHS: &str = "/var/lib/kubelet /var/lib/containerd /var/lib/cni /var/lib/hanse-node /var/log/pods /etc/cni \
                     /opt/cni /opt/containerd /run/containerd /run/flannel /usr/libexec/kubernetes";
/// Number of lines of each log that are printed after a failure.
const LOG_LINES: usize = 60;

/// Returns the path of a file of the module.
pub fn module_file(name: &str) -> PathBuf {
    repo_path("deploy/examples/nodes/local").join(name)
}

fn entries(dir: impl AsRef<Path>) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).collect()
}

/// Returns one line for each interface, routing rule, mount, cgroup, setting and path that a node could affect.
fn snapshot() -> Result<BTreeSet<String>> {
    let mut lines = BTreeSet::new();
    let hierarchies = entries("/sys/fs/cgroup");
    let cgroups = hierarchies.iter().flat_map(entries).chain(hierarchies.iter().cloned());
    let is_of_node = |path: &PathBuf| {
        let name = path.to_string_lossy();
        ["hanse-node", "kubepods", "k8s.io"]
            .iter()
            .any(|part| name.contains(part))
    };
    let created = PATHS.split(' ').map(PathBuf::from).filter(|path| path.exists());
    for path in cgroups
        .filter(is_of_node)
        .chain(created)
        .chain(entries("/sys/class/net"))
    {
        lines.insert(path.display().to_string());
    }
    lines.extend(fs::read_to_string("/proc/self/mounts")?.lines().map(str::to_owned));
    lines.extend(Command::new("ip").arg("rule").run()?.lines().map(str::to_owned));
    for name in SYSCTLS.split(' ') {
        let value = fs::read_to_string(Path::new("/proc/sys").join(name)).unwrap_or_default();
        lines.insert(format!("{name}={}", value.trim()));
    }
    Ok(lines)
}

/// Returns the parent of each process.
fn parents() -> BTreeMap<u32, u32> {
    let parse = |dir: &PathBuf| -> Option<(u32, u32)> {
        let pid = dir.file_name()?.to_str()?.parse().ok()?;
        let stat = fs::read_to_string(dir.join("stat")).ok()?;
        Some((pid, stat.rsplit_once(')')?.1.split_whitespace().nth(1)?.parse().ok()?))
    };
    entries("/proc").iter().filter_map(parse).collect()
}

/// Opens the namespaces of a process, and returns them by their inode numbers.
fn namespaces(pid: u32) -> BTreeMap<u64, File> {
    let open = |kind: &str| {
        let file = File::open(format!("/proc/{pid}/ns/{kind}")).ok()?;
        Some((file.metadata().ok()?.ino(), file))
    };
    ["mnt", "net", "pid", "uts", "ipc"]
        .into_iter()
        .filter_map(open)
        .collect()
}

/// The nodes of one test. Dropping it prints the logs of those that remain, and removes them.
pub struct Machine {
    state: TempDir,
    before: BTreeSet<String>,
    /// The namespaces of the nodes and their pods. They stay open, or unrelated namespaces would get their numbers.
    namespaces: BTreeMap<u64, File>,
}

impl Machine {
    pub fn new() -> Result<Self> {
        require_root();
        Ok(Self {
            state: tempfile::Builder::new().prefix("hanse-nodes-").tempdir()?,
            before: snapshot()?,
            namespaces: BTreeMap::new(),
        })
    }

    /// Returns the directory that has one entry per node.
    pub fn state(&self) -> &Path {
        self.state.path()
    }

    /// Runs `local-node.sh` with `input` on its standard input.
    pub fn run(&self, action: &str, id: &str, input: &str) -> Result<()> {
        let mut command = Command::new(module_file("local-node.sh"));
        command.args([action, id]).env("PATH", super::search_path()?);
        command.env("LOCAL_NODE_TOOLS", hanse_testkit::local_node_dir());
        command.env("LOCAL_NODE_STATE", self.state());
        command.input(input)?.run().map(drop)
    }

    /// Records the namespaces of the only node and its pods, and checks that they are visible from here.
    pub fn observe(&mut self) -> Result<()> {
        let nodes = entries(self.state());
        ensure!(nodes.len() == 1, "expected one node: {nodes:?}");
        let init: u32 = fs::read_to_string(nodes[0].join("pid"))?.trim().parse()?;
        let parents = parents();
        for pid in parents.keys() {
            let mut ancestors = std::iter::successors(Some(pid), |pid| parents.get(*pid)).take(64);
            if ancestors.any(|ancestor| *ancestor == init) {
                self.namespaces.extend(namespaces(*pid));
            }
        }
        ensure!(self.namespaces.len() > 5, "no pod was found: {:?}", self.namespaces);
        ensure!(self.ensure_clean().is_err(), "a running node left no trace");
        Ok(())
    }

    /// Checks that the machine is as it was before the first node.
    pub fn ensure_clean(&self) -> Result<()> {
        let now = snapshot()?;
        let changed = Vec::from_iter(now.symmetric_difference(&self.before));
        ensure!(changed.is_empty(), "the machine has changed: {changed:#?}");
        // A namespace lasts only while a process, a mount or an open file refers to it.
        let mut processes = parents();
        processes.retain(|pid, _| namespaces(*pid).keys().any(|inode| self.namespaces.contains_key(inode)));
        ensure!(processes.is_empty(), "processes remain: {:?}", processes.keys());
        let files = entries(self.state());
        ensure!(files.is_empty(), "files remain: {files:?}");
        Ok(())
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        for node in entries(self.state()) {
            for name in ["log/init.log", "log/containerd.log", "lib/hanse-node/node.log"] {
                let log = fs::read_to_string(node.join(name)).unwrap_or_default();
                let lines = Vec::from_iter(log.lines());
                eprintln!(
                    "--- {name}\n{}",
                    lines[lines.len().saturating_sub(LOG_LINES)..].join("\n")
                );
            }
            if let Err(error) = self.run("stop", &node.file_name().unwrap().to_string_lossy(), "") {
                eprintln!("{error:#}");
            }
        }
    }
}
