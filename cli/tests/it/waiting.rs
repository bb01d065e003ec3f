//! Tests of how commands wait, against a fake server.

use crate::support::{Server, User, status_body};
use serde_json::json;
use std::sync::atomic::{AtomicBool, Ordering};

#[test]
fn wait_ends_even_if_its_watch_expires_fails_or_is_forbidden() {
    for code in [200, 403, 503] {
        let was_watched = AtomicBool::new(false);
        let server = Server::start(move |_, path, _| {
            if path.ends_with("?watch=true&fieldSelector=metadata.name%3Ddemo") {
                was_watched.store(true, Ordering::Relaxed);
                let expired = status_body(410, "Expired", "too old");
                return (code, format!("{{\"type\":\"ERROR\",\"object\":{expired}}}\n"));
            }
            let phase = if was_watched.load(Ordering::Relaxed) {
                "Ready"
            } else {
                "Pending"
            };
            (
                200,
                json!({ "status": { "phase": phase, "message": "starting" } }).to_string(),
            )
        });
        let user = User::new();
        user.log_in(&server);
        let run = user.run(&["wake", "demo", "--timeout", "1m"]);
        assert!(run.code == 0 && run.err.contains("starting"), "{code}: {run:?}");
    }
}

#[test]
fn outage_ends_a_wait_only_at_its_deadline() {
    let is_down = AtomicBool::new(false);
    let server = Server::start(
        move |method, _, _| match is_down.fetch_or(method == "PUT", Ordering::Relaxed) {
            true => (503, status_body(503, "ServiceUnavailable", "no quorum")),
            false => (200, "{}".to_owned()),
        },
    );
    let user = User::new();
    user.log_in(&server);
    let run = user.run(&["wake", "demo", "--timeout", "1s"]);
    assert!(run.code == 124 && run.err.contains("no quorum"), "{run:?}");
}

#[test]
fn undecodable_object_can_be_shown_and_deleted() {
    for prefix in [&[][..], &["space"][..]] {
        let is_deleted = AtomicBool::new(false);
        let server = Server::start(move |_, path, _| {
            if is_deleted.fetch_or(path.contains("watch=true"), Ordering::Relaxed) {
                return (404, status_body(404, "NotFound", "not found"));
            }
            let metadata = json!({ "name": "demo", "deletionTimestamp": "2040-01-01T00:00:00Z" });
            (200, json!({ "metadata": metadata, "spec": "damaged" }).to_string())
        });
        let user = User::new();
        user.log_in(&server);
        let run = user.run(&[prefix, &["get", "demo", "-o", "yaml"][..]].concat());
        assert!(run.code == 0 && run.out.contains("damaged"), "{run:?}");
        let run = user.run(&[prefix, &["delete", "demo", "--yes"][..]].concat());
        assert!(run.code == 0 && run.out.contains("deleted"), "{run:?}");
    }
}
