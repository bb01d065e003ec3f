//! Tests of the management API with the real kubectl.

use crate::fixture::Fixture;
use hanse_gateway::access_key;
use hanse_testkit::{TIMEOUT, tool};
use std::path::PathBuf;
use std::process::Stdio;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, BufReader, Lines};
use tokio::process::Command;

/// kubectl, or another program that reads a kubeconfig.
pub struct Kubectl {
    binary: PathBuf,
    home: tempfile::TempDir,
}

impl Kubectl {
    pub fn new(fixture: &Fixture, key: &str) -> Self {
        let binary = tool("kubectl");
        let home = tempfile::tempdir().unwrap();
        let ca = home.path().join("ca.pem");
        std::fs::write(&ca, &fixture.ca_pem).unwrap();
        let config = format!(
            "apiVersion: v1\nkind: Config\ncurrent-context: m\n\
             clusters: [{{name: m, cluster: {{server: 'https://{}/kubernetes/management', certificate-authority: '{}'}}}}]\n\
             users: [{{name: u, user: {{token: '{key}'}}}}]\n\
             contexts: [{{name: m, context: {{cluster: m, user: u, namespace: p-default}}}}]\n",
            fixture.addr,
            ca.display()
        );
        std::fs::write(home.path().join("config"), config).unwrap();
        Self { binary, home }
    }

    /// Uses the same kubeconfig with another binary.
    pub fn with(self, binary: PathBuf) -> Self {
        Self { binary, ..self }
    }

    pub fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.binary);
        command
            .args(args)
            .env_clear()
            .env("HOME", self.home.path())
            .env("KUBECONFIG", self.home.path().join("config"));
        command
            .env("KUBE_EDITOR", "sed -i s/before-edit/after-edit/")
            .env("PATH", std::env::var_os("PATH").unwrap_or_default());
        command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true);
        command
    }

    /// Runs the program. Returns whether it succeeded, and its stdout followed by its stderr.
    pub async fn run(&self, args: &[&str]) -> (bool, String) {
        let output = tokio::time::timeout(TIMEOUT, self.command(args).output())
            .await
            .expect("timed out waiting for kubectl to exit")
            .unwrap();
        let text = [output.stdout, output.stderr]
            .map(|b| String::from_utf8_lossy(&b).into_owned())
            .concat();
        (output.status.success(), text)
    }

    pub async fn ok(&self, args: &[&str]) -> String {
        let (success, text) = self.run(args).await;
        assert!(success, "{} {args:?}: {text}", self.binary.display());
        text
    }

    pub async fn fails(&self, args: &[&str]) -> String {
        let (success, text) = self.run(args).await;
        assert!(!success, "{} {args:?}: {text}", self.binary.display());
        text
    }

    /// Runs `kubectl wait` with `args`, and runs `change` when it has begun to watch.
    ///
    /// If the change came first, kubectl would not need its watch, and would print nothing for a deleted object.
    async fn wait_for_change(&self, args: &[&str], change: &[&str]) {
        let mut waiting = self.command(&["wait", "--timeout=60s", "-v=6"]);
        let mut waiting = waiting.args(args).spawn().unwrap();
        let mut log = BufReader::new(waiting.stderr.take().unwrap()).lines();
        while !next_line(&mut log).await.contains("watch=true") {}

        self.ok(change).await;

        let output = waiting.wait_with_output().await.unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success(), "{args:?}: {}", output.status);
        assert!(text.contains("condition met"), "{args:?}: {text}");
    }

    pub fn file(&self, name: &str, text: &str) -> String {
        let path = self.home.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, text).unwrap();
        path.display().to_string()
    }
}

async fn next_line(lines: &mut Lines<impl AsyncBufRead + Unpin>) -> String {
    tokio::time::timeout(TIMEOUT, lines.next_line())
        .await
        .expect("timed out waiting for a line of output")
        .unwrap()
        .expect("the output ended unexpectedly")
}

