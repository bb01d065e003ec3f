use super::objects::{MAX_OBJECTS, parse_manifests};
use super::*;
use proptest::prelude::*;
use serde_json::json;

fn parse(values: &str) -> TenantConfig {
    TenantConfig::parse(&Definition::with_values(values))
}

/// Returns a `vcluster.yaml` with one setting.
fn setting(path: &str, value: Value) -> String {
    path.rsplit('.')
        .fold(value, |value, key| json!({ key: value }))
        .to_string()
}

fn error_fields(errors: &[Cause]) -> Vec<&str> {
    errors.iter().map(|error| error.field.as_str()).collect()
}

pub(super) fn fields(findings: &[Finding]) -> Vec<String> {
    findings.iter().map(|finding| finding.field.clone()).collect()
}

fn tenant(definition: Value) -> VirtualClusterInstance {
    let object = json!({ "metadata": { "name": "t", "namespace": "p-a" }, "spec": { "template": definition } });
    serde_json::from_value(object).unwrap()
}

#[test]
fn empty_definitions_have_the_defaults() {
    assert_eq!(TenantConfig::parse(Definition::empty()), TenantConfig::default());
    for values in ["", "\n", "# nothing\n", "---\n", "{}", "sleep:\ndeletion: {}\n"] {
        assert_eq!(parse(values), TenantConfig::default(), "{values:?}");
    }
}

