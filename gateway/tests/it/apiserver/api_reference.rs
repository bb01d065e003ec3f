//! Tests that the reference in `docs/api` matches the served API, and that a real gateway accepts its example requests
//! verbatim.

use crate::fixture::Fixture;
use hanse_gateway::api_reference;
use hanse_testkit::repo_path;
use serde_json::Value;

/// Extracts the path and body from an example command.
fn parse_command(command: &str) -> (&str, Option<Value>) {
    let (_, rest) = command.split_once("\"$HANSE").unwrap();
    let (path, rest) = rest.split_once('"').unwrap();
    let body = rest.split_once("--data '").map(|(_, body)| {
        let (body, _) = body.rsplit_once('\'').unwrap();
        serde_json::from_str(body).unwrap()
    });
    (path, body)
}

#[tokio::test]
async fn every_example_request_is_accepted() {
    // The example of a drill needs a quorum.
    let fixture =
        Fixture::with(|deps| deps.cluster_status = std::sync::Arc::new(crate::fleet::drills::ThreeServers)).await;
    crate::nodes::put_provider(&fixture).await;
    crate::services::snapshots::put_tenant(&fixture, serde_json::json!({})).await;
    let admin = fixture.admin();
    let pages = api_reference();
    let mut sent = 0;
    for (file, page) in pages.iter().filter(|(file, _)| *file != "README.md") {
        let commands: Vec<&str> = page.split("```sh\n").skip(1).collect();
        assert_eq!(
            commands.len(),
            page.matches("\n## ").count(),
            "expected one command per kind in {file}"
        );
        for command in commands {
            let (path, body) = parse_command(command.split("\n```").next().unwrap());
            let path = &path.replace("costreports/$NAME", "costreports/project");
            let (response, code) = match &body {
                Some(body) => (admin.post(path, body).await, 201),
                None => (admin.get(path).await, 200),
            };
            assert_eq!(response.code, code, "{file}: {command}: {}", response.text);
            sent += 1;
        }
    }
    assert!(sent >= 20, "{sent}");
}

#[test]
fn field_tables_show_required_default_and_allowed_values() {
    let files = api_reference();
    let page = &files["management.loft.sh-v1.md"];
    for row in [
        "| `spec.members[].kind` | string | yes |",
        "| `spec.username` | string |  | `<name>` |",
        "| `spec.owner.user` | string |  | `<caller>` |",
        "One of `Pending`, `Ready`, `Sleeping`, `Failed`, `Unknown`.",
        "/virtualclusterinstances/{name}/kubeconfig` | VirtualClusterInstanceKubeConfig | `create` |",
        "| `spec.data.<key>` | string |",
    ] {
        assert!(page.contains(row), "{row} in {page}");
    }
    assert!(files["hanse.dev-v1.md"].contains("/servers/{name}/move`"));
}

#[test]
fn committed_reference_is_up_to_date() {
    let remedy = "run `cargo xtask api-docs`";
    let directory = repo_path("docs/api");
    let mut wanted = api_reference();
    for entry in std::fs::read_dir(&directory).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        let text = std::fs::read_to_string(&path).unwrap();
        let wanted = wanted.remove(&name);
        assert!(
            wanted.is_some_and(|wanted| wanted == text),
            "docs/api/{name} is out of date: {remedy}"
        );
    }
    let missing: Vec<&String> = wanted.keys().collect();
    assert!(missing.is_empty(), "docs/api lacks {missing:?}: {remedy}");
}

/// The generator of the types saves the OpenAPI index next to them. It contains a hash of every document.
#[tokio::test]
async fn committed_types_of_the_web_ui_are_up_to_date() {
    let fixture = Fixture::start().await;
    let served = fixture.admin().get("/kubernetes/management/openapi/v3").await.ok();
    let path = repo_path("web/src/api/generated/openapi-index.json");
    let committed: Value = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
    assert_eq!(
        committed, served,
        "web/src/api/generated is out of date: run `cargo xtask api-docs`"
    );
}
