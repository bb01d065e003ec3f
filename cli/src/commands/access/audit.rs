//! `hanse audit`: lists, follows, verifies and exports the audit log.
//!
//! Verification runs in the client. A server that tampers with its log would have to forge the whole hash chain, and
//! even that would not match an earlier checkpoint.

use crate::app::App;
use crate::client::management::{path, percent_encode};
use crate::client::{ManagementClient, Served, watch};
use crate::duration::parse_ttl;
use crate::flags::{self, OutputArgs};
use crate::objects;
use crate::output::Format;
use crate::output::table::{Table, sanitize};
use clap::{Args, Subcommand};
use hanse_api::Timestamp;
use hanse_api::audit::{self, ANCHOR, HEAD, Head, Verifier};
use hanse_api::audit_event::{ACTION, COUNT, TARGET};
use hanse_api::audit_search::{AuditFilter, AuditRecord as Record, MAX_RESULTS};
use hanse_api::kinds::{AUDIT_CHAINS, AUDIT_EVENTS};
use hanse_api::meta::Object;
use hanse_crypto::pki::sha256_hex;
use hanse_local::error::{Error, ErrorClass, Result};
use hanse_local::files;
use hanse_os::fs::write_options;
use serde::Deserialize;
use serde_json::{Value, json};
use std::fs::File;
use std::io::{BufRead as _, BufReader, BufWriter, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Interval at which `follow` asks for the new events of a project.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of changed fields in a row, unless the output is wide.
const MAX_SHOWN_CHANGES: usize = 2;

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
        /// Accept older events that the chain does not link to the checkpoint, although they could be forged
        #[arg(long, requires = "checkpoint")]
        allow_detached: bool,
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
    /// Only show events of this project; its administrators may read these
    #[arg(short, long, value_name = "NAME")]
    pub(crate) project: Option<String>,
    /// Only show requests to this tenant cluster, and changes of it
    #[arg(long, value_name = flags::TENANT, value_parser = flags::parse_name)]
    pub(crate) tenant: Option<String>,
    /// Only show events newer than this, such as 30m, 12h or 7d
    #[arg(long, value_name = "TIME", value_parser = parse_ttl)]
    pub(crate) since: Option<Duration>,
    /// Only show events of this user, including requests that impersonated the user
    #[arg(long, value_name = "NAME")]
    pub(crate) user: Option<String>,
    /// Only show events with this verb or action, such as create, delete, sleep or upgrade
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
            allow_detached,
            output,
        } => {
            let checkpoint = checkpoint.as_ref();
            let report = match file {
                Some(file) => verify_file(file, checkpoint)?,
                None => verify(&app.management()?, checkpoint).await?,
            };

            if checkpoint.is_some() && !allow_detached {
                require_no_detached(&report)?;
            }
            show(app, &report, output.output)
        }
        AuditCommand::Export { file } => export(app, file.as_deref()).await,
    }
}

impl EventFilterArgs {
    fn filter(&self, now: Timestamp) -> AuditFilter {
        let ago = |since: Duration| {
            let millis = i64::try_from(since.as_millis()).unwrap_or(i64::MAX);
            Timestamp::from_millis(now.as_millis().saturating_sub(millis).max(0))
        };
        AuditFilter {
            project: self.project.clone().unwrap_or_default(),
            tenant: self.tenant.clone().unwrap_or_default(),
            user: self.user.clone().unwrap_or_default(),
            verb: self.verb.clone().unwrap_or_default(),
            resource: self.resource.clone().unwrap_or_default(),
            result: if self.denied { "Denied" } else { "" }.to_owned(),
            since: self.since.map(ago),
            until: None,
        }
    }
}

/// One response to a search.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SearchPage {
    metadata: Continuation,
    items: Vec<Value>,
    last_sequence: u64,
}

#[derive(Deserialize)]
struct Continuation {
    r#continue: Option<String>,
}

fn read(management: &ManagementClient, document: Value) -> Result<Served<Record>> {
    Served::listed(document).map_err(|error| management.decode_error(&error))
}

/// Result of a search of the log.
struct SearchResult {
    /// The matching events, oldest first.
    events: Vec<Value>,
    /// The last sequence number in the log when the search began.
    last_sequence: u64,
}

