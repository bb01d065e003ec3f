//! Tests who may adopt and release a namespace, and the subresources that plan that.

use crate::fixture::{API, CLUSTER, Client, Fixture, plain};
use hanse_api::kinds::PROJECTS;
use hanse_gateway::access_key;
use serde_json::{Value, json};

/// Starts a gateway with the project `lab`, and returns a client of its owner, who has no rights on the cluster.
async fn start() -> (Fixture, Client) {
    let fixture = Fixture::start().await;
    fixture.user("pat", &[]).await;
    fixture.key("pat", "pat").await;
    let project = json!({
        "owner": { "user": "pat" }, "allowedClusters": [{ "name": CLUSTER }], "requireTemplate": { "disabled": true },
    });
    fixture.put(&PROJECTS, "", "lab", project).await;

    let pat = fixture.client(Some(access_key("pat", "pat-secret")));
    (fixture, pat)
}

#[tokio::test]
async fn namespace_pattern_does_not_apply_to_an_adoption() {
    let (fixture, _pat) = start().await;
    let admin = fixture.admin();
    let text = "{{ .Values.loft.name }}-ns";
    let pattern = json!({ "spec": { "namespacePattern": { "space": text, "virtualCluster": text } } });
    admin.merge(&format!("{API}/projects/lab"), &pattern).await.ok();

    let vcluster = json!({ "namespaceUID": "uid-1", "chartVersion": "0.30.1", "kubernetesVersion": "1.33.4" });
    for (plural, adoption) in [
        ("virtualclusterinstances", vcluster),
        ("spaceinstances", json!({ "namespaceUID": "uid-1" })),
    ] {
        let collection = format!("{API}/namespaces/p-lab/{plural}");
        let spec = json!({ "clusterRef": { "cluster": CLUSTER }, "adoption": adoption });
        let mut instance = json!({ "metadata": { "name": "shop" }, "spec": spec });
        // The pattern must not choose the namespace to adopt.
        admin.post(&collection, &instance).await.fails(422);

        instance["spec"]["clusterRef"]["namespace"] = "team-a".into();
        let created = admin.post(&collection, &instance).await.ok();
        assert_eq!(created["spec"]["clusterRef"]["namespace"], "team-a");
    }
}

#[tokio::test]
async fn only_the_clusters_administrator_adopts_and_releases() {
    let (fixture, pat) = start().await;
    let admin = fixture.admin();
    let vcluster = json!({ "namespaceUID": "uid-1", "chartVersion": "0.30.1", "kubernetesVersion": "1.33.4" });

    for (plural, adoption) in [
        ("virtualclusterinstances", vcluster),
        ("spaceinstances", json!({ "namespaceUID": "uid-1" })),
    ] {
        let collection = format!("{API}/namespaces/p-lab/{plural}");
        let instance = |namespace: &str| {
            let host = json!({ "cluster": CLUSTER, "namespace": namespace });
            json!({ "metadata": { "name": "shop" }, "spec": { "clusterRef": host, "adoption": adoption } })
        };
        let mut forged = instance("team-a");
        forged["status"] = json!({ "deletion": { "restores": 1 } });
        pat.post(&collection, &instance("team-a")).await.fails(403);
        pat.post(&collection, &forged).await.fails(403);
        admin.post(&collection, &instance("kube-system")).await.fails(422);
        admin.post(&collection, &instance("team-a")).await.ok();

        let path = format!("{collection}/shop");
        let policy = |policy: &str| json!({ "spec": { "adoption": { "deletionPolicy": policy } } });
        pat.merge(&path, &json!({ "spec": { "displayName": "Shop" } }))
            .await
            .ok();
        pat.merge(&path, &json!({ "spec": { "adoption": null } }))
            .await
            .fails(422);
        pat.merge(&path, &policy("Delete")).await.fails(403);
        pat.delete(&path).await.fails(403);
        admin.delete(&format!("{API}/projects/lab")).await.fails(403);

        admin.merge(&path, &policy("Delete")).await.ok();
        admin.merge(&path, &policy("Release")).await.fails(422);
        pat.delete(&path).await.ok();
    }
}

#[tokio::test]
async fn import_follows_the_plan_of_the_agent() {
    let (fixture, pat) = start().await;
    let admin = fixture.admin();
    fixture.agent.respond(|_, _| {
        let plan = r#"{"namespace": "team-a", "adoption": {"namespaceUID": "uid-1"}, "rejectedPods": [{"name": "a"}]}"#;
        plain(200, plan)
    });

    let plan = format!("{API}/clusters/{CLUSTER}/adoptionplan?namespace=team-a");
    pat.get(&plan).await.fails(403);
    assert_eq!(admin.get(&plan).await.ok()["adoption"]["namespaceUID"], "uid-1");

    let import = format!("{API}/projects/lab/importspace");
    let body = |accepts: bool| -> Value {
        let source = json!({ "name": "team-a", "cluster": CLUSTER, "importName": "shop" });
        json!({ "sourceSpace": source, "acceptRejectedPods": accepts })
    };
    let space = format!("{API}/namespaces/p-lab/spaceinstances/shop");
    pat.post(&import, &body(true)).await.fails(403);
    admin.post(&import, &body(false)).await.fails(409);
    for accepts in [false, true] {
        let tried = admin.post(&format!("{import}?dryRun=All"), &body(accepts)).await.ok();
        assert_eq!(tried["status"]["rejectedPods"][0]["name"], "a");
    }
    admin.get(&space).await.fails(404);

    admin.post(&import, &body(true)).await.ok();
    let spec = admin.get(&space).await.ok()["spec"].clone();
    assert_eq!(spec["clusterRef"]["namespace"], "team-a");
    assert_eq!(
        spec["adoption"],
        json!({ "namespaceUID": "uid-1", "deletionPolicy": "Release" })
    );
    admin.post(&import, &body(true)).await.fails(409);
}
