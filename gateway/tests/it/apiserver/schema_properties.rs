//! A property of all kinds: a mutated object is either rejected, or can be read, listed and deleted, and grants nothing
//! that admission did not see.

use super::schema_checks::{APPLY, JSON_PATCH, MERGE, RESERVED_KEY, make_bob_an_editor, nested, patch};
use crate::fixture::{API, Client, Fixture, TestResponse};
use hanse_api::access::{ClusterAccess, ClusterRoleTemplate, Identity, ObjectAccess, Team, User};
use hanse_api::kinds::{self, ANNOTATION_UNDECODABLE, KindName};
use hanse_apiserver::kind::{Kind, api_version};
use hanse_resources::kinds::SERVED_KINDS;
use hanse_state::objects::{ObjectError, ObjectKey, Op};
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use serde_json::{Value, json};

/// Number of random cases per kind.
const CASES_PER_KIND: usize = 20;
/// Number of ways to mutate a value, and to write an object.
const MUTATIONS: usize = 12;
const METHODS: usize = 6;

/// Returns the path of the collection in which the tests create objects of a kind, and its namespace.
pub fn collection(names: &KindName) -> (String, &'static str) {
    let prefix = if names.group.is_empty() { "api" } else { "apis" };
    let root = format!("/kubernetes/management/{prefix}/{}", api_version(names));
    let namespace = match names.plural {
        _ if !names.namespaced => return (format!("{root}/{}", names.plural), ""),
        "sharedsecrets" => kinds::PLATFORM_NAMESPACE,
        _ => "p-default",
    };
    (format!("{root}/namespaces/{namespace}/{}", names.plural), namespace)
}

/// Returns a valid object of `kind`, or `None` if clients cannot create one.
fn example(kind: &dyn Kind) -> Option<Value> {
    let primary = SERVED_KINDS
        .kinds
        .iter()
        .find(|other| other.names() == kind.stored_as());
    let mut examples = [kind]
        .into_iter()
        .chain(primary.copied())
        .map(|kind| (kind.info().example)());
    let mut object = examples
        .find(Value::is_object)
        .filter(|_| kind.info().verbs.contains(&"create"))?;
    object["apiVersion"] = api_version(kind.names()).into();
    object["kind"] = kind.names().kind.into();
    object["metadata"]["labels"] = json!({ "a": "b" });
    if *kind.stored_as() == kinds::USERS {
        // Other examples refer to the user in this one.
        object["metadata"]["name"] = "cleo".into();
    }
    Some(object)
}

/// Returns the JSON pointers of all values below the root.
fn pointers(value: &Value) -> Vec<String> {
    let children: Vec<(String, &Value)> = match value {
        Value::Object(map) => map.iter().map(|(key, child)| (key.replace('/', "~1"), child)).collect(),
        Value::Array(items) => items
            .iter()
            .enumerate()
            .map(|(i, child)| (i.to_string(), child))
            .collect(),
        _ => Vec::new(),
    };
    let with_descendants = |(segment, child): (String, &Value)| {
        let all = std::iter::once(String::new()).chain(pointers(child));
        all.map(move |rest| format!("/{segment}{rest}"))
    };
    children.into_iter().flat_map(with_descendants).collect()
}

/// Replaces the value at `pointer` with another spelling of it, or with one that is hard to read back.
fn mutate(object: &mut Value, pointer: &str, mutation: usize) {
    let slot = object.pointer_mut(pointer).unwrap();
    let extend = |mut value: Value, extra: Value| {
        if let Some(map) = value.as_object_mut() {
            map.insert("extra".into(), extra);
        }
        value
    };
    *slot = match (mutation, slot.take()) {
        (0, Value::Object(map)) => map.into_iter().map(|(_, value)| value).collect(),
        (0, Value::Array(items)) => items.into_iter().next().unwrap_or_default(),
        (0, Value::String(text)) => json!({ text: null }),
        (1, Value::Object(map)) => map
            .into_iter()
            .map(|(key, value)| (key.to_uppercase(), value))
            .collect(),
        (0..=2, value) => json!([value]),
        (3, value) => value.to_string().into(),
        (4, value) => json!({ RESERVED_KEY: value.to_string() }),
        (5, _) => Value::Null,
        (6, _) => json!([null]),
        (7, _) => json!(1e308),
        (8, value) => extend(value, nested(122)),
        (9, value) => extend(value, nested(57)),
        (10, value) => extend(value, json!([null, u64::MAX, -0.0, 1.797_693_134_862_315_7e308])),
        (_, value) => value,
    };
}

