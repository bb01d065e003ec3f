//! Interrupts `hanse server init` before each file that it writes.

use crate::promises::init_and_join::interrupt_at;
use anyhow::{Context as _, Result, ensure};
use hanse_e2e::loopback_machines::Machines;
use serde_json::Value;
use std::fs;

/// The files of the first server.
const FILES: [&str; 7] = [
    "ca.pem",
    "ca-key.pem",
    "seal.key",
    "admin.key",
    "server-key.pem",
    "server.pem",
    "server.toml",
];

#[test]
fn init_interrupted_at_any_step_leaves_one_administrator_whose_key_works() -> Result<()> {
    for file in FILES {
        let mut machines = Machines::new()?;
        let init = machines.init(1);
        interrupt_at(&machines, &format!("s1/{file}"), &init)?;
        let printed = machines.run(&init)?;
        let key = fs::read_to_string(machines.path("s1/admin.key"))?;
        ensure!(
            !printed.contains(key.trim()) && printed.contains("hanse server join https://"),
            "{printed}"
        );
        // An interruption after the last step changes nothing.
        ensure!(machines.run(&init)? == printed);
        ensure!(fs::read_to_string(machines.path("s1/admin.key"))? == key);

        machines.start_server("s1", &init)?;
        let mut commands = printed.lines().filter_map(|line| line.trim().strip_prefix("hanse "));
        machines.run(
            commands
                .find(|args| args.starts_with("login"))
                .context("no login command")?,
        )?;
        for list in ["user list -o json", "key list --all-owners -o json"] {
            let all: Vec<Value> = serde_json::from_str(&machines.run(list)?)?;
            ensure!(all.len() == 1, "{all:?}");
        }
    }
    Ok(())
}
