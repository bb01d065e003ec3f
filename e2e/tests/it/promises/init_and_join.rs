//! Tests `hanse server init`, `hanse server join` and `hanse agent join` with bad input, interruptions and lost data.

use anyhow::{Context as _, Result, ensure};
use hanse_e2e::ensure_fails;
use hanse_e2e::loopback_machines::Machines;
use hanse_testkit::blocking::eventually;
use hanse_testkit::{Run as _, tool};
use std::fs;
use std::os::unix::fs::PermissionsExt as _;

/// Runs a command that stops when it is about to write `file`, because a directory has the name of its temporary file.
pub(crate) fn interrupt_at(machines: &Machines, file: &str, args: &str) -> Result<()> {
    // The keyring has its own name for temporary files.
    let block = format!("mkdir -p {file}.$$.tmp {file}.tmp");
    let result = machines.command(&block, args).run();
    fs::remove_dir(machines.path(&format!("{file}.tmp")))?;
    ensure_fails(result, file).map(drop)
}

/// Checks that no second installation takes the place of the first, even after its data is lost.
fn check_no_second_installation(machines: &mut Machines) -> Result<()> {
    let init = machines.init(1);
    machines.fails(&init, "already has an installation")?;
    machines.fails(
        &init.replace("--name s1", "--name other --start"),
        "belongs to the server s1",
    )?;
    let elsewhere = format!("{} --external-url {}", machines.init(3), machines.url(1));
    machines.fails(&elsewhere, "already has an installation")?;
    machines.run(&machines.init(3))?;
    machines.fails(&elsewhere, "other settings")?;

    machines.run("team create kept")?;
    machines.run("backup create saved --no-encrypt")?;
    machines.kill("s1")?;
    fs::rename(machines.path("s1/server.toml"), machines.path("server.toml"))?;
    machines.fails(&init, "but no server.toml")?;
    fs::remove_dir_all(machines.path("s1/data"))?;
    machines.fails(&init, "but no server.toml")?;
    fs::rename(machines.path("server.toml"), machines.path("s1/server.toml"))?;
    machines.fails("server --config s1/server.toml", "data is gone")?;
    machines.fails(&format!("{init} --start"), "data is gone")?;
    machines.fails(&init, "already has an installation")?;

    // The keys have survived, so a kit can still be made.
    let export = "kit export kit --config s1/server.toml --passphrase-file phrase";
    ensure_fails(
        machines.command("echo a long passphrase > phrase", export).run(),
        "--offline",
    )?;
    machines.run(&format!("{export} --offline"))?;

    let restore = "server restore --kit kit --passphrase-file phrase --backup-file saved --dir s1 --yes";
    machines.fails(restore, "has the files of a server")?;
    fs::rename(machines.path("s1"), machines.path("lost"))?;
    machines.start_server("s1", restore)?;
    ensure!(machines.run("team list")?.contains("kept"));
    Ok(())
}

