//! Runs the guides for installing and upgrading on machines as they are written, under systemd.

use anyhow::{Context as _, Result, ensure};
use hanse_chaos_tests::lab::Fault;
use hanse_chaos_tests::lab::machines::{GLOBAL, Machines};
use hanse_e2e::ensure_fails;
use hanse_e2e::guide::{self, Block};
use hanse_testkit::{hanse_binary, repo_path, tool};
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// The machines of the guide. Each is named after its region.
const SERVERS: [&str; 3] = ["eu", "us", "ap"];
/// Maximum number of commands from bare machines to a tenant cluster and a recovery kit.
const MAX_COMMANDS: usize = 5;
/// Finds the program in the home directory until it is installed, and responds to a prompt with the file `token`.
const PREAMBLE: &str = "PATH=$PATH:$HOME; [ ! -e token ] || exec < token";
/// Hands the token of the first machine to the others, as the reader does by pasting it.
const SHARE_TOKEN: &str = "cp ~/.config/hanse/join.token token; scp token us:; scp token ap:; rm token";
/// Writes the file `passphrase`.
const SAVE_PASSPHRASE: &str = "umask 077; echo correct-horse-battery-staple > passphrase";
/// Lists the API servers that run as a user other than root.
const API_SERVERS: &str = "find /proc/*/comm ! -user root -exec grep -l kube-apiserver {} + || true";

/// Sends requests through the load balancer in the background, until the file `stop` exists.
const LOAD: &str = r#"
    touch failures
    (
        n=0
        until [ -e stop ]; do
            n=$((n + 1))
            kubectl create configmap "load-$n" -o name >> acknowledged || echo "tenant write $n" >> failures
            kubectl get configmaps || echo "tenant read $n" >> failures
            kubectl --context hanse_management label --overwrite project default "load=$n" ||
                echo "management write $n" >> failures
        done
        touch stopped
    ) > /dev/null 2> errors &"#;

fn read(path: &str) -> Result<String> {
    Ok(std::fs::read_to_string(repo_path(path))?)
}

/// Boots `machines` with the `files` of a release in their home directories, and runs `test` on them.
fn with_machines(machines: &[(&str, &str)], files: &[PathBuf], test: impl Fn(&Machines) -> Result<()>) -> Result<()> {
    let mut mounts = Vec::new();
    for file in files {
        let name = file.file_name().context("a file has no name")?;
        mounts.push((file.canonicalize()?, format!("/root/{}", name.display())));
    }
    // The machines have no route to the release site. The agent finds these programs, and downloads nothing.
    for program in ["kubectl", "kube-apiserver", "kube-controller-manager", "kube-scheduler"] {
        mounts.push((tool(program), format!("/usr/local/bin/{program}")));
    }

    let booted = Machines::boot(machines, &mounts)?;
    // A round trip between two regions takes 50 ms.
    booted.inject(&Fault::Delay { millis: 25 });

    let outcome = test(&booted);
    if outcome.is_err() {
        for (name, _) in machines {
            let journal = booted.run(name, "journalctl --output=cat --lines=200");
            let journal = journal.unwrap_or_else(|error| error.to_string());
            println!("== Journal of {name}\n{journal}");
        }
    }
    outcome
}

fn run(machines: &Machines, name: &str, script: &str) -> Result<String> {
    machines.run(name, &format!("{PREAMBLE}\n{script}"))
}

/// Runs `block` on each machine that it names, and returns the time that this takes.
fn run_block(machines: &Machines, block: &Block) -> Result<Duration> {
    ensure!(
        !block.hosts.is_empty(),
        "this block names no machine:\n{}",
        block.script
    );

    let started = Instant::now();
    for host in &block.hosts {
        let output = run(machines, host, &format!("exec 2>&1\n{}", block.script))?;
        println!("== {}, on {host}: {:.1?}\n{output}", block.section, started.elapsed());
        ensure!(!output.contains("het1."), "a token was printed without a terminal");
    }
    Ok(started.elapsed())
}

fn run_section(machines: &Machines, text: &str, heading: &str) -> Result<()> {
    let blocks = guide::section(text, heading)?;
    blocks.iter().try_for_each(|block| run_block(machines, block).map(drop))
}

