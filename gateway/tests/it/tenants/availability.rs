//! Tests of the `availability` subresource. They play the part of the controllers.

use crate::fixture::{API, Fixture};
use hanse_api::kinds::{AVAILABILITY_RECORDS, INCIDENT_LOGS};
use hanse_api::tenants::availability::{AvailabilityRecordSpec, IncidentLogSpec, Service, Situation, Trouble};
use hanse_base::clock::SystemClock;
use serde_json::json;
use std::time::Duration;

#[tokio::test]
async fn only_a_reader_of_the_tenant_gets_its_own_outages() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let bob = fixture.bob();
    let project = json!({ "metadata": { "name": "lab" } });
    admin.post(&format!("{API}/projects"), &project).await.ok();

    let tenants = format!("{API}/namespaces/p-lab/virtualclusterinstances");
    let tenant = admin
        .post(&tenants, &json!({ "metadata": { "name": "shop" } }))
        .await
        .ok();
    let path = format!("{tenants}/shop/availability");
    bob.get(&path).await.fails(403);
    admin.get(&format!("{tenants}/none/availability")).await.fails(404);

    let now = SystemClock::shared().wall();
    let ago = |seconds| now.minus(Duration::from_secs(seconds));
    let no_quorum = Trouble::NoQuorum {
        groups: [1].into(),
        management: false,
    };
    let mut log = IncidentLogSpec::new(ago(600));
    for (trouble, until) in [(None, ago(500)), (Some(no_quorum), ago(480)), (None, ago(300))] {
        log.observe(trouble, until);
    }
    fixture.put(&INCIDENT_LOGS, "", "management", json!(log)).await;

    let record_of = |uid: &str| {
        let situation = Situation {
            service: Service::Up { cluster: "eu".into() },
            group: Some(1),
            log: "management".into(),
        };
        json!(AvailabilityRecordSpec::new(uid.to_owned(), situation, ago(600)))
    };
    fixture
        .put(&AVAILABILITY_RECORDS, "p-lab", "shop", record_of("earlier"))
        .await;
    assert_eq!(admin.get(&path).await.ok()["state"], "NotStarted");

    let record = record_of(tenant["metadata"]["uid"].as_str().unwrap());
    fixture.put(&AVAILABILITY_RECORDS, "p-lab", "shop", record).await;
    let viewer = json!([{ "kind": "User", "name": "bob", "clusterRole": "loft-management-project-viewer" }]);
    let membership = json!({ "spec": { "members": viewer } });
    admin.merge(&format!("{API}/projects/lab"), &membership).await.ok();
    let reader = json!({ "spec": { "access": [{ "verbs": ["get"], "users": ["bob"] }] } });
    admin.merge(&format!("{tenants}/shop"), &reader).await.ok();
    bob.wait_for_code(&path, 200).await;

    let report = bob.get(&path).await.ok();
    assert_eq!(report["state"], "Unobserved");
    assert_eq!(report["outages"][0]["cause"], "StoreUnavailable");
    assert_eq!(report["outages"][0]["seconds"], 20.0);
}
