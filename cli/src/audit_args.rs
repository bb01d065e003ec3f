//! Command-line definitions of `audit`.

use crate::access_args::parse_ttl;
use crate::args::OutputArgs;
use clap::{Args, Subcommand};
use std::path::PathBuf;
use std::time::Duration;

/// Filters for audit events.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct EventFilterArgs {
    /// Only show events newer than this, such as 30m, 12h or 7d
    #[arg(long, value_name = "TIME", value_parser = parse_ttl)]
    pub(crate) since: Option<Duration>,
    /// Only show events of this user, including requests that impersonated the user
    #[arg(long, value_name = "NAME")]
    pub(crate) user: Option<String>,
    /// Only show events with this verb, such as create or delete
    #[arg(long, value_name = "VERB")]
    pub(crate) verb: Option<String>,
    /// Only show events for this resource, such as projects or pods/exec
    #[arg(long, value_name = "PLURAL")]
    pub(crate) resource: Option<String>,
    /// Only show denied requests
    #[arg(long)]
    pub(crate) denied: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum AuditCommand {
    /// List audit events, oldest first
    #[command(visible_alias = "ls")]
    List {
        #[command(flatten)]
        events: EventFilterArgs,
        /// Maximum number of recent events to show
        #[arg(long, default_value_t = 100, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=100_000))]
        limit: u32,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Stream new audit events until interrupted
    Follow {
        #[command(flatten)]
        events: EventFilterArgs,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Verify that no event was modified or removed (exit code 1 if verification fails)
    Verify {
        /// Verify a file written by `audit export` instead of the server's log
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
        /// Checkpoint printed by an earlier `verify`; the log must contain it, which detects a complete rewrite
        #[arg(long, value_name = "SEQUENCE:HASH", value_parser = parse_checkpoint)]
        checkpoint: Option<(u64, String)>,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Export all events with their hashes, as JSON lines in audit.k8s.io/v1 format
    Export {
        /// Output file, which must not exist [default: standard output]
        file: Option<PathBuf>,
    },
}

fn parse_checkpoint(text: &str) -> Result<(u64, String), String> {
    let parts = text.split_once(':').and_then(|(number, hash)| {
        let hex = hash.len() == 64 && hash.bytes().all(|b| b.is_ascii_hexdigit());
        Some((number.parse().ok()?, hash.to_ascii_lowercase())).filter(|_| hex)
    });
    parts.ok_or_else(|| "must be a checkpoint printed by `hanse audit verify`, such as 1234:9f86...".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_checkpoints() {
        let hash = "ab".repeat(32);
        assert_eq!(parse_checkpoint(&format!("17:{hash}")), Ok((17, hash.clone())));
        for bad in [
            String::new(),
            "17".into(),
            "17:ab".into(),
            format!("x:{hash}"),
            format!("1:{}", "zz".repeat(32)),
        ] {
            assert!(parse_checkpoint(&bad).is_err(), "{bad}");
        }
    }
}
