//! Tests of the management API with kube-rs: typed objects of Hanse's kinds and of built-in kinds, and reflectors.

use crate::fixture::{Fixture, soon};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::StreamExt;
use hanse_api::access::{ProjectSpec, ProjectStatus};
use hanse_gateway::access_key;
use hanse_testkit::eventually;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::api::{Api, ApiResource, DeleteParams, ListParams, Patch, PatchParams, PostParams};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::core::{GroupVersionKind, Object};
use kube_runtime::reflector::store::{Store, Writer};
use kube_runtime::{WatchStreamExt, watcher};
use serde_json::json;
use std::fmt::Debug;
use std::hash::Hash;

type Project = Object<ProjectSpec, ProjectStatus>;

async fn client(fixture: &Fixture) -> kube::Client {
    let provider = rustls::crypto::aws_lc_rs::default_provider();
    // Another test in this process may have installed it already.
    let _first = provider.install_default().is_ok();
    let ca = STANDARD.encode(&fixture.ca_pem);
    let key = access_key("admin", "admin-secret");
    let text = format!(
        "apiVersion: v1\nkind: Config\ncurrent-context: m\n\
         clusters: [{{name: m, cluster: {{server: 'https://{}/kubernetes/management', certificate-authority-data: {ca}}}}}]\n\
         users: [{{name: u, user: {{token: '{key}'}}}}]\n\
         contexts: [{{name: m, context: {{cluster: m, user: u, namespace: p-default}}}}]\n",
        fixture.addr
    );
    let file = Kubeconfig::from_yaml(&text).unwrap();
    let options = KubeConfigOptions::default();
    let config = kube::Config::from_custom_kubeconfig(file, &options).await.unwrap();
    kube::Client::try_from(config).unwrap()
}

/// Starts a reflector for a collection, and returns its store once it is ready.
async fn start_reflector<K>(api: Api<K>, resource: K::DynamicType, config: watcher::Config) -> Store<K>
where
    K: kube::Resource + Clone + Debug + Send + Sync + serde::de::DeserializeOwned + 'static,
    K::DynamicType: Clone + Eq + Hash + Send + Sync,
{
    let writer = Writer::new(resource);
    let store = writer.as_reader();
    let events = watcher(api, config).reflect(writer);
    tokio::spawn(events.for_each(|event| async move {
        event.expect("the watch ended unexpectedly");
    }));
    soon(store.wait_until_ready()).await.unwrap();
    store
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reflectors_see_writes_of_typed_clients() {
    let fixture = Fixture::start().await;
    let client = client(&fixture).await;
    let resource = ApiResource::from_gvk(&GroupVersionKind::gvk("management.loft.sh", "v1", "Project"));
    let projects: Api<Project> = Api::all_with(client.clone(), &resource);
    let secrets: Api<Secret> = Api::default_namespaced(client);
    // One reflector uses list and watch, the other a streaming list.
    let project_store = start_reflector(projects.clone(), resource.clone(), watcher::Config::default()).await;
    let secret_store = start_reflector(secrets.clone(), (), watcher::Config::default().streaming_lists()).await;
    let titles = || -> Vec<String> {
        project_store
            .state()
            .iter()
            .map(|p| p.spec.display_name.clone())
            .collect()
    };

    let spec = ProjectSpec {
        display_name: "Shop".into(),
        ..ProjectSpec::default()
    };
    let created = projects
        .create(&PostParams::default(), &Project::new("shop", &resource, spec))
        .await
        .unwrap();
    assert_eq!(created.metadata.generation, Some(1));
    eventually("a new project to be known", async || {
        titles().contains(&"Shop".to_owned())
    })
    .await
    .unwrap();
    let change = Patch::Merge(json!({ "spec": { "displayName": "Store" } }));
    projects.patch("shop", &PatchParams::default(), &change).await.unwrap();
    eventually("a change to be known", async || titles().contains(&"Store".to_owned()))
        .await
        .unwrap();

    let mut secret = Secret::default();
    secret.metadata.name = Some("s".into());
    secret.data = Some([("a".to_owned(), ByteString(vec![0, 255]))].into());
    let apply = PatchParams::apply("kube-rs");
    let applied = secrets.patch("s", &apply, &Patch::Apply(&secret)).await.unwrap();
    assert_eq!((applied.data, applied.type_.as_deref()), (secret.data, Some("Opaque")));
    eventually("a secret to be known", async || {
        secret_store.state().iter().any(|s| s.data.is_some())
    })
    .await
    .unwrap();
    let more = Patch::Strategic(json!({ "stringData": { "b": "c" } }));
    let more = secrets.patch("s", &PatchParams::default(), &more).await.unwrap();
    assert_eq!(more.data.map(|data| data.len()), Some(2));
    let selected = ListParams::default().fields("type=Opaque");
    assert_eq!(secrets.list(&selected).await.unwrap().items.len(), 1);
    secrets.delete("s", &DeleteParams::default()).await.unwrap();
    projects.delete("shop", &DeleteParams::foreground()).await.unwrap();
    eventually("what was deleted to be gone", async || {
        secret_store.state().is_empty() && !titles().contains(&"Store".to_owned())
    })
    .await
    .unwrap();
}
