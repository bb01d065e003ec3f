//! Tests of the Webhook kind: who may write one, what is rejected, and that its secret stays hidden.

use crate::access::grantors::{set_members, take_over};
use crate::fixture::Fixture;
use hanse_api::kinds::{PROJECTS, WEBHOOKS};
use hanse_api::services::webhook::{MAX_WEBHOOKS, SigningSecret};
use hanse_state::objects::ObjectKey;
use serde_json::{Value, json};

const OF_PROJECT: &str = "/kubernetes/management/apis/hanse.dev/v1/namespaces/p-default/webhooks";
const OF_PLATFORM: &str = "/kubernetes/management/apis/hanse.dev/v1/namespaces/vcluster-platform/webhooks";

fn webhook(name: &str) -> Value {
    let spec = json!({ "url": "https://example.com/", "secret": SigningSecret::from_key(&[1; 32]) });
    let applied = json!({ "kubectl.kubernetes.io/last-applied-configuration": json!({ "spec": spec }).to_string() });
    json!({ "metadata": { "name": name, "annotations": applied }, "spec": spec })
}

#[tokio::test]
async fn only_administrators_manage_webhooks_and_nobody_reads_the_secret() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let bob = fixture.bob();
    let member = |role: &str| {
        let role = format!("loft-management-project-{role}");
        json!({ "members": [{ "kind": "User", "name": "bob", "clusterRole": role }] })
    };
    fixture.put(&PROJECTS, "", "default", member("admin")).await;
    bob.post(OF_PLATFORM, &webhook("a")).await.fails(403);
    admin.post(OF_PLATFORM, &webhook("a")).await.ok();
    let created = bob.post(OF_PROJECT, &webhook("a")).await.ok();
    let replaced = bob.put(&format!("{OF_PROJECT}/a"), &created).await.ok();
    assert_eq!(replaced["metadata"]["generation"], 1);
    let listed = admin.get(OF_PROJECT).await.ok();
    let stored = fixture.objects.get(&ObjectKey::new(&WEBHOOKS, "p-default", "a")).await;
    let all = format!("{created} {replaced} {listed} {:?}", stored.unwrap().unwrap().value);
    assert!(!all.contains("whsec_"), "{all}");

    fixture.put(&PROJECTS, "", "default", member("user")).await;
    bob.post(OF_PROJECT, &webhook("b")).await.fails(403);
    assert_eq!(bob.get(OF_PROJECT).await.ok()["items"], json!([]));
}

#[tokio::test]
async fn invalid_and_surplus_webhooks_are_rejected() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    for number in 0..MAX_WEBHOOKS {
        admin.post(OF_PROJECT, &webhook(&format!("w{number}"))).await.ok();
    }
    admin.post(OF_PROJECT, &webhook("surplus")).await.fails(403);
    for spec in [
        json!({ "url": "https://169.254.169.254/" }),
        json!({ "url": "http://example.com/" }),
        json!({ "secret": "whsec_c2hvcnQ=" }),
        json!({ "events": ["tenant.unknown"] }),
        json!({ "caCertificates": "text" }),
    ] {
        admin
            .merge(&format!("{OF_PROJECT}/w0"), &json!({ "spec": spec }))
            .await
            .fails(422);
    }
}

#[tokio::test]
async fn webhook_ends_with_its_grantor_until_it_is_taken_over() {
    let (fixture, gateway) = Fixture::with_gateway().await;
    let may_send = async || {
        let stored = fixture.objects.get(&ObjectKey::new(&WEBHOOKS, "p-default", "a")).await;
        gateway
            .authorizer()
            .authorize_webhook(&stored.unwrap().unwrap())
            .await
            .is_ok()
    };
    set_members(&fixture, &[("bob", "admin")]).await;
    fixture.bob().post(OF_PROJECT, &webhook("a")).await.ok();
    assert!(may_send().await);
    set_members(&fixture, &[("bob", "viewer")]).await;
    assert!(!may_send().await);
    take_over(&fixture.admin(), &format!("{OF_PROJECT}/a")).await.ok();
    assert!(may_send().await);
}
