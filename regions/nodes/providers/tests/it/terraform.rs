//! Tests of the `terraform` provider, with the real OpenTofu. A directory stands for the cloud.

use crate::conformance::{self, Infrastructure};
use crate::fixture::{Fixture, JOIN_TOKEN, Log, request, uid};
use async_trait::async_trait;
use futures::future::join;
use hanse_os::procfs;
use hanse_os::sandbox::{can_restrict_ports, check_read_only};
use hanse_providers::{EnvironmentRequest, MachineRequest, ProviderAccess, ProviderError, Tofu};
use hanse_telemetry::metrics::Registry;
use hanse_testkit::{Run as _, eventually};
use serde_json::{Value, json};
use std::fs;
use std::path::Path;
use std::pin::pin;
use std::process::Command;
use std::sync::Arc;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

const FILE_MODULE: &str = include_str!("modules/file.tf");
const IMPORT_MODULE: &str = include_str!("modules/import.tf");
/// Starts a process that outlives its parent, and reports its ID and the address of the backend.
const HANG: &str = r#"sleep 600 & echo "hanging $! $TF_HTTP_ADDRESS"; wait"#;

struct Cloud(TempDir);

impl Cloud {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn fixture(&self, module: Value, script: &str) -> Fixture {
        let types = json!([{ "name": "small" }, { "name": "scarce" }]);
        let repository = module["git"]["repository"]
            .as_str()
            .and_then(|url| url.strip_prefix("file://"));
        let access = ProviderAccess {
            read: repository.into_iter().map(Into::into).collect(),
            write: vec![self.0.path().to_owned()],
            ..ProviderAccess::default()
        };
        let spec = json!({ "terraform": { "nodeTemplate": module, "nodeTypes": types } });
        let mut fixture = Fixture::with_access(spec, access);
        let cloud = self.0.path().display().to_string();
        fixture.deps.credentials.insert("TF_VAR_cloud".to_owned(), cloud);
        set_script(&mut fixture, script);
        fixture
    }

    fn file(&self, request: &MachineRequest) -> String {
        fs::read_to_string(self.0.path().join(uid(request))).unwrap()
    }
}

#[async_trait]
impl Infrastructure for Cloud {
    async fn machines(&self) -> usize {
        fs::read_dir(self.0.path()).unwrap().count()
    }
}

fn inline(source: &str) -> Value {
    json!({ "inline": source })
}

fn set_script(fixture: &mut Fixture, script: &str) {
    fixture
        .deps
        .credentials
        .insert("TF_VAR_script".to_owned(), script.to_owned());
}

/// Waits until [`HANG`] runs, and returns the ID of its process and the URL of the backend.
async fn hanging(log: &Log) -> (i32, String) {
    eventually("the module to hang", async || log.text().contains("hanging "))
        .await
        .unwrap();
    let text = log.text();
    let mut words = text.split_once("hanging ").unwrap().1.split_whitespace();
    (words.next().unwrap().parse().unwrap(), words.next().unwrap().to_owned())
}

async fn wait_for_exit(pid: i32) {
    let has_exited = async || procfs::stat(pid).unwrap().is_none_or(procfs::Stat::has_exited);
    eventually("the module's process to have ended", has_exited)
        .await
        .unwrap();
}

/// Drops a creation while its module hangs, as the death of the server would.
async fn crash_while_hanging(fixture: &Fixture, request: &MachineRequest) {
    let (pid, _) = tokio::select! {
        result = fixture.create(request) => panic!("the module has ended: {result:?}"),
        found = hanging(&fixture.log) => found,
    };
    wait_for_exit(pid).await;
}

#[tokio::test]
async fn conforms() {
    let cloud = Cloud::new();
    let fixture = cloud.fixture(inline(FILE_MODULE), "true");
    conformance::check(&fixture, &cloud).await;
    assert_eq!(fs::read_dir(fixture.dir.path().join("runs")).unwrap().count(), 0);
}

