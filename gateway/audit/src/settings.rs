//! Audit log configuration: retention, policy rules and sinks.

use crate::policy::{AuditPolicy, AuditRule, DEFAULT_PROXIED_EVENTS_PER_MINUTE};
use hanse_api::name::check_label;
use http::Uri;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

/// Maximum number of sinks.
const MAX_SINKS: usize = 16;
/// Allowed range of `keep_events`. Each event takes a few hundred bytes of memory on every server.
const KEEP_EVENTS_RANGE: std::ops::RangeInclusive<u64> = 1_000..=1_000_000;
/// Maximum number of rules. Every request is matched against them.
const MAX_RULES: usize = 256;
/// Allowed range of `max_body_bytes`. The upper bound is close to the store's size limit for an event.
const BODY_BYTES_RANGE: std::ops::RangeInclusive<usize> = 0..=12_288;
/// Allowed range of `keep_days`.
const KEEP_DAYS_RANGE: std::ops::RangeInclusive<u32> = 1..=3_650;

/// The `[audit]` section of `server.toml`. It must be the same on every server, except for paths.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct AuditSettings {
    /// Maximum number of [events to keep](docs/guides/audit-log.md#set-the-retention).
    pub keep_events: u64,
    /// Maximum age of an event, in days.
    pub keep_days: u32,
    /// Age in hours below which no event is deleted, even if there are more than `keep_events`.
    pub min_keep_hours: u32,
    /// Maximum size in bytes of a request or response body that is recorded in an event, at most 12288.
    pub max_body_bytes: usize,
    /// Events per minute that one user, or the service accounts of one project, may cause on one server with ordinary
    /// [writes inside clusters](docs/guides/audit-log.md#writes-inside-clusters).
    pub proxied_events_per_minute: u32,
    /// Policy rules. The first matching rule applies.
    #[serde(rename = "rule", skip_serializing_if = "Vec::is_empty")]
    pub rules: Vec<AuditRule>,
    /// Sinks that receive every event, in order.
    #[serde(rename = "sink", skip_serializing_if = "Vec::is_empty")]
    pub sinks: Vec<AuditSink>,
}

impl Default for AuditSettings {
    fn default() -> Self {
        Self {
            keep_events: 100_000,
            keep_days: 90,
            min_keep_hours: 24,
            max_body_bytes: 4_096,
            proxied_events_per_minute: DEFAULT_PROXIED_EVENTS_PER_MINUTE,
            rules: Vec::new(),
            sinks: Vec::new(),
        }
    }
}

/// A destination that receives every event. Exactly one of `file`, `syslog` and `webhook` must be set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AuditSink {
    /// Name of the sink, a DNS label. Delivery progress is stored under this name.
    pub name: String,
    /// A file on the leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file: Option<FileSink>,
    /// A syslog daemon that accepts RFC 5424 messages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub syslog: Option<SyslogSink>,
    /// An HTTPS endpoint that accepts `audit.k8s.io/v1` EventLists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub webhook: Option<WebhookSink>,
}

/// A rotated file with one event per line.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FileSink {
    /// Absolute path of the file. Its directory must exist.
    pub path: PathBuf,
    /// Size in MiB at which the file is rotated.
    #[serde(default = "default_max_mib")]
    pub max_mib: u64,
    /// Maximum number of rotated files to keep.
    #[serde(default = "default_max_files")]
    pub max_files: usize,
    /// Maximum age of rotated files, in days. 0 disables this limit.
    #[serde(default = "default_max_days")]
    pub max_days: u32,
}

const fn default_max_mib() -> u64 {
    100
}

const fn default_max_files() -> usize {
    10
}

const fn default_max_days() -> u32 {
    30
}

/// A syslog daemon.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SyslogSink {
    /// `unix:<path>`, `tcp://<host>:<port>` or `udp://<host>:<port>`.
    pub address: String,
    /// Syslog facility number. Defaults to 13 ("log audit").
    #[serde(default = "default_facility")]
    pub facility: u8,
}

const fn default_facility() -> u8 {
    13
}

/// An HTTPS endpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct WebhookSink {
    /// `https://` URL, without credentials.
    pub url: String,
    /// File with mode 0600 that contains the token to send as `Authorization: Bearer`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token_file: Option<PathBuf>,
    /// File with the CA certificates that verify the endpoint. Defaults to the system roots.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_file: Option<PathBuf>,
}

/// Retention limits of the audit log. An event that has the minimum age is removed when it exceeds either limit.
#[derive(Clone, Debug)]
pub struct AuditRetention {
    /// Maximum number of events.
    pub events: u64,
    /// Maximum age of an event.
    pub age: Duration,
    /// Age below which an event is never removed.
    pub min_age: Duration,
}

