//! Tests of plans, adoptions and releases against a real API server.

use super::*;
use crate::config::LimitsConfig;
use crate::connected_cluster::backend_names::{self, BackendNames, Ownership};
use crate::connected_cluster::host_limits::await_policy;
use crate::connected_cluster::host_namespace::OwnerKind;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flate2::Compression;
use flate2::write::GzEncoder;
use futures::future::BoxFuture;
use hanse_agent_testing::ApiServer;
use hanse_api::tenants::adoption::AdoptionPlan;
use hanse_api::tenants::helm_status::LABEL_SYNCED;
use hanse_base::clock::Clock;
use hanse_base::clock::testing::ManualClock;
use serde_json::Value;
use std::io::Write as _;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
const OWNER: Owner<'static> = Owner {
    kind: OwnerKind::Space,
    uid: "space-1",
    cluster: "eu",
};

#[tokio::test]
async fn namespaces_are_planned_adopted_and_released() {
    let server = ApiServer::start().await;
    Box::pin(write_in_flight_is_found_after_an_interruption(&server.api)).await;
    // This runs early, because a change of the policy takes effect with a delay.
    Box::pin(ingress_cannot_name_the_backend_of_another_namespace(&server.api)).await;
    Box::pin(plan_lists_rejected_pods_and_changes_nothing(&server.api)).await;
    Box::pin(release_undoes_an_adoption(&server.api)).await;
    Box::pin(release_restores_what_a_template_has_replaced(&server.api)).await;
    Box::pin(only_the_checked_namespace_is_adopted(&server.api)).await;
    Box::pin(privileged_namespaces_are_refused(&server.api)).await;
    Box::pin(volume_that_was_written_by_hand_needs_a_confirmation(&server.api)).await;
    Box::pin(only_a_sound_release_is_adopted(&server.api)).await;
}

/// Creates a namespace, and returns what names it in an intent.
async fn create(api: &ApiClient, name: &str, labels: Value) -> Adoption {
    let namespace = json!({"metadata": {"name": name, "labels": labels}});
    api.create("/api/v1/namespaces", &namespace).await.unwrap();
    Adoption {
        namespace_uid: api.get_metadata(&path(name)).await.unwrap().uid,
        ..Adoption::default()
    }
}

async fn metadata(api: &ApiClient, name: &str) -> Value {
    api.get::<Value>(&path(name)).await.unwrap()["metadata"].take()
}

async fn plan_for(api: &ApiClient, name: &str) -> AdoptionPlan {
    let config = LimitsConfig::default();
    let planned = Box::pin(plan::plan(api, "eu", &config, name, format!("hanse-adoption-{name}")));
    planned.await.unwrap()
}

fn claim<'a>(api: &'a ApiClient, namespace: &'a str, adoption: &'a Adoption) -> Claim<'a> {
    Claim {
        api,
        namespace,
        release: "",
        owner: OWNER,
        adoption,
    }
}

async fn assert_refused(claim: Claim<'_>, expected: &str) {
    let before = metadata(claim.api, claim.namespace).await;
    let message = claim.check().await.err().map(|error| error.to_string());
    assert!(
        message.as_ref().is_some_and(|text| text.contains(expected)),
        "{message:?}"
    );
    assert_eq!(metadata(claim.api, claim.namespace).await, before);
}

fn ingresses(namespace: &str) -> String {
    format!("/apis/networking.k8s.io/v1/namespaces/{namespace}/ingresses")
}

/// Returns an Ingress with the name of `service`. `port` is a number or a name.
fn ingress(service: &str, port: &str) -> Value {
    let port = match port.parse::<u16>() {
        Ok(number) => json!({"number": number}),
        Err(_) => json!({"name": port}),
    };
    let backend = json!({"service": {"name": service, "port": port}});
    let http = json!({"paths": [{"path": "/", "pathType": "Prefix", "backend": backend}]});
    let rules = json!([{"host": "own.test"}, {"host": "own.test", "http": http}]);
    json!({"metadata": {"name": service}, "spec": {"rules": rules}})
}