const DEMO: &str = "apiVersion: management.loft.sh/v1\nkind: VirtualClusterInstance\n\
                    metadata: {name: web, namespace: p-default}\n\
                    spec: {displayName: before-edit, simulatedNodes: 2}\n";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn objects_through_kubectl() {
    let fixture = Fixture::start().await;
    let kubectl = Kubectl::new(&fixture, &access_key("admin", "admin-secret"));
    let resources = kubectl.ok(&["api-resources"]).await;
    for word in ["projects", "vci", "clusters", "regions", "servers", "namespaces"] {
        assert!(resources.contains(word), "{word}: {resources}");
    }
    assert!(kubectl.ok(&["version"]).await.contains("hanse"));
    let project = kubectl.file(
        "project.yaml",
        "apiVersion: management.loft.sh/v1\nkind: Project\nmetadata: {name: red}\nspec: {displayName: Red}\n",
    );
    assert!(
        kubectl
            .ok(&["create", "-f", &project])
            .await
            .contains("project.management.loft.sh/red created")
    );
    assert!(
        kubectl
            .fails(&["create", "-f", &project])
            .await
            .contains("AlreadyExists")
    );
    let listed = kubectl.ok(&["get", "projects"]).await;
    assert!(
        listed.contains("NAME") && listed.contains("AGE") && listed.contains("red"),
        "{listed}"
    );
    assert!(
        kubectl
            .ok(&["get", "project", "red", "-o", "yaml"])
            .await
            .contains("displayName: Red")
    );
    assert!(kubectl.ok(&["get", "ns"]).await.contains("p-red"));

    // Apply repeatedly, with and without a change.
    let vci = kubectl.file("vci.yaml", DEMO);
    assert!(kubectl.ok(&["apply", "-f", &vci]).await.contains("created"));
    assert!(kubectl.ok(&["apply", "-f", &vci]).await.contains("unchanged"));
    let changed = kubectl.file("vci2.yaml", &DEMO.replace("Nodes: 2", "Nodes: 5"));
    assert!(kubectl.ok(&["diff", "-f", &vci]).await.is_empty());
    assert!(
        kubectl
            .fails(&["diff", "-f", &changed])
            .await
            .contains("+  simulatedNodes: 5")
    );
    assert!(kubectl.ok(&["apply", "-f", &changed]).await.contains("configured"));
    assert!(kubectl.ok(&["get", "vci"]).await.contains("Pending"));
    let wide = kubectl.ok(&["get", "vci", "-A", "-o", "wide"]).await;
    assert!(
        wide.contains("NAMESPACE") && wide.contains("MESSAGE") && wide.contains("p-default"),
        "{wide}"
    );
    // Client-side apply can be followed by server-side apply, and other field managers conflict.
    kubectl.ok(&["apply", "--server-side", "-f", &changed]).await;
    let mine = kubectl.file("mine.yaml", &DEMO.replace("Nodes: 2", "Nodes: 4"));
    let other = ["apply", "--server-side", "--field-manager=other", "-f", &mine];
    let conflict = kubectl.fails(&other).await;
    assert!(
        conflict.contains("Apply failed with 1 conflict: conflict with \"kubectl\""),
        "{conflict}"
    );
    kubectl.ok(&[other.as_slice(), &["--force-conflicts"]].concat()).await;
    kubectl.fails(&["diff", "--server-side", "-f", &changed]).await;
    kubectl
        .ok(&["apply", "--server-side", "--force-conflicts", "-f", &changed])
        .await;

    kubectl
        .ok(&[
            "patch",
            "vci",
            "web",
            "--type=merge",
            "-p",
            "{\"spec\":{\"description\":\"d\"}}",
        ])
        .await;
    kubectl
        .ok(&[
            "patch",
            "vci",
            "web",
            "--type=json",
            "-p",
            "[{\"op\":\"remove\",\"path\":\"/spec/description\"}]",
        ])
        .await;
    kubectl.ok(&["label", "vci", "web", "team=red"]).await;
    assert!(
        kubectl
            .ok(&["get", "vci", "-l", "team=red", "-o", "name"])
            .await
            .contains("/web")
    );
    kubectl.ok(&["annotate", "vci", "web", "note=x"]).await;
    kubectl.ok(&["edit", "vci", "web"]).await;
    let edited = kubectl
        .ok(&[
            "get",
            "vci",
            "web",
            "-o",
            "jsonpath={.spec.displayName} {.metadata.annotations.note}",
        ])
        .await;
    assert_eq!(edited, "after-edit x");
    let described = kubectl.ok(&["describe", "vci", "web"]).await;
    assert!(described.contains("after-edit"), "{described}");
    let bad = kubectl.file("bad.yaml", &DEMO.replace("Nodes: 2", "Nodes: -1"));
    assert!(
        kubectl
            .fails(&["apply", "-f", &bad])
            .await
            .contains("spec.simulatedNodes: Invalid value: must be at least 0")
    );
    assert!(kubectl.fails(&["get", "project", "none"]).await.contains("(NotFound)"));
    let dry = kubectl.ok(&["delete", "project", "default", "--dry-run=server"]).await;
    assert!(
        dry.contains("also deletes its tenant clusters") && dry.contains("web"),
        "{dry}"
    );
    kubectl.ok(&["delete", "project", "red"]).await;
    assert!(
        kubectl
            .ok(&["create", "--dry-run=server", "-f", &project])
            .await
            .contains("dry run")
    );
    kubectl.fails(&["get", "project", "red"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_and_watching_through_kubectl() {
    let fixture = Fixture::start().await;
    let kubectl = Kubectl::new(&fixture, &access_key("admin", "admin-secret"));
    let vci = kubectl.file("vci.yaml", DEMO);
    kubectl.ok(&["create", "-f", &vci]).await;
    let mut watching = kubectl.command(&["get", "vci", "-w"]).spawn().unwrap();
    let mut lines = BufReader::new(watching.stdout.take().unwrap()).lines();
    assert!(next_line(&mut lines).await.contains("NAME"));
    let first = next_line(&mut lines).await;
    let second = next_line(&mut lines).await;
    assert!(first.contains("demo") && second.contains("web"), "{first} {second}");

    let phase = r#"{"status":{"phase":"Ready"}}"#;
    let condition = r#"{"status":{"conditions":[{"type":"Ready","status":"True","reason":"x","message":"",
        "observedGeneration":1,"lastTransitionTime":"2026-01-01T00:00:00Z"}]}}"#;
    for (goal, status) in [
        ("--for=jsonpath={.status.phase}=Ready", phase),
        ("--for=condition=Ready", condition),
    ] {
        let patch = ["patch", "vci/web", "--subresource=status", "--type=merge", "-p", status];
        kubectl.wait_for_change(&["vci/web", goal], &patch).await;
        let ready = next_line(&mut lines).await;
        assert!(ready.contains("Ready"), "{ready}");
    }

    kubectl.ok(&["delete", "vci", "web", "--wait=false"]).await;
    let terminating = next_line(&mut lines).await;
    assert!(terminating.contains("Terminating"), "{terminating}");

    let no_finalizers = r#"[{"op":"remove","path":"/metadata/finalizers"}]"#;
    let patch = ["patch", "vci/web", "--type=json", "-p", no_finalizers];
    kubectl.wait_for_change(&["vci/web", "--for=delete"], &patch).await;
    watching.kill().await.unwrap();
}