impl Default for AuditRetention {
    fn default() -> Self {
        AuditSettings::default().retention()
    }
}

/// Address of a syslog daemon.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SyslogAddress {
    Unix(PathBuf),
    /// `host:port`.
    Tcp(String),
    /// `host:port`.
    Udp(String),
}

impl SyslogAddress {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        if let Some(path) = text.strip_prefix("unix:") {
            return path.starts_with('/').then(|| Self::Unix(path.into()));
        }
        let (scheme, authority) = text.split_once("://")?;
        let (host, port) = authority.rsplit_once(':')?;
        if host.is_empty() || !port.parse::<u16>().is_ok_and(|port| port > 0) {
            return None;
        }
        match scheme {
            "tcp" => Some(Self::Tcp(authority.to_owned())),
            "udp" => Some(Self::Udp(authority.to_owned())),
            _ => None,
        }
    }
}

impl AuditSettings {
    /// Returns the retention limits.
    pub fn retention(&self) -> AuditRetention {
        AuditRetention {
            events: self.keep_events,
            age: Duration::from_secs(u64::from(self.keep_days) * 86_400),
            min_age: Duration::from_secs(u64::from(self.min_keep_hours) * 3600),
        }
    }

    /// Returns the audit policy.
    pub fn policy(&self) -> AuditPolicy {
        AuditPolicy::new(self.rules.clone(), self.max_body_bytes)
            .with_proxied_events_per_minute(self.proxied_events_per_minute)
    }

    /// Validates the settings and returns the key and message of each error.
    pub fn validate(&self) -> Vec<(String, String)> {
        let mut errors = Vec::new();
        let mut require = |is_valid: bool, key: &str, message: &str| {
            if !is_valid {
                errors.push((key.to_owned(), message.to_owned()));
            }
        };

        require(
            (1..=60_000).contains(&self.proxied_events_per_minute),
            "proxied_events_per_minute",
            "must be from 1 to 60000",
        );

        let events = &self.keep_events;
        let days = &self.keep_days;
        require(
            KEEP_EVENTS_RANGE.contains(events),
            "keep_events",
            "must be from 1000 to 1000000",
        );
        require(KEEP_DAYS_RANGE.contains(days), "keep_days", "must be from 1 to 3650");
        let is_min_age_valid = (1..=days.saturating_mul(24).max(24)).contains(&self.min_keep_hours);
        require(
            is_min_age_valid,
            "min_keep_hours",
            "must be at least 1, and at most keep_days",
        );
        let is_body_size_valid = BODY_BYTES_RANGE.contains(&self.max_body_bytes);
        require(is_body_size_valid, "max_body_bytes", "must be from 0 to 12288");

        require(self.rules.len() <= MAX_RULES, "rule", "must have at most 256 entries");
        require(self.sinks.len() <= MAX_SINKS, "sink", "must have at most 16 entries");
        let names: BTreeSet<_> = self.sinks.iter().map(|sink| &sink.name).collect();
        require(
            names.len() == self.sinks.len(),
            "sink",
            "two entries have the same name",
        );
        let files: Vec<_> = self.sinks.iter().filter_map(|s| s.file.as_ref()).collect();
        let paths: BTreeSet<_> = files.iter().map(|file| &file.path).collect();
        require(paths.len() == files.len(), "sink", "two entries have the same file");

        for (n, rule) in self.rules.iter().enumerate() {
            let qualify = |(key, message): (&str, &str)| (format!("rule {}: {key}", n + 1), message.to_owned());
            errors.extend(rule.validate().into_iter().map(qualify));
        }
        for sink in &self.sinks {
            let qualify = |(key, message): (&str, String)| (format!("sink {:?}: {key}", sink.name), message);
            errors.extend(sink.validate().into_iter().map(qualify));
        }
        errors
    }
}

impl AuditSink {
    fn validate(&self) -> Vec<(&'static str, String)> {
        let mut errors = Vec::new();
        if let Err(reason) = check_label(&self.name) {
            errors.push(("name", format!("{:?}: {reason}", self.name)));
        }
        let configured = [self.file.is_some(), self.syslog.is_some(), self.webhook.is_some()];
        if configured.iter().filter(|is_set| **is_set).count() != 1 {
            errors.push(("file, syslog, webhook", "exactly one of them must be set".to_owned()));
        }

        let mut require = |is_valid: bool, key: &'static str, message: &str| {
            if !is_valid {
                errors.push((key, message.to_owned()));
            }
        };

