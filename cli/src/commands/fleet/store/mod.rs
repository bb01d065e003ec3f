//! `hanse store`: translates etcd's flags and environment variables into a store configuration.
//!
//! Unsupported flags are rejected by name. Ignoring them would leave the user relying on a setting that has no effect.

mod flags;

use self::flags::{FLAGS, Flag, FlagKind, check_feature_gates, read_flags, usage_error};
use crate::daemon::async_runtime;
use crate::output::Output;
use hanse_api::duration::parse_duration;
use hanse_base::supervisor::error_chain;
use hanse_local::error::{Error, Result};
use hanse_server::standalone::config::{
    Address, ClientListen, ClientTls, Compaction, PeerTls, StoreConfig, StorePeer, TlsFiles,
};
use hanse_server::standalone::{ETCD_VERSION, run_store};
use hanse_telemetry::logging::{self, Format};
use std::collections::BTreeMap;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::time::Duration;

/// Environment variable that holds the log filter.
const LOG_FILTER: &str = "HANSE_LOG";

/// Default storage quota, the same as etcd's.
const DEFAULT_QUOTA: u64 = 2 << 30;

/// Shortest interval between watch progress notifications, the same as etcd's.
const MIN_PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// A URL in etcd's flags: scheme, host and port only.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Url {
    tls: bool,
    address: String,
}

fn url(flag: &str, text: &str) -> Result<Url> {
    match client_url(flag, text)? {
        ClientListen {
            address: Address::Port(address),
            tls,
        } => Ok(Url { tls, address }),
        _ => Err(usage_error(format!(
            "--{flag}: {text:?} is a Unix socket, which is supported for client URLs only"
        ))),
    }
}

/// Parses a client URL, which may also name a Unix socket.
fn client_url(flag: &str, text: &str) -> Result<ClientListen> {
    let invalid = |description: &str| usage_error(format!("--{flag}: {text:?} {description}"));
    let (scheme, rest) = text
        .trim()
        .split_once("://")
        .ok_or_else(|| invalid("needs a scheme, such as http://127.0.0.1:2379"))?;
    let tls = match scheme {
        "http" | "unix" => false,
        "https" | "unixs" => true,
        _ => return Err(invalid("must use the scheme http, https, unix or unixs")),
    };

    if matches!(scheme, "unix" | "unixs") {
        // As in etcd, the host part of the URL is the start of a relative path.
        let path = PathBuf::from(rest);
        return match path.file_name() {
            Some(_) => Ok(ClientListen {
                address: Address::Socket(path),
                tls,
            }),
            None => Err(invalid("needs a path, such as unix:///run/store.sock")),
        };
    }

    let address = rest.trim_end_matches('/');
    let port = address.rsplit_once(':').map(|(_, port)| port.parse::<u16>());
    match port {
        Some(Ok(_)) if !address.contains('/') => Ok(ClientListen {
            address: Address::Port(address.to_owned()),
            tls,
        }),
        _ => Err(invalid("must be of the form scheme://host:port")),
    }
}

fn single_url(flag: &str, text: &str) -> Result<Url> {
    if text.contains(',') {
        return Err(usage_error(format!(
            "--{flag}: only one URL is supported, found {text:?}"
        )));
    }
    url(flag, text)
}

