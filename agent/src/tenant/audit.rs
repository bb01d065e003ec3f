//! The audit log of a tenant's API server.
//!
//! The API server cannot write files, so it writes its events to a named pipe, and waits if that is full. The agent
//! redacts them and appends them to a file that outlives the control plane. Otherwise sleep would erase the log.

use crate::error::AgentError;
use crate::files;
use crate::paths::Layout;
use futures::stream::{self, Stream, TryStreamExt as _};
use hanse_api::Timestamp;
use hanse_api::tenants::kubernetes_version::Version;
use hanse_telemetry::metrics::IntCounter;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, BufReader};

/// Size at which a log replaces its [`previous`] file.
const MAX_FILE_BYTES: u64 = 32 << 20;
/// Size above which an event is cut. The fields up to the user's name always fit, as a request head has at most 1 MiB.
const MAX_EVENT_BYTES: u64 = 8 << 20;
/// Size above which an event is shortened, so that a few requests cannot displace the whole log.
const MAX_INTACT_BYTES: usize = 256 << 10;
/// The same for the fields before the status, which a client controls even if its request is denied.
const MAX_HEAD_BYTES: usize = 16 << 10;
/// Maximum length of a string in a shortened event.
const MAX_STRING_CHARS: usize = 1024;
/// Maximum length of a list in a shortened event.
const MAX_LIST_ITEMS: usize = 32;
/// Start of an event.
const EVENT_START: &str = r#"{"kind":"Event","#;
/// Start of the first field after the bodies.
const TAIL_FIELD: &str = r#","requestReceivedTimestamp":"#;
/// Start of the status in an event.
const STATUS_FIELD: &str = r#","responseStatus":{"#;
/// Time for which the log of a tenant that does not run here is kept after its last event.
const RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);
/// Maximum total size of such logs. The oldest are removed first.
const MAX_RETAINED_BYTES: u64 = 2 << 30;
/// Resources whose contents are never logged, by API group.
const CONFIDENTIAL: [(&str, &[&str]); 2] = [
    ("", &["secrets", "configmaps", "serviceaccounts/token"]),
    ("authentication.k8s.io", &["tokenreviews"]),
];
/// Keeps the two API servers of an upgrade from both rotating their log.
static ROTATION: Mutex<()> = Mutex::new(());

/// Returns the audit policy that records changes at `level`, and everything else at `Metadata`.
pub(super) fn policy(level: &str, version: &str) -> Value {
    let mut changes = vec!["create", "update", "delete"];
    // Earlier versions drop the whole event if they must record a patch that is written in YAML.
    if Version::parse(version) >= Version::parse("1.37.3") {
        changes.push("patch");
    }
    let confidential = CONFIDENTIAL.map(|(group, resources)| json!({ "group": group, "resources": resources }));
    let leases = json!([{ "group": "coordination.k8s.io", "resources": ["leases"] }]);
    json!({
        "apiVersion": "audit.k8s.io/v1",
        "kind": "Policy",
        // The impersonated user is not known at this stage.
        "omitStages": ["RequestReceived"],
        "omitManagedFields": true,
        // No rule names a user, because a tenant's administrator can get a certificate for any name.
        "rules": [
            { "level": "None", "nonResourceURLs": ["/healthz*", "/livez*", "/readyz*", "/version", "/api*", "/openapi/*"] },
            { "level": "None", "verbs": ["get", "update"], "resources": leases },
            { "level": "Metadata", "resources": confidential },
            { "level": level, "verbs": changes },
            { "level": "Metadata" },
        ],
    })
}

/// Returns the path of the events that precede those in `log`.
pub(crate) fn previous(log: &Path) -> PathBuf {
    log.with_extension("log.1")
}

/// Appends the events in `output` to `log`, until the API server exits. `lost` counts those that cannot be written.
pub(crate) async fn collect(output: impl AsyncRead + Unpin, log: &Path, lost: &IntCounter) -> io::Result<()> {
    let mut lines = std::pin::pin!(lines(output));
    let mut is_failing = false;
    while let Some(line) = lines.try_next().await? {
        let path = log.to_owned();
        let write = move || redact(&line).map_or(Ok(()), |event| append(&path, &event));
        let result = tokio::task::spawn_blocking(write).await?;
        if let (Err(error), false) = (&result, is_failing) {
            tracing::error!(path = %log.display(), %error, "cannot write an audit log, so its events are lost");
        }
        is_failing = result.is_err();
        lost.inc_by(is_failing.into());
    }
    Ok(())
}