/// Creates a namespace that may have Ingresses, with one for each of `services`.
async fn create_site(api: &ApiClient, name: &str, services: &[&str]) -> Adoption {
    let adoption = create(api, name, json!({})).await;
    let domains = json!({"metadata": {"annotations": {"allow.hanse.dev/ingress_domains": "own.test"}}});
    api.merge(&path(name), &domains).await.unwrap();

    for service in services {
        api.create(&ingresses(name), &ingress(service, "80")).await.unwrap();
    }
    adoption
}

/// A clock that stands still, so that the test decides when the wait for writes in flight ends.
#[derive(Default)]
struct SettlingClock {
    time: ManualClock,
    has_begun: Notify,
}

impl SettlingClock {
    async fn run_until_waiting(&self, reserve: impl Future<Output: std::fmt::Debug>) {
        tokio::select! {
            outcome = reserve => panic!("the reservation has not waited: {outcome:?}"),
            () = self.has_begun.notified() => {}
        }
    }
}

impl Clock for SettlingClock {
    fn wall(&self) -> hanse_api::Timestamp {
        self.time.wall()
    }

    fn mono(&self) -> Duration {
        self.time.mono()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        if duration == backend_names::SETTLE_TIME {
            self.has_begun.notify_one();
        }
        self.time.sleep(duration)
    }
}

fn ownership(adoption: &Adoption) -> Ownership {
    Ownership {
        namespace_uid: adoption.namespace_uid.clone(),
        owner_uid: OWNER.uid.to_owned(),
    }
}

async fn adopt_site(api: &ApiClient, name: &str, cluster: &'static str) -> Ownership {
    let adoption = create_site(api, name, &[]).await;
    let mut claim = claim(api, name, &adoption);
    claim.owner.cluster = cluster;
    claim.commit(&claim.check().await.unwrap().unwrap()).await.unwrap();
    ownership(&adoption)
}

async fn write_in_flight_is_found_after_an_interruption(api: &ApiClient) {
    adopt_site(api, "wiki", "us").await;
    let inner = adopt_site(api, "wiki-a", "us").await;
    let reserved = async |name| metadata(api, name).await["annotations"]["hanse.dev/reserved-backends"].take();

    let clock = Arc::new(SettlingClock::default());
    let mut settling = api.clone();
    settling.clock = clock.clone();

    let interrupted = BackendNames::default();
    let first = Box::pin(interrupted.reserve(&settling, "us", &inner));
    clock.run_until_waiting(first).await;
    assert_eq!(reserved("wiki").await, "a-*");

    let restarted = BackendNames::default();
    let mut retry = Box::pin(restarted.reserve(&settling, "us", &inner));
    clock.run_until_waiting(&mut retry).await;

    // The clock stands still, so these would never end if the wait delayed other namespaces.
    let unrelated = adopt_site(api, "forum", "us").await;
    Box::pin(restarted.reserve(&settling, "us", &unrelated)).await.unwrap();
    Box::pin(restarted.update(&settling, "us")).await.unwrap();

    // No policy is installed, so the Ingress is stored like one that was admitted before the annotation.
    api.create(&ingresses("wiki"), &ingress("a-late", "80")).await.unwrap();
    clock.time.advance(backend_names::SETTLE_TIME);
    retry.await.unwrap();
    assert_eq!(reserved("wiki-a").await, "late-80");
}