/// Writes `object` in one of [`METHODS`] ways. For an update, an administrator first creates `base`.
async fn write(
    fixture: &Fixture,
    client: &Client,
    all: &str,
    (base, object): (&Value, &Value),
    method: usize,
) -> TestResponse {
    let one = format!("{all}/{}?fieldManager=m", base["metadata"]["name"].as_str().unwrap());
    match method {
        0 => return client.post(all, object).await,
        1 => return patch(client, &one, APPLY, object).await,
        _ => fixture.admin().post(all, base).await.ok(),
    };
    match method {
        2 => patch(client, &format!("{one}&force=true"), APPLY, object).await,
        3 => patch(client, &one, MERGE, object).await,
        4 => {
            let add =
                |(key, value): (&String, &Value)| json!({ "op": "add", "path": format!("/{key}"), "value": value });
            patch(
                client,
                &one,
                JSON_PATCH,
                &object.as_object().unwrap().iter().map(add).collect(),
            )
            .await
        }
        _ => {
            let mut object = object.clone();
            let current = fixture.admin().get(&one).await.ok();
            if let Some(meta) = object["metadata"].as_object_mut() {
                meta.insert("resourceVersion".into(), current["metadata"]["resourceVersion"].clone());
            }
            client.put(&one, &object).await
        }
    }
}

/// Returns true if the most lenient decoder finds a grant in a stored object that bob may not make.
fn is_privileged(kind: &KindName, bytes: &[u8]) -> bool {
    let object: Value = serde_json::from_slice(bytes).unwrap();
    let owner = ObjectAccess::from_spec(&object["spec"]).owner;
    let grants = match *kind {
        kinds::TEAMS => !serde_json::from_slice::<Team>(bytes)
            .unwrap()
            .spec
            .cluster_roles
            .is_empty(),
        kinds::USERS => {
            let spec = serde_json::from_slice::<User>(bytes).unwrap().spec;
            !spec.cluster_roles.is_empty() || !spec.own_groups().is_empty()
        }
        kinds::CLUSTER_ROLE_TEMPLATES => {
            let spec = serde_json::from_slice::<ClusterRoleTemplate>(bytes).unwrap().spec;
            let rules = spec.cluster_role_template.rules;
            rules
                .iter()
                .any(|rule| rule.verbs == ["*"] && !rule.api_groups.is_empty() && !rule.resources.is_empty())
        }
        kinds::CLUSTER_ACCESSES => serde_json::from_slice::<ClusterAccess>(bytes)
            .unwrap()
            .spec
            .applies_to("*"),
        kinds::IDENTITIES => serde_json::from_slice::<Identity>(bytes).unwrap().spec.user == "admin",
        _ => false,
    };
    grants || owner.user == "ann"
}

/// Checks the property for one write, removes what it stored, and returns true if it was accepted.
async fn check(
    fixture: &Fixture,
    kind: &dyn Kind,
    (base, object): (&Value, &Value),
    method: usize,
    is_bob: bool,
) -> bool {
    let admin = fixture.admin();
    let (all, namespace) = collection(kind.names());
    let client = if is_bob { fixture.bob() } else { fixture.admin() };
    let response = write(fixture, &client, &all, (base, object), method).await;
    let case = format!("method {method} of {object} at {all}: {}", response.text);
    let is_accepted = response.code.is_success();
    assert!(is_accepted || response.code.is_client_error(), "{case}");
    let written = if is_accepted { response.json() } else { base.clone() };
    let name = written["metadata"]["name"].as_str().unwrap();
    let key = ObjectKey::new(kind.stored_as(), namespace, name);
    if is_accepted {
        let stored = fixture.objects.get(&key).await.unwrap().unwrap();
        assert!(!(is_bob && is_privileged(kind.stored_as(), &stored.value)), "{case}");
        client.get(&format!("{all}/{name}")).await.ok();
        let list = client.get(&all).await.ok();
        let listed = list["items"]
            .as_array()
            .unwrap()
            .iter()
            .find(|item| item["metadata"]["name"] == name);
        assert!(
            listed.unwrap()["metadata"]["annotations"][ANNOTATION_UNDECODABLE].is_null(),
            "{case}"
        );
        admin.delete(&format!("{all}/{name}")).await.ok();
    }
    // This covers the base of a rejected update, and tenant clusters, whose finalizer no controller removes here.
    for (kind, namespace) in [(kind.stored_as(), namespace), (&kinds::DELETED_PROJECTS, "")] {
        let key = ObjectKey::new(kind, namespace, name);
        let stored = fixture.objects.get(&key).await.unwrap();
        if let Some(expected) = stored.map(|stored| stored.revision) {
            match fixture.objects.commit(vec![Op::Delete { key, expected }]).await {
                // The garbage collector may finish the deletion of a project first.
                Err(ObjectError::PreconditionFailed { found: None, .. }) if *kind == kinds::PROJECTS => {}
                result => assert!(result.is_ok(), "{case}: {result:?}"),
            }
        }
    }
    is_accepted
}

