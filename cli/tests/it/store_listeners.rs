//! Compares the additional listeners of `hanse store` with a real etcd: Unix sockets, metrics ports and certificate
//! revocation lists.

use crate::support::processes::{Process, etcdctl, lease_addresses};
use hanse_api::Timestamp;
use hanse_base::clock::{Clock as _, SystemClock};
use hanse_crypto::pki::{Ca, LeafSpec, load_certs, load_key};
use hanse_testkit::{Run as _, blocking, hanse_binary, tool};
use rustix::process::{Pid, Signal, kill_process};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, CertificateRevocationListDer};
use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::Arc;

/// Returns commands for etcd and for `hanse store`, each with a label for assertions.
fn programs() -> [(&'static str, Command); 2] {
    let etcd = tool("etcd");
    [("etcd", Command::new(etcd)), ("hanse", hanse())]
}

pub(crate) fn hanse() -> Command {
    let mut command = Command::new(hanse_binary());
    command.arg("store").env_remove("HANSE_LOG");
    command
}

/// Returns the current contents of a log file.
fn read_log(log: &Path) -> String {
    fs::read_to_string(log).unwrap_or_default()
}

impl Process {
    /// Starts a member that logs to `log`, and waits until it serves requests.
    pub(crate) fn ready(command: &mut Command, log: &Path) -> Self {
        let served = || read_log(log).matches("ready to serve client requests").count();
        let before = served();
        let file = File::options().create(true).append(true).open(log).unwrap();
        let mut process = Self(command.stdout(Stdio::null()).stderr(file).spawn().unwrap());
        blocking::eventually("member that serves", || {
            assert!(
                process.0.try_wait().unwrap().is_none(),
                "the process exited: {}",
                read_log(log)
            );
            served() > before
        })
        .unwrap();
        process
    }

    fn kill(mut self) {
        self.0.kill().unwrap();
    }

    /// Stops the process gracefully, with SIGTERM.
    fn stop(mut self) {
        kill_process(Pid::from_child(&self.0), Signal::TERM).unwrap();
        self.0.wait().unwrap();
    }
}

/// Runs an etcdctl command that may fail. etcdctl retries a rejected connection until its timeout, so that is short.
fn attempt(endpoint: &str, args: &[&str]) -> Output {
    let mut command = etcdctl(endpoint, &["--dial-timeout=2s", "--command-timeout=3s"]);
    command.args(args).output().unwrap()
}

/// Runs an etcdctl command that must succeed, and returns its standard output.
pub(crate) fn ok(endpoint: &str, more: &[&str], args: &[&str]) -> String {
    etcdctl(endpoint, more).args(args).run().unwrap()
}

pub(crate) fn now() -> Timestamp {
    SystemClock::new().wall()
}

/// Writes a key and a certificate for localhost to `dir`, and returns the certificate.
pub(crate) fn certificate(ca: &Ca, dir: &Path, name: &str) -> CertificateDer<'static> {
    let spec = LeafSpec {
        common_name: name.to_owned(),
        dns: vec!["localhost".to_owned()],
        ips: vec!["127.0.0.1".parse().unwrap()],
        client: true,
        server: true,
        days: 1,
        ..LeafSpec::default()
    };
    let leaf = ca.issue(&spec, now()).unwrap();
    fs::write(dir.join(format!("{name}.crt")), &leaf.cert).unwrap();
    fs::write(dir.join(format!("{name}.key")), &leaf.key).unwrap();
    load_certs(&leaf.cert).unwrap().remove(0)
}

