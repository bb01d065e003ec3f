//! Machines with a minimal Debian and real systemd, which get all programs and images from the servers and a mirror.

use super::machine::Machine;
use super::mirror::Mirror;
use super::{CLAIMS, Journey, READY, TENANT, provider, search_path, workload};
use anyhow::{Result, ensure};
use hanse_api::tenants::version_catalog::local_architecture;
use hanse_e2e::{MANAGEMENT, ensure_fails, wait_for_text};
use hanse_testkit::{Run as _, local_node_dir, repo_path};
use serde_json::{Value, json};
use std::process::Command;

const SCRIPT: &str = "e2e/tests/it/e2e_nodes/stock-machine.sh";
/// What containerd needs in a container. It stands for the settings of an image, which must be kept.
const NESTED: &str = r#"mkdir -p /etc/containerd
printf '[plugins."io.containerd.grpc.v1.cri"]\nrestrict_oom_score_adj = true\ndisable_apparmor = true\n' \
  >/etc/containerd/config.toml"#;
/// Prints how long the machine took from the start of its user data, which is when its provider responds.
const TIMES: &str = r#"{
    stat -c 'booted %.3Y' /var/booted
    stat -c 'hanse %.3W %.3Y' /usr/local/bin/hanse
    journalctl --output=short-unix
} | awk '/^booted/ { start = $2 } /^hanse/ { files += $3 - $2 } / downloaded / { files += $(NF - 1) }
    /msg="PullImage/ { if (!/returns|failed/) { if (!pulls++) since = $1 } else if (!--pulls) images += $1 - since }
    /just became ready/ {
        printf "Ready after %.1f s: %.1f s for downloads, %.1f s for image pulls, and %.1f s for the rest\n",
            $1 - start, files, images, $1 - start - files - images
        exit
    }'"#;

struct Fixture {
    journey: Journey,
    machine: Machine,
    mirror: Mirror,
}

impl Fixture {
    fn start() -> Result<Self> {
        let machine = Machine::new()?;
        let journey = Journey::start()?;
        journey.create_tenant("privateNodes: {enabled: true}", "0")?;
        let version = journey.wait_for(
            MANAGEMENT,
            "get vci real -n p-default -o=jsonpath={.status.kubernetesVersion}",
            "1.",
        )?;
        let tools = local_node_dir();
        let version = version.trim_start_matches('v');
        let mirror = Mirror::start(&tools.with_file_name("addons"), journey.0.ip(9, 1), version)?;
        let link = r#"mkdir -p stock/images && ln -s "$0/bin" "$0/../stock/root" stock &&
            ln -s "$0/images/pause.tar" stock/images"#;
        Command::new("sh")
            .args(["-c", link])
            .arg(tools)
            .current_dir(journey.0.scratch_path(""))
            .run()?;
        Ok(Self {
            journey,
            machine,
            mirror,
        })
    }

    /// Returns a `vcluster.yaml` that uses each kind of setting.
    fn values(&self) -> Value {
        let registry = json!({ "hosts": [{ "server": self.mirror.url }] });
        json!({
            "privateNodes": {
                "enabled": true,
                "joinNode": {
                    "preInstallCommands": [NESTED, "command -v containerd || echo install >>/steps"],
                    "preJoinCommands": ["systemctl is-active containerd >>/steps"],
                    "postJoinCommands": ["echo joined >>/steps"],
                    "containerd": { "registry": { "mirrors": { "images.test": registry, "localhost": registry } } },
                    "nodeRegistration": { "taints": [{ "key": "stock", "effect": "PreferNoSchedule" }] },
                },
                "kubelet": { "config": {
                    "maxPods": 42, "failCgroupV1": false, "evictionHard": { "memory.available": "100Mi" },
                } },
            },
            "controlPlane": { "advanced": { "defaultImageRegistry": "images.test" }, "coredns": { "enabled": false } },
            "deploy": { "localPathProvisioner": { "enabled": false } },
        })
    }

    fn update(&self, values: &Value) -> Result<()> {
        self.journey.0.write("vcluster.yaml", values)?;
        self.journey.0.hanse("update real -f vcluster.yaml --yes").map(drop)
    }

    fn script(&self, action: &str, id: &str, input: &str) -> Result<String> {
        let mut command = Command::new(repo_path(SCRIPT));
        command.args([action, id]).env("PATH", search_path()?);
        command.env("LOCAL_NODE_TOOLS", self.journey.0.scratch_path("stock"));
        command
            .env("LOCAL_NODE_STATE", self.machine.state())
            .input(input)?
            .run()
    }

