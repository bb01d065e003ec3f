//! Tests of the binary's output and exit codes, against a fake server or none.

use crate::support::{GOOD_KEY, Server, User, is_private, status_body};
use hanse_testkit::{AddressBlock, hanse_binary, lease_port};

const PROJECTS: &str = "/kubernetes/management/apis/management.loft.sh/v1/projects";
const TENANTS: &str = "/kubernetes/management/apis/management.loft.sh/v1/namespaces/p-default/virtualclusterinstances";

/// Starts a fake server with the project `default` and its ready tenant cluster `demo`.
pub(crate) fn server() -> Server {
    Server::start(|method, path, body| {
        let path = path.split('?').next().unwrap();
        let tenant = r#"{"metadata":{"name":"demo","namespace":"p-default"},"status":{"phase":"Ready"}}"#;
        match (
            method,
            path.strip_prefix("/kubernetes/management/apis/").unwrap_or(path),
        ) {
            ("POST", "/auth/session/link") => (200, r#"{"code":"id.once","expiresInSeconds":600}"#.into()),
            ("GET", "management.loft.sh/v1/projects") => (200, r#"{"items":[{"metadata":{"name":"default"}}]}"#.into()),
            ("GET", "management.loft.sh/v1/projects/default") => (200, r#"{"metadata":{"name":"default"}}"#.into()),
            ("DELETE", "management.loft.sh/v1/projects/default") => (200, "{}".into()),
            ("GET", "management.loft.sh/v1/users") => (200, r#"{"items":[{"metadata":{"name":"bob"}}]}"#.into()),
            ("GET", "management.loft.sh/v1/users/bob") => (200, r#"{"metadata":{"name":"bob"}}"#.into()),
            ("GET", "management.loft.sh/v1/teams/ops") => (403, status_body(403, "Forbidden", "not for you")),
            ("GET", "management.loft.sh/v1/clusterroletemplates/custom") => {
                (200, r#"{"metadata":{"name":"custom"}}"#.into())
            }
            ("GET", p) if p.ends_with("/virtualclusterinstances") => (200, format!(r#"{{"items":[{tenant}]}}"#)),
            ("GET", p) if p.ends_with("/spaceinstances") => (200, r#"{"items":[]}"#.into()),
            ("GET", p) if p.ends_with("/virtualclusterinstances/demo") => (200, tenant.into()),
            ("POST", p) if p.ends_with("/virtualclusterinstances") && body.contains("\"demo\"") => (
                409,
                status_body(409, "AlreadyExists", "virtualclusterinstances demo already exists"),
            ),
            ("POST", "management.loft.sh/v1/ownedaccesskeys") if body.contains("other-team") => (
                422,
                status_body(
                    422,
                    "Invalid",
                    "you can create keys only for yourself or your own teams",
                ),
            ),
            ("POST", "management.loft.sh/v1/ownedaccesskeys") => {
                let spec = body
                    .split_once("\"spec\":")
                    .map_or("{}", |(_, rest)| rest.trim_end_matches('}'));
                (
                    201,
                    format!(
                        r#"{{"metadata":{{"name":"k1"}},"spec":{},"key":"hak1.k1.secret"}}}}"#,
                        spec.trim_end_matches(',')
                    ),
                )
            }
            ("POST", "hanse.dev/v1/scopedtokens") if body.contains(r#""proxyOnly":true"#) => (
                201,
                r#"{"status":{"token":"hst1.for-one-tenant","expirationTimestamp":"2040-01-01T00:00:00Z"}}"#.into(),
            ),
            ("POST", "storage.loft.sh/v1/accesskeys") => (201, r#"{"spec":{"key":"hak1.team.secret"}}"#.into()),
            ("GET", "management.loft.sh/v1/ownedaccesskeys") => (
                200,
                r#"{"items":[{"metadata":{"name":"k1"},"spec":{"user":"ann","disabled":true}}]}"#.into(),
            ),
            ("POST", "authorization.k8s.io/v1/selfsubjectaccessreviews")
                if body.contains("\"get\"") || body.contains("regions") =>
            {
                (201, r#"{"status":{"allowed":true,"reason":"role x"}}"#.into())
            }
            ("POST", "authorization.k8s.io/v1/selfsubjectaccessreviews") => (
                201,
                r#"{"status":{"allowed":false,"reason":"no role of user \"ann\" allows delete"}}"#.into(),
            ),
            ("PUT", "management.loft.sh/v1/projects/default") if body.contains("loft-management-project-viewer") => {
                (200, body.into())
            }
            ("PUT", "management.loft.sh/v1/projects/default") => {
                (409, status_body(409, "Conflict", "it has been modified"))
            }
            ("GET", "hanse.dev/v1/regions") => (
                200,
                r#"{"items":[{"metadata":{"name":"eu"}},{"metadata":{"name":"us"}}]}"#.into(),
            ),
            ("POST", "management.loft.sh/v1/selves") => (
                201,
                r#"{"status":{"user":{"name":"ann"},"regionGateways":{"eu":"https://127.0.1.1:8443"}}}"#.into(),
            ),
            _ => (404, status_body(404, "NotFound", "not found")),
        }
    })
}

#[test]
fn usage_errors_go_to_stderr_with_exit_code_2() {
    let user = User::new();
    for args in [
        &["craete", "x"][..],
        &["create"],
        &["create", "a", "--region", "eu", "--cluster", "c"],
        &["create", "a", "--gpus", "many"],
        &["connect"],
        &["list", "-o", "xml"],
        &["login", "http://plain"],
        &["key", "create", "--user", "a", "--team", "b"],
        &["key", "create", "--ttl", "0s"],
        &["key", "create", "--only-tenant", "demo"],
        &["member", "add"],
        &["auth", "can-i", "get"],
        &["up", "--regions", "eu,EU"],
        &["up", "--regions", "eu,eu"],
    ] {
        let run = user.run(args);
        assert_eq!((run.code, run.out.as_str()), (2, ""), "{args:?}: {run:?}");
        assert!(run.err.contains("error:"), "{args:?}: {run:?}");
    }
    assert!(
        user.run(&["craete"]).err.contains("create"),
        "a typo must get a suggestion"
    );
    assert!(!user.path("h").exists(), "the command must leave no files behind");
}

#[test]
fn missing_login_error_explains_how_to_log_in() {
    let user = User::new();
    for args in [
        &["status"][..],
        &["list"],
        &["create", "a"],
        &["connect", "a"],
        &["delete", "a"],
    ] {
        let run = user.run(args);
        assert_eq!(run.code, 4, "{args:?}: {run:?}");
        assert!(
            run.err.contains("not logged in") && run.err.contains("hanse login URL") && run.err.contains("hanse up"),
            "{run:?}"
        );
    }
    assert_eq!(user.run(&["logout"]).code, 0);
}

#[test]
fn unreachable_server_error_has_its_address() {
    let user = User::new();
    let server = server();
    user.log_in(&server);
    let logins = user.read(".config/hanse/config.toml");
    let closed = format!("127.0.0.1:{}", lease_port());
    user.write(
        ".config/hanse/config.toml",
        &logins.replace(&server.url, &format!("https://{closed}")),
    );
    let run = user.run(&["status"]);
    assert_eq!(run.code, 6, "{run:?}");
    assert!(
        run.err.contains(&closed.to_string()) && run.err.contains("connection refused") && run.err.contains("hanse up"),
        "{run:?}"
    );
    let run = user.run(&["login", &format!("https://{closed}")]);
    assert_eq!(run.code, 6, "must fail before prompting for a key: {run:?}");
}

#[test]
fn login_stores_the_key_privately() {
    let user = User::new();
    let server = server();
    let ca = user.write("ca.pem", &server.ca);
    let ca = ca.to_str().unwrap();
    let run = user.run_with_stdin(&["login", &server.url], GOOD_KEY);
    assert_eq!(run.code, 1, "{run:?}");
    assert!(
        run.err.contains("not trusted") && run.err.contains("--ca-file"),
        "{run:?}"
    );
    let run = user.run_with_stdin(&["login", &server.url, "--ca-file", ca], "hak1.test.wrong");
    assert_eq!(run.code, 4, "{run:?}");
    assert!(
        run.err.contains("rejected the access key") && !run.err.contains("hak1.test.wrong"),
        "{run:?}"
    );
    assert!(
        !user.path(".config/hanse/config.toml").exists(),
        "a failed login must not write a configuration file"
    );
    let run = user.run_with_stdin(&["login", &server.url, "--ca-file", ca], "\n");
    assert_eq!(run.code, 2, "{run:?}");
    user.log_in(&server);
    assert!(is_private(&user.path(".config/hanse/config.toml")));
    let run = user.run_with_stdin(&["login", &server.url, "--insecure"], GOOD_KEY);
    assert_eq!(run.code, 0, "{run:?}");
    assert!(run.err.contains("warning"), "{run:?}");
    let run = user.run(&["logout"]);
    assert_eq!(run.code, 0, "{run:?}");
    assert!(!user.read(".config/hanse/config.toml").contains("hak1"));
    assert_eq!(user.run(&["list"]).code, 4);
}

#[test]
fn revoked_key_error_suggests_logging_in_again() {
    let user = User::new();
    let server = server();
    user.log_in(&server);
    let logins = user.read(".config/hanse/config.toml");
    user.write(
        ".config/hanse/config.toml",
        &logins.replace(GOOD_KEY, "hak1.test.revoked"),
    );
    let run = user.run(&["list"]);
    assert_eq!(run.code, 4, "{run:?}");
    assert!(
        run.err.contains("rejected the access key") && run.err.contains("hanse login"),
        "{run:?}"
    );
    assert!(!run.err.contains("revoked"), "the key must not be printed: {run:?}");
}

#[test]
fn not_found_errors_list_existing_names() {
    let user = User::new();
    let server = server();
    user.log_in(&server);
    for (args, code, expected) in [
        (
            &["create", "a", "--project", "nope"][..],
            3,
            "the projects are: default",
        ),
        (&["list", "--project", "nope"], 3, "the projects are: default"),
        (&["create", "a", "--region", "mars"], 3, "the regions are: eu, us"),
        (&["connect", "nope"], 3, "the tenant clusters are: demo"),
        (&["get", "nope"], 3, "the tenant clusters are: demo"),
        (&["delete", "nope"], 3, "the tenant clusters are: demo"),
        (&["get", "../../x"], 3, "the tenant clusters are: demo"),
        (&["create", "Not_A_Label"], 2, "or '123-abc')"),
        (&["create", "demo"], 5, "already exists in project"),
        (&["kill", "eu"], 3, "hanse up"),
        (&["start", "eu"], 3, "hanse up"),
    ] {
        let run = user.run(args);
        assert_eq!(run.code, code, "{args:?}: {run:?}");
        assert!(run.err.contains(expected), "{args:?}: {run:?}");
    }
    let posts: Vec<String> = server
        .requests()
        .into_iter()
        .filter(|r| r.starts_with("POST") && !r.contains("accessreviews"))
        .collect();
    assert_eq!(
        posts,
        [format!("POST {TENANTS}")],
        "only the request that the client could not validate is sent"
    );
    assert!(
        server
            .requests()
            .iter()
            .any(|r| r.starts_with(&format!("GET {PROJECTS}/nope")))
    );
}

#[test]
fn results_go_to_stdout_without_colours_in_a_pipe() {
    let user = User::new();
    let server = server();
    user.log_in(&server);
    let run = user.run(&["list"]);
    assert_eq!(run.code, 0, "{run:?}");
    assert!(
        run.out.starts_with("NAME") && run.out.contains("demo   default") && !run.out.contains('\u{1b}'),
        "{run:?}"
    );
    let run = user.run(&["list", "--project", "default", "-o", "json"]);
    assert!(
        run.out.contains("\"phase\": \"Ready\"") && run.err.is_empty(),
        "{run:?}"
    );
    let run = user.run(&["get", "demo", "-o", "yaml"]);
    assert!(run.out.contains("status:\n  phase: Ready\n"), "{run:?}");
    let run = user.run(&["completion", "bash"]);
    assert!(run.out.contains("_clap_complete_hanse()") && run.code == 0);
    let run = user.run(&["version"]);
    assert!(
        run.out.starts_with(&format!("hanse {}\n", env!("CARGO_PKG_VERSION"))) && run.code == 0,
        "{run:?}"
    );
}

#[test]
fn ui_prints_only_the_link_on_standard_output() {
    let user = User::new();
    let server = server();
    user.log_in(&server);
    let link = format!("{}/ui/sign-in#code=id.once\n", server.url);
    let run = user.run(&["ui", "--no-browser"]);
    assert_eq!((run.code, run.out.as_str(), run.err.as_str()), (0, link.as_str(), ""));
    let run = user.run(&["ui"]);
    assert!(run.out == link && run.err.contains("within 10 minutes"), "{run:?}");
}

#[test]
fn key_auth_and_members_commands() {
    let user = User::new();
    let server = server();
    user.log_in(&server);
    // Only the key goes to standard output, so that it can be redirected.
    let run = user.run(&["key", "create", "k1", "--ttl", "30d", "--only-project", "x"]);
    assert_eq!((run.code, run.out.as_str()), (0, "hak1.k1.secret\n"), "{run:?}");
    assert!(
        run.err.contains("shown only once") && !run.err.contains("secret"),
        "{run:?}"
    );
    let run = user.run(&["key", "list"]);
    assert!(run.code == 0 && run.out.contains("k1     ann     Disabled"), "{run:?}");
    let run = user.run(&["key", "delete", "nope", "--yes"]);
    assert!(run.code == 3 && run.err.contains("hanse key list"), "{run:?}");
    let run = user.run(&["auth", "can-i", "get", "tenant/demo"]);
    assert_eq!((run.code, run.out.as_str()), (0, "yes\n"), "{run:?}");
    let run = user.run(&["auth", "can-i", "delete", "tenants"]);
    assert_eq!((run.code, run.out.as_str()), (4, "no\n"), "{run:?}");
    assert!(run.err.contains("no role of user"), "{run:?}");
    let run = user.run(&["auth", "why", "delete", "tenants"]);
    assert!(run.code == 0 && run.out.starts_with("no: no role"), "{run:?}");
    let run = user.run(&["auth", "why", "get", "pods"]);
    assert!(run.code == 2 && run.err.contains("the kinds are: tenant"), "{run:?}");
    let run = user.run(&["auth", "who-can", "craete", "tenants"]);
    assert!(run.code == 2 && run.err.contains("did you mean create?"), "{run:?}");
    for args in [
        &["user", "reset-password", "bbo"][..],
        &["user", "sign-out", "bbo"],
        &["user", "password", "bbo"],
        &["user", "lock", "bbo"],
        &["user", "delete", "bbo"],
        &["auth", "why", "get", "tenants", "--user", "bbo"],
        &["team", "add", "ops", "bbo"],
    ] {
        let run = user.run(args);
        assert_eq!(run.code, 3, "{args:?}: {run:?}");
        for word in ["no user \"bbo\"", "did you mean bob?", "hanse user create bbo"] {
            assert!(run.err.contains(word), "{word}, {args:?}: {run:?}");
        }
    }
    let run = user.run(&["member", "add", "--user", "bob", "--role", "viewer"]);
    assert!(
        run.code == 0 && run.out.contains("bob is a member of default"),
        "{run:?}"
    );
    let run = user.run(&["member", "add", "--team", "ops", "--role", "custom"]);
    assert_eq!(run.code, 5, "expected a conflict after all retries: {run:?}");
    let run = user.run(&["member", "add", "--user", "bbo"]);
    assert!(run.code == 3 && run.err.contains("did you mean bob?"), "{run:?}");
    let run = user.run(&["member", "add", "--user", "bob", "--role", "king"]);
    assert!(run.code == 3 && run.err.contains("no role \"king\""), "{run:?}");
    let puts = server.requests().iter().filter(|r| r.starts_with("PUT")).count();
    assert_eq!(puts, 11, "one successful update and a bounded number of retries");
    let run = user.run(&["member", "remove", "--user", "bob", "--project", "nope"]);
    assert!(
        run.code == 3 && run.err.contains("the projects are: default"),
        "{run:?}"
    );
}

#[test]
fn colours_only_on_a_terminal_and_never_with_no_color() {
    let user = User::new();
    let server = server();
    user.log_in(&server);
    let on_terminal = |no_color: bool| {
        // script(1) gives the command a terminal.
        let mut command = user.command(&[]);
        let line = format!("{} list", hanse_binary().display());
        let mut script = std::process::Command::new(hanse_testkit::tool("script"));
        script
            .args(["-qec", &line, "/dev/null"])
            .env_clear()
            .env("TERM", "xterm")
            .stdin(std::process::Stdio::null());
        for (name, value) in command.env("SHELL", "/bin/sh").get_envs() {
            script.env(name, value.unwrap());
        }
        if no_color {
            script.env("NO_COLOR", "1");
        }
        script.output().map(crate::support::finish)
    };
    let coloured = on_terminal(false).unwrap();
    assert!(coloured.out.contains("\u{1b}[32mReady"), "{coloured:?}");
    assert!(!on_terminal(true).unwrap().out.contains('\u{1b}'));
}

#[test]
fn connect_and_disconnect_change_only_their_own_entries() {
    let user = User::new();
    let server = server();
    user.log_in(&server);
    let before = "# mine\napiVersion: v1\nkind: Config\ncurrent-context: kind-a\ncontexts:\n- name: kind-a\n  context: {cluster: a, user: a}\n";
    user.write(".kube/config", before);
    // The fake server has no tenant API, but it reports the tenant cluster as Ready.
    let run = user.run(&["connect", "demo"]);
    assert_eq!(run.code, 0, "{run:?}");
    let config = user.read(".kube/config");
    assert!(
        config.contains("current-context: hanse_demo_default\n") && config.contains("name: kind-a\n"),
        "{config}"
    );
    assert!(
        config.contains("server: https://127.0.1.1:8443/kubernetes/project/default/virtualcluster/demo"),
        "{config}"
    );
    assert!(is_private(&user.path(".kube/config")));
    let run = user.run(&["disconnect"]);
    assert_eq!(run.code, 0, "{run:?}");
    assert!(run.err.contains("back to context kind-a"), "{run:?}");
    let run = user.run(&["disconnect"]);
    assert!(run.code == 0 && run.err.contains("nothing to do"), "{run:?}");
    let run = user.run(&["connect", "--management", "--print"]);
    assert!(
        run.out.contains("current-context: hanse_management") && run.out.contains("/kubernetes/management"),
        "{run:?}"
    );
    assert!(
        !user.read(".kube/config").contains("hanse_management"),
        "--print must not modify the kubeconfig"
    );
    let run = user.run(&["logout"]);
    assert_eq!(run.code, 0, "{run:?}");
    let after = user.read(".kube/config");
    assert!(!after.contains("hanse") && !after.contains("hak1"), "{after}");
    assert!(
        after.contains("- context:\n    cluster: a\n    user: a\n  name: kind-a\n"),
        "{after}"
    );
}

#[test]
fn tenant_context_has_its_own_token_and_never_the_access_key() {
    let user = User::new();
    let server = server();
    user.log_in(&server);
    assert_eq!(user.run(&["connect", "demo"]).code, 0);
    for config in [user.read(".kube/config"), user.run(&["connect", "demo", "--print"]).out] {
        assert!(
            config.contains("hst1.for-one-tenant") && !config.contains(GOOD_KEY),
            "{config}"
        );
    }
    assert_eq!(user.run(&["connect", "--management"]).code, 0);
    assert!(user.read(".kube/config").contains("hst1.for-one-tenant"));
}

#[test]
fn administrator_creates_a_key_for_another_team() {
    let user = User::new();
    let server = server();
    user.log_in(&server);
    let run = user.run(&["key", "create", "--team", "other-team"]);
    assert_eq!((run.code, run.out.trim()), (0, "hak1.team.secret"), "{run:?}");
}

#[test]
fn invalid_kubeconfig_is_not_modified() {
    let user = User::new();
    let server = server();
    user.log_in(&server);
    user.write(".kube/config", "contexts: [\n");
    let run = user.run(&["connect", "demo"]);
    assert_eq!(run.code, 1, "{run:?}");
    assert!(
        run.err.contains(".kube/config") && run.err.contains("was not modified"),
        "{run:?}"
    );
    assert_eq!(user.read(".kube/config"), "contexts: [\n");
    assert!(!user.path(".kube/config.lock").exists());
}

#[test]
fn config_check_and_dump() {
    let user = User::new();
    let file = user.write("load-balancer.toml", "listen = \"127.0.0.1:1\"\nca = \"x\"\n");
    let file = file.to_str().unwrap();
    let run = user.run(&["config", "check", file]);
    assert_eq!(run.code, 2, "{run:?}");
    assert!(run.err.contains("backend: needs at least one"), "{run:?}");
    let good = "listen = \"127.0.0.1:1\"\nca = \"x\"\n[[backend]]\nname = \"a\"\naddress = \"127.0.0.1:2\"\n";
    user.write("load-balancer.toml", good);
    assert_eq!(user.run(&["config", "check", file]).code, 0);
    assert_eq!(
        user.run(&["config", "dump", file]).out.replace('\n', ""),
        good.replace('\n', "")
    );
    assert_eq!(user.run(&["config", "check", "/nowhere"]).code, 1);
}

#[test]
fn failed_preflight_is_reported_and_leaves_no_files() {
    let user = User::new();
    let run = user.run(&["up"]);
    assert_eq!(run.code, 1, "{run:?}");
    assert!(
        run.err.contains("kube-apiserver") && run.err.contains("HANSE_KUBE_TOOLS"),
        "{run:?}"
    );
    assert!(!user.path("h").exists());
    for name in ["kube-apiserver", "kube-controller-manager", "kube-scheduler", "kwok"] {
        user.write(&format!("tools/bin/{name}"), "");
    }
    for name in "node-initialize node-heartbeat-with-lease pod-ready pod-complete pod-delete".split(' ') {
        user.write(&format!("tools/kwok-stages/{name}.yaml"), "");
    }
    // Occupy the load balancer's port.
    let block = AddressBlock::lease().unwrap();
    let address = format!("{}:8443", block.ip(0, 1));
    let taken = std::net::TcpListener::bind(&address).unwrap();
    let output = user
        .command(&["up", "--address-block", &block.number().to_string()])
        .env("HANSE_KUBE_TOOLS", user.path("tools"))
        .output();
    let run = crate::support::finish(output.unwrap());
    assert_eq!(run.code, 5, "{run:?}");
    let own_pid = format!("pid {}", std::process::id());
    assert!(
        run.err.contains(&address) && run.err.contains("load balancer") && run.err.contains(&own_pid),
        "{run:?}"
    );
    assert!(!user.path("h").exists());
    drop(taken);
    let run = user.run(&["down"]);
    assert!(run.code == 0 && run.err.contains("nothing to do"), "{run:?}");
}

#[test]
fn deleting_a_project_with_tenant_clusters_needs_confirmation() {
    let server = server();
    let user = User::new();
    user.log_in(&server);
    let rejected = user.run(&["project", "delete", "default"]);
    assert_eq!(rejected.code, 2, "{rejected:?}");
    for word in ["1 tenant cluster(s)", "demo", "machines", "--yes"] {
        assert!(rejected.err.contains(word), "{word}: {rejected:?}");
    }
    let done = user.run(&["project", "delete", "default", "--yes", "--no-wait"]);
    assert_eq!(
        (done.code, done.out.as_str()),
        (0, "default is being deleted\n"),
        "{done:?}"
    );
    assert_eq!(user.run(&["project", "delete", "none", "--yes"]).code, 3);
}

#[test]
fn reinstating_a_release_says_whether_it_was_withdrawn() {
    let server = Server::start(|_method, path, _body| {
        let entry = if path.contains("/1.36.8") {
            r#"{"metadata":{"name":"1.36.8"},"spec":{"withdrawal":{"reason":"CVE","deadline":"2040-01-01T00:00:00Z"}}}"#
        } else {
            r#"{"metadata":{"name":"1.36.9"}}"#
        };
        (200, entry.into())
    });
    let user = User::new();
    user.log_in(&server);

    for (version, expected) in [("1.36.8", "is no longer withdrawn"), ("1.36.9", "is not withdrawn")] {
        let run = user.run(&["maintenance", "reinstate", version]);
        assert!(run.code == 0 && run.out.contains(expected), "{run:?}");
    }
}
