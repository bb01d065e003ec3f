//! Tests of RenderVirtualClusterTemplate.

use crate::fixture::{API, Fixture};
use hanse_api::kinds::CLUSTERS;
use serde_json::json;

#[tokio::test]
async fn any_user_can_preview_and_learns_nothing_about_stored_objects() {
    let fixture = Fixture::start().await;
    let path = format!("{API}/rendervirtualclustertemplates");
    fixture.put(&CLUSTERS, "", "hidden", json!({})).await;
    let annotate = json!({ "metadata": { "annotations": { "example.com/account": "c4n4ry" } } });
    let admin = fixture.admin();
    admin.merge(&format!("{API}/clusters/hidden"), &annotate).await.ok();
    let request = json!({ "spec": {
        "values": "id: {{ .Values.loft.user.name }}-{{ .Values.loft.cluster }}-{{ add .Values.size 1 }}\n\
                   host: {{ toJson .Values.loft.clusterAnnotations }}",
        "parameters": "size: 2\nunused: c4n4ry",
        "loft": { "user": "ann", "cluster": "hidden" },
    } });
    let response = fixture.bob().post(&path, &request).await;
    assert_eq!(response.ok()["status"]["values"], "id: ann-hidden-3\nhost: {}");
    assert!(!response.text.contains("c4n4ry"), "{}", response.text);
    fixture.client(None).post(&path, &request).await.fails(401);
    fixture.bob().get(&path).await.fails(405);
}

#[tokio::test]
async fn hostile_preview_is_rejected_with_its_field() {
    let fixture = Fixture::start().await;
    let path = format!("{API}/rendervirtualclustertemplates");
    let injection = json!({ "values": "a: {{ .Values.a }}", "parameters": "a: \"1\\nb: 2\"" });
    for (spec, field) in [
        (json!({ "values": "{{ range 9999999999 }}{{ end }}" }), "spec.values"),
        (json!({ "values": "{{ env \"HOME\" }}" }), "spec.values"),
        (json!({ "values": 1 }), "spec.values"),
        (json!({ "parameters": "loft: {name: other}" }), "spec.parameters"),
        (injection, "spec.parameters"),
        (json!({ "loft": { "owner": "ann" } }), "spec.loft.owner"),
    ] {
        let status = fixture.bob().post(&path, &json!({ "spec": spec })).await.fails(422);
        assert_eq!(status["details"]["causes"][0]["field"], field, "{status}");
    }
}

/// Spending a budget takes too much CPU time for the default tier.
mod e2e_fuzz {
    use super::*;

    #[tokio::test]
    async fn costly_requests_spend_only_their_senders_budget() {
        let fixture = Fixture::start().await;
        let path = format!("{API}/rendervirtualclustertemplates");
        let bob = fixture.bob();
        let costly = json!({ "spec": { "values": "{{ range 9999999999 }}{{ end }}", "parameters": format!("a: [{}]", "1,".repeat(9000)) } });
        let status = loop {
            let status = bob.post(&path, &costly).await.json();
            if status["code"] != 422 {
                break status;
            }
        };
        assert!(
            status["code"] == 429 && status.to_string().contains("processing time"),
            "{status}"
        );
        bob.get(&format!("{API}/projects")).await.ok();
        fixture.admin().post(&path, &costly).await.fails(422);
    }
}
