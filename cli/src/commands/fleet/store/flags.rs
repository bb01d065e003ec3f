//! The etcd flags and environment variables that `hanse store` supports.

use hanse_local::error::{Error, Result};
use std::collections::BTreeMap;

/// Prefix of etcd's environment variables.
const ENV_PREFIX: &str = "ETCD_";
/// Variables with that prefix that do not correspond to etcd flags and are ignored.
const IGNORED_VARIABLES: [&str; 3] = ["ETCD_VERIFY", "ETCD_UNSUPPORTED_ARCH", "ETCD_VERSION"];
/// Names of flags in etcd 3.5, which kubeadm 1.33 writes, and their current names.
const RENAMED_FLAGS: [(&str, &str); 1] = [(
    "experimental-watch-progress-notify-interval",
    "watch-progress-notify-interval",
)];

/// Syntax and accepted values of a flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FlagKind {
    /// Takes a value.
    Value,
    /// Boolean flag. Without a value, it means true.
    Switch,
    /// Accepts only etcd's default, given as a space-separated list of equivalent values.
    Fixed(&'static str),
    /// Boolean flag that accepts only the given value.
    FixedSwitch(&'static str),
}

/// Name, kind, default and description of each flag, in the order shown by `--help`.
pub(super) const FLAGS: [(&str, FlagKind, &str, &str); 50] = [
    ("name", FlagKind::Value, "default", "name of this member"),
    (
        "data-dir",
        FlagKind::Value,
        "",
        "path to the data directory [default: <name>.etcd]",
    ),
    (
        "listen-client-urls",
        FlagKind::Value,
        "http://localhost:2379",
        "URLs to listen on for client traffic; unix:///PATH and unixs:///PATH (TLS) are Unix sockets",
    ),
    (
        "advertise-client-urls",
        FlagKind::Value,
        "http://localhost:2379",
        "URLs to advertise to clients",
    ),
    (
        "listen-peer-urls",
        FlagKind::Value,
        "http://localhost:2380",
        "URL to listen on for peer traffic (only one)",
    ),
    (
        "initial-advertise-peer-urls",
        FlagKind::Value,
        "http://localhost:2380",
        "URL to advertise to other members",
    ),
    (
        "initial-cluster",
        FlagKind::Value,
        "",
        "all members, as comma-separated name=URL pairs [default: only this member]",
    ),
    ("initial-cluster-state", FlagKind::Value, "new", "new or existing"),
    (
        "initial-cluster-token",
        FlagKind::Value,
        "etcd-cluster",
        "token that distinguishes this cluster from others",
    ),
    (
        "heartbeat-interval",
        FlagKind::Value,
        "100",
        "milliseconds between heartbeats",
    ),
    (
        "election-timeout",
        FlagKind::Value,
        "1000",
        "milliseconds without a leader before an election",
    ),
    (
        "snapshot-count",
        FlagKind::Value,
        "50000",
        "number of recent log entries to retain",
    ),
    (
        "auto-compaction-mode",
        FlagKind::Value,
        "periodic",
        "periodic or revision",
    ),
    (
        "auto-compaction-retention",
        FlagKind::Value,
        "0",
        "history to retain: an age (hours, or such as 30m) or a number of revisions; 0 disables compaction",
    ),
    (
        "cert-file",
        FlagKind::Value,
        "",
        "server certificate for client connections",
    ),
    ("key-file", FlagKind::Value, "", "private key for --cert-file"),
    (
        "trusted-ca-file",
        FlagKind::Value,
        "",
        "CA that verifies client certificates",
    ),
    (
        "client-crl-file",
        FlagKind::Value,
        "",
        "revocation list for client certificates (DER or PEM); reloaded when it changes",
    ),
    (
        "client-cert-auth",
        FlagKind::Switch,
        "false",
        "require client certificates",
    ),
    (
        "peer-cert-file",
        FlagKind::Value,
        "",
        "certificate for peer connections",
    ),
    ("peer-key-file", FlagKind::Value, "", "private key for --peer-cert-file"),
    (
        "peer-trusted-ca-file",
        FlagKind::Value,
        "",
        "CA that verifies peer certificates",
    ),
    (
        "peer-crl-file",
        FlagKind::Value,
        "",
        "revocation list for peer certificates (DER or PEM); reloaded when it changes",
    ),
    (
        "peer-client-cert-auth",
        FlagKind::Switch,
        "false",
        "require peer certificates (always enforced with a peer CA)",
    ),
    ("log-level", FlagKind::Value, "info", "debug, info, warn or error"),
    (
        "logger",
        FlagKind::Fixed("zap"),
        "zap",
        "logs are written as JSON lines",
    ),
    (
        "log-format",
        FlagKind::Fixed("json"),
        "json",
        "logs are written as JSON lines",
    ),
    (
        "log-outputs",
        FlagKind::Fixed("default stderr"),
        "default",
        "logs are written to standard error",
    ),
    (
        "quota-backend-bytes",
        FlagKind::Value,
        "0",
        "size of keys and history above which writes are rejected; 0 means 2 GiB, a negative value means no limit",
    ),
    (
        "max-txn-ops",
        FlagKind::Fixed("128"),
        "128",
        "maximum number of operations in a transaction",
    ),
    (
        "max-request-bytes",
        FlagKind::Fixed("1572864"),
        "1572864",
        "maximum size of a request",
    ),
    (
        "pre-vote",
        FlagKind::FixedSwitch("true"),
        "true",
        "run a pre-vote before each election",
    ),
    (
        "strict-reconfig-check",
        FlagKind::Switch,
        "true",
        "reject membership changes for 5s after a start; quorum is always protected",
    ),
    (
        "enable-pprof",
        FlagKind::FixedSwitch("false"),
        "false",
        "profiling is not supported",
    ),
    (
        "auto-tls",
        FlagKind::Switch,
        "false",
        "generate a self-signed certificate for client connections if none is given",
    ),
    (
        "peer-auto-tls",
        FlagKind::Switch,
        "false",
        "generate a self-signed certificate for peer connections if none is given",
    ),
    (
        "force-new-cluster",
        FlagKind::FixedSwitch("false"),
        "false",
        "not supported",
    ),
    (
        "metrics",
        FlagKind::Fixed("basic"),
        "basic",
        "level of detail of the metrics",
    ),
    (
        "auth-token",
        FlagKind::Fixed("simple"),
        "simple",
        "etcd's user authentication is not supported",
    ),
    ("proxy", FlagKind::Fixed("off"), "off", "not supported"),
    (
        "listen-metrics-urls",
        FlagKind::Value,
        "",
        "additional URLs that serve metrics and health",
    ),
    (
        "unsafe-no-fsync",
        FlagKind::FixedSwitch("false"),
        "false",
        "every write is synced",
    ),
    (
        "max-snapshots",
        FlagKind::Fixed("5"),
        "5",
        "number of snapshot files to retain; this store keeps none",
    ),
    (
        "max-wals",
        FlagKind::Fixed("5"),
        "5",
        "number of WAL files to retain; this store uses --snapshot-count instead",
    ),
    (
        "grpc-keepalive-min-time",
        FlagKind::Fixed("5s"),
        "5s",
        "minimum interval between client pings",
    ),
    ("discovery-srv", FlagKind::Fixed(""), "", "not supported"),
    (
        "watch-progress-notify-interval",
        FlagKind::Value,
        "5s",
        "interval between progress notifications to idle watches that request them (at least 100ms)",
    ),
    (
        "feature-gates",
        FlagKind::Value,
        "",
        "comma-separated Name=true|false pairs; only InitialCorruptCheck can be enabled",
    ),
    (
        "experimental-initial-corrupt-check",
        FlagKind::Switch,
        "true",
        "a starting member always verifies its checksums and compares its log position with its peers",
    ),
    (
        "hanse-rejoin",
        FlagKind::Switch,
        "true",
        "Hanse extension: a member that lost data automatically rejoins as a new member",
    ),
];

pub(super) fn usage_error(message: impl std::fmt::Display) -> Error {
    Error::usage(message.to_string()).with_hint("run `hanse store --help` to list the supported flags")
}

fn find_flag(name: &str) -> Option<&'static (&'static str, FlagKind, &'static str, &'static str)> {
    let renamed = RENAMED_FLAGS.iter().find(|(old, _)| *old == name);
    let name = renamed.map_or(name, |(_, current)| current);
    FLAGS.iter().find(|flag| flag.0 == name)
}

