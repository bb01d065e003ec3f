//! `hanse audit`: lists, follows, verifies and exports the audit log.
//!
//! Verification runs in the client. A server that tampers with its log would have to forge the whole hash chain, and
//! even that would not match an earlier checkpoint.

use crate::app::App;
use crate::client::ManagementClient;
use crate::client::http::HttpRequest;
use crate::client::management::{path, status_error};
use crate::duration::parse_ttl;
use crate::error::{Error, ErrorClass, Result};
use crate::files;
use crate::flags::OutputArgs;
use crate::objects;
use crate::output::Format;
use crate::output::table::Table;
use clap::{Args, Subcommand};
use hanse_api::Timestamp;
use hanse_api::audit::{self, ANCHOR, HEAD, Head, Link, Verifier};
use hanse_api::kinds::{AUDIT_CHAINS, AUDIT_EVENTS};
use hanse_runtime::pki::sha256_hex;
use serde::Deserialize as _;
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::fs::{File, OpenOptions};
use std::io::{BufRead as _, BufReader, BufWriter, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Maximum length of a line in a watch or an export.
const MAX_LINE_BYTES: usize = 1 << 20;
/// Maximum number of consecutive reconnects of `follow` without progress.
const MAX_RECONNECTS: u32 = 10;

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

    fn matches(&self, object: &Value) -> bool {
        let event = &object["status"];
        let text = |pointer: &str| objects::text(event, pointer);
        let matches_any = |expected: &Option<String>, actual: &[&str]| {
            expected.as_deref().is_none_or(|expected| actual.contains(&expected))
        };
        let resource = resource(event);
        let recent = self
            .from
            .is_none_or(|from| object["spec"]["at"].as_i64().unwrap_or(0) >= from.as_millis());
        let denied = event["annotations"]["authorization.k8s.io/decision"] == "forbid";
        recent
            && matches_any(
                &self.args.user,
                &[text("/user/username"), text("/impersonatedUser/username")],
            )
            && matches_any(&self.args.verb, &[text("/verb")])
            && matches_any(&self.args.resource, &[text("/objectRef/resource"), &resource])
            && (denied || !self.args.denied)
    }
}

fn resource(event: &Value) -> String {
    joined(
        objects::text(event, "/objectRef/resource"),
        objects::text(event, "/objectRef/subresource"),
    )
}

fn joined(first: &str, second: &str) -> String {
    match (first, second) {
        ("", text) | (text, "") => text.to_owned(),
        (first, second) => format!("{first}/{second}"),
    }
}

async fn list(app: &App, args: &EventFilterArgs, limit: u32, format: Format) -> Result<()> {
    let (management, filter) = (app.management()?, EventFilter::new(app, args));
    let limit = usize::try_from(limit).unwrap_or(usize::MAX);
    let mut events: VecDeque<Value> = VecDeque::new();
    let mut on_page = |page: &mut Value| {
        for object in items(page) {
            if filter.matches(&object) {
                events.push_back(object);
            }
            if events.len() > limit {
                events.pop_front();
            }
        }
        Ok(())
    };
    management.pages(&AUDIT_EVENTS, None, &mut on_page).await?;
    if app.output.print_document(format, &events)? {
        return Ok(());
    }
    if events.is_empty() {
        app.output.note("no matching audit events");
        return Ok(());
    }
    let wide = format == Format::Wide;
    let mut table = Table::new(headers(wide));
    for object in &events {
        table.row(row(object, wide));
    }
    app.output.print(&table.render(app.output.out))
}

