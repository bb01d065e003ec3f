//! Servers and agents on loopback addresses that are installed with `init` and `join`, without `hanse up`.

use crate::output::ensure_fails;
use crate::processes::Background;
use anyhow::{Context as _, Result, ensure};
use hanse_os::fs::{FileMode, write_atomic};
use hanse_testkit::blocking::eventually;
use hanse_testkit::{AddressBlock, Run as _};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use tempfile::TempDir;

/// A working directory with one subdirectory per machine. Server `n` is named `s<n>`, and is in the region `r<n>`.
///
/// Commands are lines for `sh`, so a test can use relative paths and redirections. Dropping it kills the processes.
#[derive(Debug)]
pub struct Machines {
    processes: BTreeMap<String, Background>,
    dir: TempDir,
    block: AddressBlock,
}

impl Machines {
    /// Creates the directory and leases the addresses of the machines.
    ///
    /// # Errors
    ///
    /// Returns an error if the directory cannot be created.
    pub fn new() -> Result<Self> {
        Ok(Self {
            block: AddressBlock::lease()?,
            processes: BTreeMap::new(),
            dir: tempfile::tempdir()?,
        })
    }

    /// Returns the path of `name` in the working directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Returns the IP address of server `n`.
    pub fn address(&self, n: u8) -> String {
        self.block.ip(n, 1).to_string()
    }

    /// Returns the URL of server `n`.
    pub fn url(&self, n: u8) -> String {
        format!("https://{}:8443", self.address(n))
    }

    /// Returns the arguments that make server `n` the first of an installation.
    pub fn init(&self, n: u8) -> String {
        format!(
            "server init --name s{n} --region r{n} --address {} --dir s{n}",
            self.address(n)
        )
    }

    /// Returns the arguments that join server `n` through server `via`, with the token in the file `token`.
    pub fn join(&self, n: u8, via: u8) -> String {
        let url = self.url(via);
        let address = self.address(n);
        format!("server join {url} --token-file token --name s{n} --address {address} --dir s{n}")
    }

    /// Makes later commands resolve names only from `hosts`, in mount namespaces of their own. This needs root.
    ///
    /// # Errors
    ///
    /// Returns an error if a file cannot be written.
    pub fn set_hosts(&self, hosts: &str) -> Result<()> {
        write_atomic(&self.path("nsswitch.conf"), b"hosts: files\n", FileMode::Umask)?;
        // The file is changed in place, so that running processes see the change through their bind mounts.
        Ok(fs::write(self.path("hosts"), hosts)?)
    }

    /// Returns a command that runs the shell code `before`, and then `hanse` with `args` in the same process.
    pub fn command(&self, before: &str, args: &str) -> Command {
        let mut script = format!("umask 077\n{before}\nexec \"$0\" {args}");
        let mut command = Command::new("sh");
        if self.path("hosts").exists() {
            script.insert_str(
                0,
                "mount -n --bind hosts /etc/hosts\nmount -n --bind nsswitch.conf /etc/nsswitch.conf\n",
            );
            command = Command::new("unshare");
            command.args(["--mount", "sh"]);
        }

        command.args(["-ec", &script]).arg(hanse_testkit::hanse_binary());
        command
            .env_clear()
            .env("PATH", "/usr/bin:/bin")
            .env("HOME", self.dir.path());
        command.current_dir(self.dir.path()).stdin(Stdio::null());
        command
    }

    /// Runs `hanse` and returns its standard output.
    ///
    /// # Errors
    ///
    /// Returns an error with its standard error if it fails.
    pub fn run(&self, args: &str) -> Result<String> {
        self.command("", args).run()
    }

    /// Runs `hanse`, which must fail with a message that contains `expected`.
    ///
    /// # Errors
    ///
    /// Returns an error if it succeeds, or fails for another reason.
    pub fn fails(&self, args: &str, expected: &str) -> Result<()> {
        ensure_fails(self.run(args), expected).map(drop)
    }

    /// Runs `hanse` in the background, as the process `name`.
    ///
    /// # Errors
    ///
    /// Returns an error if the process cannot be spawned.
    pub fn spawn(&mut self, name: &str, args: &str) -> Result<()> {
        let log = File::create(self.path(&format!("{name}.log")))?;
        let mut command = self.command("", args);
        command
            .env("NOTIFY_SOCKET", self.path(&format!("{name}.notify")))
            .stdout(log.try_clone()?)
            .stderr(log);
        self.processes.insert(name.to_owned(), Background(command.spawn()?));
        Ok(())
    }

    /// Runs the `init` or `join` in `args` with `--start`, and waits for the server's notification as systemd does.
    ///
    /// # Errors
    ///
    /// Returns an error with the server's log if it does not become ready.
    pub fn start_server(&mut self, name: &str, args: &str) -> Result<()> {
        let socket_path = self.path(&format!("{name}.notify"));
        let socket = UnixDatagram::bind(&socket_path)?;
        socket.set_nonblocking(true)?;
        self.spawn(name, &format!("{args} --start"))?;

        let log = self.path(&format!("{name}.log"));
        let mut message = [0; 7];
        let Background(child) = self.processes.get_mut(name).context("no such process")?;
        let waited = eventually(name, || {
            socket.recv(&mut message).is_ok() || !matches!(child.try_wait(), Ok(None))
        });

        ensure!(
            waited.is_ok() && &message == b"READY=1",
            "{name} is not ready:\n{}",
            fs::read_to_string(log)?
        );
        Ok(fs::remove_file(socket_path)?)
    }

    /// Kills the process `name`.
    ///
    /// # Errors
    ///
    /// Returns an error if there is no such process.
    pub fn kill(&mut self, name: &str) -> Result<()> {
        self.processes.remove(name).map(drop).context("no such process")
    }

    /// Logs in to server `n` as the administrator that server 1 has created.
    ///
    /// # Errors
    ///
    /// Returns an error if the login fails.
    pub fn login(&self, n: u8) -> Result<()> {
        self.run(&format!(
            "login {} --ca-file s1/ca.pem --access-key-file s1/admin.key",
            self.url(n)
        ))
        .map(drop)
    }

    /// Waits until exactly `count` objects in the output of `hanse <noun> list` are online, and vote if they can.
    ///
    /// # Errors
    ///
    /// Returns an error on timeout.
    pub fn wait_for_online(&self, noun: &str, count: usize) -> Result<()> {
        eventually(&format!("{count} online {noun}s"), || {
            let all: Vec<Value> = serde_json::from_str(&self.run(&format!("{noun} list -o json"))?)?;
            let is_online = |s: &&Value| s["online"] == true && s.get("role").is_none_or(|role| role == "Voter");
            let online = all.iter().map(|object| &object["status"]).filter(is_online).count();
            ensure!(
                online == count,
                "{online} are online instead of {count}: {}",
                Value::from(all)
            );
            Ok(())
        })
    }
}
