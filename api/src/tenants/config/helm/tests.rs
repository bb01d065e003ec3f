//! Tests of what users and templates may set under the `helm` runtime.

use super::*;
use serde_json::json;

fn tenant(spec: &Value, status: &Value) -> VirtualClusterInstance {
    let metadata = json!({ "name": "a", "namespace": "p-default" });
    let mut vci: VirtualClusterInstance =
        serde_json::from_value(json!({ "metadata": metadata, "spec": spec, "status": status })).unwrap();
    vci.status.helm = Some(Box::default());
    vci
}

fn inline(release: &Value) -> VirtualClusterInstance {
    tenant(&json!({ "template": { "helmRelease": release } }), &json!({}))
}

fn templated(release: &Value) -> VirtualClusterInstance {
    tenant(
        &json!({ "templateRef": { "name": "t" } }),
        &json!({ "virtualCluster": { "helmRelease": release } }),
    )
}

fn resolved(vci: &VirtualClusterInstance) -> Result<HelmConfig, Vec<Cause>> {
    resolve(vci, &TenantConfig::of(vci), "0.36.1")
}

#[test]
fn only_a_template_may_set_values_that_affect_the_host() {
    for (path, value) in [
        ("rbac.clusterRole.extraRules", json!([{ "verbs": ["*"] }])),
        ("rbac.role.overwriteRules", json!([])),
        ("controlPlane.statefulSet.image.repository", json!("evil")),
        ("controlPlane.statefulSet.command", json!(["sh"])),
        ("controlPlane.statefulSet.env", json!([{ "name": "LD_PRELOAD" }])),
        (
            "controlPlane.statefulSet.persistence.addVolumes",
            json!(["{{ lookup }}"]),
        ),
        ("controlPlane.statefulSet.security", Value::Null),
        ("controlPlane.statefulSet.resources.limits.memory", json!("5Gi")),
        ("controlPlane.statefulSet.resources.limits.memory", json!(0)),
        ("controlPlane.distro.k8s.image.registry", json!("evil")),
        ("controlPlane.distro.k8s.scheduler.enabled", json!(true)),
        ("controlPlane.advanced.workloadServiceAccount.name", json!("vc-a")),
        ("controlPlane.ingress.spec.tls", json!(["{{ lookup }}"])),
        ("controlPlane.coredns.enabled.nested", json!(true)),
        ("experimental.deploy.host.manifestsTemplate", json!("{{ lookup }}")),
        ("exportKubeConfig.secret.namespace", json!("kube-system")),
        ("logging.encoding", json!("json\n---\nkind: Pod")),
        ("networking.replicateServices.fromHost", json!([{ "from": "a/b" }])),
        ("platform.apiKey.namespace", json!("kube-system")),
        ("plugins.a.image", json!("evil")),
        ("policies", Value::Null),
        ("policies.networkPolicy.enabled", json!(false)),
        ("policies.networkPolicy.enabled", json!("")),
        ("sync.fromHost.nodes.enabled", json!(true)),
        ("sync.fromHost.secrets.enabled", json!(true)),
        ("sync.fromHost.storageClasses.enabled", json!(true)),
        ("sync.toHost.ingresses.enabled", json!("false")),
        ("sync.toHost.networkPolicies.enabled", json!(true)),
        ("sync.toHost.persistentVolumes.enabled", json!(true)),
        ("futureSetting.enabled", json!(false)),
    ] {
        let values = path.rsplit('.').fold(value, |inner, key| json!({ key: inner }));
        let release = json!({ "values": values.to_string() });
        let errors = resolved(&inline(&release)).expect_err(path);
        assert_eq!(errors[0].field, format!("spec.template.helmRelease.values[{path}]"));
        resolved(&templated(&release)).expect(path);
    }
    for hidden in ["<<: {rbac: {a: 1}}", "logging.encoding: json", "{}\n---\nrbac: {a: 1}"] {
        resolved(&inline(&json!({ "values": hidden }))).expect_err(hidden);
    }
}

#[test]
fn chart_receives_neither_what_hanse_implements_nor_private_nodes() {
    let values = "
        sleep: {auto: {afterInactivity: 1h}}
        privateNodes: {enabled: true}
        telemetry: {machineID: a}
        logging: {encoding: json}
        controlPlane: {distro: {k8s: {version: v1.35, apiServer: {extraArgs: [--v=2]}}}}
        policies: {podSecurityStandard: restricted, resourceQuota: {enabled: true, quota: {count/pods: 3}}}";
    let vci = inline(&json!({ "values": values, "chart": { "version": "0.36.2" } }));
    let mut config = resolved(&vci).unwrap();
    set_kubernetes_version(&mut config, "1.35.2");
    let k8s = json!({ "apiServer": { "extraArgs": ["--v=2"] }, "image": { "tag": "v1.35.2" } });
    let expected = json!({
        "controlPlane": { "distro": { "k8s": k8s } },
        "logging": { "encoding": "json" },
        "policies": { "podSecurityStandard": "restricted", "networkPolicy": { "enabled": true } },
    });
    assert_eq!(json!(config.values), expected);
    let unsupported = TenantConfig::of(&vci).unsupported_fields(&vci);
    assert_eq!(
        super::super::tests::fields(&unsupported),
        ["spec.template.helmRelease.values[privateNodes]"]
    );
}

#[test]
fn template_cannot_leave_the_tenant_store_or_exceed_the_size_limit() {
    let vci = templated(&json!({ "values": "controlPlane: {backingStore: {etcd: {deploy: {enabled: true}}}}" }));
    assert!(resolved(&vci).unwrap().values["controlPlane"]["backingStore"].is_null());
    assert_eq!(TenantConfig::of(&vci).unsupported_fields(&vci).len(), 1);
    let large = format!("a: {}", "x".repeat(MAX_CHART_VALUES_BYTES));
    resolved(&templated(&json!({ "values": large }))).unwrap_err();
}