/// The blocks of the installation guide.
struct Guide {
    init: Block,
    join_us: Block,
    join_ap: Block,
    create: Block,
    kit: Block,
}

impl Guide {
    fn read() -> Result<Self> {
        let blocks = guide::blocks(&read("docs/guides/install-machines.md")?);
        let blocks: [Block; 5] = blocks.try_into().ok().context("the guide must have five blocks")?;
        let [init, join_us, join_ap, create, mut kit] = blocks;

        // A reader types the passphrase.
        kit.script = kit
            .script
            .replace("kit export ", "kit export --passphrase-file passphrase ");
        Ok(Self {
            init,
            join_us,
            join_ap,
            create,
            kit,
        })
    }

    fn commands(&self) -> usize {
        let blocks = [&self.init, &self.join_us, &self.join_ap, &self.create, &self.kit];
        let lines = blocks.into_iter().flat_map(|block| block.script.lines());
        lines.filter(|line| !line.starts_with('#')).count()
    }
}

/// Logs the machine outside all regions in at `url`, and gives its kubectl the contexts of the tenant cluster.
fn log_in(machines: &Machines, url: &str) -> Result<()> {
    let copy = format!("for file in ca.pem admin.key; do scp /var/lib/hanse/$file {GLOBAL}:; done");
    machines.run("eu", &copy)?;

    let login = format!(
        "hanse login {url} --ca-file ca.pem --access-key-file admin.key
        hanse connect --management
        hanse connect shop"
    );
    run(machines, GLOBAL, &login).map(drop)
}

/// Checks that the command `join` names each mistake, and changes nothing on `us`. The token must still work later.
fn check_mistakes(machines: &Machines, join: &str) -> Result<()> {
    let fails = |script: &str, expected| ensure_fails(run(machines, "us", script), expected).map(drop);

    let wrong_secret = "umask 077; sed -E 's/^([^.]+[.][^.]+[.])/\\1x/' token > wrong; exec < wrong";
    fails(&format!("{wrong_secret}\n{join}"), "the token is not valid")?;

    let wrong_address = join.replace("--address us", "--address eu");
    fails(&wrong_address, "eu.example.com:8444 does not lead to this machine")?;

    for (from, port, expected) in [
        ("us", 8443, "open TCP port 8443 of eu.example.com"),
        ("us", 8444, "cannot reach the Raft port of eu-1, eu.example.com:8444"),
        ("eu", 8444, "the servers cannot reach us.example.com:8444"),
    ] {
        machines.with_closed_port(from, port, || fails(join, expected))?;
    }

    let written = "ls -d /var/lib/hanse* /usr/local/bin/hanse /etc/systemd/system/hanse* 2> /dev/null || true";
    let written = machines.run("us", written)?;
    ensure!(written.is_empty(), "a failed check has left {written}");
    Ok(())
}

fn check_defaults(machines: &Machines) -> Result<()> {
    for name in SERVERS {
        let check = "grep -x 'required = true' /var/lib/hanse-agent/agent.toml
            for port in 8447 8448; do curl --fail --silent http://127.0.0.1:$port/metrics | grep -c '^hanse_'; done";
        machines.run(name, check)?;
    }

    machines.wait_until(
        "eu",
        "[ $(hanse server list | grep -cE '^(eu|us|ap)-1 .*Voter *Online') = 3 ]",
    )?;
    machines.wait_until("eu", "[ $(hanse agent list | grep -c Initialized) = 3 ]")
}

/// Checks that a repetition restarts nothing, and that an uninstalled machine resumes without a token.
fn check_repetition(machines: &Machines, guide: &Guide) -> Result<()> {
    let processes = "systemctl show --value --property=MainPID hanse-server hanse-agent";
    for (name, block) in [("eu", &guide.init), ("us", &guide.join_us)] {
        let before = machines.run(name, processes)?;
        run_block(machines, block)?;
        ensure!(
            machines.run(name, processes)? == before,
            "a service of {name} was restarted"
        );
    }
    let other_region = guide.join_us.script.replace("--region us", "--region ap");
    ensure_fails(run(machines, "us", &other_region), "already the server us-1")?;

    let uninstall = "rm token
        hanse server uninstall
        test ! -e /etc/systemd/system/hanse-server.service
        test -s /var/lib/hanse/seal.key
        test $(systemctl is-active hanse-server hanse-agent | grep -cx active) = 0";
    machines.run("us", uninstall)?;
    run_block(machines, &guide.join_us)?;
    check_defaults(machines)
}

