//! Whether the controller manager in the pod of a vCluster has started its controllers.
//!
//! It listens only on the loopback address of its pod. vCluster forwards its metrics, but not its health endpoint.

use hanse_k8s::{ApiClient, ApiError};
use std::time::Duration;

/// Path at which vCluster serves those metrics.
const METRICS_PATH: &str = "/controller-manager/metrics";
/// Timeout of the request.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Counters of queues that get items in every cluster, but only once all controllers are set up. One suffices, because
/// the values may turn off a controller.
const QUEUES: [&str; 2] = [
    r#"workqueue_adds_total{name="garbage_collector_graph_changes"}"#,
    r#"workqueue_adds_total{name="serviceaccount"}"#,
];
/// Gauge that is zero while another replica has the lease.
const LEADER_GAUGE: &str = "leader_election_master_status{";

/// Returns true if the controller manager behind `api` should run its controllers, and does not yet.
///
/// # Errors
///
/// Returns an error if the vCluster has no controller manager, or does not serve its metrics.
pub(super) async fn are_starting(mut api: ApiClient) -> Result<bool, ApiError> {
    api.bounds.timeout = TIMEOUT;
    api.get_text(METRICS_PATH).await.map(|metrics| shows_start(&metrics))
}

fn shows_start(metrics: &str) -> bool {
    let mut samples = metrics.lines().filter_map(|line| line.rsplit_once(' '));
    !samples.any(|(series, value)| {
        let is_standby = series.starts_with(LEADER_GAUGE) && value == "0";
        let has_work = QUEUES.contains(&series) && value != "0";
        is_standby || has_work
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn controller_manager_is_awaited_until_it_works_or_stands_by() {
        let leader = r#"leader_election_master_status{name="kube-controller-manager"}"#;
        let certificates = r#"workqueue_adds_total{name="DynamicServingCertificateController"} 1"#;
        let queue = r#"workqueue_adds_total{name="serviceaccount"}"#;

        for (metrics, expected) in [
            (certificates.to_owned(), true),
            (format!("{certificates}\n{queue} 0\n"), true),
            (format!("{leader} 1\n{queue} 0\n"), true),
            (format!("{certificates}\n{queue} 4\n"), false),
            (format!("{leader} 0\n"), false),
        ] {
            assert_eq!(shows_start(&metrics), expected, "{metrics}");
        }
    }
}