fn items(page: &mut Value) -> Vec<Value> {
    match page.get_mut("items").map(Value::take) {
        Some(Value::Array(items)) => items,
        _ => Vec::new(),
    }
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

fn row(object: &Value, wide: bool) -> Vec<String> {
    let event = &object["status"];
    let text = |pointer: &str| objects::text(event, pointer).to_owned();
    let annotation =
        |name: &str| objects::text(&event["annotations"], &format!("/{}", name.replace('/', "~1"))).to_owned();
    let user = match objects::text(event, "/impersonatedUser/username") {
        "" => text("/user/username"),
        other => format!("{} as {other}", text("/user/username")),
    };
    let mut row = vec![
        text("/stageTimestamp").get(..19).unwrap_or_default().replace('T', " "),
        user,
        text("/verb"),
        resource(event),
        joined(
            objects::text(event, "/objectRef/namespace"),
            objects::text(event, "/objectRef/name"),
        ),
        event["responseStatus"]["code"]
            .as_u64()
            .map(|code| code.to_string())
            .unwrap_or_default(),
    ];
    if wide {
        row.extend([
            text("/sourceIPs/0"),
            annotation("hanse.dev/target"),
            object["spec"]["sequence"]
                .as_u64()
                .map(|n| n.to_string())
                .unwrap_or_default(),
            annotation("hanse.dev/count"),
            annotation("authorization.k8s.io/reason"),
        ]);
    }
    row
}

/// Reassembles the JSON lines of a watch from response chunks.
#[derive(Default)]
struct LineDecoder {
    buffer: Vec<u8>,
}

impl LineDecoder {
    fn push(&mut self, chunk: &[u8]) -> Result<Vec<Value>> {
        let mut out = Vec::new();
        for part in chunk.split_inclusive(|byte| *byte == b'\n') {
            self.buffer.extend_from_slice(part);
            if self.buffer.len() > MAX_LINE_BYTES {
                return Err(Error::failed(format!(
                    "the server sent a line of more than {MAX_LINE_BYTES} bytes"
                )));
            }
            if part.ends_with(b"\n") {
                let line = std::mem::take(&mut self.buffer);
                let event = serde_json::from_slice(&line);
                out.push(event.map_err(|e| Error::failed(format!("the server sent an invalid watch event: {e}")))?);
            }
        }
        Ok(out)
    }
}

async fn follow(app: &App, args: &EventFilterArgs, format: Format) -> Result<()> {
    let (management, filter) = (app.management()?, EventFilter::new(app, args));
    let newest: Value = management
        .fetch(&format!("{}?limit=1", path(&AUDIT_EVENTS, None, None)))
        .await?;
    let mut resource_version = objects::text(&newest, "/metadata/resourceVersion").to_owned();
    let (mut failures, mut previous_version) = (0, String::new());
    loop {
        let query = format!("watch=true&allowWatchBookmarks=true&resourceVersion={resource_version}");
        let request = HttpRequest::get(format!("{}?{query}", path(&AUDIT_EVENTS, None, None)));
        let mut lines = LineDecoder::default();
        let mut sink = |chunk: &[u8]| {
            for change in lines.push(chunk)? {
                let object = &change["object"];
                match change["type"].as_str() {
                    Some("ERROR") => return Err(Error::failed(objects::text(object, "/message"))),
                    Some("ADDED") if filter.matches(object) => print_event(app, object, format)?,
                    _ => {}
                }
                objects::text(object, "/metadata/resourceVersion").clone_into(&mut resource_version);
            }
            Ok(())
        };
        match management.http().download(&request, None, &mut sink).await {
            Ok(None) => {}
            Ok(Some(reply)) => return Err(status_error(&management.http().base().to_string(), &reply)),
            // Resume the watch, possibly on another server. Give up if repeated attempts make no progress.
            Err(error) if error.kind() == ErrorClass::Unreachable && failures < MAX_RECONNECTS => {
                failures = if previous_version == resource_version {
                    failures + 1
                } else {
                    0
                };
                app.clock.sleep(Duration::from_secs(1)).await;
            }
            Err(error) => return Err(error),
        }
        previous_version.clone_from(&resource_version);
    }
}

fn print_event(app: &App, object: &Value, format: Format) -> Result<()> {
    match format {
        Format::Table | Format::Wide => app.output.line(&row(object, format == Format::Wide).join("   ")),
        Format::Json => app.output.line(&object.to_string()),
        Format::Yaml => app.output.print_document(format, object).map(|_| ()),
    }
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
    let page = format!("{}?limit=1", path(&AUDIT_EVENTS, None, None));
    let newest: Value = management.fetch(&page).await?;
    let revision = objects::text(&newest, "/metadata/resourceVersion").to_owned();
    let exact_query = format!("resourceVersion={revision}&resourceVersionMatch=Exact");
    // Read the anchor, the head and the events at one revision, because the log grows and is trimmed concurrently.
    let chains: Value = management
        .fetch(&format!("{}?{exact_query}", path(&AUDIT_CHAINS, None, None)))
        .await?;
    let find_head = |name: &str| {
        let objects = chains["items"].as_array().into_iter().flatten();
        let mut found = objects.filter(|object| object["metadata"]["name"] == name);
        found.next().and_then(|object| Head::deserialize(&object["spec"]).ok())
    };
    let head = find_head(HEAD).unwrap_or_else(|| Head::start(0));
    let anchor = find_head(ANCHOR).unwrap_or_else(|| Head::start(head.group));
    let mut check = ChainCheck::new(Some(anchor), checkpoint)?;
    let mut on_page = |page: &mut Value| {
        for object in items(page) {
            let result = check.verifier.verify_object(&object);
            check.event(result)?;
        }
        Ok(())
    };
    management
        .pages(&AUDIT_EVENTS, Some(&exact_query), &mut on_page)
        .await?;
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
        verify_line(&mut check, &link, &event)?;
    }
    check.finish(None)
}

