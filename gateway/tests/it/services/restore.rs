//! Tests of restoring a tenant's key space: authorization, validation, and audit events.

use crate::fixture::{Fixture, TENANT};
use bytes::Bytes;
use futures::StreamExt as _;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_gateway::{BackupScope, BackupStream, Backups};
use hanse_state::StoreError;
use hanse_state::objects::ObjectKey;
use hanse_testkit::eventually;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::sync::Arc;

const RESTORE: &str = "/restore?project=default&name=demo";
const EVENTS: &str = "/kubernetes/management/apis/management.loft.sh/v1/events";

/// Fake restore target. It accepts any file, except those whose content names a failure to simulate.
#[derive(Default)]
struct FakeBackups(Mutex<Vec<(String, Bytes)>>);

#[async_trait::async_trait]
impl Backups for FakeBackups {
    async fn create_backup(&self, _scope: BackupScope) -> Result<BackupStream, StoreError> {
        Err(StoreError::NoLeader)
    }

    async fn import(&self, _key: &ObjectKey, uid: &str, mut file: BackupStream) -> ApiResult<String> {
        let mut content = Vec::new();
        while let Some(chunk) = file.next().await {
            content.extend_from_slice(&chunk.unwrap());
        }
        if content == b"\"cut\"" {
            return Err(Box::new(Status::new(Reason::BadRequest, "the backup is truncated")));
        }
        self.0.lock().push((uid.to_owned(), content.into()));
        Ok("first".to_owned())
    }
}

async fn fixture() -> (Fixture, Arc<FakeBackups>) {
    let files = Arc::new(FakeBackups::default());
    let fixture = Fixture::with(|deps| deps.backups = Arc::clone(&files) as _).await;
    (fixture, files)
}

/// Waits for at least `count` restore events in the audit log, and returns them.
async fn restore_events(fixture: &Fixture, count: usize) -> Vec<Value> {
    let admin = fixture.admin();
    let poll = async || {
        let list = admin.get(EVENTS).await.ok();
        let all = list["items"]
            .as_array()
            .unwrap()
            .iter()
            .map(|item| item["status"].clone());
        let ours: Vec<Value> = all.filter(|event| event["verb"] == "restore").collect();
        (ours.len() >= count).then_some(ours)
    };
    eventually("the restore events", poll).await.unwrap()
}

#[tokio::test]
async fn restore_is_admin_only_and_audited() {
    let (fixture, files) = fixture().await;
    let file = json!("file");
    fixture.client(None).post(RESTORE, &file).await.fails(401);
    fixture.bob().post(RESTORE, &file).await.fails(403);
    fixture.bob().get(RESTORE).await.fails(403);
    assert!(
        files.0.lock().is_empty(),
        "nothing was received from unauthorized callers"
    );
    let admin = fixture.admin();
    assert_eq!(admin.get(RESTORE).await.ok(), json!({ "tenant": TENANT }));
    let response = admin.post(RESTORE, &file).await;
    assert_eq!(response.code.as_u16(), 202);
    assert_eq!(response.text.trim(), r#"{"id":"first"}"#);
    assert_eq!(*files.0.lock(), [(TENANT.to_owned(), Bytes::from_static(b"\"file\""))]);
    let events = restore_events(&fixture, 2).await;
    for (event, (stage, code)) in events
        .iter()
        .zip([("RequestReceived", Value::Null), ("ResponseComplete", 202.into())])
    {
        assert_eq!(
            (&event["stage"], &event["responseStatus"]["code"]),
            (&json!(stage), &code)
        );
        assert_eq!(
            (&event["objectRef"]["name"], &event["user"]["username"]),
            (&json!("demo"), &json!("admin"))
        );
    }
}

#[tokio::test]
async fn invalid_restore_is_rejected_and_failure_is_reported() {
    let (fixture, files) = fixture().await;
    let admin = fixture.admin();
    let rejection = admin.post(RESTORE, &json!("cut")).await.fails(400);
    assert!(
        rejection["message"].as_str().unwrap().contains("truncated"),
        "{rejection}"
    );
    admin
        .post("/restore?project=default&name=none", &json!("file"))
        .await
        .fails(404);
    for malformed in ["/restore", "/restore?project=default", "/restore?project=..&name=demo"] {
        admin.post(malformed, &json!("file")).await.fails(400);
    }
    admin.put(RESTORE, &json!("file")).await.fails(405);
    assert!(files.0.lock().is_empty());
    let events = restore_events(&fixture, 2).await;
    assert_eq!(events[1]["responseStatus"]["code"], 400, "{events:?}");
}
