//! Tests of the rendered files and process specs.

use super::*;
use crate::tools::Kwok;
use hanse_api::fleet::intent::KeyPair;

pub(crate) fn host_info() -> HostInfo {
    HostInfo {
        layout: Layout::new(Path::new("/d")),
        tools: KubeTools {
            apiserver: "/k/kube-apiserver".into(),
            controller_manager: "/k/kube-controller-manager".into(),
            scheduler: "/k/kube-scheduler".into(),
            kwok: Some(Kwok {
                program: "/k/kwok".into(),
                stages: vec!["/s/a.yaml".into(), "/s/b.yaml".into()],
            }),
        },
        address: "127.0.2.1".parse().unwrap(),
        exec_on_host: false,
        root: true,
        read_only: true,
        restricts_ports: true,
        portworx: true,
    }
}

fn pair(name: &str) -> KeyPair {
    KeyPair {
        cert: format!("{name} cert"),
        key: format!("{name} SECRET"),
    }
}

fn intent() -> TenantIntent {
    TenantIntent {
        tenant: "t1".into(),
        epoch: 3,
        simulated_nodes: 2,
        pki: Some(TenantPki {
            ca: pair("ca"),
            admin: pair("admin"),
            controller_manager: pair("cm"),
            scheduler: pair("sched"),
            kubelet_client: pair("kubelet"),
            service_account: pair("sa"),
            ..TenantPki::default()
        }),
        ..TenantIntent::default()
    }
}

fn rendered(change: impl FnOnce(&mut TenantIntent, &mut HostInfo, &mut TenantPorts)) -> RenderedTenant {
    let mut intent = intent();
    let mut host_info = host_info();
    let mut ports = TenantPorts {
        api: 20_001,
        kubelet: 20_002,
        pods: 20_000,
        controller_manager: 20_003,
        scheduler: 20_004,
    };
    change(&mut intent, &mut host_info, &mut ports);
    render(&intent, &host_info, ports).unwrap()
}

#[test]
fn size_estimates_are_disabled_only_in_versions_that_allow_it() {
    for (version, expected) in [
        ("", false),
        ("1.33.9", false),
        ("1.34.0", true),
        ("1.36.8", true),
        ("1.37.0", false),
    ] {
        let tenant = rendered(|intent, _, _| intent.kubernetes_version = version.into());
        let args = &tenant.specs[&Component::ApiServer].args;
        assert_eq!(args.iter().any(|arg| arg == NO_SIZE_ESTIMATES), expected, "{version}");
    }
}

fn changed(a: &RenderedTenant, b: &RenderedTenant) -> Vec<Component> {
    let components = Component::ALL.into_iter();
    components
        .filter(|component| a.desired.components.get(component) != b.desired.components.get(component))
        .collect()
}

#[test]
fn only_affected_components_restart() {
    let base = rendered(|_, _, _| {});
    let cases: Vec<(&str, RenderedTenant, Vec<Component>)> = vec![
        ("nothing", rendered(|_, _, _| {}), vec![]),
        ("epoch", rendered(|i, _, _| i.epoch = 4), vec![]),
        ("more nodes", rendered(|i, _, _| i.simulated_nodes = 9), vec![]),
        (
            "no nodes",
            rendered(|i, _, _| i.simulated_nodes = 0),
            vec![Component::Kwok],
        ),
        (
            "only private nodes, for which kwok keeps running",
            rendered(|i, _, _| (i.simulated_nodes, i.private_nodes) = (0, true)),
            vec![Component::ApiServer, Component::ControllerManager],
        ),
        ("exec", rendered(|_, f, _| f.exec_on_host = true), vec![Component::Kwok]),
        ("port of kwok", rendered(|_, _, p| p.kubelet = 1), vec![Component::Kwok]),
        (
            "key of the scheduler",
            rendered(|i, _, _| i.pki.as_mut().unwrap().scheduler.key.push('x')),
            vec![Component::Scheduler],
        ),
    ];
    for (name, other, components) in cases {
        assert_eq!(changed(&base, &other), components, "{name}");
    }
    assert_eq!(base.desired.epoch, 3);
}

#[test]
fn setting_changes_only_the_processes_that_it_affects() {
    use Component::{ApiServer, ControllerManager, Scheduler};
    let with =
        |config: serde_json::Value| rendered(|i, _, _| i.control_plane = serde_json::from_value(config).unwrap());
    let base = with(json!({}));
    let baseline = with(json!({ "podSecurity": "baseline" }));
    for (config, component) in [
        (json!({ "apiServerArgs": ["--v=2"] }), ApiServer),
        (json!({ "controllerManagerArgs": ["--v=2"] }), ControllerManager),
        (json!({ "schedulerArgs": ["--v=2"] }), Scheduler),
        (json!({ "serviceCIDR": "10.128.0.0/20" }), ApiServer),
        (json!({ "podSecurity": "restricted" }), ApiServer),
    ] {
        assert_eq!(changed(&base, &with(config.clone())), [component], "{config}");
    }
    let restricted = with(json!({ "podSecurity": "restricted" }));
    assert_eq!(changed(&baseline, &restricted), [ApiServer]);
    for (path, content) in &restricted.files {
        assert!(
            baseline.files.get(path).is_none_or(|other| other == content),
            "{path:?} is overwritten"
        );
    }
}

