//! The nodes of two tenant clusters of one project, whose owners are root on them.

use super::machine::Machine;
use super::{CLAIMS, Journey, provider};
use anyhow::{Result, ensure};
use hanse_e2e::MANAGEMENT;
use hanse_testkit::Run as _;
use hanse_testkit::blocking::eventually;
use std::fs;
use std::process::Command;

/// Address of this machine on the bridge of the nodes.
const GATEWAY: &str = "198.18.0.1";
/// The test needs no add-ons. `NODES` stands for the number of nodes.
const VALUES: &str = "
privateNodes:
  enabled: true
  autoNodes: [{provider: local, static: [{name: workers, quantity: NODES}]}]
deploy:
  kubeProxy: {enabled: false}
  cni: {flannel: {enabled: false}}
  localPathProvisioner: {enabled: false}
controlPlane: {coredns: {enabled: false}}
";

struct Node {
    /// ID of its first process.
    pid: String,
    address: String,
}

impl Node {
    /// Runs a Bash script in the node's network namespace.
    fn run(&self, script: &str) -> Result<String> {
        let mut command = Command::new("nsenter");
        command.args(["--target", &self.pid, "--net", "bash", "-ec", script]);
        command.env("LC_ALL", "C").run()
    }

    /// Returns true if `address` rejects a connection to a closed port, which shows that packets pass both ways.
    fn reaches(&self, address: &str) -> Result<bool> {
        let output = self.run(&format!("timeout 5 bash -c '</dev/tcp/{address}/1' 2>&1 || true"))?;
        Ok(output.contains("Connection refused"))
    }
}

/// Waits until a tenant cluster has `count` machines, and returns them.
fn nodes_of(journey: &Journey, machine: &Machine, tenant: &str, count: usize) -> Result<Vec<Node>> {
    let filter = format!("?(@.spec.vClusterRef=='{tenant}')");
    let query = format!("get nodeclaims -n p-default -o=jsonpath={{.items[{filter}].status.providerID}}");
    eventually("the machines", || {
        let mut nodes = Vec::new();
        for id in journey.kubectl(MANAGEMENT, &query)?.split_whitespace() {
            let dir = machine.state().join(id.trim_start_matches("local://"));
            let read = |name: &str| fs::read_to_string(dir.join(name)).map(|text| text.trim().to_owned());
            nodes.push(Node {
                pid: read("pid")?,
                address: format!("198.18.0.{}", read("address")?),
            });
        }
        ensure!(nodes.len() == count, "{tenant} has {} machines", nodes.len());
        Ok(nodes)
    })
}

/// Creates the provider. Its status and `hanse doctor` warn until it states that it separates tenants.
fn add_provider(journey: &Journey, machine: &Machine) -> Result<()> {
    let status = "get nodeprovider local -o=jsonpath={.status.conditions[?(@.type=='TenantsSeparated')].status}";
    let mut provider = provider(machine)?;
    for (is_declared, expected) in [(false, "Unknown"), (true, "True")] {
        provider["spec"]["separatesTenants"] = is_declared.into();
        journey.0.apply(MANAGEMENT, &provider)?;
        journey.wait_for(MANAGEMENT, status, expected)?;

        // The other checks depend on this machine.
        let report = journey.0.run("hanse doctor || true")?;
        ensure!(report.contains("node provider local") != is_declared, "{report}");
    }
    Ok(())
}

#[test]
fn node_reaches_only_the_nodes_of_its_own_tenant() -> Result<()> {
    let machine = Machine::new()?;
    let journey = Journey::start()?;
    add_provider(&journey, &machine)?;
    for (tenant, nodes) in [("bank", "2"), ("thief", "1")] {
        let file = journey.0.write("vcluster.yaml", VALUES.replace("NODES", nodes))?;
        journey
            .0
            .hanse(&["create", tenant, "--simulated-nodes", "0", "-f", &file])?;
    }
    let bank = nodes_of(&journey, &machine, "bank", 2)?;
    let victim = &bank[0];
    let thief = nodes_of(&journey, &machine, "thief", 1)?.remove(0);

    ensure!(
        bank[1].reaches(&victim.address)?,
        "the nodes of one tenant are separated"
    );
    ensure!(thief.reaches(GATEWAY)?, "a node does not reach this machine");
    ensure!(!thief.reaches(&victim.address)?, "a node reaches another tenant");

    // The victim's route lets a response through, which a real attack over UDP would not need.
    fs::write("/proc/sys/net/ipv4/conf/hanse-nodes/forwarding", "1")?;
    thief.run(&format!("ip route add {} via {GATEWAY}", victim.address))?;
    victim.run(&format!("ip route add {} via {GATEWAY}", thief.address))?;
    ensure!(!thief.reaches(&victim.address)?, "this machine routes between tenants");

    let victim_mac = victim.run("ip -brief link show eth0 | awk '{ print $3 }'")?;
    thief.run(&format!(
        "ip address flush dev eth0; ip address add {}/24 dev eth0",
        victim.address
    ))?;
    ensure!(!thief.reaches(GATEWAY)?, "a node has taken over an IP address");
    thief.run(&format!("ip link set eth0 address {}", victim_mac.trim()))?;
    ensure!(!thief.reaches(GATEWAY)?, "a node has taken over a MAC address");
    ensure!(victim.reaches(GATEWAY)?, "the victim is cut off");

    // The release of one tenant's network leaves the other's intact.
    journey.0.hanse("delete thief --yes")?;
    eventually("the release of the machine", || {
        ensure!(fs::read_dir(machine.state())?.count() == bank.len());
        Ok(())
    })?;
    ensure!(bank[1].reaches(&victim.address)? && victim.reaches(GATEWAY)?);

    journey.0.hanse("delete bank --yes")?;
    journey.wait_for(MANAGEMENT, CLAIMS, "")?;
    machine.ensure_clean()?;
    journey.0.finish()
}