/// kubectl writes built-in kinds as protobuf, and uses strategic merge patches for them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn built_in_kinds_through_kubectl() {
    let fixture = Fixture::start().await;
    let kubectl = Kubectl::new(&fixture, &access_key("admin", "admin-secret"));
    kubectl
        .ok(&["create", "secret", "generic", "s", "--from-literal=a=b"])
        .await;
    kubectl
        .ok(&["create", "configmap", "m", "--from-literal=a=before-edit"])
        .await;
    kubectl.ok(&["create", "serviceaccount", "robot"]).await;
    let rejected = kubectl.fails(&["create", "token", "robot"]).await;
    assert!(rejected.contains("hanse key create"), "{rejected}");
    let value = ["get", "secret", "s", "-o", "jsonpath={.data.a} {.type}"];
    assert_eq!(kubectl.ok(&value).await, "Yg== Opaque");
    let described = kubectl.ok(&["describe", "secret", "s"]).await;
    assert!(described.contains("a:  1 bytes"), "{described}");
    kubectl
        .ok(&["patch", "secret", "s", "-p", r#"{"stringData":{"c":"d"}}"#])
        .await;
    kubectl.ok(&["edit", "configmap", "m"]).await;
    kubectl
        .ok(&["patch", "configmap", "m", "-p", r#"{"data":{"x":"why"}}"#])
        .await;
    let map = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: m}\ndata: {a: after-edit, x: why}\n";
    let same = kubectl.file("m.yaml", map);
    kubectl.ok(&["diff", "-f", &same]).await;
    // Without a `resourceVersion`, as in handwritten manifests.
    let other = kubectl.file("n.yaml", &map.replace("x: why", "z: why"));
    assert!(kubectl.ok(&["replace", "-f", &other]).await.contains("replaced"));
    kubectl.ok(&["apply", "-f", &same]).await;
    let now = kubectl.ok(&["get", "cm", "m", "-o", "jsonpath={.data}"]).await;
    assert!(now.contains("after-edit") && now.contains("\"x\""), "{now}");
    let event = kubectl.file(
        "event.yaml",
        "apiVersion: v1\nkind: Event\nmetadata: {name: e, namespace: p-default}\nreason: Told\nmessage: It works.\ntype: Normal\n\
         involvedObject: {apiVersion: management.loft.sh/v1, kind: VirtualClusterInstance, namespace: p-default, name: demo, uid: uid-demo}\n",
    );
    kubectl.ok(&["create", "-f", &event]).await;
    let events = kubectl.ok(&["events", "--for", "virtualclusterinstance/demo"]).await;
    assert!(events.contains("Told") && events.contains("It works."), "{events}");
    assert!(kubectl.ok(&["describe", "vci", "demo"]).await.contains("It works."));
    assert!(
        kubectl
            .ok(&["get", "crd", "-o", "name"])
            .await
            .contains("projects.management.loft.sh")
    );
    let listed = kubectl
        .ok(&["get", "secrets,configmaps,serviceaccounts", "--chunk-size=1"])
        .await;
    for name in ["secret/s", "configmap/m", "serviceaccount/robot"] {
        assert!(listed.contains(name), "{listed}");
    }
    assert!(
        kubectl
            .ok(&["explain", "secret", "--recursive"])
            .await
            .contains("stringData")
    );
    assert!(kubectl.ok(&["explain", "lease.spec"]).await.contains("holderIdentity"));
    let resources = kubectl.ok(&["api-resources", "--verbs=create", "-o", "name"]).await;
    assert!(
        resources.contains("leases.coordination.k8s.io") && !resources.contains("clusterroles"),
        "{resources}"
    );
    for cascade in ["background", "foreground", "orphan"] {
        kubectl
            .ok(&["delete", "configmap", "m", &format!("--cascade={cascade}")])
            .await;
        kubectl.ok(&["create", "-f", &same]).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn auth_commands_and_denials_through_kubectl() {
    let fixture = Fixture::start().await;
    let bob = Kubectl::new(&fixture, &access_key("bob", "bob-secret"));
    let whoami = bob.ok(&["auth", "whoami"]).await;
    assert!(whoami.contains("bob") && whoami.contains("devs"), "{whoami}");
    assert!(
        bob.fails(&["auth", "can-i", "list", "projects.management.loft.sh"])
            .await
            .contains("no")
    );
    let denied = bob.fails(&["get", "clusters.management.loft.sh"]).await;
    assert!(denied.contains("Forbidden") && denied.contains("bob"), "{denied}");
    let none = bob.ok(&["get", "projects"]).await;
    assert!(none.contains("No resources found"), "{none}");
    let admin = Kubectl::new(&fixture, &access_key("admin", "admin-secret"));
    assert!(
        admin
            .ok(&["auth", "can-i", "list", "projects.management.loft.sh"])
            .await
            .contains("yes")
    );
    assert!(
        admin
            .fails(&["get", "clusters.management.loft.sh", "--as", "bob"])
            .await
            .contains("Forbidden")
    );
    let anonymous = Kubectl::new(&fixture, "hak1.bob.wrong");
    let out = anonymous.fails(&["get", "projects"]).await;
    assert!(out.contains("You must be logged in"), "{out}");
    let empty = Kubectl::new(&fixture, " ");
    empty.fails(&["get", "projects"]).await;
}

/// Covers schema-based validation and `kubectl explain`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn schemas_through_kubectl() {
    let fixture = Fixture::start().await;
    let kubectl = Kubectl::new(&fixture, &access_key("admin", "admin-secret"));
    let all = kubectl.ok(&["explain", "projects", "--recursive"]).await;
    for word in [
        "displayName",
        "allowedClusters",
        "clusterRole",
        "lastTransitionTime",
        "ObjectMeta",
        "ownerReferences",
    ] {
        assert!(all.contains(word), "{word}: {all}");
    }
    let one = kubectl.ok(&["explain", "vci.status.phase"]).await;
    assert!(one.contains("Sleeping") && one.contains("Lifecycle phase"), "{one}");
    assert!(
        kubectl
            .fails(&["explain", "vci.spec.nonsense"])
            .await
            .contains("does not exist")
    );

    let odd = kubectl.file(
        "odd.yaml",
        "apiVersion: management.loft.sh/v1\nkind: Project\nmetadata: {name: odd, labels: {t: odd}}\n\
         spec: {displayName: Odd, descriptn: typo, allowedClusters: [{name: x, nme: x}]}\n",
    );
    let rejected = kubectl.fails(&["create", "-f", &odd]).await;
    assert!(
        rejected.contains("unknown field \"spec.allowedClusters[0].nme\", unknown field \"spec.descriptn\""),
        "{rejected}"
    );
    kubectl.fails(&["create", "-f", &odd, "--dry-run=server"]).await;
    let warned = kubectl.ok(&["create", "-f", &odd, "--validate=warn"]).await;
    assert!(warned.contains("Warning: unknown field \"spec.descriptn\""), "{warned}");
    kubectl.ok(&["delete", "project", "odd"]).await;
    kubectl.fails(&["apply", "-f", &odd]).await;
    let quiet = kubectl.ok(&["apply", "-f", &odd, "--validate=ignore"]).await;
    assert!(!quiet.contains("unknown field"), "{quiet}");
    kubectl
        .ok(&["delete", "projects", "-l", "t=odd", "--cascade=foreground"])
        .await;
    let can = kubectl.ok(&["auth", "can-i", "--list"]).await;
    assert!(can.contains("*.*") && can.contains("[*]"), "{can}");
    let listed = kubectl.ok(&["get", "projects", "--chunk-size=1", "-o", "name"]).await;
    assert_eq!(listed.trim(), "project.management.loft.sh/default");
    kubectl
        .ok(&["replace", "--force", "-f", &odd, "--validate=false"])
        .await;
}