/// Parses a boolean as Go's `strconv.ParseBool` does.
fn parse_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

/// Validates `--feature-gates`. Any gate may be disabled, but only the one that this store implements may be enabled.
pub(super) fn check_feature_gates(gates: &str) -> Result<()> {
    for gate in gates.split(',').map(str::trim).filter(|gate| !gate.is_empty()) {
        match gate
            .split_once('=')
            .map(|(name, value)| (name.trim(), parse_bool(value.trim())))
        {
            Some(("InitialCorruptCheck", Some(true)) | (_, Some(false))) => {}
            Some((name, Some(true))) => {
                return Err(usage_error(format!(
                    "--feature-gates: {name} is not supported by hanse store; remove it"
                )));
            }
            Some((_, None)) | None => {
                return Err(usage_error(format!(
                    "--feature-gates: {gate:?} is not of the form Name=true or Name=false"
                )));
            }
        }
    }
    Ok(())
}

/// Returns true for the variables that Kubernetes sets in every pod for a Service whose name begins with `etcd`, such
/// as `ETCD_SERVICE_HOST` and `ETCD_CLIENT_PORT_2379_TCP`. No flag has such a name.
fn is_service_link(variable: &str) -> bool {
    variable.ends_with("_SERVICE_HOST") || variable.ends_with("_PORT") || variable.contains("_PORT_")
}