async fn ingress_cannot_name_the_backend_of_another_namespace(api: &ApiClient) {
    let outer = create_site(api, "blog", &["a-b-early"]).await;
    let inner = create_site(api, "blog-a-b", &["early"]).await;
    create_site(api, "blog-unmanaged", &[]).await;

    assert_refused(
        claim(api, "blog", &outer),
        "a-b-early with one in the namespace blog-a-b",
    )
    .await;
    assert_refused(claim(api, "blog-a-b", &inner), "early with one in the namespace blog,").await;
    let early = format!("{}/early", ingresses("blog-a-b"));
    api.delete_with(&early, &json!({})).await.unwrap();
    assert!(plan_for(api, "blog").await.warnings.concat().contains("own.test"));

    for claim in [claim(api, "blog", &outer), claim(api, "blog-a-b", &inner)] {
        claim.commit(&claim.check().await.unwrap().unwrap()).await.unwrap();
    }
    let names = BackendNames::default();
    Box::pin(names.reserve(api, "eu", &ownership(&inner))).await.unwrap();
    let config = LimitsConfig::default();
    Box::pin(await_policy(api, "eu", &config, &path("blog"))).await.unwrap();

    for (namespace, service, port, is_allowed) in [
        ("blog", "web", "80", true),
        ("blog", "a-board", "80", true),
        ("blog", "a-b", "80", true),
        ("blog", "a-b-web", "80", false),
        ("blog", "a--b-web", "80", false),
        ("blog", "a", "b-web-80", false),
        ("blog", "unmanaged-web", "http", false),
        ("blog-a-b", "web", "80", true),
        ("blog-a-b", "early", "8080", true),
        ("blog-a-b", "early", "80", false),
    ] {
        let collection = format!("{}?dryRun=All", ingresses(namespace));
        let outcome = api.create(&collection, &ingress(service, port)).await;

        let refusal = outcome.err().map(|error| error.to_string());
        let is_confusable = refusal.as_ref().map(|message| message.contains("could be confused"));
        assert_eq!(is_confusable, (!is_allowed).then_some(true), "{service}: {refusal:?}");
    }

    // An Ingress can keep a backend that it had before the inner namespace existed.
    let earlier = format!("{}/a-b-early", ingresses("blog"));
    let change = json!({"spec": {"ingressClassName": "other"}});
    api.merge(&earlier, &change).await.unwrap();
}

async fn plan_lists_rejected_pods_and_changes_nothing(api: &ApiClient) {
    let adoption = create(api, "shop", json!({})).await;
    for (name, mut spec) in [
        ("fine", json!({"nodeName": "node-1"})),
        (
            "host",
            json!({"securityContext": {"seccompProfile": {"type": "Unconfined"}}}),
        ),
        ("slow", json!({"terminationGracePeriodSeconds": 999_999})),
    ] {
        spec["containers"] = json!([{"name": "a", "image": "a"}]);
        let pod = json!({"metadata": {"name": name}, "spec": spec});
        api.create("/api/v1/namespaces/shop/pods", &pod).await.unwrap();
    }

    let before = metadata(api, "shop").await;
    let plan = plan_for(api, "shop").await;
    assert_eq!(plan.adoption, adoption);
    assert!(plan.blockers.is_empty() && !plan.changes.is_empty(), "{plan:?}");
    assert!(!plan.warnings.concat().contains("could not be checked"), "{plan:?}");

    let [host, slow] = plan.rejected_pods.as_slice() else {
        panic!("{plan:?}");
    };
    assert!(host.name == "host" && host.reason.contains("seccomp"), "{host:?}");
    assert!(
        slow.name == "slow" && slow.reason.starts_with("terminationGrace"),
        "{slow:?}"
    );

    assert_eq!(metadata(api, "shop").await, before);
    assert!(metadata(api, "hanse-adoption-shop").await["deletionTimestamp"].is_string());

    let spec = json!({"hostPID": true, "containers": [{"name": "a", "image": "a"}]});
    let pod = json!({"metadata": {"name": "logs"}, "spec": spec});
    api.create("/api/v1/namespaces/shop/pods", &pod).await.unwrap();
    assert_refused(claim(api, "shop", &adoption), "could reach the node").await;
}

