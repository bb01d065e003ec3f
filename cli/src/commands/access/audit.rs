//! `hanse audit`: lists, follows, verifies and exports the audit log.
//!
//! Verification runs in the client. A server that tampers with its log would have to forge the whole hash chain, and
//! even that would not match an earlier checkpoint.

use crate::app::App;
use crate::client::{Api, ManagementClient, Served, watch};
use crate::duration::parse_ttl;
use crate::flags::OutputArgs;
use crate::objects;
use crate::output::Format;
use crate::output::table::Table;
use clap::{Args, Subcommand};
use hanse_api::Timestamp;
use hanse_api::audit::{self, ANCHOR, HEAD, Head, Verifier};
use hanse_api::audit_event::{AuditEvent, COUNT, DECISION, TARGET};
use hanse_api::kinds::{AUDIT_CHAINS, AUDIT_EVENTS};
use hanse_api::meta::Object;
use hanse_local::error::{Error, Result};
use hanse_local::files;
use hanse_runtime::pki::sha256_hex;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::fs::{File, OpenOptions};
use std::io::{BufRead as _, BufReader, BufWriter, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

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

fn parse_checkpoint(text: &str) -> std::result::Result<(u64, String), String> {
    let parts = text.split_once(':').and_then(|(number, hash)| {
        let hex = hash.len() == 64 && hash.bytes().all(|b| b.is_ascii_hexdigit());
        Some((number.parse().ok()?, hash.to_ascii_lowercase())).filter(|_| hex)
    });
    parts.ok_or_else(|| "must be a checkpoint printed by `hanse audit verify`, such as 1234:9f86...".to_owned())
}

/// Runs an `audit` subcommand.
pub(crate) async fn audit(app: &App, command: &AuditCommand) -> Result<()> {
    match command {
        AuditCommand::List { events, limit, output } => list(app, events, *limit, output.output).await,
        AuditCommand::Follow { events, output } => follow(app, events, output.output).await,
        AuditCommand::Verify {
            file,
            checkpoint,
            output,
        } => {
            let checkpoint = checkpoint.as_ref();
            let report = match file {
                Some(file) => verify_file(file, checkpoint)?,
                None => verify(&app.management()?, checkpoint).await?,
            };
            show(app, &report, output.output)
        }
        AuditCommand::Export { file } => export(app, file.as_deref()).await,
    }
}

/// An event with its place in the chain.
type Record = Object<Position, AuditEvent>;

/// The fields of [`audit::Link`] that are shown.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct Position {
    at: i64,
    sequence: Option<u64>,
}

fn read(records: &Api<Record>, document: Value) -> Result<Served<Record>> {
    Served::listed(document).map_err(|error| records.client.decode_error(&error))
}

/// Filter for audit events.
struct EventFilter<'a> {
    args: &'a EventFilterArgs,
    from: Option<Timestamp>,
}

impl<'a> EventFilter<'a> {
    fn new(app: &App, args: &'a EventFilterArgs) -> Self {
        let ago = |since: Duration| {
            let millis = i64::try_from(since.as_millis()).unwrap_or(i64::MAX);
            Timestamp::from_millis(app.clock.wall().as_millis().saturating_sub(millis))
        };
        Self {
            args,
            from: args.since.map(ago),
        }
    }

    fn matches(&self, object: &Record) -> bool {
        let event = &object.status;
        let matches_any = |expected: &Option<String>, actual: &[&str]| {
            expected.as_deref().is_none_or(|expected| actual.contains(&expected))
        };
        let target = event.object_ref.clone().unwrap_or_default();
        let resource = joined(&target.resource, &target.subresource);
        let acting = event.impersonated_user.as_ref().unwrap_or(&event.user);
        let denied = event.annotations.get(DECISION).is_some_and(|text| text == "forbid");
        self.from.is_none_or(|from| object.spec.at >= from.as_millis())
            && matches_any(&self.args.user, &[&event.user.username, &acting.username])
            && matches_any(&self.args.verb, &[&event.verb])
            && matches_any(&self.args.resource, &[&target.resource, &resource])
            && (denied || !self.args.denied)
    }
}

