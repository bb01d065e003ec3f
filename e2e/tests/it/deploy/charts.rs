//! Renders the Helm charts. `e2e_install::kubernetes` runs them.

use hanse_e2e::ensure_fails;
use hanse_testkit::{Run as _, repo_path, tool};
use std::process::Command;

const SERVER: &str = "hanse --set image.repository=image,externalURL=https://example.com,region=eu,addresses={a,b}";
const AGENT: &str = "hanse-agent --set image.repository=image,url=https://example.com";
const WORKLOADS: &str = "agent.rbac.clusterAccess=true,agent.rbac.workloads=true";

/// Runs Helm in the directory of the charts.
fn helm(args: &str) -> anyhow::Result<String> {
    Command::new(tool("helm"))
        .current_dir(repo_path("deploy/charts"))
        .args(args.split(' '))
        .run()
}

#[test]
fn charts_pass_lint_and_have_the_version_of_the_binary() {
    for chart in [SERVER, AGENT] {
        helm(&format!("lint --strict {chart}")).unwrap();
        let metadata = helm(&format!("show chart {}", chart.split(' ').next().unwrap())).unwrap();
        for key in ["version", "appVersion"] {
            assert!(
                metadata.contains(&format!("\n{key}: {}\n", env!("CARGO_PKG_VERSION"))),
                "{metadata}"
            );
        }
    }
}

#[test]
fn manifests_are_deterministic_and_have_no_secrets_hooks_or_wildcards() {
    for chart in [SERVER, AGENT] {
        let render = || helm(&format!("template {chart}")).unwrap();
        let manifests = render();
        assert_eq!(manifests, render());
        let has_secret = |object: &str| object.contains("kind: Secret") && object.contains("\ndata:");
        assert!(!manifests.split("\n---").any(has_secret));
        for forbidden in ["stringData", "helm.sh/hook", "cluster-admin", "*"] {
            assert!(!manifests.contains(forbidden), "{chart} has {forbidden}");
        }
    }
}

#[test]
fn values_add_and_remove_what_they_describe() {
    let alone = format!("{SERVER},agent.enabled=false");
    let digest = format!("image.digest=sha256:{}", "0".repeat(64));
    for (chart, value, text, is_default) in [
        (SERVER, "agent.enabled=false", "kind: Deployment", true),
        (SERVER, "agent.enabled=false", "local-eu", true),
        (SERVER, "agent.rbac.clusterAccess=true", "impersonate", false),
        (SERVER, "agent.rbac.clusterAccess=true", "ClusterRole", false),
        (&alone, "podDisruptionBudget.enabled=false", "maxUnavailable: 1", true),
        (&alone, "affinity.nodeAffinity.a=b", "podAntiAffinity", true),
        (SERVER, "kms.socket=/run/kms/s", "\"kmsSocket\": \"/run/kms/s\"", false),
        (SERVER, "kms.socket=/run/kms/s,kms.plugin.image=i", "kms-plugin", false),
        (SERVER, "maintenance=true", "livenessProbe", true),
        (SERVER, "addresses={a,b,c}", "replicas: 3", false),
        (SERVER, "externalURL=https://example.com:9443", "port: 9443", false),
        (
            SERVER,
            "serverService.annotations.name=dns-{{.address}}",
            "dns-b",
            false,
        ),
        (SERVER, WORKLOADS, "name: \"release-name-local-agent-store", false),
        (SERVER, WORKLOADS, "\"hanse-pod-runtime\"", false),
        (SERVER, WORKLOADS, "hanse-system", false),
        (AGENT, "priorityClassName=own", "Name: \"hanse-system", true),
        (SERVER, WORKLOADS, "control-plane", false),
        (SERVER, "networkPolicy.enabled=false", "NetworkPolicy", true),
        (SERVER, "networkPolicy.raftFrom[0].ipBlock.cidr=c", "\"from\"", false),
        (SERVER, "metrics.enabled=false", "127.0.0.1:8447", true),
        (AGENT, "metrics.enabled=false", "127.0.0.1:8448", true),
        (SERVER, "metrics.tokenSecret=s", "{\"port\":8447}", false),
        (AGENT, "metrics.tokenSecret=s", "{\"port\":8448}", false),
        (SERVER, "externalURL=", "targetPort: https", true),
        (SERVER, "externalURL=", "- https://a:8443", false),
        (SERVER, "init=true", "\"init\": true", false),
        (SERVER, "join.token=t", "token: dA==", false),
        (AGENT, "networkPolicy.egress[0].ports[0].port=443", "Egress", false),
        (AGENT, "rbac.workloads=false", "ingress:", true),
        (AGENT, "rbac.workloads=false", "\"endPort\":18999", true),
        (AGENT, "rbac.workloads=false", "endpointslices", true),
        (AGENT, "networkPolicy.httpFrom[0].ipBlock.cidr=c", "ipBlock", false),
        (AGENT, "pod.enabled=false", "\"pod\"", true),
        (AGENT, "pod.imageRepository=r", "\"image_repository\": \"r\"", false),
        (AGENT, "autoUpgrade=false", "deployments", true),
        (AGENT, "rbac.workloads=false", "hanse-agent:admin", true),
        (AGENT, "rbac.workloads=false", "store_service", true),
        (AGENT, "rbac.clusterAccess=false", "ClusterRole", true),
        (AGENT, "token=t", "token: dA==", false),
        (AGENT, "replicas=1", "replicas: 2", true),
        (SERVER, "agent.replicas=4", "replicas: 4", false),
        (AGENT, "agentOnly=true,additionalCA=YQ==", "name: manager", false),
        (AGENT, "vcluster.chart.repo=oci://r", "chart_repository", false),
        (AGENT, &digest, "deployments", true),
    ] {
        let has_text = |args: &str| helm(&format!("template {args}")).unwrap().contains(text);
        assert_eq!(has_text(chart), is_default, "{text}");
        assert_eq!(has_text(&format!("{chart} --set {value}")), !is_default, "{value}");
    }
}