/// Cuts the power of the machine that has both the tenant cluster's host and the server of the login.
fn lose_the_tenants_region(machines: &Machines) -> Result<()> {
    // The uninstallation may have moved the tenant cluster.
    machines.wait_until("eu", "hanse connect shop; kubectl get namespaces")?;
    let is_host = |name: &&str| machines.run(name, API_SERVERS).is_ok_and(|found| !found.is_empty());
    let lost = SERVERS
        .into_iter()
        .find(is_host)
        .context("the tenant has no user of its own")?;
    let survivor = if lost == "eu" { "us" } else { "eu" };

    log_in(machines, &format!("https://{lost}.example.com:8443"))?;
    machines.run(GLOBAL, "kubectl create configmap data")?;

    let started = Instant::now();
    machines.power_off(lost)?;
    let kubectl = format!("kubectl --context hanse_shop_default_{survivor} --request-timeout=10s");
    machines.wait_until(
        GLOBAL,
        &format!("{kubectl} label --overwrite configmap data lost={lost}"),
    )?;
    println!(
        "the tenant accepts writes {:.1?} after the loss of {lost}",
        started.elapsed()
    );

    let output = run(
        machines,
        GLOBAL,
        "hanse project create after-the-loss 2>&1; hanse get default/shop",
    )?;
    println!("{output}");
    ensure!(output.contains(&format!("cannot reach https://{lost}.example.com:8443; using")));
    Ok(())
}

#[test]
fn guide_turns_three_bare_machines_into_a_tenant_that_survives_its_region() -> Result<()> {
    let guide = Guide::read()?;
    ensure!(guide.commands() <= MAX_COMMANDS);

    with_machines(&SERVERS.map(|name| (name, name)), &[hanse_binary()], |machines| {
        let mut elapsed = run_block(machines, &guide.init)?;
        machines.run("eu", SHARE_TOKEN)?;
        check_mistakes(machines, &guide.join_us.script)?;

        machines.run("eu", SAVE_PASSPHRASE)?;
        for block in [&guide.join_us, &guide.join_ap, &guide.create, &guide.kit] {
            elapsed += run_block(machines, block)?;
        }
        println!(
            "== From bare machines to a tenant: {} commands, {elapsed:.1?}",
            guide.commands()
        );

        machines.wait_until("eu", "(hanse doctor || true) | grep '^kit .* Passed'")?;
        check_defaults(machines)?;
        check_repetition(machines, &guide)?;
        lose_the_tenants_region(machines)
    })
}

/// Installs the package, and follows the guide with a load balancer. `eu` has its host on another machine.
fn install_behind_a_load_balancer(machines: &Machines, guide: &Guide) -> Result<()> {
    let config = guide::file(&read("docs/reference/installation.md")?, "haproxy")?;
    let global = format!(
        "tar -xzf hanse-client-linux-*.tar.gz -C /usr/local/bin hanse
        cat > haproxy.cfg <<'END'\n{config}END\nhaproxy -D -f haproxy.cfg"
    );
    machines.run(GLOBAL, &global)?;
    for name in SERVERS.into_iter().chain(["host"]) {
        machines.run(
            name,
            "sha256sum --check --ignore-missing SHA256SUMS; apt-get install --yes ./hanse_*.deb",
        )?;
    }

    run_block(machines, &guide.init)?;
    machines.run("eu", SHARE_TOKEN)?;

    // A directory has the name of a temporary file, so the command stops before it writes that file.
    for file in [
        "hanse/server.toml",
        "hanse-agent/enrolment.token",
        "hanse-agent/agent.toml",
    ] {
        let join = guide.join_us.script.replace("\nhanse ", "\nexec hanse ");
        ensure_fails(
            run(machines, "us", &format!("mkdir -p /var/lib/{file}.$$.tmp\n{join}")),
            file,
        )?;
    }
    run_block(machines, &guide.join_us)?;
    run_block(machines, &guide.join_ap)?;

    machines.run(
        "eu",
        "umask 077; hanse agent token create --cluster host --region eu > agent.token",
    )?;
    machines.run("eu", "scp agent.token host:")?;
    machines.run(
        "host",
        "hanse agent join https://hanse.example.com:8443 --region eu --token-file agent.token --install",
    )?;

    machines.run("eu", "hanse create shop --cluster host")?;
    log_in(machines, "https://hanse.example.com:8443")?;
    let transports = "kubectl --context hanse_management --server https://us.example.com:8443 get --raw /metrics |
            grep '^hanse_tunnel_sessions' > sessions
        grep 'agent.*tcp.* 1$' sessions
        grep 'agent.*quic.* 2$' sessions";
    machines.wait_until(GLOBAL, transports)
}