async fn release_undoes_an_adoption(api: &ApiClient) {
    let enforce = "pod-security.kubernetes.io/enforce";
    for (name, labels, enforced) in [
        ("plain", json!({"team": "a"}), "baseline"),
        ("open", json!({enforce: "privileged"}), "baseline"),
        ("strict", json!({enforce: "restricted"}), "restricted"),
    ] {
        let adoption = create(api, name, labels).await;
        let before = metadata(api, name).await;
        let claim = claim(api, name, &adoption);
        let checked = claim.check().await.unwrap().unwrap();
        claim.commit(&checked).await.unwrap();
        assert_eq!(metadata(api, name).await["labels"][enforce], enforced);
        assert!(claim.check().await.unwrap().is_none(), "a repeat has nothing to do");

        let quotas = format!("{}/resourcequotas", path(name));
        for quota in ["hanse-space-quota", "own"] {
            api.create(&quotas, &json!({"metadata": {"name": quota}}))
                .await
                .unwrap();
        }
        let slices = format!("/apis/discovery.k8s.io/v1/namespaces/{name}/endpointslices");
        for (slice, labels) in [
            ("wake", json!({host_namespace::LABEL_SITE: OWNER.uid})),
            ("own", json!({})),
        ] {
            let object = json!({"metadata": {"name": slice, "labels": labels}, "addressType": "IPv4", "endpoints": []});
            api.create(&slices, &object).await.unwrap();
        }

        let other = Owner { uid: "other", ..OWNER };
        release(api, name, other).await.unwrap();
        assert_refused(Claim { owner: other, ..claim }, "belongs to").await;

        release(api, name, OWNER).await.unwrap();
        let after = metadata(api, name).await;
        assert_eq!(after["labels"], before["labels"], "{name}");
        assert_eq!(after["annotations"], before["annotations"], "{name}");
        for collection in [&quotas, &slices] {
            let kept = api.list(collection, 10).await.unwrap();
            assert_eq!(Vec::from_iter(kept.into_iter().map(|object| object.name)), ["own"]);
        }
    }
}

async fn release_restores_what_a_template_has_replaced(api: &ApiClient) {
    let name = "templated";
    let adoption = create(api, name, json!({"team": "own"})).await;
    let annotate = json!({"metadata": {"annotations": {"team": "own"}}});
    api.merge(&path(name), &annotate).await.unwrap();
    let before = metadata(api, name).await;

    // The second adoption starts from what the first release has restored.
    for values in [["first", "second"], ["third", "own"]] {
        let claim = claim(api, name, &adoption);
        let checked = claim.check().await.unwrap().unwrap();
        claim.commit(&checked).await.unwrap();

        for value in values {
            let template = BTreeMap::from(["team", "added"].map(|key| (key.to_owned(), value.to_owned())));
            let namespace = owned(api, name, OWNER).await.unwrap().unwrap();
            host_namespace::apply_metadata(api, &namespace, &template, &template)
                .await
                .unwrap();
            assert_eq!(metadata(api, name).await["labels"]["team"], value);
        }

        release(api, name, OWNER).await.unwrap();
        let after = metadata(api, name).await;
        assert_eq!(after["labels"], before["labels"]);
        assert_eq!(after["annotations"], before["annotations"]);
    }
}

async fn only_the_checked_namespace_is_adopted(api: &ApiClient) {
    let first = create(api, "first", json!({})).await;
    create(api, "second", json!({})).await;
    assert_refused(claim(api, "second", &first), "deleted or replaced").await;

    // Of two owners that have checked it, one wins.
    let winner = claim(api, "first", &first);
    let loser = Claim {
        owner: Owner { uid: "other", ..OWNER },
        ..claim(api, "first", &first)
    };
    let checked = winner.check().await.unwrap().unwrap();
    winner.commit(&checked).await.unwrap();
    assert!(loser.commit(&checked).await.is_err());

    // A backup tool restores the labels, but not the UID.
    let original = metadata(api, "first").await;
    let copy = json!({"name": "copy", "labels": original["labels"], "annotations": original["annotations"]});
    api.create("/api/v1/namespaces", &json!({"metadata": copy}))
        .await
        .unwrap();
    assert!(owned(api, "first", OWNER).await.unwrap().is_some());
    assert!(owned(api, "copy", OWNER).await.unwrap().is_none());
}

async fn volume_that_was_written_by_hand_needs_a_confirmation(api: &ApiClient) {
    let adoption = create(api, "stored", json!({})).await;
    for (name, namespace, annotations) in [
        ("root", "stored", json!({})),
        ("provisioned", "stored", json!({"pv.kubernetes.io/provisioned-by": "a"})),
        ("foreign", "elsewhere", json!({})),
    ] {
        let spec = json!({
            "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Mi"}, "hostPath": {"path": "/"},
            "claimRef": {"namespace": namespace, "name": name},
        });
        let volume = json!({"metadata": {"name": name, "annotations": annotations}, "spec": spec});
        api.create("/api/v1/persistentvolumes", &volume).await.unwrap();
    }
    assert_refused(claim(api, "stored", &adoption), "PersistentVolume root").await;

    let confirmation = json!({"metadata": {"annotations": {"hanse.dev/adoptable": "true"}}});
    api.merge("/api/v1/persistentvolumes/root", &confirmation)
        .await
        .unwrap();
    assert!(claim(api, "stored", &adoption).check().await.unwrap().is_some());
}