#[tokio::test]
async fn values_of_a_claim_are_data() {
    let cloud = Cloud::new();
    let mut request = request("small");
    let note = r#"${file("/etc/passwd")} %{ if true }$(exit 1)"; `false`"#;
    request.claim.spec.properties.insert("note".to_owned(), note.to_owned());
    let machine = cloud
        .fixture(inline(FILE_MODULE), "true")
        .create(&request)
        .await
        .unwrap();
    assert_eq!(cloud.file(&request), format!("{note}\n"));
    assert_eq!(machine.provider_id, format!("file://{}", uid(&request)));
    assert_eq!(machine.addresses, ["10.0.0.7"]);
}

#[tokio::test]
async fn module_gets_only_its_own_credentials_and_cannot_log_them() {
    let cloud = Cloud::new();
    let request = request("small");
    let script = r#"env > "$FILE"; env; echo "$USER_DATA" | tr "'" '\n'; echo "denied: $CLOUD_KEY"; exit 1"#;
    let mut fixture = cloud.fixture(inline(FILE_MODULE), script);
    fixture
        .deps
        .credentials
        .insert("CLOUD_KEY".to_owned(), "hunter2".to_owned());
    let error = fixture.create(&request).await.unwrap_err().to_string();
    assert!(error.contains("denied: [redacted]"), "{error}");

    let environment = cloud.file(&request);
    let log = fixture.log.text();
    assert!(environment.contains("CLOUD_KEY=hunter2"));
    assert!(std::env::var_os("CARGO_MANIFEST_DIR").is_some());
    assert!(!environment.contains("CARGO_MANIFEST_DIR"));
    assert!(log.contains("TF_HTTP_PASSWORD=[redacted]"), "{log}");
    assert!(!log.contains("hunter2") && !log.contains(JOIN_TOKEN), "{log}");
}

