//! Tests of `hanse node` against a fake server.

use crate::support::{Server, User, status_body};
use serde_json::{Value, json};
use std::sync::atomic::{AtomicUsize, Ordering};

/// Starts a server whose tenant cluster `train` has the next of `states` as its claims each time that they are listed.
fn server(states: Vec<Value>) -> Server {
    let reads = AtomicUsize::new(0);
    Server::start(move |method, path, body| {
        if path.contains("watch=true") {
            return (403, status_body(403, "Forbidden", "no watches"));
        }
        let path = path.split('?').next().unwrap();
        let reply = match (method, path.rsplit('/').next().unwrap()) {
            ("GET", "projects") => json!({ "items": [] }),
            ("GET", "train") if path.contains("/nodepoolsets/") => {
                json!({ "status": { "pools": [{ "name": "gpu" }] } })
            }
            ("GET", "train") => json!({ "metadata": { "name": "train" } }),
            ("GET", "nodeclaims") => {
                let index = reads.fetch_add(1, Ordering::Relaxed).min(states.len() - 1);
                json!({ "items": states[index] })
            }
            ("POST", "nodetoken") if body.contains(r#""ttlSeconds":600"#) => {
                json!({ "status": { "claim": "mine", "command": "join secret", "expires": "2040-01-01T00:00:00Z" } })
            }
            _ => return (404, status_body(404, "NotFound", "not found")),
        };
        (200, reply.to_string())
    })
}

fn claim(name: &str, tenant: &str, phase: &str) -> Value {
    let status = json!({ "phase": phase, "message": "from a \u{1b}[2Jtenant" });
    json!({ "metadata": { "name": name }, "spec": { "vClusterRef": tenant }, "status": status })
}

#[test]
fn watch_ends_when_the_tenants_last_node_is_released() {
    let other = claim("foreign", "other", "Available");
    let server = server(vec![
        json!([other]),
        json!([other, claim("a", "train", "Provisioning")]),
        json!([other]),
    ]);
    let user = User::new();
    user.log_in(&server);
    let run = user.run(&["node", "list", "train", "--watch", "--timeout", "1m"]);
    assert_eq!(run.code, 0, "{run:?}");
    let changes = run.out.lines().filter(|line| line.contains("node/a"));
    let states = Vec::from_iter(changes.filter_map(|line| line.split_whitespace().nth(2)));
    assert_eq!(states, ["Provisioning", "Released"], "{run:?}");
    assert!(!run.out.contains("foreign") && !run.out.contains('\u{1b}'), "{run:?}");
}

#[test]
fn watch_of_an_idle_tenant_lasts_until_its_timeout() {
    let user = User::new();
    let server = server(vec![json!([])]);
    user.log_in(&server);
    let run = user.run(&["node", "list", "train", "--watch", "--timeout", "1s"]);
    assert_eq!(run.code, 124, "{run:?}");
    assert!(run.err.contains("no nodes and no pods"), "{run:?}");
}

#[test]
fn values_that_replace_a_template_are_pointed_out() {
    let tenant = json!({ "metadata": { "name": "train" }, "spec": { "templateRef": { "name": "gpu" } } });
    let user = User::new();
    let server = Server::start(move |_, _, _| (200, tenant.to_string()));
    user.log_in(&server);
    let values = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(values.path(), "privateNodes: {enabled: true}").unwrap();
    let run = user.run(&[
        "update",
        "train",
        "--no-wait",
        "--yes",
        "--values",
        values.path().to_str().unwrap(),
    ]);
    assert_eq!(run.code, 0, "{run:?}");
    assert!(run.err.contains("no longer uses the template gpu"), "{run:?}");
}

#[test]
fn join_command_is_all_of_the_standard_output() {
    let user = User::new();
    let server = server(vec![json!([])]);
    user.log_in(&server);
    let run = user.run(&["node", "token", "train", "--ttl", "10m"]);
    assert_eq!((run.code, run.out.as_str()), (0, "join secret\n"), "{run:?}");
    assert!(run.err.contains("hanse node delete mine") && !run.err.contains("join secret"));
}

#[test]
fn allowing_a_node_type_that_does_not_exist_succeeds_with_a_warning() {
    let server = Server::start(|_method, path, _body| {
        if path.contains("/nodetypes") {
            return (200, r#"{"items":[{"metadata":{"name":"aws.large"}}]}"#.into());
        }
        (200, r#"{"metadata":{"name":"shop"}}"#.into())
    });
    let user = User::new();
    user.log_in(&server);

    let run = user.run(&["project", "update", "shop", "--allow-node-types", "aws.*,aws.lagre"]);
    assert!(run.code == 0 && run.err.contains("did you mean aws.large?"), "{run:?}");
    assert_eq!(run.err.matches("matches no node type").count(), 1, "{run:?}");
}
