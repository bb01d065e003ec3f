//! Grows an installation from `hanse server init`, and then takes data and addresses away from its servers.

use anyhow::{Result, anyhow, ensure};
use hanse_e2e::loopback_machines::Machines;
use hanse_testkit::Run as _;
use hanse_testkit::blocking::eventually;
use std::fs;
use std::sync::mpsc::{TryRecvError, sync_channel};

#[test]
fn one_server_grows_to_five_while_it_serves_and_the_first_is_replaceable() -> Result<()> {
    let mut machines = Machines::new()?;
    machines.start_server("s1", &machines.init(1))?;
    machines.login(1)?;
    let mut write = machines.command("", "team create team-$NUMBER");
    let (growing, grown) = sync_channel::<()>(0);
    let writer = std::thread::spawn(move || {
        let mut written = 0;
        while grown.try_recv() == Err(TryRecvError::Empty) {
            write.env("NUMBER", written.to_string()).run()?;
            written += 1;
        }
        anyhow::Ok(written)
    });
    for n in 2..=5 {
        // Each joins through the newest server, without waiting for that one to become a voter.
        machines.run(&format!("server token create --region r{n} > token"))?;
        // On a slow machine, the command may time out and ask to be repeated.
        eventually("the join", || machines.run(&machines.join(n, n - 1)))?;
        machines.start_server(&format!("s{n}"), &machines.join(n, n - 1))?;
    }
    machines.wait_for_online("server", 5)?;
    drop(growing);
    let written: usize = writer.join().map_err(|_| anyhow!("the writer panicked"))??;

    // The first server's configuration names no other server, yet it recovers from the loss of its store.
    machines.login(2)?;
    machines.kill("s1")?;
    fs::remove_dir_all(machines.path("s1/data/store"))?;
    machines.start_server("s1", &machines.init(1))?;
    machines.wait_for_online("server", 5)?;

    // Without any data, it has to be removed and join again.
    machines.kill("s1")?;
    fs::remove_dir_all(machines.path("s1/data"))?;
    machines.fails("server --config s1/server.toml", "data is gone")?;
    eventually("the removal", || machines.run("server remove s1 --yes"))?;
    fs::remove_dir_all(machines.path("s1"))?;
    machines.run("server token create --region r1 > token")?;
    eventually("the join", || machines.run(&machines.join(1, 2)))?;
    machines.start_server("s1", &machines.join(1, 2))?;
    machines.wait_for_online("server", 5)?;

    machines.kill("s3")?;
    machines.kill("s4")?;
    eventually("a write", || machines.run("server token create --region r3"))?;
    let teams = machines.run("team list")?;
    ensure!(
        written > 0 && teams.lines().count() == written + 1,
        "{written} teams were created:\n{teams}"
    );
    Ok(())
}

#[test]
fn peer_is_found_again_after_its_name_moves_to_another_address() -> Result<()> {
    let mut machines = Machines::new()?;
    let old = machines.address(2);
    let new = machines.address(3);
    machines.set_hosts(&format!("{old} s2.test\n"))?;
    machines.start_server("s1", &machines.init(1))?;
    machines.login(1)?;
    machines.run("server token create --region r2 > token")?;
    let join = machines.join(2, 1).replace("--address", "--address s2.test --listen");
    machines.start_server("s2", &join)?;
    machines.wait_for_online("server", 2)?;

    machines.kill("s2")?;
    let config = machines.path("s2/server.toml");
    fs::write(&config, fs::read_to_string(&config)?.replace(&old, &new))?;
    machines.set_hosts(&format!("{new} s2.test\n"))?;
    machines.start_server("s2", &join)?;
    // The first server has kept running, and reports the second as online only if it can connect to it.
    machines.wait_for_online("server", 2)
}