/// Returns the last `limit` matching events with a sequence number above `after`.
async fn search(management: &ManagementClient, filter: &AuditFilter, after: u64, limit: usize) -> Result<SearchResult> {
    let mut url = format!("{}?after={after}", path(&AUDIT_EVENTS, None, None));
    for (name, value) in filter.parameters() {
        if !value.is_empty() {
            url.push_str(&format!("&{name}={}", percent_encode(&value)));
        }
    }

    let mut events = Vec::new();
    let mut position = String::new();
    let mut head = None;
    loop {
        let last = limit.saturating_sub(events.len()).min(MAX_RESULTS);
        let page: SearchPage = match management
            .fetch(&format!("{url}&last={last}&continue={position}"))
            .await
        {
            Err(error) if error.kind() == ErrorClass::Denied && filter.project.is_empty() => {
                return Err(error.with_hint("the administrator of a project can read its events with --project NAME"));
            }
            page => page?,
        };

        let last_sequence = *head.get_or_insert(page.last_sequence);
        events.extend(page.items.into_iter().rev());
        match page.metadata.r#continue {
            Some(next) if events.len() < limit && next != position => position = next,
            _ => {
                events.reverse();
                return Ok(SearchResult { events, last_sequence });
            }
        }
    }
}

fn joined(first: &str, second: &str) -> String {
    match (first, second) {
        ("", text) | (text, "") => text.to_owned(),
        (first, second) => format!("{first}/{second}"),
    }
}

async fn list(app: &App, args: &EventFilterArgs, limit: u32, format: Format) -> Result<()> {
    let management = app.management()?;
    let filter = args.filter(app.clock.wall());
    let found = search(&management, &filter, 0, usize::try_from(limit).unwrap_or(usize::MAX))
        .await?
        .events;
    let events = found.into_iter().map(|document| read(&management, document));
    let events = events.collect::<Result<Vec<_>>>()?;
    let wide = format == Format::Wide;
    let table = Table::of(headers(wide), &events, |object| row(object, wide)).or_note("no matching audit events");
    app.output.list(format, &events, &table)
}

const fn headers(wide: bool) -> &'static [&'static str] {
    if wide {
        &[
            "TIME", "USER", "VERB", "RESOURCE", "OBJECT", "CODE", "SOURCE", "TARGET", "SEQUENCE", "COUNT", "REASON",
            "CHANGES",
        ]
    } else {
        &["TIME", "USER", "VERB", "RESOURCE", "OBJECT", "CODE", "CHANGES"]
    }
}

fn row(object: &Record, wide: bool) -> Vec<String> {
    let event = &object.status;
    let target = object.status.object_ref.clone().unwrap_or_default();
    let user = match &event.impersonated_user {
        Some(other) if !other.username.is_empty() => format!("{} as {}", event.user.username, other.username),
        _ => event.user.username.clone(),
    };

    let mut row = vec![
        event.stage_timestamp.get(..19).unwrap_or_default().replace('T', " "),
        user,
        event.annotations.get(ACTION).unwrap_or(&event.verb).clone(),
        joined(&target.resource, &target.subresource),
        joined(&target.namespace, &target.name),
        objects::cell(event.response_status.as_ref().map(|status| status.code)),
    ];

    if wide {
        let annotation = |name: &str| objects::cell(event.annotations.get(name));
        row.extend([
            objects::cell(event.source_ips.first()),
            annotation(TARGET),
            object.spec.sequence.to_string(),
            annotation(COUNT),
            annotation("authorization.k8s.io/reason"),
        ]);
    }

    let mut changes = Vec::from_iter(event.changes().iter().map(ToString::to_string));
    if !wide && changes.len() > MAX_SHOWN_CHANGES {
        changes.truncate(MAX_SHOWN_CHANGES);
        changes.push("...".to_owned());
    }
    row.push(changes.join("; "));
    row
}