/// Returns the lines of `output`, cut at [`MAX_EVENT_BYTES`].
fn lines(output: impl AsyncRead + Unpin) -> impl Stream<Item = io::Result<String>> {
    stream::try_unfold(
        (BufReader::new(output), true),
        |(mut output, mut is_line_start)| async move {
            loop {
                let mut line = Vec::new();
                if (&mut output).take(MAX_EVENT_BYTES).read_until(b'\n', &mut line).await? == 0 {
                    return Ok(None);
                }
                if std::mem::replace(&mut is_line_start, line.ends_with(b"\n")) {
                    return Ok(Some((
                        String::from_utf8_lossy(&line).into_owned(),
                        (output, is_line_start),
                    )));
                }
            }
        },
    )
}

/// Returns true if `line` of a container's log is an event, or the end of one.
pub(crate) fn is_event(line: &str) -> bool {
    line.starts_with(EVENT_START) || line.contains(TAIL_FIELD)
}

/// Returns either the redacted events or the other lines of a container's log, which mixes both.
pub(crate) fn separate(log: impl AsyncRead + Unpin, wants_events: bool) -> impl Stream<Item = io::Result<String>> {
    lines(log).try_filter_map(move |line| {
        std::future::ready(Ok(if wants_events {
            redact(&line)
        } else {
            (!is_event(&line)).then_some(line)
        }))
    })
}