#[tokio::test]
async fn module_reads_a_key_only_if_the_servers_configuration_allows_it() {
    let key = tempfile::NamedTempFile::new().unwrap();
    fs::write(key.path(), "canary").unwrap();
    let module = inline(&format!(r#"output "providerID" {{ value = file({:?}) }}"#, key.path()));
    let spec = json!({ "terraform": { "nodeTemplate": module, "nodeTypes": [{ "name": "small" }] } });
    for (access, is_allowed) in [
        (json!({}), check_read_only().is_err()),
        (json!({ "read": [key.path()] }), true),
        (json!({ "unconfined": true }), true),
    ] {
        let fixture = Fixture::with_access(spec.clone(), serde_json::from_value(access).unwrap());
        let outcome = format!("{:?}", fixture.create(&request("small")).await);
        let expected = if is_allowed { "canary" } else { "[isolation.providers]" };
        assert!(outcome.contains(expected), "{outcome}");
        let error = fixture.deps.tofu.check_isolation(&[Path::new("/usr/share/seal.key")]);
        assert!(error.unwrap_err().to_string().contains("isolation.required"));
    }
}

#[tokio::test]
async fn provisioner_reaches_neither_the_server_nor_other_runs() {
    let cloud = Cloud::new();
    let request = request("small");
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let pid = std::process::id();
    let port = listener.local_addr().unwrap().port();
    let script = format!(
        r#"exec > "$FILE"
        cat /proc/{pid}/environ > /dev/null && echo environment
        ls "$HOME/.." > /dev/null && echo runs
        mkdir "$TF_PLUGIN_CACHE_DIR/planted" && echo plugins
        bash -c ': < /dev/tcp/127.0.0.1/{port}' && echo port
        mktemp > /dev/null"#
    );
    cloud
        .fixture(inline(FILE_MODULE), &script)
        .create(&request)
        .await
        .unwrap();
    let expected = match (check_read_only().is_ok(), can_restrict_ports()) {
        (true, true) => "",
        (true, false) => "port\n",
        (false, _) => return,
    };
    assert_eq!(cloud.file(&request), expected);
}

#[tokio::test]
async fn cancellation_saves_the_state_and_ends_all_processes() {
    let cloud = Cloud::new();
    let request = request("small");
    let fixture = cloud.fixture(inline(FILE_MODULE), HANG);
    let provider = fixture.provider();
    let operation = fixture.log.operation();
    let (result, pid) = join(provider.create(&request, &operation), async {
        let (pid, _) = hanging(&fixture.log).await;
        operation.cancel.cancel();
        pid
    })
    .await;
    assert_eq!(result, Err(ProviderError::Cancelled));
    wait_for_exit(pid).await;
    assert_eq!(fixture.deps.records.list("state.").await.unwrap().len(), 1);
    fixture.delete(&request).await.unwrap();
    assert_eq!(cloud.machines().await, 0);
    assert!(!fixture.log.text().contains("Waiting for an earlier run"));
}

#[tokio::test]
async fn module_that_hangs_times_out() {
    let cloud = Cloud::new();
    let fixture = cloud.fixture(json!({ "inline": FILE_MODULE, "timeout": "2s" }), HANG);
    let error = fixture.create(&request("small")).await.unwrap_err();
    assert!(error.to_string().contains("timeout of 2s"), "{error}");
}

#[tokio::test]
async fn backend_needs_the_password_and_a_run_ends_with_its_lock() {
    let cloud = Cloud::new();
    let request = request("small");
    let fixture = cloud.fixture(inline(FILE_MODULE), HANG);
    let mut creation = pin!(fixture.create(&request));
    let intruder = async {
        let (pid, url) = hanging(&fixture.log).await;
        let mut stream = TcpStream::connect(url.split('/').nth(2).unwrap()).await.unwrap();
        let head = "GET /state HTTP/1.1\r\nHost: x\r\nAuthorization: Basic aGFuc2U6\r\n\r\n";
        stream.write_all(head.as_bytes()).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        assert!(response.starts_with("HTTP/1.1 401"), "{response}");
        pid
    };
    let pid = tokio::select! {
        result = &mut creation => panic!("the module has ended: {result:?}"),
        pid = intruder => pid,
    };
    fixture
        .deps
        .records
        .delete(&format!("machine.{}", uid(&request)))
        .await
        .unwrap();
    assert_eq!(creation.await, Err(ProviderError::Cancelled));
    wait_for_exit(pid).await;
}

#[tokio::test]
async fn concurrent_calls_for_one_claim_apply_once() {
    let cloud = Cloud::new();
    let request = request("small");
    let fixture = cloud.fixture(inline(FILE_MODULE), "true");
    let provider = fixture.provider();
    // This log does not skip the time that the first call has to renew its lock.
    let operation = Arc::new(Log::default()).operation();
    let (first, second) = join(
        provider.create(&request, &operation),
        provider.create(&request, &operation),
    )
    .await;
    assert_eq!(first.unwrap(), second.unwrap());
    assert_eq!(cloud.file(&request), "created\n");
    assert_eq!(fixture.list().await.len(), 1);
}

#[tokio::test]
async fn machine_that_is_missing_from_the_state_is_imported_and_not_created_again() {
    let cloud = Cloud::new();
    let request = request("small");
    let mut fixture = cloud.fixture(inline(IMPORT_MODULE), HANG);
    crash_while_hanging(&fixture, &request).await;
    set_script(&mut fixture, "true");
    fixture.create(&request).await.unwrap();
    assert_eq!(cloud.machines().await, 1);
}

#[tokio::test]
async fn machine_that_is_missing_from_the_state_is_released() {
    for module in [FILE_MODULE, IMPORT_MODULE] {
        let cloud = Cloud::new();
        let request = request("small");
        // If the release created the machine again, it would hang.
        let fixture = cloud.fixture(inline(module), HANG);
        crash_while_hanging(&fixture, &request).await;
        assert_eq!(cloud.machines().await, 1);
        fixture.delete(&request).await.unwrap();
        assert_eq!(cloud.machines().await, 0);
    }
}

#[tokio::test]
async fn claim_of_a_malformed_module_can_be_deleted() {
    let fixture = Cloud::new().fixture(inline("resource {"), "true");
    let request = request("small");
    let error = fixture.create(&request).await.unwrap_err();
    assert!(error.to_string().starts_with("tofu init failed: "), "{error}");
    fixture.delete(&request).await.unwrap();
    assert!(fixture.list().await.is_empty());
}

#[tokio::test]
async fn machine_gets_the_outputs_of_its_environment() {
    let cloud = Cloud::new();
    let mut request = request("small");
    let mut fixture = cloud.fixture(inline(FILE_MODULE), r#"echo "$NETWORK $KEY" | tee "$FILE""#);
    let module = r#"
        output "network" { value = "${var.vcluster.project}-${var.vcluster.name}" }
        output "key" {
          value     = "vpn-secret"
          sensitive = true
        }
    "#;
    let template = serde_json::from_value(json!({ "infrastructure": inline(module) })).unwrap();
    fixture
        .object
        .spec
        .terraform
        .as_mut()
        .unwrap()
        .node_environment_template = Some(template);
    let environment = json!({ "metadata": { "uid": "e1" }, "spec": { "vClusterRef": "train" } });
    let environment = EnvironmentRequest {
        environment: serde_json::from_value(environment).unwrap(),
        project: "research".to_owned(),
        tenant: None,
    };
    let provider = fixture.provider();
    let operation = fixture.log.operation();
    assert!(provider.needs_environment());
    request.environment_uid = Some("e1".to_owned());
    assert!(matches!(fixture.create(&request).await, Err(ProviderError::Failed(_))));

    provider.create_environment(&environment, &operation).await.unwrap();
    assert!(fixture.list().await.is_empty());
    fixture.create(&request).await.unwrap();
    assert_eq!(cloud.file(&request), "research-train vpn-secret\n");
    assert!(fixture.log.text().contains("research-train [redacted]"));

    provider.delete_environment("e1", None, &operation).await.unwrap();
    fixture.delete(&request).await.unwrap();
    assert_eq!(cloud.machines().await, 0);
    assert!(fixture.deps.records.list("").await.unwrap().is_empty());
}

fn commit(repository: &Path, module: &str) {
    fs::create_dir_all(repository.join("node")).unwrap();
    fs::write(repository.join("node/main.tf"), module).unwrap();
    let commit = "-c user.name=test -c user.email=test@example.com commit --quiet --message=module";
    for arguments in ["init --quiet --initial-branch=stable", "add .", commit] {
        let mut git = Command::new(hanse_testkit::tool("git"));
        git.args(arguments.split(' ')).current_dir(repository).env_clear();
        git.run().unwrap();
    }
}

#[tokio::test]
async fn machine_is_released_with_the_commit_that_created_it() {
    let cloud = Cloud::new();
    let repository = tempfile::tempdir().unwrap();
    let request = request("small");
    // The module's own backend would keep the state in the directory of the run.
    commit(
        repository.path(),
        &format!("terraform {{\n backend \"local\" {{}}\n}}\n{FILE_MODULE}"),
    );
    let url = format!("file://{}", repository.path().display());
    let module = json!({ "git": { "repository": url, "branch": "stable", "subPath": "node" } });
    let fixture = cloud.fixture(module, "true");
    fixture.create(&request).await.unwrap();
    assert_eq!(cloud.machines().await, 1);
    commit(repository.path(), "malformed {");
    fixture.delete(&request).await.unwrap();
    assert_eq!(cloud.machines().await, 0);
}

#[tokio::test]
async fn connection_test_plans_with_the_credentials_and_creates_nothing() {
    let login = r#"
        variable "key" {}
        resource "terraform_data" "login" {
          lifecycle {
            precondition {
              condition     = var.key == "correct-key"
              error_message = "The cloud rejects ${var.key}."
            }
          }
        }
    "#;
    let cloud = Cloud::new();
    let mut fixture = cloud.fixture(inline(&format!("{FILE_MODULE}{login}")), "true");
    fixture.deps.credentials.insert("TF_VAR_key".into(), "hunter2".into());
    let failed = fixture
        .test(&["Passed module of small", "Failed plan of small", "rejects [redacted]"])
        .await;
    assert!(!failed.log.is_empty() && !format!("{failed:?}").contains("hunter2"));

    fixture
        .deps
        .credentials
        .insert("TF_VAR_key".into(), "correct-key".into());
    fixture
        .test(&["Passed plan of small", "Passed plan of scarce", "Skipped apply"])
        .await;

    let network = inline("output \"network\" { value = var.vcluster.nodeEnvironment.metadata.uid }");
    let spec = fixture.object.spec.terraform.as_mut().unwrap();
    spec.node_environment_template = serde_json::from_value(json!({ "infrastructure": network })).unwrap();
    fixture
        .test(&[
            "Passed plan of the environment",
            "Passed module of small",
            "Skipped plan of small",
        ])
        .await;
    assert_eq!(cloud.machines().await, 0);
    assert_eq!(fs::read_dir(fixture.dir.path().join("runs")).unwrap().count(), 0);
}

#[tokio::test]
async fn connection_test_names_a_missing_repository_or_program() {
    let cloud = Cloud::new();
    let module = json!({ "git": { "repository": format!("file://{}", cloud.0.path().display()) } });
    let mut fixture = cloud.fixture(module, "true");
    fixture.test(&["Failed module of small: git fetch failed"]).await;
    let dir = fixture.dir.path();
    fixture.deps.tofu = Arc::new(Tofu::new(
        dir.join("tofu"),
        dir.into(),
        Default::default(),
        &Registry::new(),
    ));
    fixture.test(&["Failed program: tofu is not installed"]).await;
}

#[tokio::test]
async fn module_inherits_only_the_listed_variables_and_its_secret_overrides_them() {
    let module = r#"resource "terraform_data" "a" {
      provisioner "local-exec" { command = "echo $CARGO_MANIFEST_DIR/$CARGO_PKG_NAME/$CARGO_PKG_VERSION/" }
    }"#;
    let spec = json!({ "terraform": { "nodeTemplate": inline(module), "nodeTypes": [{ "name": "small" }] } });
    let access = json!({ "environment": ["CARGO_MANIFEST_DIR", "CARGO_PKG_NAME"] });
    let mut fixture = Fixture::with_access(spec, serde_json::from_value(access).unwrap());
    fixture.deps.credentials.insert("CARGO_PKG_NAME".into(), "own".into());
    fixture.create(&request("small")).await.unwrap();
    assert!(
        fixture.log.text().contains("[redacted]/own//"),
        "{}",
        fixture.log.text()
    );
}

#[tokio::test]
async fn power_is_switched_only_if_nothing_else_changes() {
    let module = r#"
        variable "script" {}
        resource "terraform_data" "machine" { triggers_replace = var.script }
        resource "terraform_data" "power" {
          triggers_replace = [terraform_data.machine.id, var.vcluster.power]
          provisioner "local-exec" { command = "echo switched ${var.vcluster.power}" }
        }
    "#;
    let cloud = Cloud::new();
    let request = request("small");
    let mut fixture = cloud.fixture(inline(module), "a");
    assert!(matches!(
        fixture.switch(&request, false).await,
        Err(ProviderError::Invalid(_))
    ));
    assert!(fixture.list().await.is_empty());
    let machine = fixture.create(&request).await.unwrap();
    fixture.switch(&request, false).await.unwrap();
    assert!(fixture.log.text().contains("switched off"));
    set_script(&mut fixture, "b");
    let error = fixture.switch(&request, true).await.unwrap_err().to_string();
    assert!(error.contains("also change terraform_data.machine"), "{error}");
    assert_eq!(fixture.list().await, [machine]);
}
