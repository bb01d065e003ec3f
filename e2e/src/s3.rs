//! A real S3 server, SeaweedFS, which checks signatures and listens only on loopback addresses.

use crate::store_cluster::tail;
use anyhow::{Context as _, Result};
use hanse_testkit::blocking::eventually;
use hanse_testkit::{AddressBlock, Run as _, lease_port, tool};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use tempfile::TempDir;

/// The parts of SeaweedFS, in the order of their ports.
const COMPONENTS: [&str; 4] = ["s3", "master", "volume", "filer"];
/// Distance between the HTTP port and the gRPC port of each part.
const GRPC_OFFSET: u16 = 10_000;

/// An S3 server with the bucket `hanse`. It is killed on drop.
pub struct S3Server {
    address: SocketAddr,
    ports: [(&'static str, u16); 4],
    process: Child,
    dir: TempDir,
    _block: AddressBlock,
}

impl S3Server {
    /// The only valid `AWS_ACCESS_KEY_ID`.
    pub const ACCESS_KEY: &str = "hanse-test";
    /// Its `AWS_SECRET_ACCESS_KEY`.
    pub const SECRET_KEY: &str = "not-a-real-secret-key";

    /// Starts a server, and waits until it stores objects.
    ///
    /// # Panics
    ///
    /// Panics if SeaweedFS is not installed or does not start.
    pub fn start() -> Self {
        Self::try_start().unwrap_or_else(|error| panic!("cannot start SeaweedFS: {error:#}"))
    }

    fn try_start() -> Result<Self> {
        let block = AddressBlock::lease()?;
        // SeaweedFS also binds 127.0.0.1, and names Unix sockets after its ports, so the block is not enough.
        let ip = block.ip(9, 1);
        let ports = COMPONENTS.map(|name| (name, lease_port()));
        let [(_, s3_port), ..] = ports;
        let address = SocketAddr::from((ip, s3_port));

        let dir = tempfile::tempdir()?;
        let key = json!({ "accessKey": Self::ACCESS_KEY, "secretKey": Self::SECRET_KEY });
        let config = json!({ "identities": [{ "name": "test", "credentials": [key], "actions": ["Admin"] }] });
        fs::write(dir.path().join("s3.json"), config.to_string())?;

        let options = "-logtostderr server -dir=. -master.peers=none -master.telemetry=false -volume.max=64 \
                       -master.volumeSizeLimitMB=256 -volume.minFreeSpace=0 -s3 -s3.config=s3.json -s3.port.iceberg=0";
        let process = Command::new(tool("weed"))
            .env_clear()
            .current_dir(&dir)
            .args(options.split(' '))
            .arg(format!("-ip={ip}"))
            .args(ports.map(|(name, port)| format!("-{name}.port={port}")))
            .stdout(Stdio::null())
            .stderr(File::create(dir.path().join("log"))?)
            .spawn()?;
        let server = Self {
            address,
            ports,
            process,
            dir,
            _block: block,
        };

        // After the first write, the master holds the next ones until it has run for 15 seconds.
        let write = || server.curl(&["-X", "PUT", "-d", "ready"], "/ready");
        eventually("the bucket", || server.request("PUT", ""))
            .and_then(|_| eventually("a write", write))
            .and_then(|_| eventually("a second write", write))
            .with_context(|| tail(&server.dir.path().join("log")))?;
        server.request("DELETE", "/ready")?;
        Ok(server)
    }

    /// Returns the address of the S3 API, for `outbound.allow`.
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the storage URL of `prefix` in the bucket.
    pub fn url(&self, prefix: &str) -> String {
        format!("s3://hanse/{prefix}?endpoint=http://{}", self.address)
    }

    /// Returns the content of a file for `--credentials-file`.
    pub fn credentials() -> String {
        format!(
            "AWS_ACCESS_KEY_ID={}\nAWS_SECRET_ACCESS_KEY={}\n",
            Self::ACCESS_KEY,
            Self::SECRET_KEY
        )
    }

    /// Sends a signed request, and returns the response. `suffix` is the path or query after the bucket's name.
    ///
    /// # Errors
    ///
    /// Returns an error unless the request succeeds.
    pub fn request(&self, method: &str, suffix: &str) -> Result<String> {
        self.curl(&["-X", method], suffix)
    }

    /// Gives the bucket a quota of 1 MiB, and enforces it. The server rejects writes once it has noticed an excess.
    ///
    /// # Errors
    ///
    /// Returns an error if the SeaweedFS shell fails.
    pub fn enforce_quota(&self) -> Result<()> {
        let script = "s3.bucket.quota -name=hanse -op=set -sizeMB=1\ns3.bucket.quota.enforce -apply\n";
        let [_, (_, master_port), ..] = self.ports;
        let master = format!("-master={}:{master_port}", self.address.ip());
        Command::new(tool("weed"))
            .env_clear()
            .env("TMPDIR", self.dir.path())
            .args(["shell", &master])
            .input(script)?
            .run()
            .map(drop)
    }

    /// Suspends or resumes the server. While it is suspended, requests hang.
    ///
    /// # Errors
    ///
    /// Returns an error if the process cannot be signalled.
    pub fn set_paused(&self, is_paused: bool) -> Result<()> {
        let signal = if is_paused { Signal::STOP } else { Signal::CONT };
        Ok(kill_process(Pid::from_child(&self.process), signal)?)
    }

    fn curl(&self, args: &[&str], suffix: &str) -> Result<String> {
        Command::new(tool("curl"))
            .env_clear()
            .args(["-fsS", "--max-time", "60", "--aws-sigv4", "aws:amz:us-east-1:s3"])
            .args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"])
            .args(["--user", &format!("{}:{}", Self::ACCESS_KEY, Self::SECRET_KEY)])
            .args(args)
            .arg(format!("http://{}/hanse{suffix}", self.address))
            .run()
    }
}

impl Drop for S3Server {
    fn drop(&mut self) {
        if let Err(error) = self.process.kill().and_then(|()| self.process.wait()) {
            eprintln!("cannot stop SeaweedFS: {error}");
        }
        for (name, port) in self.ports {
            // Only some parts have both sockets.
            fs::remove_file(format!("/tmp/seaweedfs-{name}-{port}.sock")).ok();
            fs::remove_file(format!("/tmp/seaweedfs-{name}-grpc-{}.sock", port + GRPC_OFFSET)).ok();
        }
    }
}
