//! Samples this server's [`Health`] from its metrics, so that status requests never wait for the disk.

use crate::config::ServerConfig;
use crate::files::disk_space;
use hanse_api::Timestamp;
use hanse_api::fleet::diagnostics::facts::{Certificate, Feature, Health};
use hanse_api::fleet::server_list::authority;
use hanse_base::backoff::Backoff;
use hanse_base::clock::SharedClock;
use hanse_telemetry::metrics::{MetricFamily, Registry};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;
use tokio::sync::watch;

/// Interval between samples. It doubles from the first value to the second after a start.
const INTERVAL: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(15));
/// Number of samples over which the latency of the disk is computed: five minutes.
const WINDOW: usize = 20;

/// The upper bound in seconds and the cumulative count of each bucket of a histogram.
type Buckets = Vec<(f64, u64)>;

/// Returns the part of the health that needs no running server.
pub(super) fn from_config(config: &ServerConfig) -> Health {
    let own = config.own_member();
    // This is an allow-list. Other settings, such as the URL of a webhook, can contain credentials.
    let settings = [
        ("region", json!(config.region)),
        ("gateway.listen", json!(config.gateway.listen)),
        (
            "gateway.max_staleness_seconds",
            json!(config.gateway.max_staleness_seconds),
        ),
        ("raft", json!(config.raft)),
        ("tunnel.listen", json!(config.tunnel.listen)),
        ("history", json!(config.history)),
    ];

    Health {
        gateway: own.and_then(|own| authority(&own.gateway)).unwrap_or_default(),
        tunnel: own.map(|own| own.tunnel.clone()).unwrap_or_default(),
        election_ms: config.raft.election_ms,
        certificate_lifetime_seconds: config.certificates.lifetime_seconds,
        settings: settings.map(|(key, value)| (key.to_owned(), value)).into(),
        features: features(config),
        system: format!(
            "{} {}, {} CPUs",
            rustix::system::uname().release().to_string_lossy(),
            std::env::consts::ARCH,
            std::thread::available_parallelism().map_or(0, usize::from)
        ),
        disk: disk_space(&config.data_dir).ok(),
        ..Health::default()
    }
}

fn features(config: &ServerConfig) -> BTreeSet<Feature> {
    let all = [
        (Feature::Metrics, config.metrics.is_some()),
        (Feature::SingleSignOn, !config.oidc.is_empty()),
        (Feature::PublicCertificate, config.tls.public_cert.is_some()),
        (Feature::AuditSink, !config.audit.sinks.is_empty()),
    ];
    let configured = all.into_iter().filter(|(_, is_configured)| *is_configured);
    configured.map(|(feature, _)| feature).collect()
}

/// Returns the latest health, and the endless task that updates it.
pub(crate) fn sampler(
    config: &ServerConfig,
    registry: Registry,
    clock: SharedClock,
) -> (watch::Receiver<Health>, impl Future<Output = ()> + Send + use<>) {
    let (sender, receiver) = watch::channel(from_config(config));
    let data_dir = config.data_dir.clone();

    let task = async move {
        let mut history = VecDeque::new();
        for sample in 0.. {
            let families = registry.gather();
            let disk = disk_space(&data_dir).ok();

            let buckets = sync_buckets(&families);
            let oldest = (history.len() >= WINDOW).then(|| history.pop_front()).flatten();
            let fsync = p99_ms(&buckets, &oldest.unwrap_or_default());
            history.push_back(buckets);

            let key_service_healthy = key_service_healthy(&families);
            let certificates = certificates(families);
            sender.send_modify(|health| {
                health.disk = disk;
                health.fsync_p99_ms = fsync;
                health.certificates = certificates;
                health.key_service_healthy = key_service_healthy;
            });

            clock.sleep(INTERVAL.delay(sample)).await;
        }
    };
    (receiver, task)
}

/// Returns the histogram of the log's syncs. Syncs beyond the last bound count towards the last bucket.
fn sync_buckets(families: &[MetricFamily]) -> Buckets {
    let family = families
        .iter()
        .find(|family| family.name() == "etcd_disk_wal_fsync_duration_seconds");
    let Some(metric) = family.and_then(|family| family.get_metric().first()) else {
        return Buckets::new();
    };

    let buckets = metric.get_histogram().get_bucket().iter();
    let mut buckets: Buckets = buckets
        .map(|bucket| (bucket.upper_bound(), bucket.cumulative_count()))
        .collect();
    if let Some((_, count)) = buckets.last_mut() {
        *count = metric.get_histogram().get_sample_count();
    }
    buckets
}

/// Returns the bound of the bucket with the 99th percentile of the observations since `earlier`. One outlier is
/// ignored even among few observations.
fn p99_ms(now: &Buckets, earlier: &Buckets) -> Option<f64> {
    let before = earlier.iter().map(|(_, count)| *count).chain(std::iter::repeat(0));
    let mut recent = now
        .iter()
        .zip(before)
        .map(|((bound, count), before)| (bound, count.saturating_sub(before)));
    let total = recent
        .clone()
        .map(|(_, count)| count)
        .max()
        .filter(|total| *total > 1)?;
    let (bound, _) = recent.find(|(_, count)| *count >= total - total.div_ceil(100))?;
    Some(bound * 1000.0)
}

fn key_service_healthy(families: &[MetricFamily]) -> Option<bool> {
    let family = families
        .iter()
        .find(|family| family.name() == "hanse_key_service_healthy")?;
    Some(family.get_metric().first()?.get_gauge().get_value() > 0.0)
}

fn certificates(mut families: Vec<MetricFamily>) -> BTreeMap<String, Certificate> {
    families.retain(|family| family.name() == "hanse_certificate_expiry_timestamp_seconds");
    let mut first = BTreeMap::<String, Certificate>::new();
    for metric in families.iter().flat_map(MetricFamily::get_metric) {
        let label = |name: &str| {
            let found = metric.get_label().iter().find(|label| label.name() == name);
            found.map(|label| label.value().to_owned()).unwrap_or_default()
        };
        let role = label("role");
        let name = label("name");
        let expires = Timestamp::from_millis((metric.get_gauge().get_value() * 1000.0) as i64);
        if first.get(&role).is_none_or(|other| expires < other.expires) {
            first.insert(role, Certificate { name, expires });
        }
    }
    first
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentile_covers_only_recent_syncs() {
        let buckets = |fast, slow| vec![(0.001, fast), (0.5, fast + slow)];
        assert_eq!(p99_ms(&buckets(10_000, 5), &Buckets::new()), Some(1.0));
        assert_eq!(p99_ms(&buckets(10_000, 5), &buckets(9_900, 0)), Some(500.0));
        assert_eq!(p99_ms(&buckets(10, 1), &Buckets::new()), Some(1.0));
        assert_eq!(p99_ms(&buckets(10, 5), &buckets(10, 5)), None);
    }
}