fn restart_under_load(machines: &Machines) -> Result<()> {
    // A reader types the passphrase.
    machines.run("eu", SAVE_PASSPHRASE)?;
    let text = read("docs/guides/upgrade-hanse.md")?.replace(
        "hanse backup create ",
        "hanse backup create --passphrase-file passphrase ",
    );
    run_section(machines, &text, "Before you begin")?;

    machines.run(GLOBAL, LOAD)?;
    machines.wait_until(GLOBAL, "test -s acknowledged")?;
    run_section(machines, &text, "Upgrade the servers")?;
    machines.wait_until(GLOBAL, "touch stop; test -e stopped")?;
    machines.run(GLOBAL, "cat errors failures; test ! -s failures")?;

    let before = machines.run("host", API_SERVERS)?;
    ensure!(!before.is_empty(), "the tenant does not have a user of its own");
    run_section(machines, &text, "Upgrade agents on machines")?;
    machines.wait_until(GLOBAL, "kubectl get configmap load-1")?;

    let stops_tenants = machines.run("host", "systemctl show --value --property=KillMode hanse-agent")? == "mixed\n";
    let has_outlived = machines.run("host", API_SERVERS)? == before;
    ensure!(has_outlived || stops_tenants, "the tenant did not outlive its agent");
    Ok(())
}

/// The lost region has the first server and the tenant's host.
fn lose_the_first_region(machines: &Machines) -> Result<()> {
    machines.power_off("eu")?;
    machines.power_off("host")?;
    machines.wait_until(
        GLOBAL,
        "kubectl --request-timeout=10s label --overwrite configmap load-1 eu=lost",
    )?;

    machines.run(GLOBAL, "hanse project create after-the-loss")?;
    let missing = "kubectl get configmaps -o name > found; ! grep -vxFf found acknowledged";
    machines.run(GLOBAL, missing).map(drop)
}

fn purge_keeps_the_data(machines: &Machines) -> Result<()> {
    let purge = "dpkg --purge hanse
        test ! -e /usr/bin/hanse
        test -s /var/lib/hanse/seal.key
        test -d /var/lib/hanse/data
        ! systemctl is-active hanse-server";
    machines.run("ap", purge).map(drop)
}

#[test]
fn package_behind_a_load_balancer_survives_interruptions_restarts_and_the_loss_of_a_region() -> Result<()> {
    let mut guide = Guide::read()?;
    let flags = "--install --no-host --external-url https://hanse.example.com:8443";
    guide.init.script = guide.init.script.replace("--install", flags);

    let mut files = Vec::new();
    for artifact in std::fs::read_dir(super::dist())? {
        files.push(artifact?.path());
    }

    let names = [("eu", "eu"), ("us", "us"), ("ap", "ap"), ("host", "eu")];
    with_machines(&names, &files, |machines| {
        machines.block_udp("host")?;
        install_behind_a_load_balancer(machines, &guide)?;
        restart_under_load(machines)?;
        lose_the_first_region(machines)?;
        purge_keeps_the_data(machines)
    })
}