    /// The user corrects one fault after another, and runs the same command again.
    fn own_machine_reports_each_fault(&self) -> Result<()> {
        let journey = &self.journey;
        let id = format!("{}-stock", std::process::id());
        let mut values = self.values();
        values["privateNodes"]["kubelet"]["config"]["imageGCLowThresholdPercent"] = json!(200);
        self.update(&values)?;
        let join = journey.0.hanse("node token real --node-name own")?;
        self.script("start", &id, "")?;
        let fails = |prefix: &str, reason: &str, remedy: &str| -> Result<()> {
            ensure_fails(self.script("run", &id, &format!("{prefix} {join}")), remedy)?;
            let line = "get nodeclaim own -n p-default -o=jsonpath={.status.conditions[?(@.type=='Registered')]}";
            let condition = journey.wait_for(MANAGEMENT, line, remedy)?;
            println!("{condition}");
            ensure!(condition.contains(reason));
            Ok(())
        };
        fails("linux32", "UnsupportedOS", "use Linux on")?;
        let corrupt = "printf '#!/bin/sh\\necho 0' >/opt/sha256sum; chmod +x /opt/sha256sum; PATH=/opt:$PATH";
        fails(corrupt, "ChecksumMismatch", "wrong checksum")?;
        fails("mv /usr/sbin/iptables /opt;", "UnsupportedOS", "iptables is not")?;
        fails(
            "mv /opt/iptables /usr/sbin;",
            "VersionNotInCatalog",
            "create the KubernetesVersion",
        )?;
        let mut unreachable = self.mirror.release.clone();
        unreachable["spec"]["mirror"] = json!("http://127.0.0.1:1");
        journey.0.apply(MANAGEMENT, &unreachable)?;
        fails("", "DownloadFailed", "spec.mirror")?;
        journey.0.apply(MANAGEMENT, &self.mirror.release)?;
        fails("", "KubeletFailed", "imageGCLowThresholdPercent")?;

        let mut values = self.values();
        let args = json!([{ "name": "cloud-provider", "value": "external" }]);
        values["privateNodes"]["joinNode"]["nodeRegistration"]["kubeletExtraArgs"] = args;
        self.update(&values)?;
        // The machine has all programs by now.
        journey.0.apply(MANAGEMENT, &unreachable)?;
        self.script("run", &id, &join)?;
        let steps = self.script("run", &id, "cat /steps")?;
        ensure!(steps == "install\nactive\njoined\n", "{steps}");
        wait_for_text("CloudProviderPending", || journey.0.hanse("node get own"))?;
        journey.0.hanse("node delete own --yes")?;
        self.script("stop", &id, "").map(drop)
    }

    fn pool_pauses_after_a_fault_and_then_runs_a_pod(&self) -> Result<()> {
        let journey = &self.journey;
        let mut provider = provider(&self.machine)?;
        let mut values = self.values();
        let spec = &mut provider["spec"];
        spec["properties"]["local.hanse.dev/script"] = json!(repo_path(SCRIPT));
        spec["properties"]["local.hanse.dev/tools"] = json!(journey.0.scratch_path("stock"));
        spec["terraform"]["nodeTypes"][0]["overhead"] = json!({ "kubeReserved": { "cpu": "123m" } });
        journey.0.apply(MANAGEMENT, provider)?;
        let mut wrong = self.mirror.release.clone();
        wrong["spec"]["sha256"][local_architecture()]["kubelet"] = json!("0".repeat(64));
        journey.0.apply(MANAGEMENT, wrong)?;
        values["privateNodes"]["autoNodes"] =
            json!([{ "provider": "local", "static": [{ "name": "a", "quantity": 1 }] }]);
        self.update(&values)?;
        let pauses = "get nodepoolset real -n p-default -o=jsonpath={.status.backoffs}";
        journey.wait_for(MANAGEMENT, pauses, "correct spec.sha256")?;
        journey.0.apply(MANAGEMENT, &self.mirror.release)?;
        println!("{}", journey.0.hanse("node list real")?);

        wait_for_text("Available", || journey.0.hanse("node list"))?;
        journey.0.apply(TENANT, workload(&json!({})))?;
        journey.wait_for(TENANT, &format!("get pod web {READY}"), "True")?;
        journey.wait_for(TENANT, "exec web -- node-probe get https://10.96.0.1/api", "200 OK")?;
        ensure!(
            std::fs::read_dir(self.machine.state())?.count() == 1,
            "the first machine remains"
        );
        let id = journey.kubectl(MANAGEMENT, &CLAIMS.replace(".name", ".uid"))?;
        let line = "get nodes -o=jsonpath={..allocatable.cpu},{..allocatable.pods},{..taints[*].key},{..providerID}";
        journey.wait_for(TENANT, line, &format!("877m,42,stock,local://{id}"))?;
        println!("{}", self.script("run", &id, TIMES)?);

        journey.kubectl(TENANT, "delete pod web")?;
        self.update(&self.values())?;
        journey.wait_for(MANAGEMENT, CLAIMS, "").map(drop)
    }
}

#[test]
fn stock_os_becomes_a_node_or_reports_why_it_cannot() -> Result<()> {
    let fixture = Fixture::start()?;
    let outcome = fixture.own_machine_reports_each_fault();
    let outcome = outcome.and_then(|()| fixture.pool_pauses_after_a_fault_and_then_runs_a_pod());
    for node in std::fs::read_dir(fixture.machine.state())? {
        let journal = fixture.script("run", &node?.file_name().to_string_lossy(), "journalctl --lines=200");
        eprintln!("{}", journal.unwrap_or_else(|error| error.to_string()));
    }
    outcome?;
    fixture.machine.ensure_clean()?;
    fixture.journey.0.finish()
}