#[test]
fn block_flow_and_json_have_the_same_meaning() {
    let block = parse("sleep:\n  auto:\n    afterInactivity: 1h30m\ndeletion:\n  prevent: true\n");
    assert_eq!(block.sleep.after_inactivity, Some(Duration::from_secs(5400)));
    assert!(block.prevent_deletion && block.errors.is_empty() && block.unsupported.is_empty());
    assert_eq!(
        parse("{sleep: {auto: {afterInactivity: 90m}}, deletion: {prevent: true}}"),
        block
    );
    assert_eq!(
        parse(r#"{"sleep":{"auto":{"afterInactivity":"1.5h"}},"deletion":{"prevent":true}}"#),
        block
    );
}

#[test]
fn version_takes_precedence_over_the_image_tag() {
    for (distro, version, unsupported) in [
        ("{version: v1.34.3}", "v1.34.3", 0),
        ("{version: 1.33}", "1.33", 0),
        ("{image: {tag: v1.33.4-full}}", "v1.33.4", 0),
        ("{version: v1.34.3, image: {tag: v1.33.4}}", "v1.34.3", 1),
    ] {
        let config = parse(&format!("controlPlane: {{distro: {{k8s: {distro}}}}}"));
        assert_eq!(config.kubernetes_version.as_deref(), Some(version), "{config:?}");
        assert_eq!(config.unsupported.len(), unsupported, "{config:?}");
    }
}

#[test]
fn invalid_setting_is_named_and_has_its_default() {
    for (path, value) in [
        ("controlPlane.distro.k8s.version", json!(1.40)),
        ("controlPlane.distro.k8s.version", json!("latest")),
        ("controlPlane.distro.k8s.scheduler.extraArgs", json!("--v=2")),
        ("controlPlane.distro.k8s.scheduler.extraArgs", json!(vec!["--v=2"; 100])),
        ("networking.serviceCIDR", json!("10.0.0.0/8")),
        ("networking.serviceCIDR", json!("10.1.0.1/16")),
        ("networking.serviceCIDR", json!("10.240.0.0/12")),
        ("networking.serviceCIDR", json!("10.244.3.0/24")),
        ("networking.serviceCIDR", json!("127.0.0.0/16")),
        ("networking.serviceCIDR", json!("169.254.0.0/16")),
        ("networking.serviceCIDR", json!("192.160.0.0/12")),
        ("networking.serviceCIDR", json!("10.1.0.0/99")),
        ("networking.serviceCIDR", json!("fd00::/108")),
        ("networking.podCIDR", json!("10.0.0.0/8")),
        ("networking.podCIDR", json!("10.1.0.0/24")),
        ("networking.advanced.clusterDomain", json!("a {")),
        ("policies.podSecurityStandard", json!("strict")),
        ("policies.limitRange.enabled", json!("maybe")),
        ("policies.limitRange.default.gpu", json!(1)),
        ("policies.limitRange.default.cpu", json!("lots")),
        ("policies.resourceQuota.quota", json!([1])),
        ("policies.resourceQuota.quota.count/pods", json!(-1)),
        ("sleep.auto.afterInactivity", json!("7w")),
        ("sleep.auto.afterInactivity", json!(3600)),
        ("sleep.auto.schedule", json!("every night")),
        ("external.platform.autoSleep.schedule", json!("every night")),
        ("deletion.auto.afterInactivity", json!("-1h")),
        ("deletion.prevent", json!(1)),
    ] {
        let mut config = parse(&setting(path, value.clone()));
        let expected = format!("helmRelease.values[{path}]");
        assert_eq!(error_fields(&config.errors), [expected.as_str()], "{value}");
        config.errors.clear();
        assert_eq!(config, TenantConfig::default(), "{path}: {value}");
    }
}

#[test]
fn only_arguments_on_the_allow_list_are_accepted() {
    let with = |process: &str, argument: &str| {
        parse(&setting(
            &format!("controlPlane.distro.k8s.{process}.extraArgs"),
            json!([argument]),
        ))
    };
    for argument in [
        "--event-ttl=30m",
        "--feature-gates=HPAScaleToZero=true,ImageVolume=false",
        "--enable-admission-plugins=AlwaysPullImages",
        "--service-node-port-range=20000-22767",
        "--kubernetes-service-node-port=1",
    ] {
        assert_eq!(with("apiServer", argument).control_plane.api_server_args, [argument]);
    }
    for (process, argument) in [
        ("apiServer", "--token-auth-file=/etc/SECRET"),
        ("apiServer", "--etcd-servers=http://SECRET"),
        ("apiServer", "--authorization-mode=AlwaysAllow"),
        ("apiServer", "--profiling=true"),
        ("apiServer", "--profiling"),
        ("apiServer", "--v=9"),
        ("apiServer", "-v=2"),
        ("apiServer", "--event_ttl=30m"),
        ("apiServer", "--event-ttl=1s"),
        ("apiServer", "--event-ttl=soon"),
        ("apiServer", "--event-ttl=0.1d"),
        ("apiServer", "--event-ttl=30m --anonymous-auth=true"),
        ("apiServer", "--max-requests-inflight=0100"),
        ("apiServer", "--feature-gates=AllAlpha=true"),
        (
            "apiServer",
            "--feature-gates=ImageVolume=true,CBORServingAndStorage=true",
        ),
        ("apiServer", "--runtime-config=api/all=true"),
        ("apiServer", "--runtime-config=/v1/componentstatuses=true"),
        ("apiServer", "--disable-admission-plugins=NodeRestriction"),
        ("apiServer", "--service-cluster-ip-range=10.0.0.0/16"),
        ("controllerManager", "--controllers=*"),
        (
            "controllerManager",
            "--feature-gates=InTreePluginPortworxUnregister=false",
        ),
        ("scheduler", "--config=/etc/SECRET"),
        ("scheduler", "--event-ttl=30m"),
    ] {
        let config = with(process, argument);
        assert_eq!(config.control_plane, ControlPlaneConfig::default(), "{argument}");
        assert_eq!(config.errors.len(), 1, "{argument}");
        assert!(!config.errors[0].message.contains("SECRET"), "{config:?}");
    }
}

#[test]
fn only_a_template_switches_unlisted_gates_and_api_versions() {
    for (process, argument) in [
        ("apiServer", "--feature-gates=ImageVolume=true,DRAExtendedResource=true"),
        ("apiServer", "--runtime-config=certificates.k8s.io/v1beta1=true"),
        ("controllerManager", "--feature-gates=DRAAdminAccess=false"),
        ("scheduler", "--feature-gates=DRAExtendedResource=true"),
    ] {
        let values = setting(
            &format!("controlPlane.distro.k8s.{process}.extraArgs"),
            json!([argument]),
        );
        let config = parse(&values);
        let definition = json!({ "helmRelease": { "values": values } });
        let templated =
            json!({ "spec": { "templateRef": { "name": "a" } }, "status": { "virtualCluster": definition } });
        let templated = serde_json::from_value(templated).unwrap();
        let inline = tenant(definition);
        assert!(!config.control_plane_of(&templated).is_default(), "{argument}");
        assert!(config.control_plane_of(&inline).is_default(), "{argument}");
        for old in [None, Some(&templated)] {
            assert_eq!(admission::validate(old, &inline).len(), 1, "{argument}");
        }
    }
}

#[test]
fn legacy_forms_apply_unless_the_current_form_is_present() {
    let current = parse("sleep: {auto: {afterInactivity: 1h, schedule: '0 20 * * *', timezone: UTC}}");
    assert_eq!(current.sleep.schedule.as_deref(), Some("0 20 * * *"));
    let mode = "sleepMode: {enabled: true, timeZone: UTC, autoSleep: {afterInactivity: 1h, schedule: '0 20 * * *'}}";
    let platform = "external: {platform: {autoSleep: {afterInactivity: 3600, schedule: '0 20 * * *', timezone: UTC}}}";
    assert_eq!((parse(mode), parse(platform)), (current.clone(), current));
    assert_eq!(parse(&mode.replace("true", "false")), TenantConfig::default());
    let legacy = "external: {platform: {autoDelete: {afterInactivity: 7200}}}";
    assert_eq!(parse(legacy).delete_after, Some(Duration::from_secs(7200)));
    let both = parse(&format!("deletion: {{auto: {{afterInactivity: 3h}}}}\n{legacy}"));
    assert_eq!(both.delete_after, Some(Duration::from_secs(10_800)));
    assert_eq!(
        fields(&both.unsupported),
        ["helmRelease.values[external.platform.autoDelete.afterInactivity]"]
    );
}

#[test]
fn policies_apply_according_to_their_enabled_settings() {
    for (quota, range, expected) in [
        ("null", "null", (true, true)),
        ("auto", "auto", (false, false)),
        ("true", "auto", (true, true)),
        ("auto", "true", (true, true)),
        ("true", "false", (true, false)),
        ("false", "null", (false, true)),
    ] {
        let config = parse(&format!(
            "policies:\n  resourceQuota: {{enabled: {quota}, quota: {{requests.cpu: 2}}}}\n  \
             limitRange: {{enabled: {range}, default: {{cpu: 1}}}}"
        ));
        assert_eq!(
            (!config.resource_quota.is_empty(), !config.limit_range.is_empty()),
            expected,
            "{quota} {range}"
        );
        assert_eq!(config.objects_digest.is_empty(), config.limit_range.is_empty());
        assert!(config.errors.is_empty() && config.unsupported.is_empty(), "{config:?}");
    }
}

#[test]
fn amounts_of_a_limit_range_must_be_in_order() {
    let with = |max: &str| {
        parse(&format!(
            "policies: {{limitRange: {{default: {{cpu: 1}}, max: {{cpu: {max}}}}}}}"
        ))
    };
    assert!(with("1000m").errors.is_empty());
    assert_eq!(
        error_fields(&with("999m").errors),
        ["helmRelease.values[policies.limitRange.max.cpu]"]
    );
}

#[test]
fn every_field_that_asks_for_something_unsupported_is_named() {
    let values = "sync: {toHost: {ingresses: {enabled: true}, pods: {enabled: false, x: 1}}}\n\
                  controlPlane: {distro: {k8s: {enabled: false, env: [a], scheduler: {enabled: false}}}}\n\
                  networking: {podCIDR: 10.244.0.0/16, resolveDNS: []}\n\
                  policies: {limitRange: {enabled: true}}\n\
                  sleep: {auto: {exclude: {selector: {labels: {a: b}}}}}\n\
                  telemetry: {machineID: x}";
    let mut vci = tenant(json!({
        "helmRelease": { "chart": { "name": "vcluster", "version": "0.36.1" }, "values": values },
        "charts": [{ "name": "a" }], "apps": [], "accessPoint": { "ingress": { "enabled": false } },
        "spaceTemplate": { "objects": "a" }, "access": { "defaultClusterRole": "view" },
    }));
    vci.spec.standalone = true;
    vci.spec.cluster_ref.namespace = "mine".into();
    let findings = TenantConfig::of(&vci).unsupported_fields(&vci);
    let (lost, harmless): (Vec<_>, Vec<_>) = findings.into_iter().partition(|f| f.impact == Impact::Lost);
    assert_eq!(
        fields(&lost),
        [
            "spec.standalone",
            "spec.template.spaceTemplate.objects",
            "spec.template.helmRelease.values[policies.limitRange.enabled]",
            "spec.template.helmRelease.values[controlPlane.distro.k8s.scheduler.enabled]",
            "spec.template.helmRelease.values[controlPlane.distro.k8s.env]",
            "spec.template.helmRelease.values[sleep.auto.exclude.selector.labels.a]",
            "spec.template.helmRelease.values[sync.toHost.ingresses]",
        ]
    );
    assert_eq!(fields(&harmless), ["spec.template.helmRelease.chart.version"]);
    assert!(harmless[0].message.contains("only with the helm runtime"));

    vci.status.runtime = Some(Runtime::Pod);
    let findings = TenantConfig::of(&vci).unsupported_fields(&vci);
    assert!(
        findings
            .iter()
            .any(|finding| finding.field == "spec.clusterRef.namespace")
    );
}

#[test]
fn setting_without_effect_is_harmless_lost_or_unknown() {
    use Impact::{Harmless, Lost, Unknown};
    for (path, named, impact, text) in [
        ("slep.auto.afterInactivity", "slep", Unknown, "did you mean sleep?"),
        (
            "sleep.auto.afterInactivty",
            "sleep.auto.afterInactivty",
            Unknown,
            "did you mean afterInactivity?",
        ),
        (
            "sync.toHost.ingress.enabled",
            "sync.toHost.ingress",
            Unknown,
            "did you mean ingresses?",
        ),
        (
            "controlPlane.backingStore.etcd.embedded.enabled",
            "controlPlane.backingStore",
            Harmless,
            "store",
        ),
        (
            "controlPlane.coredns.embedded",
            "controlPlane.coredns.embedded",
            Harmless,
            "itself",
        ),
        (
            "controlPlane.coredns.overwriteConfig",
            "controlPlane.coredns.overwriteConfig",
            Lost,
            "CoreDNS",
        ),
        (
            "sync.toHost.secrets.all",
            "sync.toHost.secrets",
            Harmless,
            "nothing is synced",
        ),
        (
            "sync.toHost.pods.patches",
            "sync.toHost.pods.patches",
            Lost,
            "not enforced",
        ),
        (
            "external.platform.autoSnapshot.retention.period",
            "external.platform.autoSnapshot",
            Lost,
            "snapshots.auto",
        ),
    ] {
        let config = parse(&setting(path, json!(true)));
        let [finding] = &config.unsupported[..] else {
            panic!("{path}")
        };
        assert_eq!((&finding.field, finding.impact), (&reader::field(named), impact));
        assert!(finding.message.contains(text), "{finding}");
    }
}

#[test]
fn restrictions_are_never_dropped_silently() {
    for path in [
        "experimental.denyProxyRequests",
        "policies.centralAdmission.validatingWebhooks",
    ] {
        let errors = |value| parse(&setting(path, value)).errors;
        assert_eq!(error_fields(&errors(json!([{}]))), [reader::field(path)]);
        assert_eq!(errors(json!([])), []);
    }
    let path = "policies.networkPolicy.workload.publicEgress.enabled";
    assert_eq!(
        fields(&parse(&setting(path, json!(false))).unsupported),
        [reader::field(path)]
    );
}

#[test]
fn large_input_and_alias_bombs_are_rejected() {
    let mut laughs = "a0: &a0 [x, x, x, x, x, x, x, x]\n".to_owned();
    for n in 1..12 {
        laughs.push_str(&format!(
            "a{n}: &a{n} [{}]\n",
            vec![format!("*a{}", n - 1); 8].join(", ")
        ));
    }
    let wide = format!("a: &a {}\nb: [{}]\n", "x".repeat(100_000), ["*a"; 50].join(", "));
    let deep = format!("a: {}{}", "[".repeat(5000), "]".repeat(5000));
    let long = format!("# {}", "x".repeat(MAX_VALUES_BYTES));
    for values in [
        laughs.as_str(),
        &wide,
        &deep,
        &long,
        "a: 1\n---\nb: 2",
        "[a]",
        "a: 1\na: 2",
        "a: [",
    ] {
        assert_eq!(
            error_fields(&parse(values).errors),
            ["helmRelease.values"],
            "{values:.80}"
        );
    }
    let many = String::from_iter((0..1000).map(|n| format!("key{n}: 1\n")));
    assert_eq!(parse(&many).unsupported.len(), MAX_FINDINGS);
}

fn manifest(kind: &str, name: &str) -> String {
    format!("---\napiVersion: v1\nkind: {kind}\nmetadata: {{name: '{name}', uid: x}}\n")
}

#[test]
fn objects_are_ordered_by_their_dependencies() {
    let list = "---\nkind: List\nitems: [{apiVersion: v1, kind: Secret, metadata: {name: s}, mode: 0644}]\n";
    let kinds = [
        "ValidatingWebhookConfiguration",
        "Widget",
        "CustomResourceDefinition",
        "Namespace",
    ];
    let manifests = parse_manifests(&(kinds.map(|kind| manifest(kind, "a")).concat() + list)).unwrap();
    let order = Vec::from_iter(manifests.iter().map(|manifest| manifest.id.kind.as_str()));
    assert_eq!(order, [kinds[3], kinds[2], "Secret", kinds[1], kinds[0]]);
    assert_eq!(manifests[0].body["metadata"], json!({ "name": "a" }));
    assert_eq!(manifests[2].body["mode"], 420);
}

#[test]
fn invalid_objects_are_rejected_and_not_delivered() {
    for (objects, reason) in [
        ("just text".to_owned(), "apiVersion"),
        (manifest("Secret", "../../x"), "metadata.name"),
        (manifest("Secret", ""), "metadata.name"),
        (manifest("a/b", "x"), "kind"),
        (manifest("Secret", "a").repeat(2), "twice"),
        (manifest("LimitRange", objects::LIMIT_RANGE_NAME), "reserved"),
        (
            String::from_iter((0..=MAX_OBJECTS).map(|n| manifest("Secret", &n.to_string()))),
            "200 objects",
        ),
        (
            String::from_iter((0..40).map(|n| manifest(&format!("K{n}"), "a"))),
            "kinds",
        ),
    ] {
        let definition = crate::json::decode(&json!({ "objects": objects })).unwrap();
        let config = TenantConfig::parse(&definition);
        assert_eq!(error_fields(&config.errors), ["objects"], "{reason}");
        assert!(config.errors[0].message.contains(reason), "{config:?}");
        assert!(config.objects_digest.is_empty() && config.bundle(&definition).manifests.is_empty());
    }
}

#[test]
fn service_range_cannot_change_once_it_is_in_use() {
    let with =
        |cidr: &str| tenant(json!({ "helmRelease": { "values": setting("networking.serviceCIDR", json!(cidr)) } }));
    let mut old = with("10.128.0.0/20");
    assert!(
        admission::validate(Some(&old), &with("")).is_empty(),
        "it has not been deployed"
    );
    old.status.service_cidr = "10.128.0.0/20".into();
    for mut new in [with(""), with("172.20.0.0/16")] {
        let errors = admission::validate(Some(&old), &new);
        assert_eq!(
            error_fields(&errors),
            ["spec.template.helmRelease.values[networking.serviceCIDR]"]
        );
        // A template can change the definition without admission.
        new.status = old.status.clone();
        let config = TenantConfig::of(&new);
        assert_eq!(config.control_plane_of(&new).service_cidr, "10.128.0.0/20");
        assert_eq!(fields(&config.unsupported_fields(&new)), [errors[0].field.as_str()]);
    }
}

#[test]
fn pod_range_and_domain_cannot_change_once_they_are_in_use() {
    let mut old = tenant(json!({}));
    old.status.pod_cidr = "10.244.0.0/16".into();
    old.status.cluster_domain = "cluster.local".into();
    let values = "networking: {podCIDR: 10.32.0.0/12, advanced: {clusterDomain: shop.internal}}";
    let new = tenant(json!({ "helmRelease": { "values": values } }));
    assert_eq!(admission::validate(None, &new), []);
    assert_eq!(admission::validate(Some(&old), &new).len(), 2);
    assert!(TenantConfig::of(&new).control_plane_of(&old).is_default());
}

#[test]
fn existing_errors_do_not_block_other_changes() {
    let with = |values: &str| tenant(json!({ "helmRelease": { "values": values } }));
    let old = with("deletion: {prevent: 1}");
    assert_eq!(admission::validate(None, &old).len(), 1);
    assert!(admission::validate(Some(&old), &with("deletion: {prevent: 1}\nsleep: {}")).is_empty());
    let worse = with("deletion: {prevent: 1, auto: {afterInactivity: x}}");
    assert_eq!(admission::validate(Some(&old), &worse).len(), 1);
}

proptest! {
    #[test]
    fn no_text_panics_and_the_bundle_matches_the_digest(text in "([a-z]{1,3}|sleep|auto|[-:&*!,\\[\\]{}'\" \n]|: |\n  ){0,40}") {
        let definition = crate::json::decode(&json!({ "helmRelease": { "values": text }, "objects": text })).unwrap();
        let config = TenantConfig::parse(&definition);
        prop_assert_eq!(config.bundle(&definition).digest(), config.objects_digest);
    }
}

#[test]
fn apps_share_one_budget_of_nodes() {
    let parameters = format!("a: &a [{}]\nb: [{}]", "1,".repeat(1000), "*a,".repeat(35));
    let app = |name| serde_json::json!({ "name": name, "parameters": parameters });
    let config = TenantConfig::of(&tenant(json!({ "apps": [app("a"), app("b"), app("c")] })));
    assert_eq!(
        Vec::from_iter(config.errors.iter().map(|error| error.field.as_str())),
        ["apps[1].parameters"]
    );
}

#[test]
fn audit_and_issuer_are_set_only_by_their_own_fields() {
    let parse = |section: &str| TenantConfig::parse(&Definition::with_values(format!("controlPlane: {section}")));
    let config = parse("{audit: {level: Request}, publicIssuer: {enabled: false}}");
    assert_eq!(config.control_plane.audit_level, "Request");
    assert_eq!(config.control_plane.public_issuer, Some(false));
    assert!(config.errors.is_empty() && config.unsupported.is_empty());
    assert_eq!(parse("{audit: {level: All}}").errors.len(), 1);
    for flag in [
        "service-account-issuer",
        "service-account-key-file",
        "api-audiences",
        "audit-policy-file",
    ] {
        let section = "{distro: {k8s: {apiServer: {extraArgs: [--FLAG=x]}}}}".replace("FLAG", flag);
        assert_eq!(parse(&section).errors.len(), 1, "{flag}");
    }
}