fn set(values: &mut BTreeMap<&'static str, String>, name: &str, value: &str, display_name: &str) -> Result<()> {
    let Some((name, kind, ..)) = find_flag(name) else {
        return Err(usage_error(format!("{display_name} is not supported by hanse store")));
    };
    let value = match (kind, parse_bool(value)) {
        (FlagKind::Switch | FlagKind::FixedSwitch(_), Some(true)) => "true",
        (FlagKind::Switch | FlagKind::FixedSwitch(_), Some(false)) => "false",
        _ => value,
    };
    let valid = match kind {
        FlagKind::Fixed(accepted) => value == *accepted || accepted.split(' ').any(|word| word == value),
        FlagKind::FixedSwitch(accepted) => value == *accepted,
        FlagKind::Switch => value == "true" || value == "false",
        FlagKind::Value => true,
    };
    if !valid {
        let accepted = match kind {
            FlagKind::Fixed(accepted) | FlagKind::FixedSwitch(accepted) => *accepted,
            FlagKind::Switch | FlagKind::Value => "true or false",
        };
        return Err(usage_error(format!(
            "{display_name} cannot be {value:?}: hanse store supports only {accepted:?}"
        )));
    }
    values.insert(name, value.to_owned());
    Ok(())
}

/// Resolves the value of every flag. As in etcd, flags override environment variables, which override defaults.
pub(super) fn read_flags(
    args: &[String],
    variables: impl Iterator<Item = (String, String)>,
) -> Result<BTreeMap<&'static str, String>> {
    let mut values = FLAGS.iter().map(|flag| (flag.0, flag.2.to_owned())).collect();
    for (name, value) in variables {
        let Some(flag) = name.strip_prefix(ENV_PREFIX) else {
            continue;
        };
        if IGNORED_VARIABLES.contains(&name.as_str()) || is_service_link(&name) {
            continue;
        }
        set(&mut values, &flag.to_lowercase().replace('_', "-"), &value, &name)?;
    }
    let mut args = args.iter();
    while let Some(arg) = args.next() {
        let Some(flag) = arg.strip_prefix("--").or_else(|| arg.strip_prefix('-')) else {
            return Err(usage_error(format!("{arg:?} is not a flag")));
        };
        let (name, inline_value) = match flag.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (flag, None),
        };
        let display_name = format!("--{name}");
        let is_switch = matches!(
            find_flag(name),
            Some((_, FlagKind::Switch | FlagKind::FixedSwitch(_), ..))
        );
        let value = match inline_value {
            Some(value) => value,
            None if is_switch || find_flag(name).is_none() => "true".to_owned(),
            None => args
                .next()
                .cloned()
                .ok_or_else(|| usage_error(format!("{display_name} needs a value")))?,
        };
        set(&mut values, name, &value, &display_name)?;
    }
    Ok(values)
}
