//! Tests of what each operation loses.

use super::Operation::{AutoDelete, AutoSleep, Delete, Move, Restore, Sleep, Update};
use super::*;

fn instance(object: Value) -> VirtualClusterInstance {
    serde_json::from_value(object).unwrap()
}

fn with_pools(pools: &str) -> VirtualClusterInstance {
    let values = format!("privateNodes: {{enabled: true, autoNodes: [{{provider: dc, {pools}}}]}}");
    let vci = instance(json!({ "metadata": {}, "spec": { "template": { "helmRelease": { "values": values } } } }));
    assert_eq!(TenantConfig::of(&vci).errors, []);
    vci
}

/// Returns a machine of the pool `gpu`, and one that the user has joined.
fn claims() -> [NodeClaim; 2] {
    [("m1", "dc", "gpu"), ("own", "", "")].map(|(name, provider, pool)| {
        let mut claim = NodeClaim::default();
        claim.metadata.name = name.into();
        claim.spec.provider_ref = provider.into();
        claim.status.pool = pool.into();
        claim
    })
}

fn lost(vci: &VirtualClusterInstance, operation: Operation<'_>, claims: &[NodeClaim]) -> String {
    let pod = |name: &str, node: &str| Pod {
        name: name.into(),
        node: node.into(),
        is_protected: name == "protected",
        is_replaceable: name != "bare",
    };
    let workloads = Workloads {
        pods: vec![pod("web", "m1"), pod("bare", "m1"), pod("protected", "own")],
        jobs: vec!["job".into()],
        volumes: vec!["data".into()],
        ..Workloads::default()
    };
    let loss = assess(vci, operation, claims, &workloads);
    [loss.machines, loss.jobs, loss.pods, loss.volumes].concat().join(" ")
}

#[test]
fn loss_depends_on_where_the_pods_run() {
    let process = VirtualClusterInstance::default();
    let helm = instance(json!({ "metadata": {}, "spec": {}, "status": { "helm": {} } }));
    let work = "job bare protected";
    let all = "job bare protected data";
    for (operation, simulated, private, shared) in [
        (Sleep, "", "m1 job web bare", work),
        (AutoSleep, "job protected", work, work),
        (AutoDelete, "job protected", work, work),
        (Move, "", "", all),
        (Restore, "", all, all),
        (
            Delete,
            "job web bare protected",
            "m1 own job web bare protected",
            "job web bare protected data",
        ),
    ] {
        assert_eq!(lost(&process, operation, &[]), simulated, "{operation:?}");
        assert_eq!(lost(&process, operation, &claims()), private, "{operation:?}");
        assert_eq!(lost(&helm, operation, &[]), shared, "{operation:?}");
    }
}

#[test]
fn update_loses_the_machines_of_a_pool_that_is_removed_shrunk_or_changed() {
    let before = with_pools("static: [{name: gpu, quantity: 2}]");
    for (pools, loses) in [
        ("static: [{name: gpu, quantity: 3}]", false),
        ("static: [{name: gpu, quantity: 1}]", false),
        ("dynamic: [{name: gpu}]", false),
        ("static: [{name: gpu, quantity: 0}]", true),
        ("static: [{name: other, quantity: 2}]", true),
        ("static: [{name: gpu, quantity: 2, nodeLabels: {a: b}}]", true),
    ] {
        let expected = if loses { "m1 web bare" } else { "" };
        assert_eq!(
            lost(&before, Update(&with_pools(pools)), &claims()),
            expected,
            "{pools}"
        );
    }
}

#[test]
fn code_confirms_one_operation_in_one_state() {
    let vci = VirtualClusterInstance::default();
    let loss = assess(&vci, Sleep, &claims(), &Workloads::default());
    let refusal = Refusal::from_status(&loss.require_confirmation(&vci, Sleep, "", "true").unwrap_err()).unwrap();
    assert_eq!(refusal.losses, ["1 machine: m1"]);
    let code = refusal.code.as_str();
    loss.require_confirmation(&vci, Sleep, "", code).unwrap();
    loss.require_confirmation(&vci, Update(&vci), "", code).unwrap_err();

    let mut woken = vci.clone();
    let mut larger = loss.clone();
    woken.status.sleep.last_wake = Some(Box::default());
    loss.require_confirmation(&woken, Sleep, "", code).unwrap_err();
    larger.machines.push("m2".into());
    larger.require_confirmation(&vci, Sleep, "", code).unwrap_err();
}

