//! Tests of the warnings about what a user leaves behind in the tenant clusters to which they lose access.

use crate::fixture::{API, DEMO, Fixture, TestResponse};
use hanse_api::kinds::{PROJECTS, TEAMS};
use hanse_testkit::eventually;
use serde_json::{Value, json};

/// Returns a gateway with `project` as the spec of the project of `demo`, in which bob has read Secrets.
async fn start(project: Value) -> Fixture {
    let fixture = Fixture::start().await;
    fixture.user("ann", &[]).await;
    fixture.key("ann", "ann").await;
    let access = json!([{ "verbs": ["*"], "users": ["ann"] }]);
    let team = json!({ "users": ["bob"], "access": access });
    fixture.put(&TEAMS, "", "ops", team).await;
    fixture.put(&PROJECTS, "", "default", project).await;

    let secrets = format!("{DEMO}/api/v1/secrets");
    fixture.bob().wait_for_code(&secrets, 200).await;
    fixture
}

fn member(kind: &str, name: &str) -> Value {
    json!({ "kind": kind, "name": name, "clusterRole": "loft-management-project-admin" })
}

/// Returns the warnings of a successful response about a revocation, one per line.
#[track_caller]
fn warnings(response: &TestResponse) -> String {
    response.ok();
    let headers = response.headers.get_all("warning").iter();
    let texts = headers.filter_map(|value| value.to_str().unwrap().strip_prefix("299 hanse-revocation "));
    Vec::from_iter(texts).join("\n")
}

#[tokio::test]
async fn every_loss_of_access_says_what_remains_and_what_ends() {
    for (path, patch) in [
        ("projects/default", Some(json!({ "members": [] }))),
        ("teams/ops", Some(json!({ "users": [] }))),
        ("teams/ops", None),
        ("users/bob", Some(json!({ "disabled": true }))),
        ("users/bob", None),
    ] {
        let fixture = start(json!({ "members": [member("Team", "ops")] })).await;
        let url = format!("{API}/{path}");
        let response = match &patch {
            Some(spec) => fixture.admin().merge(&url, &json!({ "spec": spec })).await,
            None => fixture.admin().delete(&url).await,
        };

        let text = warnings(&response);
        for expected in [
            "role bindings that bob created in default/demo remain",
            "ends all service account tokens and client certificates that default/demo issued",
        ] {
            assert!(text.contains(expected), "{path} {patch:?}: {text}");
        }
    }
}

#[tokio::test]
async fn project_that_keeps_credentials_says_so() {
    let fixture = start(json!({ "members": [member("User", "bob")], "onLostAccess": "Warn" })).await;
    let text = warnings(&fixture.admin().delete(&format!("{API}/users/bob")).await);
    assert!(text.contains("from default/demo keep working"), "{text}");
    assert!(text.contains("remain") && !text.contains("this ends"), "{text}");
}

#[tokio::test]
async fn project_that_stops_keeping_credentials_says_that_they_end() {
    let fixture = start(json!({ "members": [member("User", "bob")], "onLostAccess": "Warn" })).await;
    let admin = fixture.admin();
    let project = format!("{API}/projects/default");
    admin.merge(&project, &json!({ "spec": { "members": [] } })).await.ok();

    let demo = format!("{API}/namespaces/p-default/virtualclusterinstances/demo");
    let is_stored = async || admin.get(&demo).await.ok()["status"]["issuedCredentials"]["formerHolders"][0] == "bob";
    eventually("the former holder", is_stored).await.unwrap();

    let unrelated = warnings(&admin.delete(&format!("{API}/users/ann")).await);
    assert_eq!(unrelated, "");

    let revoke = json!({ "spec": { "onLostAccess": "Revoke" } });
    let text = warnings(&admin.merge(&project, &revoke).await);
    assert!(
        text.contains("that bob created") && text.contains("this ends"),
        "{text}"
    );
}

#[tokio::test]
async fn user_who_keeps_access_or_never_used_it_causes_no_warning() {
    let members = [member("Team", "ops"), member("User", "bob"), member("User", "ann")];
    let fixture = start(json!({ "members": members })).await;
    for path in ["teams/ops", "users/ann"] {
        assert_eq!(warnings(&fixture.admin().delete(&format!("{API}/{path}")).await), "");
    }
}

#[tokio::test]
async fn warning_names_only_tenant_clusters_that_the_caller_may_get() {
    for is_member in [true, false] {
        let mut members = vec![member("Team", "ops")];
        members.extend(is_member.then(|| member("User", "ann")));
        let fixture = start(json!({ "members": members })).await;

        let ann = fixture.client(Some(hanse_gateway::access_key("ann", "ann-secret")));
        let removal = json!({ "spec": { "users": [] } });
        let text = warnings(&ann.merge(&format!("{API}/teams/ops"), &removal).await);
        assert_eq!(text.contains("default/demo"), is_member, "{text}");
        assert_eq!(text.is_empty(), !is_member, "{text}");
    }
}

#[tokio::test]
async fn caller_who_removes_their_own_access_is_told_what_ends() {
    // Only bob is a holder, so ann must be told of the loss of another user.
    for caller in ["ann", "bob"] {
        let fixture = start(json!({ "members": [member("User", "ann"), member("User", "bob")] })).await;
        let client = fixture.client(Some(hanse_gateway::access_key(caller, &format!("{caller}-secret"))));

        let removal = json!({ "spec": { "members": [] } });
        let text = warnings(&client.merge(&format!("{API}/projects/default"), &removal).await);
        assert!(
            text.contains("certificates that default/demo issued"),
            "{caller}: {text}"
        );
    }
}
