//! Bad input and faults under the `helm` runtime. Each one is reported with a remedy, and leaves nothing behind.

use super::webhook::{self, Fault};
use super::{CHART_VERSION, NAME, Vcluster, host, kubectl, on_node};
use crate::conformance::{Harness, NEW_VERSION, STEP_TIMEOUT, Suite, create_config_map};
use hanse_api::fleet::intent::TenantState::{Failed, Sleeping, Starting};
use hanse_api::fleet::intent::{BackingStore, HelmIntent};
use hanse_testkit::eventually_within;
use serde_json::{Value, json};

impl Suite<'_, Vcluster> {
    fn request_helm(&mut self, change: impl FnOnce(&mut HelmIntent)) {
        self.request(|tenant| change(tenant.helm.as_mut().unwrap()));
    }

    fn request_values(&mut self, values: Value) {
        self.request_helm(|helm| helm.config.values = serde_json::from_value(values).unwrap());
    }
}

pub(super) async fn wait_for_release(status: &str) {
    let listed = async || host("helm", "list").contains(status);
    eventually_within(status, STEP_TIMEOUT, listed).await.unwrap();
}

async fn bad_charts_and_values_create_nothing(suite: &mut Suite<'_, Vcluster>) {
    suite.request_helm(|helm| helm.config.chart.version = "9.0.0".into());
    suite.wait_reported(Failed, "cannot get the chart", "check its").await;
    std::fs::write(suite.harness.charts.path().join("vcluster-9.0.1.tgz"), "not a chart").unwrap();
    suite.request_helm(|helm| helm.config.chart.version = "9.0.1".into());
    suite.wait_reported(Failed, "cannot render", "correct the chart").await;
    suite.desired.helm.as_mut().unwrap().config.chart.version = CHART_VERSION.into();
    suite.request_values(json!({"sync": {"toHost": {"noSuchKind": true}}}));
    suite.wait_reported(Failed, "noSuchKind", "correct the values").await;
    assert_eq!(kubectl(&format!("get --ignore-not-found namespace {NAME}")), "");
    suite.remove().await;
}

async fn foreign_namespace_is_left_alone(suite: &mut Suite<'_, Vcluster>) {
    kubectl(&format!("create namespace {NAME}"));
    let before = kubectl(&format!("get namespace {NAME} -o json"));
    suite.request_values(json!({}));
    suite.wait_reported(Failed, "already exists", "another name").await;
    suite.send(Vec::new());
    suite.wait("the removal", |report| report.is_none()).await;
    assert_eq!(kubectl(&format!("get namespace {NAME} -o json")), before);
    assert_eq!(kubectl("get secrets,rolebindings -o name"), "");
    kubectl(&format!("delete namespace {NAME}"));
}

#[test]
fn faults_are_reported_with_a_remedy() {
    on_node(async |harness| {
        let mut suite = Suite::start(harness).await;
        let fault = webhook::start().await;
        bad_charts_and_values_create_nothing(&mut suite).await;
        foreign_namespace_is_left_alone(&mut suite).await;
        for (injected, state, cause, remedy) in [
            (Fault::Status("Namespace", 403), Failed, "injected 403", "administrator"),
            (Fault::Status("Namespace", 500), Starting, "status 500", "API server"),
            (Fault::Hang("Namespace"), Starting, "within 15 s", "API server"),
            (
                Fault::Status("Deployment", 400),
                Failed,
                "injected 400",
                "administrator",
            ),
            (Fault::Status("Pod", 403), Failed, "injected 403", "administrator"),
        ] {
            fault.send_replace(injected);
            suite.request(|_| {});
            suite.wait_reported(state, cause, remedy).await;
        }
        // The servers reject these values. The cluster must refuse them even if they get through.
        let volumes = json!({"addVolumes": [{"name": "root", "hostPath": {"path": "/"}}]});
        suite.request_values(json!({"controlPlane": {"statefulSet": {"persistence": volumes}}}));
        suite.wait_reported(Failed, "PodSecurity", "change the values").await;
        suite.request_values(json!({"rbac": {"clusterRole": {"enabled": true}}}));
        suite.wait_reported(Failed, "clusterroles", "administrator").await;
        suite.remove().await;
    });
}

#[test]
fn state_in_the_cluster_survives_interruptions_rollback_and_sleep() {
    on_node(async |harness| {
        let mut suite = Suite::start(harness).await;
        let fault = webhook::start().await;
        fault.send_replace(Fault::Hang("StatefulSet"));
        suite.request_helm(|helm| helm.backing_store = BackingStore::Cluster);
        wait_for_release("pending-install").await;
        let mut suite = suite.restart_agent().await;
        fault.send_replace(Fault::None);
        let working = suite.digest();
        suite.wait_serving("the installation", &working).await;
        wait_for_release("deployed").await;
        create_config_map(&suite.client, "data".into()).await.unwrap();

        suite.request(|tenant| tenant.control_plane.api_server_args = vec!["--no-such-flag=true".into()]);
        suite.wait_failed("the rollback").await;
        suite.wait_serving("the old configuration", &working).await;
        suite.desired.control_plane.api_server_args.clear();
        suite.request_helm(|helm| helm.sleeping = true);
        suite.wait_reported(Sleeping, "", "").await;
        assert_eq!(kubectl("get pods --field-selector status.phase=Running -o name"), "");

        // An agent that has no intent must not take that for a request to remove its tenants.
        let layout = hanse_agent::paths::Layout::new(&harness.fixture.data_dir());
        std::fs::remove_file(layout.intent_store()).unwrap();
        let mut suite = suite.restart_agent().await;
        assert!(harness.instances().is_empty() && suite.agent.status_cache().all().is_empty());
        suite.request_helm(|helm| helm.sleeping = false);
        suite.wait_serving("the wake", &working).await;

        // The servers are restored from a backup without this tenant, and then from one with it.
        suite.revision += hanse_agent::intent_store::RESTORE_GAP;
        suite.send(Vec::new());
        suite.wait("the stop", |report| report.is_none()).await;
        assert!(harness.instances().is_empty());
        suite.request(|_| {});
        suite.wait_serving("the return", &working).await;
        suite.assert_version_and_data(NEW_VERSION).await;
        suite.remove().await;
    });
}