async fn follow(app: &App, args: &EventFilterArgs, format: Format) -> Result<()> {
    let management = app.management()?;
    let filter = args.filter(app.clock.wall());
    let print = |document: &Value| {
        let object = read(&management, document.clone())?;
        if !filter.matches(&object) {
            return Ok(());
        }
        if format == Format::Json {
            return app.output.line(&document.to_string());
        }
        let text = row(&object, format == Format::Wide).join("   ");
        app.output.show(format, document, &sanitize(text))
    };

    if filter.project.is_empty() {
        let records = management.api_of::<Record>(&AUDIT_EVENTS);
        let revision = records.revision().await?;
        return watch::follow(management.http(), &records.watch_path(None), revision, print).await;
    }

    // The administrator of a project may search the log, but not watch it.
    let mut after = search(&management, &filter, u64::MAX, 1).await?.last_sequence;
    loop {
        app.clock.sleep(POLL_INTERVAL).await;
        match search(&management, &filter, after, usize::MAX).await {
            Ok(found) => {
                found.events.iter().try_for_each(&print)?;
                after = after.max(found.last_sequence);
            }
            Err(error) if error.kind().retryable() => {}
            Err(error) => return Err(error),
        }
    }
}

/// Annotation of an exported event that the chain no longer reaches.
const DETACHED: &str = "audit.hanse.dev/detached";

/// Result of a successful verification.
struct VerifyReport {
    events: u64,
    /// Number of older events that the chain no longer reaches.
    detached: u64,
    first: u64,
    head: Head,
}

/// Fails if the chain does not reach every event. A checkpoint proves nothing about the others, and a forger can make
/// any event look as if retention had detached it.
fn require_no_detached(report: &VerifyReport) -> Result<()> {
    let VerifyReport { detached, first, .. } = report;
    if *detached == 0 {
        return Ok(());
    }

    let message = format!("the checkpoint does not cover {detached} events before event {first}");
    Err(Error::failed(message).with_hint(
        "retention or a forger has removed their links; compare them with an earlier export or a sink, and pass \
         --allow-detached to verify the rest",
    ))
}

