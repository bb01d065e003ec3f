//! Runs the guide "Deploy an application" as it is written, and checks what it promises.

use super::machine::{Machine, module_file};
use anyhow::{Context as _, Result, ensure};
use hanse_e2e::{Installation, ensure_fails, guide, wait_for_text};
use hanse_testkit::blocking::eventually;
use hanse_testkit::{Run as _, local_node_dir, repo_path};
use std::collections::BTreeSet;
use std::time::Instant;

/// Prints what changes if a pod is evicted, replaced or restarted.
const HISTORY: &str = "kubectl get pods -A -o custom-columns=\
                       :.metadata.name,:.metadata.uid,:.metadata.deletionTimestamp,:..restartCount";

struct Shop {
    installation: Installation,
    /// Address of the load balancer, once it is known.
    address: String,
}

impl Shop {
    /// Does what `cargo xtask up --real-nodes` does after the build.
    fn set_up(&self) -> Result<()> {
        let mut setup = self.installation.command(module_file("setup.sh"));
        let block = format!("--address-block={}", self.installation.block());
        setup.arg(local_node_dir().with_file_name("addons")).arg(block).run()?;
        self.installation.start("")
    }

    fn run(&self, script: &str) -> Result<String> {
        self.installation.run(&format!("ADDRESS={}\n{script}", self.address))
    }

    fn follow(&self, heading: &str) -> Result<String> {
        let blocks = guide::section(&crate::deploy::read("docs/guides/deploy-an-application.md"), heading)?;
        let started = Instant::now();
        let output = self.run(&String::from_iter(blocks.into_iter().map(|block| block.script)))?;
        println!("--- {heading} ({:.0?})\n{output}", started.elapsed());
        Ok(output)
    }

    /// Sends one request, and returns the number of the visit and the node that served it.
    fn visit(&self) -> Result<(u32, String)> {
        let response = self.run("curl -fsS --max-time 15 http://$ADDRESS")?;
        let words = Vec::from_iter(response.trim().split([' ', ',']));
        let number = words.get(1).and_then(|number| number.parse().ok());
        Ok((number.context(response.clone())?, words[words.len() - 1].to_owned()))
    }

    fn wait_for_addons(&self, expected: &str) -> Result<()> {
        let query = "get vci shop -o=jsonpath={.status.conditions[?(@.type=='AddonsReady')]['status','message']}";
        wait_for_text(expected, || self.installation.management(query))
    }

    /// One of the web servers reaches the database from the other node. No other pod reaches it.
    fn check_network(&self) -> Result<()> {
        let mut nodes = BTreeSet::new();
        eventually("responses from both nodes", || {
            nodes.insert(self.visit()?.1);
            ensure!(nodes.len() == 2, "{nodes:?}");
            Ok(())
        })?;
        self.run("kubectl run other --image busybox:1.37.0 -- sleep 3600")?;
        let get = |url: &str| format!("kubectl exec other -- sh -c 'timeout 3 wget -O- {url} 2>&1 || echo failed'");
        wait_for_text("visit", || self.run(&get("shop-web")))?;
        let output = self.run(&get("shop-database:8080"))?;
        ensure!(
            output.contains("Connecting to") && output.contains("failed"),
            "{output}"
        );
        self.run("kubectl delete pod other --now").map(drop)
    }

    fn fail_over(&self) -> Result<()> {
        self.follow("Lose a region")?;
        ensure!(self.run("hanse get shop")?.contains("Failover"));
        // A new pod is ready and measured only once the kubelet and the add-ons have reconnected.
        self.installation
            .wait_for("kubectl run later --image busybox:1.37.0 -- sleep 3600")?;
        self.installation
            .wait_for("kubectl top pod later && kubectl exec later -- wget -qO- shop-web")?;
        self.wait_for_addons("True")
    }

    fn check_failover(&self) -> Result<()> {
        // The requests must not make the autoscaler add or remove pods.
        self.run("helm upgrade shop deploy/examples/shop --set web.maxReplicas=2 --wait")?;
        self.installation
            .wait_for("[ $(kubectl get pods -o name | wc -l) = 3 ]")?;
        let before = self.run(HISTORY)?;
        std::thread::scope(|scope| {
            let failover = scope.spawn(|| self.fail_over());
            let mut requests = 0;
            while !failover.is_finished() {
                self.run("curl -fsS --fail-early --max-time 15 --rate 5/s \"http://$ADDRESS/?[1-10]\"")?;
                requests += 10;
            }
            println!("{requests} requests succeeded during the failover");
            failover.join().unwrap()
        })?;
        self.run("kubectl delete pod later --now")?;
        let after = self.run(HISTORY)?;
        ensure!(before == after, "pods have changed from\n{before}to\n{after}");
        Ok(())
    }

    fn check_crashing_addon(&self) -> Result<()> {
        let restart = "kubectl -n kube-system delete pod -l k8s-app=kube-dns";
        self.run("kubectl -n kube-system create configmap coredns-custom --from-literal bad.override=nonsense")?;
        self.run(restart)?;
        self.wait_for_addons("fails on node")?;
        self.run("kubectl -n kube-system delete configmap coredns-custom")?;
        self.run(restart)?;
        self.wait_for_addons("True")
    }

    fn check_data_is_kept(&self) -> Result<()> {
        ensure_fails(self.run("hanse sleep shop"), "local storage of shop-workers-")?;
        let (before, _) = eventually("a response", || self.visit())?;
        self.run("hanse down")?;
        ensure!(self.visit().is_err(), "a node is still running");
        self.set_up()?;
        let (after, _) = eventually("a response after the restart", || self.visit())?;
        ensure!(after > before, "visit {after} followed visit {before}");
        Ok(())
    }

    fn check_guide(&mut self) -> Result<()> {
        self.follow("Install the chart")?;
        let output = self.follow("Use it")?;
        for expected in ["CPU(cores)", "visit 1,"] {
            ensure!(output.matches(expected).count() == 1, "expected one {expected:?}");
        }
        self.address = self.run("kubectl get service shop-web -o jsonpath='{..ingress[0].ip}'")?;
        self.wait_for_addons("True")?;
        self.check_network()?;
        self.check_failover()?;
        self.check_crashing_addon()?;
        self.check_data_is_kept()?;
        self.follow("Clean up")?;
        self.installation
            .wait_for("[ -z \"$(ls $HANSE_HOME/nodes/state)\" ]")
            .map(drop)
    }
}

#[test]
fn application_runs_as_written_and_through_a_failover() -> Result<()> {
    let machine = Machine::new()?;
    let installation = Installation::new()?;
    installation.add_tools(&["helm", "tofu"])?;
    std::os::unix::fs::symlink(repo_path("deploy"), installation.scratch_path("deploy"))?;
    let mut shop = Shop {
        installation,
        address: String::new(),
    };
    shop.set_up()?;
    if let Err(error) = shop.check_guide() {
        let state = shop.run("set +e; hanse get shop; hanse node list shop; kubectl get pods,events -A; true");
        eprintln!("{}", state?);
        return Err(error);
    }
    shop.installation.finish()?;
    machine.ensure_clean()
}