struct FlagValues(BTreeMap<&'static str, String>);

impl FlagValues {
    fn get(&self, flag: &str) -> &str {
        self.0.get(flag).map_or("", String::as_str)
    }

    /// Returns the path that `flag` names, unless it is empty.
    fn path(&self, flag: &str) -> Option<PathBuf> {
        match self.get(flag) {
            "" => None,
            path => Some(PathBuf::from(path)),
        }
    }

    fn millis(&self, flag: &str) -> Result<Duration> {
        let number: u64 = self.number(flag)?;
        if number == 0 {
            return Err(usage_error(format!("--{flag} must be greater than zero")));
        }
        Ok(Duration::from_millis(number))
    }

    fn number(&self, flag: &str) -> Result<u64> {
        let value = self.get(flag);
        value
            .parse()
            .map_err(|_| usage_error(format!("--{flag} must be a whole number, found {value:?}")))
    }

    fn tls(&self, prefix: &str, auth_flag: &str) -> Result<Option<TlsFiles>> {
        let flag = |name: &str| format!("{prefix}{name}");
        let file = |name: &str| self.path(&flag(name));

        let ca = file("trusted-ca-file");
        let crl_flag = if prefix.is_empty() {
            "client-crl-file"
        } else {
            "peer-crl-file"
        };
        let crl = self.path(crl_flag);

        if crl.is_some() && (ca.is_none() || file("cert-file").is_none()) {
            return Err(usage_error(format!(
                "--{crl_flag} requires --{} and --{}: without them, clients do not present certificates",
                flag("cert-file"),
                flag("trusted-ca-file")
            )));
        }
        if self.get(auth_flag) == "true" && ca.is_none() {
            return Err(usage_error(format!(
                "--{auth_flag} requires --{}",
                flag("trusted-ca-file")
            )));
        }

        match (file("cert-file"), file("key-file")) {
            (Some(cert), Some(key)) => Ok(Some(TlsFiles { cert, key, ca, crl })),
            (None, None) => Ok(None),
            _ => Err(usage_error(format!(
                "--{} and --{} must be set together",
                flag("cert-file"),
                flag("key-file")
            ))),
        }
    }

    fn compaction(&self) -> Result<Compaction> {
        let mode = self.get("auto-compaction-mode");
        let retention = self.get("auto-compaction-retention");
        let invalid = || {
            usage_error(format!(
                "--auto-compaction-retention cannot be {retention:?} with mode {mode:?}"
            ))
        };
        match mode {
            _ if retention == "0" => Ok(Compaction::Off),
            "revision" => retention.parse().map(Compaction::Revision).map_err(|_| invalid()),
            "periodic" => retention_period(retention)
                .map(Compaction::Periodic)
                .ok_or_else(invalid),
            _ => Err(usage_error(format!(
                "--auto-compaction-mode must be periodic or revision, found {mode:?}"
            ))),
        }
    }

    fn watch_progress_interval(&self) -> Result<Duration> {
        let value = self.get("watch-progress-notify-interval");
        let interval = parse_duration(value).ok_or_else(|| {
            usage_error(format!(
                "--watch-progress-notify-interval must be a duration such as 5s, found {value:?}"
            ))
        })?;
        Ok(interval.max(MIN_PROGRESS_INTERVAL))
    }

    fn quota(&self) -> Result<Option<u64>> {
        let value = self.get("quota-backend-bytes");
        let number: i64 = value
            .parse()
            .map_err(|_| usage_error(format!("--quota-backend-bytes must be a whole number, found {value:?}")))?;
        Ok(match number {
            0 => Some(DEFAULT_QUOTA),
            _ => u64::try_from(number).ok(),
        })
    }

    /// Returns all members, and whether peer URLs use TLS. This member's entry must match its own flags.
    fn members(&self) -> Result<(Vec<StorePeer>, bool)> {
        let name = self.get("name");
        let own = self.get("initial-advertise-peer-urls");
        let own_url = single_url("initial-advertise-peer-urls", own)?;

        let listed = self.get("initial-cluster");
        let mut members = Vec::new();
        for entry in listed.split(',').filter(|entry| !entry.is_empty()) {
            let (peer, peer_url) = entry
                .split_once('=')
                .ok_or_else(|| usage_error(format!("--initial-cluster: {entry:?} is not of the form name=URL")))?;
            let peer_url = url("initial-cluster", peer_url)?;
            if peer_url.tls != own_url.tls {
                return Err(usage_error(
                    "--initial-cluster mixes http and https: all members must use the same scheme",
                ));
            }
            members.push(StorePeer {
                name: peer.trim().to_owned(),
                address: peer_url.address,
            });
        }
        if listed.is_empty() {
            members.push(StorePeer {
                name: name.to_owned(),
                address: own_url.address.clone(),
            });
        }

        let names: std::collections::BTreeSet<_> = members.iter().map(|peer| &peer.name).collect();
        if names.len() != members.len() {
            return Err(usage_error(
                "--initial-cluster lists a member twice: only one peer URL per member is supported",
            ));
        }

        let local_member = members.iter().find(|peer| peer.name == name);
        match local_member {
            Some(local_member) if local_member.address == own_url.address => Ok((members, own_url.tls)),
            Some(_) => Err(usage_error(format!(
                "--initial-cluster has another URL for {name} than --initial-advertise-peer-urls ({own})"
            ))),
            None => Err(usage_error(format!(
                "--initial-cluster does not name this member, {name}"
            ))),
        }
    }

    /// Parses the listen URLs of `flag`, which may be empty. `tls` is true if a server certificate is configured.
    fn listens(&self, flag: &str, tls: bool) -> Result<Vec<ClientListen>> {
        let listen = |text: &str| {
            let parsed = client_url(flag, text)?;
            if parsed.tls && !tls {
                return Err(usage_error(format!(
                    "--{flag} has a TLS URL ({text}), which requires --cert-file and --key-file, or --auto-tls"
                )));
            }
            Ok(parsed)
        };
        let value = self.get(flag).split(',').filter(|text| !text.is_empty());
        value.map(listen).collect()
    }

    /// Validates the advertised client URLs and returns them as given.
    fn advertised(&self) -> Result<Vec<String>> {
        let flag = "advertise-client-urls";
        let validate = |text: &str| client_url(flag, text).map(|_| text.trim().to_owned());
        self.get(flag).split(',').map(validate).collect()
    }

    fn clients(&self, tls: bool) -> Result<Vec<ClientListen>> {
        let flag = "listen-client-urls";
        let clients = self.listens(flag, tls)?;
        if clients.is_empty() {
            return Err(usage_error(format!("--{flag} needs a URL")));
        }
        Ok(clients)
    }

    fn metrics(&self, tls: bool) -> Result<Vec<ClientListen>> {
        let flag = "listen-metrics-urls";
        let metrics = self.listens(flag, tls)?;
        if metrics.iter().any(|one| matches!(one.address, Address::Socket(_))) {
            return Err(usage_error(format!("--{flag} takes http and https URLs only")));
        }
        Ok(metrics)
    }

    /// Returns the peer listen address and TLS settings. `secure` is true if the peer URLs use https.
    fn peers(&self, secure: bool) -> Result<(String, PeerTls)> {
        let peer_files = self.tls("peer-", "peer-client-cert-auth")?;
        let peer_tls = match (secure, peer_files) {
            (false, _) => PeerTls::Open,
            (true, Some(files)) if files.ca.is_some() => PeerTls::Files(files),
            (true, None) if self.get("peer-auto-tls") == "true" => PeerTls::Auto,
            (true, _) => {
                let needs = "--peer-cert-file, --peer-key-file and --peer-trusted-ca-file, or --peer-auto-tls";
                return Err(usage_error(format!(
                    "https peer URLs require {needs}, because members authenticate each other"
                )));
            }
        };
        let peer_listen = single_url("listen-peer-urls", self.get("listen-peer-urls"))?;
        if peer_listen.tls != secure {
            return Err(usage_error(
                "--listen-peer-urls and --initial-advertise-peer-urls must use the same scheme",
            ));
        }
        Ok((peer_listen.address, peer_tls))
    }

    fn config(&self) -> Result<StoreConfig> {
        let heartbeat = self.millis("heartbeat-interval")?;
        let election = self.millis("election-timeout")?;
        if heartbeat * 5 > election {
            return Err(usage_error(
                "--election-timeout must be at least five times --heartbeat-interval",
            ));
        }

        check_feature_gates(self.get("feature-gates"))?;
        let (members, secure) = self.members()?;
        let client_tls = match self.tls("", "client-cert-auth")? {
            Some(files) => Some(ClientTls::Files(files)),
            None if self.get("auto-tls") == "true" => Some(ClientTls::Auto),
            None => None,
        };
        let (peer_listen, peer_tls) = self.peers(secure)?;

        let state = self.get("initial-cluster-state");
        if state != "new" && state != "existing" {
            return Err(usage_error(format!(
                "--initial-cluster-state must be new or existing, found {state:?}"
            )));
        }

        let name = self.get("name");
        let data_dir = self
            .path("data-dir")
            .unwrap_or_else(|| PathBuf::from(format!("{name}.etcd")));

        Ok(StoreConfig {
            name: name.to_owned(),
            data_dir,
            token: self.get("initial-cluster-token").to_owned(),
            members,
            existing: state == "existing",
            rejoin: self.get("hanse-rejoin") == "true",
            strict: self.get("strict-reconfig-check") == "true",
            peer_listen,
            peer_tls,
            clients: self.clients(client_tls.is_some())?,
            metrics: self.metrics(client_tls.is_some())?,
            advertise: self.advertised()?,
            client_tls,
            heartbeat,
            election,
            snapshot_every: self.number("snapshot-count")?.max(1),
            watch_progress_interval: self.watch_progress_interval()?,
            compaction: self.compaction()?,
            quota: self.quota()?,
        })
    }
}

/// Parses a compaction retention: a Go duration, or a number of hours.
fn retention_period(text: &str) -> Option<Duration> {
    match text.parse::<u64>() {
        Ok(hours) => hours.checked_mul(3600).map(Duration::from_secs),
        Err(_) => parse_duration(text),
    }
}

fn version() -> String {
    let os = std::env::consts::OS;
    let arch = std::env::consts::ARCH;
    let arch = if arch == "x86_64" { "amd64" } else { arch };
    let own = env!("CARGO_PKG_VERSION");
    format!(
        "etcd Version: {ETCD_VERSION}\nGit SHA: hanse-{own}\nGo Version: none (Hanse {own})\nGo OS/Arch: {os}/{arch}\n"
    )
}

fn help() -> String {
    let mut text =
        "Run the replicated store as a drop-in replacement for etcd.\n\nUsage: hanse store [FLAGS]\n\nEvery flag \
         can also be set as an environment variable, such as ETCD_DATA_DIR for --data-dir. Unlisted etcd flags are \
         rejected.\n\n"
            .to_owned();
    for Flag {
        name,
        kind,
        default,
        description,
    } in &FLAGS
    {
        let only = match kind {
            FlagKind::Fixed(_) | FlagKind::FixedSwitch(_) => "; cannot be changed",
            FlagKind::Value | FlagKind::Switch => "",
        };
        text.push_str(&format!("  --{name} ({default:?}{only})\n        {description}\n"));
    }
    text
}

/// Applies `--log-level` by re-executing the process with the log filter set, since a process cannot safely modify its
/// own environment.
fn with_log_level(level: &str, args: &[String]) -> Result<()> {
    let filter = match level {
        "info" => return Ok(()),
        "debug" => "debug,openraft=info,h2=info,hyper=info,tower=info,rustls=info",
        "warn" => "warn,openraft=error",
        "error" | "panic" | "fatal" => "error",
        other => {
            return Err(usage_error(format!(
                "--log-level must be debug, info, warn or error, found {other:?}"
            )));
        }
    };
    if std::env::var_os(LOG_FILTER).is_some() {
        return Ok(());
    }
    let program = std::env::current_exe().map_err(|e| Error::failed(format!("cannot locate the hanse binary: {e}")))?;
    let failed = std::process::Command::new(program)
        .arg("store")
        .args(args)
        .env(LOG_FILTER, filter)
        .exec();
    Err(Error::failed(format!(
        "cannot restart with the requested log level: {failed}"
    )))
}

/// Runs `hanse store`.
pub(crate) fn run(args: &[String], output: &Output) -> Result<()> {
    match args.first().map(|first| first.trim_start_matches('-')) {
        Some("version") => return output.print(&version()),
        Some("help" | "h") => return output.print(&help()),
        _ => {}
    }

    let values = FlagValues(read_flags(args, std::env::vars())?);
    let config = values.config()?;

    with_log_level(values.get("log-level"), args)?;
    logging::init(Format::Json);
    let outcome = async_runtime()?.block_on(run_store(config));
    outcome.map_err(|e| Error::failed(error_chain(&e)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn configured(args: &[&str], variables: &[(&str, &str)]) -> Result<StoreConfig> {
        let args: Vec<String> = args.iter().map(|arg| (*arg).to_owned()).collect();
        let variables = variables.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned()));
        FlagValues(read_flags(&args, variables)?).config()
    }

    #[test]
    fn defaults_match_single_member_etcd() {
        let config = configured(&[], &[]).unwrap();
        assert_eq!(config.data_dir, PathBuf::from("default.etcd"));
        assert_eq!(config.peer_listen, "localhost:2380");
        assert_eq!(config.clients[0].address, Address::Port("localhost:2379".into()));
        assert_eq!(config.members.len(), 1);
        assert_eq!(config.peer_tls, PeerTls::Open);
        assert_eq!((config.client_tls, config.quota), (None, Some(2 << 30)));
    }

    #[test]
    fn flags_in_any_go_syntax_override_variables() {
        let variables = [
            ("ETCD_NAME", "env"),
            ("ETCD_DATA_DIR", "/env"),
            ("PATH", "x"),
            ("ETCD_VERIFY", "all"),
        ];
        let config = configured(&["-data-dir", "/a", "--auto-compaction-retention=1"], &variables).unwrap();
        assert_eq!((config.name.as_str(), config.data_dir), ("env", PathBuf::from("/a")));
        assert_eq!(config.compaction, Compaction::Periodic(Duration::from_secs(3600)));
    }

    #[test]
    fn accepts_go_values_renamed_flags_and_service_link_variables() {
        let flags = [
            "--experimental-watch-progress-notify-interval=1m30.5s",
            "--experimental-initial-corrupt-check=True",
            "--feature-gates=InitialCorruptCheck=true,LeaseCheckpoint=false",
            "--auto-compaction-retention=1h30m",
            "--hanse-rejoin=0",
        ];
        let variables = [
            ("ETCD_SERVICE_HOST", "10.0.0.1"),
            ("ETCD_PORT", "tcp://10.0.0.1:2379"),
            ("ETCD_CLIENT_PORT_2379_TCP_ADDR", "10.0.0.2"),
        ];
        let config = configured(&flags, &variables).unwrap();
        assert_eq!(config.watch_progress_interval, Duration::from_millis(90_500));
        assert_eq!(config.compaction, Compaction::Periodic(Duration::from_secs(5400)));
        assert!(!config.rejoin);
    }

    #[test]
    fn unsupported_flags_are_rejected_by_name() {
        let cases: [(&[&str], &str); 19] = [
            (&["--feature-gates=LeaseCheckpoint=true"], "LeaseCheckpoint"),
            (&["--feature-gates=InitialCorruptCheck"], "Name=true"),
            (&["--watch-progress-notify-interval=5"], "such as 5s"),
            (&["--gateway"], "--gateway"),
            (&["--discovery-srv=x"], "--discovery-srv"),
            (&["--unsafe-no-fsync"], "--unsafe-no-fsync"),
            (&["--quota-backend-bytes=1G"], "--quota-backend-bytes"),
            (&["--peer-client-cert-auth"], "--peer-trusted-ca-file"),
            (&["--listen-client-urls", "https://localhost:1"], "--cert-file"),
            (&["--listen-client-urls", "ftp://x:1"], "scheme"),
            (&["--listen-client-urls", "unix://"], "needs a path"),
            (&["--listen-peer-urls", "unix:///x"], "client URLs only"),
            (&["--listen-metrics-urls", "unix:///x"], "http and https URLs only"),
            (&["--client-crl-file=x"], "--trusted-ca-file"),
            (&["--heartbeat-interval=300"], "five times"),
            (
                &["--initial-cluster", "other=http://localhost:2380"],
                "does not name this member",
            ),
            (&["--initial-cluster", "default=http://localhost:1"], "another URL"),
            (
                &["--initial-advertise-peer-urls=https://localhost:2380"],
                "--peer-cert-file",
            ),
            (&["--name"], "needs a value"),
        ];
        for (args, word) in cases {
            let error = configured(args, &[]).unwrap_err().to_string();
            assert!(error.contains(word), "{args:?}: {error}");
        }
        let error = configured(&[], &[("ETCD_DISCOVERY", "x")]).unwrap_err().to_string();
        assert!(error.contains("ETCD_DISCOVERY"), "{error}");
    }

    #[test]
    fn supports_unix_sockets_and_separate_metrics_port() {
        let flags = [
            "--listen-client-urls=unix:///run/a.sock,unixs://localhost:1,https://localhost:2",
            "--listen-metrics-urls=http://localhost:3",
            "--cert-file=c",
            "--key-file=k",
            "--trusted-ca-file=a",
            "--client-crl-file=r",
            "--hanse-rejoin=false",
        ];
        let config = configured(&flags, &[]).unwrap();
        let listen = |address, tls| ClientListen { address, tls };
        let clients = [
            listen(Address::Socket("/run/a.sock".into()), false),
            listen(Address::Socket("localhost:1".into()), true),
            listen(Address::Port("localhost:2".into()), true),
        ];
        assert_eq!(config.clients, clients);
        assert_eq!(config.metrics, [listen(Address::Port("localhost:3".into()), false)]);
        let Some(ClientTls::Files(files)) = config.client_tls else {
            panic!("expected TLS files")
        };
        assert_eq!((files.crl, config.rejoin), (Some("r".into()), false));
    }

    #[test]
    fn auto_tls_applies_only_without_certificate_files() {
        let urls = [
            "--listen-client-urls=https://localhost:1",
            "--initial-advertise-peer-urls=https://localhost:2",
            "--listen-peer-urls=https://localhost:2",
        ];
        let with = |more: &[&'static str]| configured(&[&urls, more].concat(), &[]);
        let auto = with(&["--auto-tls", "--peer-auto-tls", "--quota-backend-bytes=-1"]).unwrap();
        assert_eq!(
            (auto.peer_tls, auto.client_tls, auto.quota),
            (PeerTls::Auto, Some(ClientTls::Auto), None)
        );
        let files = ["--peer-auto-tls", "--auto-tls", "--cert-file=a", "--key-file=b"];
        assert!(matches!(with(&files).unwrap().client_tls, Some(ClientTls::Files(_))));
        assert!(with(&["--auto-tls"]).is_err(), "peer TLS must require certificates too");
    }

    #[test]
    fn version_uses_etcd_format() {
        assert!(version().starts_with("etcd Version: 3."));
    }
}
