//! Tests of the current project, of completion, and of the commands on several objects, against a fake server.

use crate::support::{Server, User, finish, status_body};
use serde_json::json;
use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// Logs in to a server on which the user has `projects`, each with the tenant cluster `dev`.
fn member_of(projects: &'static [&'static str]) -> (User, Server) {
    let server = Server::start(move |method, path, _| {
        let tenant = |project: &&str| json!({ "metadata": { "name": "dev", "namespace": format!("p-{project}") } });
        let named = |name: &&str| json!({ "metadata": { "name": name } });
        let own = |name: &str| projects.iter().find(|own| **own == name.trim_start_matches("p-"));
        let parts = Vec::from_iter(path.split('?').next().unwrap().split('/').skip(6));
        let reply = match (method, &parts[..]) {
            ("GET", ["projects"]) => Some(json!({ "items": Vec::from_iter(projects.iter().map(named)) })),
            ("GET", ["projects", name]) => own(name).map(named),
            ("GET", ["projects", _, "templates"]) => Some(json!({ "virtualClusterTemplates": [named(&"small")] })),
            ("GET", ["projects", _, "clusters"]) => {
                Some(json!({ "clusters": [{ "metadata": { "name": "paris" }, "spec": { "region": "eu" } }] }))
            }
            ("GET", ["virtualclusterinstances"]) => {
                Some(json!({ "items": Vec::from_iter(projects.iter().map(tenant)) }))
            }
            ("GET", ["namespaces", project, _]) => own(project).map(|own| json!({ "items": [tenant(own)] })),
            ("GET" | "PUT", ["namespaces", project, _, "dev"]) => own(project).map(tenant),
            ("GET", ["namespaces", ..]) => return (404, status_body(404, "NotFound", "not found")),
            ("POST", ["selves"]) => Some(json!({ "status": { "user": { "name": "ann" } } })),
            ("POST", _) => {
                return (
                    403,
                    status_body(403, "Forbidden", "cannot create virtualclusterinstances/restricted"),
                );
            }
            _ => None,
        };
        reply.map_or((403, status_body(403, "Forbidden", "no")), |reply| {
            (200, reply.to_string())
        })
    });
    let user = User::new();
    user.log_in(&server);
    (user, server)
}

#[test]
fn only_project_is_the_current_one_and_errors_name_the_choices() {
    let (user, _server) = member_of(&["shop"]);
    assert_eq!(user.run(&["get", "dev", "-o", "name"]).out, "shop/dev\n");
    assert!(user.run(&["whoami"]).out.contains("Project:     shop\n"));
    for (args, hint) in [
        (
            &["get", "default/dev"][..],
            "default is not one of your projects, which are: shop",
        ),
        (
            &["project", "use", "lab"],
            "lab is not one of your projects, which are: shop",
        ),
        (&["create", "new"], "pass --template with one of: small"),
    ] {
        let run = user.run(args);
        assert!(run.code == 4 && run.err.contains(hint), "{run:?}");
    }
}

#[test]
fn member_who_mistypes_a_host_gets_those_of_the_project() {
    let (user, _server) = member_of(&["shop"]);
    for (args, hint) in [
        (["create", "new", "--region", "europe"], "the regions are: eu"),
        (["create", "new", "--cluster", "eu"], "the clusters are: paris"),
        (["move", "dev", "--to", "eu"], "the clusters are: paris"),
    ] {
        let run = user.run(&args);
        assert!(run.code == 3 && run.err.contains(hint), "{run:?}");
    }
}

#[test]
fn name_and_flag_precede_the_variable_and_the_stored_choice() {
    let (user, _server) = member_of(&["lab", "ml", "shop"]);
    let run = user.run(&["get", "dev"]);
    assert!(
        run.code == 2 && run.err.contains("several projects: lab, ml, shop"),
        "{run:?}"
    );
    let names = |args: &[&str], variable: &str| {
        let mut command = user.command(args);
        finish(
            command
                .args(["-o", "name"])
                .env("HANSE_PROJECT", variable)
                .output()
                .unwrap(),
        )
        .out
    };
    assert_eq!(names(&["list"], ""), "lab/dev\nml/dev\nshop/dev\n");
    assert_eq!(user.run(&["project", "use", "shop"]).code, 0);
    for (args, variable, expected) in [
        (&["get", "dev"][..], "", "shop/dev\n"),
        (&["list"], "", "shop/dev\n"),
        (&["list", "-A"], "", "lab/dev\nml/dev\nshop/dev\n"),
        (&["get", "dev"], "ml", "ml/dev\n"),
        (&["get", "dev", "-p", "lab"], "ml", "lab/dev\n"),
        (&["tenant", "get", "lab/dev"], "ml", "lab/dev\n"),
    ] {
        assert_eq!(names(args, variable), expected, "{args:?} {variable}");
    }
    assert_eq!(user.run(&["project", "use", "--clear"]).code, 0);
    assert_eq!(user.run(&["get", "dev"]).code, 2);
}