#[test]
fn only_private_nodes_enable_bootstrap_tokens_and_pod_ranges() {
    for private_nodes in [false, true] {
        let rendered = rendered(|intent, _, _| intent.private_nodes = private_nodes);
        let has = |component, text: &str| rendered.specs[&component].args.join(" ").contains(text);
        assert_eq!(has(Component::ApiServer, "bootstrap-token-auth"), private_nodes);
        assert_eq!(has(Component::ControllerManager, "--cluster-cidr"), private_nodes);
        assert_eq!(has(Component::ControllerManager, NO_REAL_NODES), !private_nodes);
    }
}

#[test]
fn arguments_and_kubeconfigs_contain_no_secrets() {
    let rendered = rendered(|_, _, _| {});
    for spec in rendered.specs.values() {
        assert!(!format!("{spec:?}").contains("SECRET"), "{}", spec.name);
        assert!(
            spec.args.iter().all(|arg| arg.starts_with("--") && !arg.contains(' ')),
            "{:?}",
            spec.args
        );
    }
    let conf = rendered
        .files
        .iter()
        .filter(|(path, _)| path.starts_with("/d/tenants/t1/conf"));
    assert!(conf.into_iter().all(|(_, text)| !text.contains("SECRET")));
    assert!(
        rendered.files.keys().all(|path| !path.ends_with("admin.key")),
        "the admin key must not be written to a file"
    );
}

#[test]
fn host_exec_is_opt_in_and_never_runs_as_root() {
    let config = |r: &RenderedTenant| r.files[Path::new("/d/tenants/t1/conf/kwok.yaml")].clone();
    assert!(!config(&rendered(|_, _, _| {})).contains("ClusterExec"));
    let text = config(&rendered(|_, f, _| f.exec_on_host = true));
    assert!(text.contains("ClusterExec") && text.contains("65534"), "{text}");
}

#[test]
fn tenant_objects_cannot_direct_a_process_at_host_files() {
    let args = |r: &RenderedTenant, component| r.specs[&component].args.join(" ");
    let confined = rendered(|_, _, _| {});
    assert!(confined.specs.values().all(|spec| spec.read_only));
    // With this flag, kwok would take commands, log paths and templates from objects in the tenant cluster.
    assert!(!args(&confined, Component::Kwok).contains("--enable-crds"));
    let controllers = args(&confined, Component::ControllerManager);
    assert!(!controllers.contains(NO_VOLUME_BINDER));
    let private = args(
        &rendered(|intent, _, _| intent.private_nodes = true),
        Component::ControllerManager,
    );
    assert!(controllers.contains(NO_REAL_NODES) && !private.contains(",-persistentvolume-"));
    assert!(private.contains(NO_FLEX_VOLUME) && private.contains(NO_PORTWORX));
    let unconfined = rendered(|_, host, _| host.read_only = false);
    assert!(args(&unconfined, Component::ControllerManager).contains(NO_VOLUME_BINDER));
}

#[test]
fn processes_connect_only_to_their_own_tenant() {
    let base = rendered(|_, _, _| {});
    for (component, spec) in &base.specs {
        let expected = if *component == Component::Kwok {
            vec![20_001, 20_000]
        } else {
            vec![20_001]
        };
        assert_eq!(spec.connect_ports, expected, "{}", spec.name);
    }
    let has_gate = |r: &RenderedTenant| {
        r.specs[&Component::ControllerManager]
            .args
            .join(" ")
            .contains(NO_PORTWORX)
    };
    assert!(has_gate(&base));
    assert!(!has_gate(&rendered(|_, host, _| host.portworx = false)));
}

#[test]
fn unrunnable_intents_are_rejected_with_a_reason() {
    let host_info = host_info();
    let ports = TenantPorts {
        api: 1,
        kubelet: 2,
        pods: 3,
        controller_manager: 4,
        scheduler: 5,
    };
    let error_message =
        |intent: &TenantIntent, host_info: &HostInfo| render(intent, host_info, ports).unwrap_err().to_string();
    let no_keys = TenantIntent { pki: None, ..intent() };
    assert!(error_message(&no_keys, &host_info).contains("cannot unseal the keys"));
    for id in ["", "../x", "a/b", "A"] {
        let bad = TenantIntent {
            tenant: id.into(),
            ..intent()
        };
        assert!(
            error_message(&bad, &host_info).contains("not a valid tenant ID"),
            "{id}"
        );
    }
    let mut without = host_info.clone();
    without.tools.kwok = None;
    assert!(error_message(&intent(), &without).contains("kwok"));
    assert!(
        render(
            &TenantIntent {
                simulated_nodes: 0,
                ..intent()
            },
            &without,
            ports
        )
        .is_ok()
    );
}