/// `helm upgrade --reuse-values` leaves out the defaults that the installed chart did not have.
#[test]
fn values_of_an_earlier_chart_suffice() {
    let missing = "networkPolicy=null,init=null,join.token=null,initialNamespaceUID=null,\
                   agent.pod=null,agent.vcluster=null,\
                   agent.limits=null,agent.config=null,agent.admissionPolicy=null,agent.replicas=null,\
                   agent.persistence.size=1Gi,kms=null";
    let manifests = helm(&format!("template {SERVER} --set {WORKLOADS},{missing}")).unwrap();
    assert!(manifests.contains("\"admission_policy\": true"));
    // The agent does not get the servers' settings.
    assert_eq!(manifests.matches("shutdown_delay_seconds").count(), 1);
}

#[test]
fn chart_keeps_the_raft_timing_that_is_benchmarked() {
    let manifests = helm(&format!("template {SERVER}")).unwrap();
    assert!(!manifests.contains("election_ms") && !manifests.contains("heartbeat_ms"));
}

#[test]
fn invalid_values_are_rejected_by_name() {
    for (chart, value, name) in [
        (SERVER, "externalURL=http://example.com", "externalURL"),
        (SERVER, "region=EU", "region"),
        (SERVER, "addresses={a,a}", "addresses"),
        (SERVER, "addresses={a:8443}", "addresses"),
        (SERVER, "agent.rbac.workloads=true", "agent.rbac.clusterAccess"),
        (SERVER, "initialNamespaceUID=hanse-eu", "initialNamespaceUID"),
        (SERVER, "kms.plugin.image=i", "kms.socket"),
        (SERVER, "replicas=3", "replicas"),
        (SERVER, "config.raft.initial_cluster_state=new", "initial_cluster_state"),
        (AGENT, "metrics.podMonitor.enabled=true", "metrics.tokenSecret"),
        (SERVER, "externalURL=,join.token=t", "join.url"),
        (AGENT, "url=", "url"),
        (AGENT, "image.repository=", "repository"),
    ] {
        ensure_fails(helm(&format!("template {chart} --set {value}")), name).unwrap();
    }
}

#[test]
fn monitoring_objects_come_from_the_shipped_files() {
    let scraped = "--set metrics.tokenSecret=hanse-metrics,metrics.podMonitor.enabled=true";
    for (chart, jobs) in [(SERVER, &["server", "agent"][..]), (AGENT, &["agent"])] {
        let manifests = helm(&format!("template {chart} {scraped}")).unwrap();
        for text in [
            "kind: PodMonitor",
            "/etc/hanse/metrics/token",
            "secretName: \"hanse-metrics\"",
        ] {
            assert_eq!(manifests.matches(text).count(), jobs.len(), "{text}");
        }
        assert!(
            jobs.iter()
                .all(|job| manifests.contains(&format!("replacement: hanse-{job}")))
        );
    }
    let values = "metrics.dashboards.enabled=true,metrics.prometheusRule.enabled=true,\
                  metrics.prometheusRule.runbookURL=https://wiki,metrics.prometheusRule.disabled";
    let manifests = helm(&format!("template {SERVER} --set {values}={{HanseGPUsIdle}}")).unwrap();
    let shipped = super::read("deploy/monitoring/alerts.yaml");
    assert_eq!(
        manifests.matches("https://wiki#hanse").count(),
        shipped.matches("- alert:").count() - 1
    );
    assert!(manifests.contains("\"uid\": \"hanse-overview\"") && !manifests.contains("HanseGPUsIdle"));
    ensure_fails(
        helm(&format!("template {SERVER} --set {values}={{Typo}}")),
        "unknown alerts: Typo",
    )
    .unwrap();
}