fn show(app: &App, report: &VerifyReport, format: Format) -> Result<()> {
    let VerifyReport {
        events,
        detached,
        first,
        head,
    } = report;
    let Head { sequence, hash, .. } = head;

    let document = json!({
        "verified": true, "events": events, "detached": detached, "first": first, "last": sequence, "hash": hash,
    });
    if app.output.print_document(format, &document)? {
        return Ok(());
    }

    if *detached > 0 {
        app.output.note(&format!(
            "{detached} older events are not verified, because the events that linked them to the chain are gone; \
             retention does that when projects record different amounts"
        ));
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
    detached: u64,
    first: u64,
    checkpoint: Option<&'a (u64, String)>,
    checkpoint_seen: bool,
}

impl<'a> ChainCheck<'a> {
    fn new(anchor: Option<Head>, checkpoint: Option<&'a (u64, String)>) -> Result<Self> {
        let mut check = Self {
            verifier: Verifier::new(anchor.clone(), sha256_hex),
            detached: 0,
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

    /// Counts an event in front of the chain. `result` tells whether it matches its own hash.
    fn detached(&mut self, result: std::result::Result<(), audit::ChainError>) -> Result<()> {
        self.detached += 1;
        result.map_err(|error| verification_error(&error.to_string()))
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
            detached: self.detached,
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

/// The positions between which the chain is complete.
struct ChainEnds {
    anchor: Head,
    head: Head,
}

async fn chain_ends(management: &ManagementClient, revision: &str) -> Result<ChainEnds> {
    let mut heads = Vec::new();
    let keep = |document| {
        heads.extend(hanse_api::json::decode::<Object<Option<Head>, Value>>(&document));
        Ok(())
    };
    let chains = management.api_of::<Value>(&AUDIT_CHAINS);
    chains.for_each(Some(revision), keep).await?;

    let find_head = |name: &str| heads.iter().find(|object| object.name() == name)?.spec.clone();
    let head = find_head(HEAD).unwrap_or_else(|| Head::start(0));
    let anchor = find_head(ANCHOR).unwrap_or_else(|| Head::start(head.group));
    Ok(ChainEnds { anchor, head })
}

/// Returns true if retention has removed a later event, so that the chain no longer reaches this one.
fn is_detached(document: &Value, anchor: u64) -> bool {
    document["spec"]["sequence"]
        .as_u64()
        .is_some_and(|sequence| sequence < anchor)
}

async fn verify(management: &ManagementClient, checkpoint: Option<&(u64, String)>) -> Result<VerifyReport> {
    let records = management.api_of::<Record>(&AUDIT_EVENTS);
    let revision = records.revision().await?;
    // Read the anchor, the head and the events at one revision, because the log grows and is trimmed concurrently.
    let ChainEnds { anchor, head } = chain_ends(management, &revision).await?;

    let start = anchor.sequence;
    let mut check = ChainCheck::new(Some(anchor), checkpoint)?;
    let verify = |document| {
        if is_detached(&document, start) {
            return check.detached(Verifier::new(None, sha256_hex).verify_object(&document));
        }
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
        let exported = serde_json::from_str::<Value>(&line).ok();
        let is_detached = exported
            .as_ref()
            .is_some_and(|event| event["annotations"][DETACHED] == "true");
        let Some((link, event)) = exported.and_then(audit::import) else {
            return Err(verification_error(&format!(
                "line {} of {} is not an exported event",
                number + 1,
                file.display()
            )));
        };

        if is_detached && check.verifier.count() == 0 {
            check.detached(Verifier::new(None, sha256_hex).verify_event(&link, &event))?;
            continue;
        }

        let result = check.verifier.verify_event(&link, &event);
        check.event(result)?;
    }
    check.finish(None)
}

async fn export(app: &App, file: Option<&Path>) -> Result<()> {
    let management = app.management()?;
    let records = management.api_of::<Record>(&AUDIT_EVENTS);
    let revision = records.revision().await?;
    let anchor = match chain_ends(&management, &revision).await {
        Ok(ends) => ends.anchor.sequence,
        // A role may grant the events alone.
        Err(error) if error.kind() == ErrorClass::Denied => 0,
        Err(error) => return Err(error),
    };

    let exported = |document: &Value| {
        let mut event = audit::export(document);
        if is_detached(document, anchor) && event.is_object() {
            event["annotations"][DETACHED] = "true".into();
        }
        event
    };

    let Some(file) = file else {
        let print = |document| app.output.line(&exported(&document).to_string());
        return records.for_each(Some(&revision), print).await;
    };

    let opened = write_options(files::PRIVATE)
        .create_new(true)
        .open(file)
        .map_err(|error| Error::io("create", file, &error))?;
    let mut out = BufWriter::new(opened);

    let write_error = |error: std::io::Error| Error::io("write", file, &error);
    let mut written = 0u64;
    let write = |document| {
        written += 1;
        writeln!(out, "{}", exported(&document)).map_err(write_error)
    };
    records.for_each(Some(&revision), write).await?;

    let out = out.into_inner().map_err(|error| write_error(error.into_error()))?;
    out.sync_all().map_err(write_error)?;
    app.output.line(&format!("{written} events in {}", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::decoded;

    #[test]
    fn export_may_have_gaps_only_in_front_of_its_chain() {
        let mut head = Head::start(0);
        let mut events = Vec::new();
        for revision in 1..=5 {
            let event = r#"{"annotations":{}}"#;
            let link = head.chain(revision, 0, event, sha256_hex);
            head = link.head();
            events.push(audit::export(&serde_json::from_str(&link.to_object(event)).unwrap()));
        }
        let mut detached = events[0].clone();
        detached["annotations"][DETACHED] = "true".into();

        let verify = |lines: [&Value; 3]| {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(&file, lines.map(ToString::to_string).join("\n")).unwrap();
            verify_file(file.path(), None).ok()
        };
        let report = verify([&detached, &events[3], &events[4]]).unwrap();
        assert_eq!([report.detached, report.events, report.first], [1, 2, 4]);
        assert!(require_no_detached(&report).is_err());
        assert!(require_no_detached(&verify([&events[2], &events[3], &events[4]]).unwrap()).is_ok());
        assert!(verify([&events[0], &events[3], &events[4]]).is_none());
        assert!(verify([&events[3], &detached, &events[4]]).is_none());
    }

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
                    "hanse.dev/changes": r#"[{"path":"spec.a","old":"1","new":"2"}]"#,
                },
            },
        }))
    }

    #[test]
    fn rows_show_user_verb_and_object() {
        assert_eq!(
            row(&object(), true).join("|"),
            "2023-11-14 22:13:20|ann as bob|create|pods/exec|a/p|403|127.0.0.1|tenant/a/b|7|3|no|spec.a: 1 -> 2"
        );
        assert_eq!(row(&object(), false).len(), headers(false).len());
        assert_eq!(row(&Record::default(), true).len(), headers(true).len());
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