fn joined(first: &str, second: &str) -> String {
    match (first, second) {
        ("", text) | (text, "") => text.to_owned(),
        (first, second) => format!("{first}/{second}"),
    }
}

async fn list(app: &App, args: &EventFilterArgs, limit: u32, format: Format) -> Result<()> {
    let (records, filter) = (
        app.management()?.api_of::<Record>(&AUDIT_EVENTS),
        EventFilter::new(app, args),
    );
    let limit = usize::try_from(limit).unwrap_or(usize::MAX);
    let mut events = VecDeque::new();
    let keep = |document| {
        events.extend(Some(read(&records, document)?).filter(|object| filter.matches(object)));
        if events.len() > limit {
            events.pop_front();
        }
        Ok(())
    };
    records.for_each(None, keep).await?;
    let wide = format == Format::Wide;
    let table = Table::of(headers(wide), &events, |object| row(object, wide)).or_note("no matching audit events");
    app.output.list(format, &events, &table)
}

const fn headers(wide: bool) -> &'static [&'static str] {
    if wide {
        &[
            "TIME", "USER", "VERB", "RESOURCE", "OBJECT", "CODE", "SOURCE", "TARGET", "SEQUENCE", "COUNT", "REASON",
        ]
    } else {
        &["TIME", "USER", "VERB", "RESOURCE", "OBJECT", "CODE"]
    }
}

fn row(object: &Record, wide: bool) -> Vec<String> {
    let (event, target) = (&object.status, object.status.object_ref.clone().unwrap_or_default());
    let annotation = |name: &str| objects::cell(event.annotations.get(name));
    let user = match &event.impersonated_user {
        Some(other) if !other.username.is_empty() => format!("{} as {}", event.user.username, other.username),
        _ => event.user.username.clone(),
    };
    let mut row = vec![
        event.stage_timestamp.get(..19).unwrap_or_default().replace('T', " "),
        user,
        event.verb.clone(),
        joined(&target.resource, &target.subresource),
        joined(&target.namespace, &target.name),
        objects::cell(event.response_status.as_ref().map(|status| status.code)),
    ];
    if wide {
        row.extend([
            objects::cell(event.source_ips.first()),
            annotation(TARGET),
            objects::cell(object.spec.sequence),
            annotation(COUNT),
            annotation("authorization.k8s.io/reason"),
        ]);
    }
    row
}

async fn follow(app: &App, args: &EventFilterArgs, format: Format) -> Result<()> {
    let (records, filter) = (
        app.management()?.api_of::<Record>(&AUDIT_EVENTS),
        EventFilter::new(app, args),
    );
    let print = |document: &Value| {
        let object = read(&records, document.clone())?;
        match format {
            _ if !filter.matches(&object) => Ok(()),
            Format::Json => app.output.line(&document.to_string()),
            _ => app
                .output
                .show(format, document, &row(&object, format == Format::Wide).join("   ")),
        }
    };
    let revision = records.revision().await?;
    watch::follow(records.client.http(), &records.watch_path(None), revision, print).await
}

/// Result of a successful verification.
struct VerifyReport {
    events: u64,
    first: u64,
    head: Head,
}

fn show(app: &App, report: &VerifyReport, format: Format) -> Result<()> {
    let VerifyReport { events, first, head } = report;
    let Head { sequence, hash, .. } = head;
    let document = json!({ "verified": true, "events": events, "first": first, "last": sequence, "hash": hash });
    if app.output.print_document(format, &document)? {
        return Ok(());
    }
    if *events == 0 {
        return app.output.line("audit log verified: it has no events");
    }
    app.output
        .line(&format!("audit log verified: {events} events, {first} to {sequence}"))?;
    app.output.line(&format!("{sequence}:{hash}"))?;
    app.output.note(
        "store this checkpoint elsewhere, and later pass it to `hanse audit verify --checkpoint` to check that the \
             log continues from it",
    );
    Ok(())
}

