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

/// A flag of etcd that `hanse store` accepts.
pub(super) struct Flag {
    /// Name without the leading dashes.
    pub(super) name: &'static str,
    pub(super) kind: FlagKind,
    pub(super) default: &'static str,
    pub(super) description: &'static str,
}

/// The flags, in the order shown by `--help`.
pub(super) static FLAGS: [Flag; 50] = [
    Flag {
        name: "name",
        kind: FlagKind::Value,
        default: "default",
        description: "name of this member",
    },
    Flag {
        name: "data-dir",
        kind: FlagKind::Value,
        default: "",
        description: "path to the data directory [default: <name>.etcd]",
    },
    Flag {
        name: "listen-client-urls",
        kind: FlagKind::Value,
        default: "http://localhost:2379",
        description: "URLs to listen on for client traffic; unix:///PATH and unixs:///PATH (TLS) are Unix sockets",
    },
    Flag {
        name: "advertise-client-urls",
        kind: FlagKind::Value,
        default: "http://localhost:2379",
        description: "URLs to advertise to clients",
    },
    Flag {
        name: "listen-peer-urls",
        kind: FlagKind::Value,
        default: "http://localhost:2380",
        description: "URL to listen on for peer traffic (only one)",
    },
    Flag {
        name: "initial-advertise-peer-urls",
        kind: FlagKind::Value,
        default: "http://localhost:2380",
        description: "URL to advertise to other members",
    },
    Flag {
        name: "initial-cluster",
        kind: FlagKind::Value,
        default: "",
        description: "all members, as comma-separated name=URL pairs [default: only this member]",
    },
    Flag {
        name: "initial-cluster-state",
        kind: FlagKind::Value,
        default: "new",
        description: "new or existing",
    },
    Flag {
        name: "initial-cluster-token",
        kind: FlagKind::Value,
        default: "etcd-cluster",
        description: "token that distinguishes this cluster from others",
    },
    Flag {
        name: "heartbeat-interval",
        kind: FlagKind::Value,
        default: "100",
        description: "milliseconds between heartbeats",
    },
    Flag {
        name: "election-timeout",
        kind: FlagKind::Value,
        default: "1000",
        description: "milliseconds without a leader before an election",
    },
    Flag {
        name: "snapshot-count",
        kind: FlagKind::Value,
        default: "50000",
        description: "number of recent log entries to retain",
    },
    Flag {
        name: "auto-compaction-mode",
        kind: FlagKind::Value,
        default: "periodic",
        description: "periodic or revision",
    },
    Flag {
        name: "auto-compaction-retention",
        kind: FlagKind::Value,
        default: "0",
        description: "history to retain: an age (hours, or such as 30m) or a number of revisions; 0 disables compaction",
    },
    Flag {
        name: "cert-file",
        kind: FlagKind::Value,
        default: "",
        description: "server certificate for client connections",
    },
    Flag {
        name: "key-file",
        kind: FlagKind::Value,
        default: "",
        description: "private key for --cert-file",
    },
    Flag {
        name: "trusted-ca-file",
        kind: FlagKind::Value,
        default: "",
        description: "CA that verifies client certificates",
    },
    Flag {
        name: "client-crl-file",
        kind: FlagKind::Value,
        default: "",
        description: "revocation list for client certificates (DER or PEM); reloaded when it changes",
    },
    Flag {
        name: "client-cert-auth",
        kind: FlagKind::Switch,
        default: "false",
        description: "require client certificates",
    },
    Flag {
        name: "peer-cert-file",
        kind: FlagKind::Value,
        default: "",
        description: "certificate for peer connections",
    },
    Flag {
        name: "peer-key-file",
        kind: FlagKind::Value,
        default: "",
        description: "private key for --peer-cert-file",
    },
    Flag {
        name: "peer-trusted-ca-file",
        kind: FlagKind::Value,
        default: "",
        description: "CA that verifies peer certificates",
    },
    Flag {
        name: "peer-crl-file",
        kind: FlagKind::Value,
        default: "",
        description: "revocation list for peer certificates (DER or PEM); reloaded when it changes",
    },
    Flag {
        name: "peer-client-cert-auth",
        kind: FlagKind::Switch,
        default: "false",
        description: "require peer certificates (always enforced with a peer CA)",
    },
    Flag {
        name: "log-level",
        kind: FlagKind::Value,
        default: "info",
        description: "debug, info, warn or error",
    },
    Flag {
        name: "logger",
        kind: FlagKind::Fixed("zap"),
        default: "zap",
        description: "logs are written as JSON lines",
    },
    Flag {
        name: "log-format",
        kind: FlagKind::Fixed("json"),
        default: "json",
        description: "logs are written as JSON lines",
    },
    Flag {
        name: "log-outputs",
        kind: FlagKind::Fixed("default stderr"),
        default: "default",
        description: "logs are written to standard error",
    },
    Flag {
        name: "quota-backend-bytes",
        kind: FlagKind::Value,
        default: "0",
        description: "size of keys and history above which writes are rejected; 0 means 2 GiB, a negative value means no limit",
    },
    Flag {
        name: "max-txn-ops",
        kind: FlagKind::Fixed("128"),
        default: "128",
        description: "maximum number of operations in a transaction",
    },
    Flag {
        name: "max-request-bytes",
        kind: FlagKind::Fixed("1572864"),
        default: "1572864",
        description: "maximum size of a request",
    },
    Flag {
        name: "pre-vote",
        kind: FlagKind::FixedSwitch("true"),
        default: "true",
        description: "run a pre-vote before each election",
    },
    Flag {
        name: "strict-reconfig-check",
        kind: FlagKind::Switch,
        default: "true",
        description: "reject membership changes for 5s after a start; quorum is always protected",
    },
    Flag {
        name: "enable-pprof",
        kind: FlagKind::FixedSwitch("false"),
        default: "false",
        description: "profiling is not supported",
    },
    Flag {
        name: "auto-tls",
        kind: FlagKind::Switch,
        default: "false",
        description: "generate a self-signed certificate for client connections if none is given",
    },
    Flag {
        name: "peer-auto-tls",
        kind: FlagKind::Switch,
        default: "false",
        description: "generate a self-signed certificate for peer connections if none is given",
    },
    Flag {
        name: "force-new-cluster",
        kind: FlagKind::FixedSwitch("false"),
        default: "false",
        description: "not supported",
    },
    Flag {
        name: "metrics",
        kind: FlagKind::Fixed("basic"),
        default: "basic",
        description: "level of detail of the metrics",
    },
    Flag {
        name: "auth-token",
        kind: FlagKind::Fixed("simple"),
        default: "simple",
        description: "etcd's user authentication is not supported",
    },
    Flag {
        name: "proxy",
        kind: FlagKind::Fixed("off"),
        default: "off",
        description: "not supported",
    },
    Flag {
        name: "listen-metrics-urls",
        kind: FlagKind::Value,
        default: "",
        description: "additional URLs that serve metrics and health",
    },
    Flag {
        name: "unsafe-no-fsync",
        kind: FlagKind::FixedSwitch("false"),
        default: "false",
        description: "every write is synced",
    },
    Flag {
        name: "max-snapshots",
        kind: FlagKind::Fixed("5"),
        default: "5",
        description: "number of snapshot files to retain; this store keeps none",
    },
    Flag {
        name: "max-wals",
        kind: FlagKind::Fixed("5"),
        default: "5",
        description: "number of WAL files to retain; this store uses --snapshot-count instead",
    },
    Flag {
        name: "grpc-keepalive-min-time",
        kind: FlagKind::Fixed("5s"),
        default: "5s",
        description: "minimum interval between client pings",
    },
    Flag {
        name: "discovery-srv",
        kind: FlagKind::Fixed(""),
        default: "",
        description: "not supported",
    },
    Flag {
        name: "watch-progress-notify-interval",
        kind: FlagKind::Value,
        default: "5s",
        description: "interval between progress notifications to idle watches that request them (at least 100ms)",
    },
    Flag {
        name: "feature-gates",
        kind: FlagKind::Value,
        default: "",
        description: "comma-separated Name=true|false pairs; only InitialCorruptCheck can be enabled",
    },
    Flag {
        name: "experimental-initial-corrupt-check",
        kind: FlagKind::Switch,
        default: "true",
        description: "a starting member always verifies its checksums and compares its log position with its peers",
    },
    Flag {
        name: "hanse-rejoin",
        kind: FlagKind::Switch,
        default: "true",
        description: "Hanse extension: a member that lost data automatically rejoins as a new member",
    },
];

pub(super) fn usage_error(message: impl std::fmt::Display) -> Error {
    Error::usage(message.to_string()).with_hint("run `hanse store --help` to list the supported flags")
}

fn find_flag(name: &str) -> Option<&'static Flag> {
    let renamed = RENAMED_FLAGS.iter().find(|(old, _)| *old == name);
    let name = renamed.map_or(name, |(_, current)| current);
    FLAGS.iter().find(|flag| flag.name == name)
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
    let Some(Flag { name, kind, .. }) = find_flag(name) else {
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
    let mut values = FLAGS.iter().map(|flag| (flag.name, flag.default.to_owned())).collect();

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

        let takes_value = find_flag(name).is_some_and(|flag| matches!(flag.kind, FlagKind::Value | FlagKind::Fixed(_)));
        let value = match inline_value {
            Some(value) => value,
            None if takes_value => args
                .next()
                .cloned()
                .ok_or_else(|| usage_error(format!("{display_name} needs a value")))?,
            None => "true".to_owned(),
        };

        set(&mut values, name, &value, &display_name)?;
    }

    Ok(values)
}