        if let Some(file) = &self.file {
            let is_file_path = file.path.is_absolute() && file.path.file_name().is_some();
            require(is_file_path, "file.path", "must be the absolute path of a file");
            require(
                (1..=10_000).contains(&file.max_mib),
                "file.max_mib",
                "must be from 1 to 10000",
            );
            require(
                (1..=1_000).contains(&file.max_files),
                "file.max_files",
                "must be from 1 to 1000",
            );
            require(
                file.max_days <= 3_650,
                "file.max_days",
                "must be from 0 (no limit) to 3650",
            );
        }

        if let Some(syslog) = &self.syslog {
            require(syslog.facility <= 23, "syslog.facility", "must be from 0 to 23");
            let form = "must be unix:<path>, tcp://<host>:<port> or udp://<host>:<port>";
            require(SyslogAddress::parse(&syslog.address).is_some(), "syslog.address", form);
        }

        if let Some(webhook) = &self.webhook {
            let is_https_url = webhook.url.parse::<Uri>().is_ok_and(|url| {
                url.scheme_str() == Some("https") && url.authority().is_some_and(|a| !a.as_str().contains('@'))
            });
            let message = "must start with https://, name a host, and contain no user or password";
            require(is_https_url, "webhook.url", message);
        }
        errors
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn invalid_keys(settings: Value) -> Vec<String> {
        let settings: AuditSettings = serde_json::from_value(settings).unwrap();
        settings.validate().into_iter().map(|(key, _)| key).collect()
    }

    #[test]
    fn valid_settings_are_accepted() {
        assert_eq!(invalid_keys(json!({})), [""; 0]);
        let good = json!({ "keep_events": 5000, "keep_days": 7, "sink": [
            { "name": "a", "file": { "path": "/var/log/hanse/audit.log" } },
            { "name": "b", "syslog": { "address": "unix:/dev/log" } },
            { "name": "c", "syslog": { "address": "udp://log.example.com:514", "facility": 4 } },
            { "name": "d", "webhook": { "url": "https://siem.example.com/x", "token_file": "/t" } },
        ]});
        assert_eq!(invalid_keys(good), [""; 0]);
    }

    #[test]
    fn syslog_addresses_are_parsed() {
        assert_eq!(
            SyslogAddress::parse("unix:/dev/log"),
            Some(SyslogAddress::Unix("/dev/log".into()))
        );
        assert_eq!(
            SyslogAddress::parse("tcp://h:1"),
            Some(SyslogAddress::Tcp("h:1".into()))
        );
        assert_eq!(
            SyslogAddress::parse("udp://[::1]:514"),
            Some(SyslogAddress::Udp("[::1]:514".into()))
        );
        for bad in [
            "",
            "unix:log",
            "tcp://h",
            "tcp://:1",
            "udp://h:0",
            "udp://h:x",
            "tls://h:1",
            "h:1",
        ] {
            assert_eq!(SyslogAddress::parse(bad), None, "{bad}");
        }
    }

    #[test]
    fn every_error_names_its_key() {
        let rule = json!({ "level": "Request", "nonResourceURLs": ["x"] });
        let bad = json!({ "keep_events": 1, "keep_days": 0, "max_body_bytes": 20000, "rule": [rule], "sink": [
            { "name": "A", "file": { "path": "audit.log", "max_mib": 0, "max_files": 0, "max_days": 9999 } },
            { "name": "b" },
            { "name": "b", "syslog": { "address": "log:514", "facility": 24 }, "webhook": { "url": "http://x/" } },
            { "name": "c", "webhook": { "url": "https://me:secret@x/" } },
            { "name": "d", "file": { "path": "/x" } },
            { "name": "e", "file": { "path": "/x" } },
        ]});
        let want = [
            "keep_events",
            "keep_days",
            "max_body_bytes",
            "sink",
            "sink",
            "rule 1: nonResourceURLs",
            "sink \"A\": name",
            "sink \"A\": file.path",
            "sink \"A\": file.max_mib",
            "sink \"A\": file.max_files",
            "sink \"A\": file.max_days",
            "sink \"b\": file, syslog, webhook",
            "sink \"b\": file, syslog, webhook",
            "sink \"b\": syslog.facility",
            "sink \"b\": syslog.address",
            "sink \"b\": webhook.url",
            "sink \"c\": webhook.url",
        ];
        assert_eq!(invalid_keys(bad), want);
        let unknown = json!({ "sink": [{ "name": "a", "file": { "path": "/x", "max_size": 1 } }] });
        assert!(serde_json::from_value::<AuditSettings>(unknown).is_err());
    }
}