async fn start() -> Fixture {
    let servers = std::sync::Arc::new(crate::fleet::drills::ThreeServers);
    let fixture = Fixture::with(|deps| deps.cluster_status = servers).await;
    fixture.user("ann", &[]).await;
    make_bob_an_editor(&fixture).await;
    crate::nodes::put_provider(&fixture).await;
    crate::services::snapshots::put_tenant(&fixture, json!({})).await;
    fixture
}

#[tokio::test]
async fn mutated_object_of_any_kind_is_rejected_or_can_be_read_listed_and_deleted() {
    let fixture = start().await;
    let mut runner = TestRunner::default();
    let cases = (prop::collection::vec((any::<Index>(), 0..MUTATIONS), 1..3), 0..METHODS);
    let mut kinds = 0;
    let mut accepted = 0;
    // A drill needs live servers, and cannot be deleted until they have run it.
    let served = SERVED_KINDS.kinds.iter().filter(|kind| *kind.names() != kinds::DRILLS);
    for (kind, base) in served.filter_map(|kind| Some((*kind, example(*kind)?))) {
        assert!(check(&fixture, kind, (&base, &base), 0, false).await, "{base}");
        kinds += 1;
        for _ in 0..CASES_PER_KIND {
            let (mutations, method) = cases.new_tree(&mut runner).unwrap().current();
            let mut object = base.clone();
            for (position, mutation) in mutations {
                let pointer = position.get(&pointers(&object)).clone();
                mutate(&mut object, &pointer, mutation);
            }
            accepted += usize::from(check(&fixture, kind, (&base, &object), method, false).await);
        }
    }
    assert!(
        kinds >= 25 && accepted >= kinds,
        "{accepted} accepted objects of {kinds} kinds"
    );
}

#[tokio::test]
async fn no_spelling_of_a_forbidden_grant_is_admitted() {
    let fixture = start().await;
    let admin_role = json!({ "clusterRoles": [{ "name": "loft-management-admin" }] });
    let rules = json!([{ "verbs": ["*"], "apiGroups": ["*"], "resources": ["*"] }]);
    let owner = json!({ "owner": { "user": "ann" } });
    let mut method = 0;
    for (names, grant) in [
        (kinds::TEAMS, admin_role.clone()),
        (kinds::USERS, admin_role),
        (kinds::USERS, json!({ "groups": ["system:masters"] })),
        (
            kinds::CLUSTER_ROLE_TEMPLATES,
            json!({ "clusterRoleTemplate": { "rules": rules } }),
        ),
        (kinds::CLUSTER_ACCESSES, json!({ "clusters": ["*"] })),
        (kinds::IDENTITIES, json!({ "user": "admin" })),
        (kinds::PROJECTS, owner.clone()),
        (kinds::CLUSTERS, owner.clone()),
        (kinds::SHARED_SECRETS, owner),
    ] {
        let kind = SERVED_KINDS.find(names.group, names.version, names.plural).unwrap();
        let base = example(kind).unwrap();
        let mut forbidden = base.clone();
        forbidden["spec"]
            .as_object_mut()
            .unwrap()
            .extend(grant.as_object().unwrap().clone());
        write(&fixture, &fixture.bob(), &collection(&names).0, (&base, &forbidden), 0)
            .await
            .fails(403);
        for pointer in pointers(&grant) {
            for mutation in 0..MUTATIONS {
                let mut object = forbidden.clone();
                mutate(&mut object, &format!("/spec{pointer}"), mutation);
                // The cycle is coprime to the number of mutations, so their pairing with the methods varies.
                method = (method + 1) % (METHODS + 1);
                check(&fixture, kind, (&base, &object), method, true).await;
            }
        }
    }
    fixture
        .bob()
        .get(&format!("{API}/users/admin/permissions"))
        .await
        .fails(403);
}