#[test]
fn code_of_an_idle_tenant_does_not_confirm_later_work() {
    let vci = VirtualClusterInstance::default();
    // Each machine has pods of DaemonSets, even while it is idle.
    let code = |jobs: &[&str], other: &str| {
        let pod = |name: &str| Pod {
            name: name.into(),
            node: "m1".into(),
            is_protected: name == "protected",
            is_replaceable: name != "bare",
        };
        let workloads = Workloads {
            pods: vec![pod("daemon"), pod(other)],
            jobs: jobs.iter().map(|job| (*job).to_owned()).collect(),
            ..Workloads::default()
        };
        let refused = assess(&vci, Sleep, &claims(), &workloads).require_confirmation(&vci, Sleep, "", "");
        Refusal::from_status(&refused.unwrap_err()).unwrap().code
    };
    let idle = code(&[], "web-1");
    assert_eq!(code(&[], "web-2"), idle);
    for busy in [code(&["job"], "web-1"), code(&[], "bare"), code(&[], "protected")] {
        assert_ne!(busy, idle);
    }
}

#[test]
fn timer_releases_an_idle_machine_unless_it_has_volumes() {
    let vci = VirtualClusterInstance::default();
    let mut workloads = Workloads::default();
    assert!(assess(&vci, AutoSleep, &claims(), &workloads).is_empty());
    workloads.nodes_with_volumes = vec!["m1".into(), "own".into()];
    assert_eq!(
        assess(&vci, AutoSleep, &claims(), &workloads).volumes,
        ["local storage of m1"]
    );
}

/// Returns a webhook with one pod on each of `nodes`, for which the webhooks at the positions `guards` are called.
fn webhook(name: &str, nodes: &[&str], guards: &[usize]) -> Webhook {
    let pod = |node: &&str| WebhookPod {
        node: (*node).to_owned(),
        guards: guards.to_vec(),
    };
    Webhook {
        configuration: name.to_owned(),
        guards_nodes: false,
        pods: nodes.iter().map(pod).collect(),
    }
}

#[test]
fn sleep_loses_the_webhooks_that_block_their_own_restart() {
    let vci = VirtualClusterInstance::default();
    let of_nodes = Webhook {
        guards_nodes: true,
        ..webhook("a", &["m1"], &[])
    };

    for (webhooks, expected) in [
        (vec![webhook("a", &["m1"], &[0])], "a"),
        (vec![webhook("a", &["m1"], &[])], ""),
        (vec![webhook("a", &["m1", "own"], &[0])], ""),
        (vec![webhook("a", &["m1"], &[1]), webhook("b", &["m1"], &[0])], "a b"),
        (vec![webhook("a", &["m1"], &[1]), webhook("b", &["m1"], &[])], ""),
        (vec![of_nodes, webhook("b", &["m1"], &[])], "a"),
    ] {
        let workloads = Workloads {
            webhooks,
            ..Workloads::default()
        };
        let lost = |operation| assess(&vci, operation, &claims(), &workloads).webhooks.join(" ");
        assert_eq!(lost(Sleep), expected, "{workloads:?}");
        assert_eq!(lost(AutoSleep), expected, "{workloads:?}");
        assert_eq!(lost(AutoDelete), "", "{workloads:?}");
    }
}

#[test]
fn code_does_not_confirm_a_later_webhook() {
    let vci = VirtualClusterInstance::default();
    let mut loss = assess(&vci, Sleep, &claims(), &Workloads::default());
    let refusal = Refusal::from_status(&loss.require_confirmation(&vci, Sleep, "", "").unwrap_err()).unwrap();
    let fingerprint = loss.fingerprint();

    loss.webhooks.push("a".to_owned());
    loss.require_confirmation(&vci, Sleep, "", &refusal.code).unwrap_err();
    assert!(!loss.is_covered_by(&fingerprint));
}