/// Verifies a hash chain and checks that it contains the checkpoint, if one is given.
struct ChainCheck<'a> {
    verifier: Verifier,
    first: u64,
    checkpoint: Option<&'a (u64, String)>,
    checkpoint_seen: bool,
}

impl<'a> ChainCheck<'a> {
    fn new(anchor: Option<Head>, checkpoint: Option<&'a (u64, String)>) -> Result<Self> {
        let mut check = Self {
            verifier: Verifier::new(anchor.clone(), sha256_hex),
            first: anchor.as_ref().map_or(0, |anchor| anchor.sequence.saturating_add(1)),
            checkpoint,
            checkpoint_seen: checkpoint.is_none(),
        };
        if let Some(anchor) = &anchor {
            check.compare_checkpoint(anchor)?;
        }
        Ok(check)
    }

    fn event(&mut self, result: std::result::Result<(), audit::ChainError>) -> Result<()> {
        result.map_err(|error| verification_error(&error.to_string()))?;
        if let Some(last) = self.verifier.last().cloned() {
            if self.first == 0 {
                self.first = last.sequence;
            }
            self.compare_checkpoint(&last)?;
        }
        Ok(())
    }

    fn compare_checkpoint(&mut self, position: &Head) -> Result<()> {
        if let Some((sequence, hash)) = self.checkpoint
            && *sequence == position.sequence
        {
            if *hash != position.hash {
                return Err(verification_error(&format!(
                    "event {sequence} does not match the checkpoint: the log was rewritten"
                )));
            }
            self.checkpoint_seen = true;
        }
        Ok(())
    }

    fn finish(self, head: Option<Head>) -> Result<VerifyReport> {
        let end = head.or_else(|| self.verifier.last().cloned());
        let end = end.unwrap_or_else(|| Head::start(0));
        self.verifier
            .finish(&end)
            .map_err(|error| verification_error(&error.to_string()))?;
        if let Some((sequence, _)) = self.checkpoint.filter(|_| !self.checkpoint_seen) {
            let reason = if *sequence < self.first {
                "is older than the retained events"
            } else {
                "is missing"
            };
            return Err(verification_error(&format!("the checkpoint event {sequence} {reason}")));
        }
        Ok(VerifyReport {
            events: self.verifier.count(),
            first: self.first,
            head: end,
        })
    }
}

fn verification_error(reason: &str) -> Error {
    Error::failed(format!("audit log verification failed: {reason}")).with_hint(
        "compare the log with an export or a backup, and investigate who had write access to the servers' disks",
    )
}

async fn verify(management: &ManagementClient, checkpoint: Option<&(u64, String)>) -> Result<VerifyReport> {
    let records = management.api_of::<Record>(&AUDIT_EVENTS);
    let revision = records.revision().await?;
    // Read the anchor, the head and the events at one revision, because the log grows and is trimmed concurrently.
    let (chains, mut heads) = (management.api_of::<Value>(&AUDIT_CHAINS), Vec::new());
    let keep = |document| {
        heads.extend(hanse_api::json::decode::<Object<Option<Head>, Value>>(&document));
        Ok(())
    };
    chains.for_each(Some(&revision), keep).await?;
    let find_head = |name: &str| heads.iter().find(|object| object.name() == name)?.spec.clone();
    let head = find_head(HEAD).unwrap_or_else(|| Head::start(0));
    let anchor = find_head(ANCHOR).unwrap_or_else(|| Head::start(head.group));
    let mut check = ChainCheck::new(Some(anchor), checkpoint)?;
    let verify = |document| {
        let result = check.verifier.verify_object(&document);
        check.event(result)
    };
    records.for_each(Some(&revision), verify).await?;
    check.finish(Some(head))
}