#[test]
fn users_choose_only_newer_releases_from_the_agents_source() {
    for (key, value, for_user, for_template) in [
        ("repo", "https://charts.loft.sh", true, true),
        ("repo", "oci://example.com/charts", false, true),
        ("repo", "https://user:secret@example.com", false, false),
        ("repo", "/var/lib/charts", false, false),
        ("name", "other", false, true),
        ("name", "../other", false, false),
        ("version", "v0.100.0", true, true),
        ("version", "0.19.0", false, true),
        ("version", "0.37.0-rc.1", false, true),
        ("version", ">0.1", false, false),
        ("version", "0.37.0-/../a", false, false),
    ] {
        let release = json!({ "chart": { key: value } });
        let actual = [inline(&release), templated(&release)].map(|vci| resolved(&vci).is_ok());
        assert_eq!(actual, [for_user, for_template], "{key}: {value}");
    }
    for (pinned, requested, is_allowed) in [("", "0.36.2", true), ("", "0.36.0", false), ("0.36.1", "0.36.2", false)] {
        let mut vci = templated(&json!({ "chart": { "version": pinned } }));
        vci.spec.settings.chart_version = Some(requested.into());
        assert_eq!(resolved(&vci).is_ok(), is_allowed, "{pinned} {requested}");
    }
}

#[test]
fn what_the_open_source_vcluster_lacks_is_reported_and_never_reaches_the_chart() {
    use Impact::{Harmless, Lost};
    let patches = json!([{ "path": "a" }]);
    let enabled = json!({ "enabled": true });
    for (path, value, expected) in [
        ("controlPlane.coredns.embedded", json!(true), Some(Harmless)),
        ("controlPlane.coredns.embedded", json!(false), None),
        ("controlPlane.distro.k3s", enabled.clone(), Some(Lost)),
        ("integrations.istio", enabled.clone(), Some(Lost)),
        ("networking.resolveDNS", json!([{ "hostname": "a" }]), Some(Lost)),
        (
            "sync.fromHost.customResources",
            json!({ "a.b.io": enabled }),
            Some(Lost),
        ),
        ("sync.toHost.customResources", json!({}), None),
        ("sync.toHost.gatewayApi.httpRoutes.patches", patches.clone(), Some(Lost)),
        ("sync.toHost.namespaces", enabled.clone(), Some(Lost)),
        ("sync.toHost.pods.hybridScheduling", enabled, Some(Lost)),
        ("sync.toHost.services.patches", patches, Some(Lost)),
        ("sync.toHost.volumeSnapshots", json!({ "enabled": false }), None),
    ] {
        let values = path.rsplit('.').fold(value, |inner, key| json!({ key: inner }));
        let mut vci = inline(&json!({ "values": values.to_string() }));
        assert_eq!(resolved(&vci), resolved(&inline(&json!({}))), "{path}");

        let impact = |vci: &VirtualClusterInstance| {
            let mut findings = super::super::admission::findings(vci).into_iter();
            let finding = findings.find(|finding| finding.field.ends_with(&format!("[{path}]")));
            finding.map(|finding| finding.impact)
        };
        assert_eq!(impact(&vci), expected, "{path}");
        vci.status.helm = None;
        assert_eq!(impact(&vci), expected, "{path} before placement");
    }
}

#[test]
fn template_that_the_public_chart_would_refuse_is_reported() {
    let old_values = "isolation: {enabled: true}";
    for (chart, values, expected) in [
        (json!({}), old_values, Some("helmRelease.values[isolation]")),
        (json!({ "version": "0.37.0" }), old_values, None),
        (json!({ "repo": "oci://example.com/charts" }), old_values, None),
        (json!({ "version": "v0.30.4" }), "", Some(CHART_VERSION)),
        (json!({ "version": "0.31.0" }), "logging: {encoding: json}", None),
    ] {
        let vci = templated(&json!({ "chart": chart, "values": values }));
        let finding = TenantConfig::of(&vci).unsupported_fields(&vci).pop();
        let actual = finding.map(|finding| (finding.field, finding.impact));
        let expected = expected.map(|path| (format!("status.virtualCluster.{path}"), Impact::Rejected));
        assert_eq!(actual, expected, "{chart}");
    }
}

#[test]
fn inline_backing_store_is_harmless_unless_the_chart_would_receive_it() {
    let mut vci = inline(&json!({ "values": "controlPlane: {backingStore: {etcd: {embedded: {enabled: true}}}}" }));
    assert!(json!(resolved(&vci).unwrap().values)["controlPlane"]["backingStore"].is_null());
    assert_eq!(
        TenantConfig::of(&vci).unsupported_fields(&vci)[0].impact,
        Impact::Harmless
    );

    vci.status.helm.as_mut().unwrap().backing_store = crate::fleet::intent::BackingStore::Cluster;
    resolved(&vci).unwrap_err();
}

#[test]
fn user_may_sync_ingresses() {
    let values = "sync: {toHost: {ingresses: {enabled: true}}, fromHost: {nodes: {enabled: false}}}";
    let config = resolved(&inline(&json!({ "values": values }))).unwrap();
    assert_eq!(config.values["sync"]["toHost"]["ingresses"]["enabled"], true);
    assert!(config.needs_ingress_policy);

    for vci in [templated(&json!({ "values": values })), inline(&json!({}))] {
        assert!(!resolved(&vci).unwrap().needs_ingress_policy);
    }
}