async fn privileged_namespaces_are_refused(api: &ApiClient) {
    assert!(plan_for(api, "default").await.blockers.concat().contains("system"));
    assert!(
        plan_for(api, "missing")
            .await
            .blockers
            .concat()
            .contains("does not exist")
    );

    for (role, resource) in [("quotas", "resourcequotas"), ("settings", "configmaps")] {
        let rules = json!([{"apiGroups": [""], "resources": [resource], "verbs": ["patch"]}]);
        let role = json!({"metadata": {"name": role}, "rules": rules});
        api.create(&format!("{RBAC}/clusterroles"), &role).await.unwrap();
    }

    for (name, collection, role, is_refused) in [
        ("wide", "clusterrolebindings", "settings", true),
        ("across", "namespaces/default/rolebindings", "settings", true),
        ("lifting", "namespaces/lifting/rolebindings", "quotas", true),
        ("modest", "namespaces/modest/rolebindings", "settings", false),
    ] {
        let adoption = create(api, name, json!({})).await;
        let binding = json!({
            "metadata": {"name": name},
            "roleRef": {"kind": "ClusterRole", "name": role},
            "subjects": [{"kind": "ServiceAccount", "name": "app", "namespace": name}],
        });
        api.create(&format!("{RBAC}/{collection}"), &binding).await.unwrap();

        if is_refused {
            assert_refused(claim(api, name, &adoption), "would gain the rights").await;
        } else {
            assert!(claim(api, name, &adoption).check().await.unwrap().is_some());
        }
    }
}

/// Stores a revision of the release `shop` as helm does, with further or other `labels`.
async fn store_revision(api: &ApiClient, namespace: &str, number: u32, values: Value, mut labels: Value) {
    let revision = json!({"chart": {"metadata": {"name": "vcluster", "version": "0.30.1"}}, "config": values});
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(revision.to_string().as_bytes()).unwrap();
    let data = json!({"release": STANDARD.encode(encoder.finish().unwrap())});

    labels["owner"] = "helm".into();
    labels["name"] = "shop".into();
    labels["version"] = number.to_string().into();
    let secret = json!({"metadata": {"name": format!("shop.v{number}"), "labels": labels}, "stringData": data});
    api.create(&format!("{}/secrets", path(namespace)), &secret)
        .await
        .unwrap();
}

async fn only_a_sound_release_is_adopted(api: &ApiClient) {
    let adoption = create(api, "team", json!({})).await;
    let labels = json!({"app": "vcluster", "release": "shop"});
    let service = json!({"metadata": {"name": "shop", "labels": labels}, "spec": {"ports": [{"port": 443}]}});
    api.create("/api/v1/namespaces/team/services", &service).await.unwrap();
    assert_refused(claim(api, "team", &adoption), "no deployed Helm release").await;

    let deployed = json!({"status": "deployed"});
    let forged = json!({"status": "deployed", LABEL_SYNCED: "shop"});
    for (number, values, labels, expected) in [
        (
            9,
            json!({"privateNodes": {"enabled": true}}),
            deployed.clone(),
            "sets privateNodes.enabled",
        ),
        (10, json!({"kept": 10}), deployed, "is not running"),
        (11, json!({}), json!({"status": "pending-upgrade"}), "is not deployed"),
    ] {
        store_revision(api, "team", number, values, labels).await;
        assert_refused(claim(api, "team", &adoption), expected).await;
    }

    let found = read_release(api, "team", "shop").await.unwrap();
    assert_eq!(
        (found.chart_version.as_str(), found.values),
        ("0.30.1", json!({"kept": 10}))
    );

    store_revision(api, "team", 12, json!({}), forged).await;
    assert_refused(claim(api, "team", &adoption), "poses as a revision").await;
}