fn verify_file(file: &Path, checkpoint: Option<&(u64, String)>) -> Result<VerifyReport> {
    let reader = BufReader::new(File::open(file).map_err(|error| Error::io("open", file, &error))?);
    let mut check = ChainCheck::new(None, checkpoint)?;
    for (number, line) in reader.lines().enumerate() {
        let line = line.map_err(|error| Error::io("read", file, &error))?;
        let event = serde_json::from_str(&line).ok().and_then(audit::import);
        let Some((link, event)) = event else {
            return Err(verification_error(&format!(
                "line {} of {} is not an exported event",
                number + 1,
                file.display()
            )));
        };
        let result = check.verifier.verify_event(&link, &event);
        check.event(result)?;
    }
    check.finish(None)
}

async fn export(app: &App, file: Option<&Path>) -> Result<()> {
    let records = app.management()?.api_of::<Record>(&AUDIT_EVENTS);
    let Some(file) = file else {
        let print = |document| app.output.line(&audit::export(&document).to_string());
        return records.for_each(None, print).await;
    };
    let opened = OpenOptions::new()
        .create_new(true)
        .write(true)
        .mode(files::PRIVATE)
        .open(file);
    let write_error = |error: std::io::Error| Error::io("write", file, &error);
    let mut out = BufWriter::new(opened.map_err(|error| Error::io("create", file, &error))?);
    let mut written = 0u64;
    let write = |document| {
        written += 1;
        writeln!(out, "{}", audit::export(&document)).map_err(write_error)
    };
    records.for_each(None, write).await?;
    let out = out.into_inner().map_err(|error| write_error(error.into_error()))?;
    out.sync_all().map_err(write_error)?;
    app.output.line(&format!("{written} events in {}", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::decoded;

    fn object() -> Record {
        decoded(json!({
            "metadata": { "name": "x" },
            "spec": { "sequence": 7, "at": 1_700_000_000_000_i64 },
            "status": {
                "verb": "create", "stageTimestamp": "2023-11-14T22:13:20.000000Z",
                "user": { "username": "ann" }, "impersonatedUser": { "username": "bob" },
                "objectRef": { "resource": "pods", "subresource": "exec", "namespace": "a", "name": "p" },
                "responseStatus": { "code": 403 }, "sourceIPs": ["127.0.0.1"],
                "annotations": {
                    "authorization.k8s.io/decision": "forbid", "authorization.k8s.io/reason": "no",
                    "hanse.dev/target": "tenant/a/b", "hanse.dev/count": "3",
                },
            },
        }))
    }

    #[test]
    fn rows_show_user_verb_and_object() {
        assert_eq!(
            row(&object(), true).join("|"),
            "2023-11-14 22:13:20|ann as bob|create|pods/exec|a/p|403|127.0.0.1|tenant/a/b|7|3|no"
        );
        assert_eq!(row(&object(), false).len(), headers(false).len());
        assert_eq!(row(&Record::default(), true).len(), headers(true).len());
    }

    #[test]
    fn filters_select_matching_events() {
        let matches = |change: fn(&mut EventFilterArgs)| {
            let mut args = EventFilterArgs::default();
            change(&mut args);
            let from = args.since.map(|_| Timestamp::from_millis(1_700_000_000_001));
            EventFilter { args: &args, from }.matches(&object())
        };
        assert!(matches(|_| ()) && matches(|args| args.user = Some("ann".into())));
        assert!(matches(|args| args.user = Some("bob".into())) && !matches(|args| args.user = Some("eve".into())));
        assert!(matches(|args| args.resource = Some("pods".into())));
        assert!(matches(|args| args.resource = Some("pods/exec".into())));
        assert!(
            !matches(|args| args.resource = Some("exec".into())) && !matches(|args| args.verb = Some("get".into()))
        );
        assert!(matches(|args| args.denied = true));
        assert!(!matches(|args| args.since = Some(Duration::from_secs(1))));
    }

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