/// Returns the line to log for a line of the API server, which lacks its newline if it was cut.
fn redact(line: &str) -> Option<String> {
    // An earlier agent may have read the start of the line.
    if !line.starts_with(EVENT_START) {
        return None;
    }

    let has_long_head = line.find(STATUS_FIELD).is_some_and(|length| length > MAX_HEAD_BYTES);
    // Readers such as jq stop at an event that is nested too deeply. This parser accepts 128 levels.
    let is_too_deep = || line.matches(['{', '[']).count() > 128 && serde_json::from_str::<Value>(line).is_err();
    if has_long_head || line.len() > MAX_INTACT_BYTES || !line.ends_with('\n') || is_too_deep() {
        return shorten(line);
    }

    // At every level, the error of an invalid patch repeats the whole object.
    let (_, level) = line.split_once(r#""level":"#)?;
    if !(level.starts_with(r#""Metadata""#) && line.contains(r#""status":"Failure""#)) {
        return Some(line.to_owned());
    }

    let mut event: Value = serde_json::from_str(line).ok()?;
    let status = event.get_mut("responseStatus")?.as_object_mut()?;
    status.retain(|field, _| field != "message" && field != "details");
    Some(format!("{event}\n"))
}

/// Returns an event without its bodies, which are never parsed, and with only the code of its status.
fn shorten(line: &str) -> Option<String> {
    let (head, rest) = line
        .split_once(STATUS_FIELD)
        .or_else(|| line.split_once(r#","objectRef":{"#))?;
    let tail = match rest.rfind(TAIL_FIELD) {
        Some(start) if line.ends_with('\n') => rest.get(start..)?,
        _ => "}",
    };
    let mut event: Value = serde_json::from_str(&[head, tail].concat()).ok()?;
    clip(&mut event);

    let code = rest.split_once(r#""code":"#).and_then(|(_, code)| code.get(..3));
    if let Some(code) = code.and_then(|code| code.parse::<u16>().ok()) {
        event["responseStatus"] = json!({ "code": code });
    }

    event["annotations"]["audit.k8s.io/truncated"] = json!("true");
    Some(format!("{event}\n"))
}

fn clip(value: &mut Value) {
    match value {
        Value::String(text) => *text = text.chars().take(MAX_STRING_CHARS).collect(),
        Value::Array(items) => {
            // A client can forge all of `sourceIPs` but its end.
            *items = items.split_off(items.len().saturating_sub(MAX_LIST_ITEMS));
            items.iter_mut().for_each(clip);
        }
        Value::Object(fields) => fields.values_mut().for_each(clip),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

fn append(log: &Path, event: &str) -> io::Result<()> {
    let is_full = || fs::metadata(log).is_ok_and(|file| file.len() + event.len() as u64 > MAX_FILE_BYTES);
    if is_full() {
        let _rotation = ROTATION.lock();
        if is_full() {
            fs::rename(log, previous(log))?;
        }
    }
    let mut file = OpenOptions::new().create(true).append(true).mode(0o600).open(log)?;
    file.write_all(event.as_bytes())
}

/// Removes the expired logs of tenants that do not run on this host.
pub(crate) fn prune(layout: &Layout, now: Timestamp) -> Result<(), AgentError> {
    let mut retained = Vec::new();
    for name in files::list_names(&layout.audit_logs())? {
        let path = layout.audit_logs().join(&name);
        if let Some((tenant, _)) = name.rsplit_once(".log")
            && let Ok(file) = fs::metadata(&path)
            && !layout.tenant(tenant).root().exists()
        {
            let age = now.since(Timestamp::from_millis(file.mtime() * 1000));
            retained.push((age, file.len(), path));
        }
    }

    // The newest logs come first, so the limit on bytes removes the oldest.
    retained.sort();
    let mut total = 0;
    for (age, bytes, path) in retained {
        total += bytes;
        if age > RETENTION || total > MAX_RETAINED_BYTES {
            files::remove_file(&path)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn container_log_reveals_events_only_redacted_and_only_on_request() {
        let event = r#"{"kind":"Event","level":"Metadata","responseStatus":{"status":"Failure","message":"secret"}}"#;
        let log = format!("secret{TAIL_FIELD}1}}\nstarted\n{event}\n");
        let read = async |wants_events| {
            separate(log.as_bytes(), wants_events)
                .try_collect::<String>()
                .await
                .unwrap()
        };
        assert_eq!(read(false).await, "started\n");
        let events = read(true).await;
        assert!(events.lines().count() == 1 && !events.contains("secret"), "{events}");
    }
    use hanse_base::clock::SystemClock;

    #[tokio::test]
    async fn events_are_redacted_cut_and_rotated() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("t.log");
        fs::File::create(&log).unwrap().set_len(MAX_FILE_BYTES).unwrap();
        let event = r#"{"kind":"Event","level":"Metadata","responseStatus":{"status":"Failure","message":"SECRET"}}"#;
        let huge = event.replace("SECRET", &"SECRET".repeat(2 << 20));
        let output = format!("SECRET\"}}\n{huge}\n{event}\n");
        let lost = hanse_telemetry::metrics::counter("lost", "Lost events.");
        collect(output.as_bytes(), &log, &lost).await.unwrap();
        let text = fs::read_to_string(&log).unwrap();
        let events: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        assert!(events.len() == 2 && !text.contains("SECRET") && previous(&log).exists());
        assert_eq!(events[0]["annotations"]["audit.k8s.io/truncated"], "true");
        collect(output.as_bytes(), &log.join("unwritable"), &lost)
            .await
            .unwrap();
        assert_eq!(lost.get(), 2);
    }

    #[test]
    fn deeply_nested_body_is_dropped() {
        let body = "[".repeat(500) + &"]".repeat(500);
        let event = format!(r#"{{"kind":"Event","level":"Request","responseStatus":{{}},"requestObject":{body}}}"#);
        let event: Value = serde_json::from_str(&redact(&format!("{event}\n")).unwrap()).unwrap();
        assert_eq!(event["annotations"]["audit.k8s.io/truncated"], "true");
    }

    #[test]
    fn only_logs_of_absent_tenants_expire() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        let now = SystemClock::shared().wall();
        fs::create_dir_all(layout.tenant("running").root()).unwrap();
        fs::create_dir(layout.audit_logs()).unwrap();
        for (tenant, bytes) in [("running", 1), ("asleep", 1), ("large", MAX_RETAINED_BYTES + 1)]
            .into_iter()
            .rev()
        {
            fs::File::create(layout.audit_log(tenant))
                .unwrap()
                .set_len(bytes)
                .unwrap();
        }
        for (time, kept) in [
            (now, "asleep.log running.log"),
            (now.plus(RETENTION * 2), "running.log"),
        ] {
            prune(&layout, time).unwrap();
            assert_eq!(files::list_names(&layout.audit_logs()).unwrap().join(" "), kept);
        }
    }

    #[test]
    fn patches_have_bodies_only_if_the_api_server_can_record_them() {
        for (version, expected) in [("", false), ("1.36.3", false), ("1.37.3", true)] {
            let text = policy("Request", version).to_string();
            assert_eq!(text.contains("patch"), expected, "{version}");
        }
    }

    #[test]
    fn large_requests_leave_small_events() {
        let template = concat!(
            r#"{"kind":"Event","level":"Request","requestURI":"/?QUERY","sourceIPs":["FORGED","::2"],"#,
            r#""responseStatus":{"code":403},"requestObject":{"a":"BODY"},"requestReceivedTimestamp":"now"}"#,
            "\n",
        );
        for (part, filler, count) in [
            ("QUERY", r"\u0026", MAX_HEAD_BYTES),
            ("FORGED", r#"::1",""#, MAX_HEAD_BYTES),
            ("BODY", "x", MAX_INTACT_BYTES),
        ] {
            let line = redact(&template.replace(part, &filler.repeat(count))).unwrap();
            assert!(line.len() < 2048 && line.contains("::2"), "{part}");
            let event: Value = serde_json::from_str(&line).unwrap();
            assert_eq!(event["responseStatus"]["code"], 403);
            assert_eq!(event["requestReceivedTimestamp"], "now");
        }
    }
}