/// Checks that only the first holder of a valid server token receives the keys.
fn check_server_join(machines: &mut Machines) -> Result<()> {
    let join = machines.join(2, 1);
    let create = "server token create --region r2 > token";
    let expiring = machines.run("server token create --region r2 --ttl 1s")?;
    machines.run("agent token create --cluster other --region r1 > token")?;
    machines.fails(&join, "not for a server")?;

    for (user, revocation) in [("ann", "key delete ann --yes"), ("eve", "user lock eve")] {
        machines.run(&format!("user create {user} --role loft-management-admin"))?;
        machines.run(&format!("key create {user} --user {user} > second.key"))?;
        machines.run(&format!(
            "login {} --ca-file s1/ca.pem --access-key-file second.key",
            machines.url(1)
        ))?;
        machines.run(create)?;
        machines.login(1)?;
        machines.run(revocation)?;
        machines.fails(&join, "was revoked")?;
    }

    machines.run(create)?;
    let token = fs::read_to_string(machines.path("token"))?;
    let parts: Vec<&str> = token.trim().split('.').collect();
    machines.fails(&machines.join(2, 9), "check the URL")?;
    for (bad, expected) in [
        ("nonsense".to_owned(), "four parts"),
        (token.replace(parts[2], "wrong"), "not valid"),
        (token.replace(parts[3], &"0".repeat(64)), "CA"),
    ] {
        fs::write(machines.path("token"), bad)?;
        machines.fails(&join, expected)?;
    }
    fs::write(machines.path("token"), expiring)?;
    // Until the token expires, the name is what is rejected.
    eventually("the token to expire", || {
        machines.fails(&join.replace("--name s2", "--name s1"), "expired")
    })?;
    ensure!(
        fs::read_dir(machines.path("s2"))?.count() == 1,
        "a rejected server has more than its own key"
    );

    fs::write(machines.path("token"), &token)?;
    for file in ["s2/join-token.sha256", "s2/server.pem", "s2/server.toml"] {
        interrupt_at(machines, file, &join)?;
    }
    machines.fails(&machines.init(2), "but no server.toml")?;
    machines.fails(&join.replace("--dir s2", "--dir thief"), "used by another key")?;
    ensure!(machines.run(&join)? == machines.run(&join)?);
    for key in ["ca-key.pem", "seal.key"] {
        let [first, joined] = ["s1", "s2"].map(|dir| machines.path(dir).join(key));
        ensure!(fs::read(first)? == fs::read(&joined)?, "{key} differs");
        ensure!(fs::metadata(joined)?.permissions().mode() & 0o777 == 0o600);
    }
    machines.run(create)?;
    machines.fails(&join, "already part of an installation")?;
    fs::remove_file(machines.path("token"))?;
    machines.start_server("s2", &join)?;
    machines.wait_for_online("server", 2)?;

    let audit = machines.run("audit list --resource jointokens")?;
    for verb in ["create", "update"] {
        ensure!(
            audit.lines().any(|line| line.contains(verb) && line.contains(parts[1])),
            "{audit}"
        );
    }
    let recorded = machines.run("audit list -o json")? + &fs::read_to_string(machines.path("s1.log"))?;
    ensure!(
        !recorded.contains(parts[2]) && !recorded.contains("PRIVATE KEY"),
        "a secret was logged"
    );
    Ok(())
}

/// Checks that an agent joins with a URL and a token, and again after a revocation.
fn check_agent_join(machines: &mut Machines) -> Result<()> {
    let apiserver = tool("kube-apiserver");
    let tools = apiserver.parent().context("no directory")?.display();
    let without_tools = format!("agent join {} --token-file token --dir a", machines.url(1));
    let join = format!("{without_tools} --kube-tools '{tools}'");
    machines.run("server token create --region r1 > token")?;
    machines.fails(&join, "not valid")?;

    let create = "agent token create --cluster lab > token";
    machines.fails(create, "add --region")?;
    machines.fails(&format!("{create} --region typo"), "typo")?;
    machines.run(&format!("{create} --region r1"))?;
    machines.fails(&format!("{without_tools} --kube-tools missing"), "kube-apiserver")?;
    for file in ["a/ca.pem", "a/enrolment.token", "a/agent.toml"] {
        interrupt_at(machines, file, &join)?;
    }
    ensure!(machines.run(&join)? == machines.run(&join)?);
    machines.fails(&join.replace("--dir a", "--dir thief"), "used")?;
    machines.fails(&join.replace(&machines.url(1), &machines.url(2)), "another url")?;

    let config = fs::read_to_string(machines.path("a/agent.toml"))?;
    fs::write(
        machines.path("a/agent.toml"),
        config + "[isolation]\nseparate_users = false\n",
    )?;
    machines.spawn("agent", &format!("{join} --start"))?;
    machines.wait_for_online("agent", 1)?;
    machines.run("agent revoke lab --yes")?;
    machines.wait_for_online("agent", 0)?;
    machines.run(create)?;
    machines.run(&join)?;
    machines.wait_for_online("agent", 1)
}

#[test]
fn only_servers_and_agents_with_a_valid_token_join_an_installation() -> Result<()> {
    let mut machines = Machines::new()?;
    machines.start_server("s1", &machines.init(1))?;
    machines.login(1)?;

    check_no_second_installation(&mut machines)?;
    check_agent_join(&mut machines)?;
    check_server_join(&mut machines)
}
