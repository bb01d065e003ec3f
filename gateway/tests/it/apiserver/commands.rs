//! Tests the rules that all commands share.

use crate::access::grantors::{TENANT, bob_and_ann};
use crate::fixture::Fixture;
use serde_json::json;

#[tokio::test]
async fn command_needs_the_right_to_update_and_changes_only_the_status() {
    let fixture = Fixture::start().await;
    let (bob, ann) = bob_and_ann(&fixture).await;
    let rotate = format!("{TENANT}/rotateencryptionkey");
    let before = bob.get(TENANT).await.ok();

    ann.post(&rotate, &json!({})).await.fails(403);
    bob.get(&rotate).await.fails(405);
    bob.post(&format!("{rotate}?dryRun=All"), &json!({})).await.ok();
    for (body, code) in [
        (json!({ "spec": { "unknown": true } }), 422),
        (json!({ "metadata": { "uid": "another" } }), 409),
        (json!({ "metadata": { "resourceVersion": "999999" } }), 409),
    ] {
        bob.post(&rotate, &body).await.fails(code);
    }
    assert_eq!(bob.get(TENANT).await.ok(), before);

    for number in 1..=2 {
        let after = bob.post(&rotate, &json!({})).await.ok();
        assert_eq!(after["status"]["requestedKeyRotation"], number);
        assert_eq!(after["spec"], before["spec"]);
        assert_eq!(after["metadata"]["generation"], before["metadata"]["generation"]);
    }
}