/// Atomically replaces the revocation list. It is written as DER, the only format that etcd reads.
fn revoke(ca: &Ca, path: &Path, revoked: &[CertificateDer<'_>]) {
    let list = ca.revoke(revoked, now()).unwrap();
    let der = CertificateRevocationListDer::from_pem_slice(list.as_bytes()).unwrap();
    let temp_path = path.with_extension("new");
    fs::write(&temp_path, &der).unwrap();
    fs::rename(temp_path, path).unwrap();
}

/// Runs a member on plaintext and TLS Unix sockets, and returns the observed behaviour.
fn observe_unix_sockets(command: &mut Command, dir: &Path) -> Vec<String> {
    let ca = Ca::generate("sockets", 1, now()).unwrap();
    certificate(&ca, dir, "server");
    let path_of = |name: &str| dir.join(name).display().to_string();
    let plain = format!("unix://{}", path_of("plain"));
    let secure = format!("unixs://{}", path_of("secure"));
    let peer = format!("http://{}", lease_addresses(1)[0]);
    command
        .args(["--listen-client-urls", &format!("{plain},{secure}")])
        .args(["--advertise-client-urls", &plain, "--data-dir", &path_of("data")])
        .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
        .args(["--initial-cluster", &format!("default={peer}")])
        .args([
            "--cert-file",
            &path_of("server.crt"),
            "--key-file",
            &path_of("server.key"),
        ]);
    let tls = ["--insecure-transport=false", "--insecure-skip-tls-verify"];
    let member = Process::ready(command, &dir.join("log"));
    let mut seen = vec![ok(&plain, &[], &["put", "k", "v"]), ok(&secure, &tls, &["get", "k"])];
    // The advertised URL is usable by clients.
    let list = ok(&plain, &[], &["member", "list"]);
    assert!(list.contains(&plain), "{list}");
    let health = ok(&plain, &[], &["endpoint", "health", "--cluster"]);
    seen.push(
        health
            .split(':')
            .next_back()
            .unwrap()
            .contains("is healthy")
            .to_string(),
    );
    let mode = |name: &str| fs::metadata(dir.join(name)).unwrap().permissions().mode();
    seen.extend(["plain", "secure"].map(|name| format!("{:o}", mode(name))));
    member.kill();
    assert!(
        dir.join("plain").exists(),
        "a killed process should leave its socket behind"
    );
    let again = Process::ready(command, &dir.join("log"));
    seen.push(ok(&plain, &[], &["get", "k"]));
    again.stop();
    seen.extend(["plain", "secure"].map(|name| dir.join(name).exists().to_string()));
    seen
}

#[test]
fn unix_sockets_behave_as_in_etcd() {
    let programs = programs();
    let [theirs, ours] = programs.map(|(_, mut command)| {
        let dir = tempfile::tempdir().unwrap();
        observe_unix_sockets(&mut command, dir.path())
    });
    assert_eq!(ours, theirs);
}

/// Returns the status code of an HTTP/1.1 GET request.
pub(crate) fn status(address: &str, path: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    write!(stream, "GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    text.split(' ').nth(1).unwrap().to_owned()
}

#[test]
fn metrics_and_client_ports_serve_the_same_paths_as_etcd() {
    let programs = programs();
    let paths = [
        "/metrics",
        "/health",
        "/livez",
        "/livez?verbose",
        "/readyz",
        "/readyz/linearizable_read",
        "/version",
        "/nothing",
    ];
    let [theirs, ours] = programs.map(|(_, mut command)| {
        let dir = tempfile::tempdir().unwrap();
        let ports = lease_addresses(3);
        let [client, peer, metrics] = [0, 1, 2].map(|n| format!("http://{}", ports[n]));
        command
            .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
            .args(["--initial-cluster", &format!("default={peer}")])
            .args(["--listen-metrics-urls", &metrics, "--data-dir"])
            .arg(dir.path().join("data"));
        let _member = Process::ready(&mut command, &dir.path().join("log"));
        let statuses = |at: usize| paths.map(|path| format!("{path} {}", status(&ports[at], path)));
        let pages = [statuses(0), statuses(2)];
        let call = attempt(&metrics, &["get", "k"]);
        (pages, call.status.success())
    });
    assert_eq!(
        ours, theirs,
        "client port, metrics port, and whether the metrics port accepts gRPC calls"
    );
}

/// Requests `/health` with the client certificate `who`. Returns `None` if the connection is rejected.
fn health(address: &str, dir: &Path, who: &str) -> Option<String> {
    let read = |name: String| fs::read_to_string(dir.join(name)).unwrap();
    let mut roots = RootCertStore::empty();
    for authority in load_certs(&read("ca.crt".to_owned())).unwrap() {
        roots.add(authority).unwrap();
    }
    let config = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_client_auth_cert(
            load_certs(&read(format!("{who}.crt"))).unwrap(),
            load_key(&read(format!("{who}.key"))).unwrap(),
        )
        .unwrap();
    let session = ClientConnection::new(Arc::new(config), "127.0.0.1".try_into().unwrap()).unwrap();
    let mut stream = StreamOwned::new(session, TcpStream::connect(address).unwrap());
    let request = "GET /health HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n";
    stream.write_all(request.as_bytes()).ok()?;
    let mut response = [0; 12];
    stream.read_exact(&mut response).ok()?;
    Some(String::from_utf8_lossy(&response).into_owned())
}

/// A member that requires client certificates and checks a revocation list.
struct MtlsMember {
    dir: tempfile::TempDir,
    ca: Ca,
    ports: Vec<String>,
}

impl MtlsMember {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let ca = Ca::generate("clients", 1, now()).unwrap();
        fs::write(dir.path().join("ca.crt"), ca.cert_pem()).unwrap();
        let ports = lease_addresses(3);
        Self { dir, ca, ports }
    }

    fn path_of(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    fn start(&self, command: &mut Command) -> Process {
        let client = self.client();
        let peer = format!("http://{}", self.ports[1]);
        command
            .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
            .args(["--initial-cluster", &format!("default={peer}")])
            .args(["--listen-metrics-urls", &format!("https://{}", self.ports[2])])
            .args([
                "--cert-file",
                &self.path_of("server.crt"),
                "--key-file",
                &self.path_of("server.key"),
            ])
            .args(["--client-cert-auth", "--trusted-ca-file", &self.path_of("ca.crt")])
            .args([
                "--client-crl-file",
                &self.path_of("list"),
                "--data-dir",
                &self.path_of("data"),
            ]);
        Process::ready(command, &self.dir.path().join("log"))
    }

    fn client(&self) -> String {
        format!("https://{}", self.ports[0])
    }

    /// Returns true if the client is accepted. The client port and the metrics port must agree.
    fn admits(&self, who: &str) -> bool {
        let [calls, metrics] = [0, 2].map(|port| health(&self.ports[port], self.dir.path(), who).is_some());
        assert_eq!(calls, metrics, "{who}: both ports must give the same result");
        calls
    }

    /// Returns the etcdctl flags for the client certificate `who`.
    fn flags(&self, who: &str) -> Vec<String> {
        let cert = self.path_of(&format!("{who}.crt"));
        let key = self.path_of(&format!("{who}.key"));
        let flags = ["--cacert", &self.path_of("ca.crt"), "--cert", &cert, "--key", &key];
        flags.map(str::to_owned).into()
    }

    fn put(&self, who: &str) -> Command {
        let mut command = etcdctl(&self.client(), &["put", "k", who]);
        command.args(self.flags(who));
        command
    }
}

#[test]
fn revoked_client_is_rejected_and_invalid_crl_admits_no_new_client() {
    let programs = programs();
    for (name, mut command) in programs {
        let member = MtlsMember::new();
        let dir = member.dir.path();
        let [_, bad, good] = ["server", "bad", "good"].map(|name| certificate(&member.ca, dir, name));
        let list = dir.join("list");
        revoke(&member.ca, &list, &[]);
        let _member = member.start(&mut command);
        let admitted = || [member.admits("bad"), member.admits("good")];
        assert_eq!(admitted(), [true, true], "{name}");
        // Open a watch before its client is revoked.
        let watch_output = dir.join("told");
        let mut watch = Command::new(tool("etcdctl"));
        watch.args(["--endpoints", &member.client()]).args(member.flags("bad"));
        watch
            .args(["watch", "k"])
            .stdout(File::create(&watch_output).unwrap())
            .stderr(Stdio::null());
        let _watch = Process(watch.spawn().unwrap());
        blocking::eventually("event", || {
            member.put("good").run().unwrap();
            read_log(&watch_output).contains("PUT")
        })
        .unwrap();
        revoke(&member.ca, &list, std::slice::from_ref(&bad));
        assert_eq!(admitted(), [false, true], "{name}");
        member.put("bad").arg("--command-timeout=3s").run_failing().expect(name);
        if name == "etcd" {
            // etcd never ends the watch, and rejects all clients while the list is unreadable.
            fs::write(&list, "nonsense").unwrap();
            assert_eq!(admitted(), [false, false], "{name}");
            continue;
        }
        blocking::eventually("end of the open watch", || {
            member.put("good").run().unwrap();
            let cut = "closing client connection: its certificate was revoked";
            read_log(&dir.join("log")).contains(cut)
        })
        .unwrap();
        fs::write(&list, "nonsense").unwrap();
        assert_eq!(admitted(), [false, true], "the previous list must stay in effect");
        assert!(read_log(&dir.join("log")).contains("the previous one stays in effect"));
        revoke(&member.ca, &list, &[bad, good]);
        assert_eq!(admitted(), [false, false]);
    }
}

/// A three-member cluster, with its data and logs in one directory.
struct Members {
    dir: tempfile::TempDir,
    ports: Vec<String>,
    running: Vec<Option<Process>>,
}

impl Members {
    fn log(&self, n: usize) -> PathBuf {
        self.dir.path().join(format!("m{n}.log"))
    }

    fn client(&self, n: usize) -> String {
        format!("http://{}", self.ports[2 * n])
    }

    fn start(&mut self, n: usize) {
        let peer = |n: usize| format!("https://{}", self.ports[2 * n + 1]);
        let all: Vec<String> = (0..3).map(|n| format!("m{n}={}", peer(n))).collect();
        let path_of = |name: &str| self.dir.path().join(name).display().to_string();
        let name = format!("m{n}");
        let client = self.client(n);
        let log = File::options().create(true).append(true).open(self.log(n)).unwrap();
        let child = hanse()
            .args([
                "--name",
                &name,
                "--initial-cluster",
                &all.join(","),
                "--data-dir",
                &path_of(&name),
            ])
            .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
            .args([
                "--listen-peer-urls",
                &peer(n),
                "--initial-advertise-peer-urls",
                &peer(n),
            ])
            .args(["--peer-cert-file", &path_of(&format!("{name}.crt"))])
            .args(["--peer-key-file", &path_of(&format!("{name}.key"))])
            .args([
                "--peer-trusted-ca-file",
                &path_of("ca.crt"),
                "--peer-crl-file",
                &path_of("list"),
            ])
            .stderr(log)
            .spawn()
            .unwrap();
        self.running[n] = Some(Process(child));
    }

    fn writes(&self, n: usize) -> bool {
        attempt(&self.client(n), &["put", "k", "v"]).status.success()
    }
}

#[test]
fn member_with_revoked_certificate_is_rejected_by_all_peers() {
    let dir = tempfile::tempdir().unwrap();
    let ca = Ca::generate("members", 1, now()).unwrap();
    fs::write(dir.path().join("ca.crt"), ca.cert_pem()).unwrap();
    let [_, _, third] = ["m0", "m1", "m2"].map(|name| certificate(&ca, dir.path(), name));
    let list = dir.path().join("list");
    revoke(&ca, &list, &[]);
    let mut members = Members {
        dir,
        ports: lease_addresses(6),
        running: vec![None, None, None],
    };
    (0..3).for_each(|n| members.start(n));
    for n in 0..3 {
        blocking::eventually("write through each member", || members.writes(n)).unwrap();
    }
    members.running[2] = None;
    revoke(&ca, &list, &[third]);
    members.start(2);
    blocking::eventually("refusal by the others", || {
        let logs = [0, 1].map(|n| read_log(&members.log(n)));
        let refused = |log: &String| log.contains("rejected a member: its certificate was revoked");
        logs.iter().any(refused)
    })
    .unwrap();
    for n in [0, 1] {
        blocking::eventually("a write through the others", || members.writes(n)).unwrap();
    }
    assert!(!members.writes(2));
    revoke(&ca, &list, &[]);
    blocking::eventually("write through the third member", || members.writes(2)).unwrap();
}