fn verify_line(check: &mut ChainCheck<'_>, link: &Link, event: &str) -> Result<()> {
    let result = check.verifier.verify_event(link, event);
    check.event(result)
}

async fn export(app: &App, file: Option<&Path>) -> Result<()> {
    let management = app.management()?;
    let Some(file) = file else {
        let mut on_page = |page: &mut Value| {
            items(page)
                .iter()
                .try_for_each(|object| app.output.line(&audit::export(object).to_string()))
        };
        return management.pages(&AUDIT_EVENTS, None, &mut on_page).await;
    };
    let opened = OpenOptions::new()
        .create_new(true)
        .write(true)
        .mode(files::PRIVATE)
        .open(file);
    let write_error = |error: std::io::Error| Error::io("write", file, &error);
    let mut out = BufWriter::new(opened.map_err(|error| Error::io("create", file, &error))?);
    let mut written = 0u64;
    let mut on_page = |page: &mut Value| {
        for object in items(page) {
            writeln!(out, "{}", audit::export(&object)).map_err(write_error)?;
            written += 1;
        }
        Ok(())
    };
    management.pages(&AUDIT_EVENTS, None, &mut on_page).await?;
    let out = out.into_inner().map_err(|error| write_error(error.into_error()))?;
    out.sync_all().map_err(write_error)?;
    app.output.line(&format!("{written} events in {}", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object() -> Value {
        json!({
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
        })
    }

    #[test]
    fn rows_show_user_verb_and_object() {
        assert_eq!(
            row(&object(), true).join("|"),
            "2023-11-14 22:13:20|ann as bob|create|pods/exec|a/p|403|127.0.0.1|tenant/a/b|7|3|no"
        );
        assert_eq!(row(&object(), false).len(), headers(false).len());
        assert_eq!(row(&json!({}), true).len(), headers(true).len());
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
    fn lines_are_reassembled_from_chunks() {
        let mut lines = LineDecoder::default();
        assert_eq!(lines.push(b"{\"a\":").unwrap(), Vec::<Value>::new());
        assert_eq!(lines.push(b"1}\n{}\n{").unwrap(), [json!({ "a": 1 }), json!({})]);
        assert!(lines.push(b"x\n").is_err());
        assert!(LineDecoder::default().push(&vec![b'x'; MAX_LINE_BYTES + 1]).is_err());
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
