//! Audit sinks: export the audit log to files, syslog daemons and webhooks.
//!
//! - [`feed`] reads the log and tracks each sink's cursor.
//! - [`mod@file`], [`syslog`] and [`webhook`] implement the delivery.

mod feed;
mod file;
mod syslog;
mod webhook;

pub(crate) use feed::Cursor;

use crate::settings::AuditSink;
use async_trait::async_trait;
use hanse_base::BoxError;
use hanse_base::clock::SharedClock;
use hanse_base::rng::SharedRng;
use hanse_base::shutdown::{Phase, Shutdown};
use hanse_base::supervisor::{Supervisor, TaskKind};
use hanse_state::objects::Objects;
use hanse_telemetry::metrics::Registry;
use serde_json::Value;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// Timeout of one delivery.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// Contents of the files that an [`AuditSink`] refers to.
#[derive(Clone, Default)]
pub struct AuditSinkFiles {
    /// Bearer token of a webhook.
    pub token: Option<String>,
    /// CA certificates of a webhook, in PEM.
    pub ca: Option<String>,
}

impl fmt::Debug for AuditSinkFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AuditSinkFiles(..)")
    }
}

/// The sinks of an installation. Cheap to clone.
#[derive(Clone, Default)]
pub struct AuditSinks {
    sinks: Vec<ConfiguredSink>,
}

impl fmt::Debug for AuditSinks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.names()).finish()
    }
}

impl AuditSinks {
    /// Creates the sinks that `server` feeds while it is the leader. The settings must have passed
    /// [`crate::settings::AuditSettings::validate`].
    ///
    /// # Errors
    ///
    /// Returns an error if the address, token or CA certificates of a sink are unusable.
    pub fn new(
        server: &str,
        sinks: Vec<(AuditSink, AuditSinkFiles)>,
        clock: &SharedClock,
    ) -> Result<Self, SinkConfigError> {
        let make = |(settings, files): (AuditSink, AuditSinkFiles)| {
            let name = settings.name.clone();
            ConfiguredSink::new(server, settings, files, clock).map_err(|error| SinkConfigError {
                name,
                reason: error.to_string(),
            })
        };
        let sinks = sinks.into_iter().map(make).collect::<Result<_, _>>()?;
        Ok(Self { sinks })
    }

    /// Returns the names of the sinks.
    pub fn names(&self) -> Vec<String> {
        self.sinks.iter().map(|sink| sink.name.clone()).collect()
    }
}

/// A configured sink that has not been opened.
#[derive(Clone)]
struct ConfiguredSink {
    name: String,
    destination: Destination,
}

#[derive(Clone)]
enum Destination {
    File(file::FileConfig),
    Syslog(syslog::SyslogConfig),
    Webhook(Arc<webhook::Webhook>),
}

impl ConfiguredSink {
    fn new(server: &str, settings: AuditSink, files: AuditSinkFiles, clock: &SharedClock) -> Result<Self, BoxError> {
        let destination = match (settings.file, settings.syslog, settings.webhook) {
            (Some(file), ..) => Destination::File(file::FileConfig::new(file, Arc::clone(clock))),
            (_, Some(syslog), _) => Destination::Syslog(syslog::SyslogConfig::new(&syslog, server)?),
            (.., Some(webhook)) => {
                Destination::Webhook(Arc::new(webhook::Webhook::new(&webhook, &files, Arc::clone(clock))?))
            }
            (None, None, None) => return Err("one of file, syslog and webhook must be set".into()),
        };
        let name = settings.name;
        Ok(Self { name, destination })
    }

    /// Returns a new, unopened instance of the sink.
    fn open(&self) -> Box<dyn Sink> {
        match &self.destination {
            Destination::File(log) => Box::new(file::FileWriter::new(log.clone())),
            Destination::Syslog(daemon) => Box::new(syslog::SyslogWriter::new(daemon.clone())),
            Destination::Webhook(webhook) => Box::new(webhook::WebhookWriter(Arc::clone(webhook))),
        }
    }
}

/// Delivers events to an external destination. An instance is discarded after an error, and when this server loses
/// leadership.
#[async_trait]
trait Sink: Send {
    /// Delivers `audit.k8s.io/v1` events in order, and returns once the destination has all of them. The error message
    /// is logged.
    async fn deliver(&mut self, events: &[Value]) -> Result<(), BoxError>;
}

/// Spawns a feed for each sink. The feeds run until the controllers phase of the shutdown.
pub fn start(
    sinks: &AuditSinks,
    objects: &Objects,
    clock: &SharedClock,
    rng: &SharedRng,
    metrics: &Registry,
    supervisor: &Supervisor,
    stop: &Shutdown,
) {
    if sinks.sinks.is_empty() {
        return;
    }

    let sink_metrics = feed::SinkMetricFamilies::new(metrics);
    for sink in &sinks.sinks {
        let feed = feed::Feed {
            objects: objects.clone(),
            clock: Arc::clone(clock),
            rng: Arc::clone(rng),
            name: sink.name.clone(),
            metrics: sink_metrics.for_sink(&sink.name),
        };

        let name = format!("audit sink {}", sink.name);
        let sink = sink.clone();
        let run = feed.run(move || sink.open(), stop.phase(Phase::Controllers));
        supervisor.spawn(TaskKind::Controller, name, run);
    }
}

/// An error in the configuration of an audit sink.
#[derive(Debug, thiserror::Error)]
#[error("the audit sink {name:?} (section [[audit.sink]]): {reason}")]
pub struct SinkConfigError {
    name: String,
    reason: String,
}