#[test]
fn several_names_keep_their_projects_and_outlast_an_error() {
    let (user, server) = member_of(&["default", "shop"]);
    let run = user.run(&["wake", "shop/dev", "nope", "dev", "--no-wait"]);
    assert_eq!(
        (run.code, run.out.as_str()),
        (3, "dev is waking\ndev is waking\n"),
        "{run:?}"
    );
    assert_eq!(
        user.run(&["wake", "-l", "team=blue", "-p", "shop", "--no-wait"]).code,
        0
    );
    let requests = server.requests();
    let writes = requests.iter().filter(|request| request.starts_with("PUT"));
    let projects = Vec::from_iter(writes.filter_map(|request| request.split('/').nth(7)));
    assert_eq!(projects, ["p-shop", "p-default", "p-shop"]);
    assert!(
        requests
            .iter()
            .any(|request| request.contains("labelSelector=team%3Dblue"))
    );
    assert_eq!(user.run(&["delete", "-l", " ", "--yes"]).code, 2);
}

/// Returns the names that bash is offered for the last word of `line`.
fn offered_names(user: &User, line: &str) -> String {
    let words = Vec::from_iter(["--", "hanse"].into_iter().chain(line.split(' ')));
    let mut command = user.command(&words);
    command
        .env("HANSE_COMPLETE", "bash")
        .env("_CLAP_COMPLETE_INDEX", (words.len() - 2).to_string());

    let run = finish(command.output().unwrap());
    assert_eq!(run.code, 0, "{line}: {run:?}");
    Vec::from_iter(run.out.lines().filter(|word| !word.starts_with('-'))).join(" ")
}

#[test]
fn completion_offers_names() {
    let (user, _server) = member_of(&["default", "shop"]);
    for (line, expected) in [
        ("connect ", "dev shop/dev"),
        ("connect -p shop ", "dev"),
        ("tenant delete dev sh", "shop/dev"),
        ("get -p ", "default shop"),
        ("project use s", "shop"),
        ("create new --template ", "small"),
        ("create ", ""),
    ] {
        assert_eq!(offered_names(&user, line), expected, "{line}");
    }
}

#[test]
fn completion_waits_as_long_as_the_environment_allows() {
    let server = Server::start(|method, path, _| {
        // The response takes longer than the default timeout.
        if method == "GET" && path.contains("/users") {
            std::thread::sleep(Duration::from_secs(3));
        }
        (200, json!({ "items": [{ "metadata": { "name": "ann" } }] }).to_string())
    });
    let user = User::new();
    user.log_in(&server);

    assert_eq!(offered_names(&user, "user delete "), "ann");
}

#[test]
fn watch_prints_only_the_rows_that_change() {
    let reads = AtomicUsize::new(0);
    let server = Server::start(move |_, path, _| {
        let is_list = path.contains("/virtualclusterinstances?limit");
        let phase = ["Pending", "Ready"][reads.fetch_add(usize::from(is_list), Ordering::Relaxed).min(1)];
        let tenant = |name, phase| json!({ "metadata": { "name": name }, "status": { "phase": phase } });
        (
            200,
            json!({ "items": [tenant("a", "Ready"), tenant("b", phase)] }).to_string(),
        )
    });
    let user = User::new();
    user.log_in(&server);
    let mut child = user
        .command(&["list", "--watch"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let lines = Vec::from_iter(
        BufReader::new(child.stdout.take().unwrap())
            .lines()
            .take(4)
            .map(Result::unwrap),
    );
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(
        lines[2].contains("Pending") && lines[3].starts_with("b ") && lines[3].contains("Ready"),
        "{lines:?}"
    );
}

#[test]
fn command_of_another_tool_gets_a_suggestion() {
    for (args, suggestion) in [
        (&["template", "show"][..], "hanse template get"),
        (&["restore"], "hanse backup restore"),
    ] {
        let run = User::new().run(args);
        assert!(run.code == 2 && run.err.contains(suggestion), "{run:?}");
    }
}
