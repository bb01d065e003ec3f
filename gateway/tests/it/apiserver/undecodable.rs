//! Tests of objects that are already stored and cannot be decoded.

use super::schema_checks::{RESERVED_KEY, make_bob_an_editor, nested};
use crate::fixture::{API, Fixture};
use hanse_api::kinds::{ACCESS_KEYS, ANNOTATION_UNDECODABLE, PROJECTS, TEAMS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_crypto::pki::sha256_hex;
use hanse_state::objects::{ObjectKey, Op};
use serde_json::{Value, json};

const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io";

fn undecodable_names(list: &Value) -> Vec<&str> {
    let items = list["items"].as_array().unwrap().iter().map(|item| &item["metadata"]);
    let marked = items.filter(|meta| meta["annotations"][ANNOTATION_UNDECODABLE] == "true");
    marked.map(|meta| meta["name"].as_str().unwrap()).collect()
}

#[tokio::test]
async fn undecodable_object_of_any_kind_is_listed_watched_and_deleted() {
    let fixture = Fixture::start().await;
    let admin = fixture.admin();
    let kinds = hanse_gateway::served_kinds();
    // Deleting a server changes the Raft membership, which the fixture does not have.
    for kind in kinds
        .iter()
        .filter(|kind| kind.is_deletable && kind.names.plural != "servers")
    {
        let (all, namespace) = super::schema_properties::collection(&kind.names);
        let values = [
            "not JSON".to_owned(),
            json!({ "metadata": { "finalizers": ["a/b"] }, "spec": nested(126) }).to_string(),
            json!({ "metadata": { "labels": { RESERVED_KEY: "{" } } }).to_string(),
            json!({ "metadata": { "labels": [] } }).to_string(),
        ];
        let revision = admin.get(&all).await.ok()["metadata"]["resourceVersion"].take();
        let watch = format!("{all}?watch=true&resourceVersion={}", revision.as_str().unwrap());
        let mut watch = admin.watch(&watch).await;
        for value in values {
            let key = ObjectKey::new(&kind.stored_as, namespace, "broken");
            let create = Op::Create {
                key,
                value: value.into(),
            };
            fixture.objects.commit(vec![create]).await.unwrap();
            assert_eq!(undecodable_names(&admin.get(&all).await.ok()), ["broken"], "{all}");
            let table = format!("{all}?includeObject=Object&labelSelector=!a");
            admin
                .send(admin.request("GET", &table, &[("accept", TABLE)], ""))
                .await
                .ok();
            admin
                .delete(&format!("{all}/broken?propagationPolicy=Foreground"))
                .await
                .ok();
            admin.get(&format!("{all}/broken")).await.fails(404);
            assert_eq!(
                [watch.brief().await, watch.brief().await],
                ["ADDED broken", "DELETED broken"]
            );
        }
    }
}

#[tokio::test]
async fn undecodable_key_does_not_authenticate_or_fail_the_lists_of_others() {
    let fixture = Fixture::start().await;
    let hash = sha256_hex(b"bob-secret");
    let binding = json!({ "ownerUid": "uid-bob" });
    let spec = json!({ "user": "bob", "secretSha256": hash, "binding": binding, "x": nested(126) });
    fixture.put(&ACCESS_KEYS, "", "bob", spec).await;
    let keys = format!("{API}/ownedaccesskeys");
    fixture.bob().get(&keys).await.fails(401);
    assert_eq!(
        fixture.admin().get(&keys).await.ok()["items"].as_array().unwrap().len(),
        1
    );
    fixture.admin().get(&format!("{keys}/bob")).await.fails(404);
    fixture.admin().get(&format!("{API}/users/bob/accesskeys")).await.ok();
}

#[tokio::test]
async fn object_of_the_wrong_type_grants_nothing_until_an_administrator_repairs_it() {
    let fixture = Fixture::start().await;
    let spec = json!({ "users": ["bob"], "owner": { "user": "bob" }, "clusterRoles": [["loft-management-admin"]] });
    fixture.put(&TEAMS, "", "t", spec).await;
    // The cache of teams and roles is reloaded as a whole, so it contains the team once it contains this role.
    make_bob_an_editor(&fixture).await;
    let bob = fixture.bob();
    let team = format!("{API}/teams/t");
    bob.get(&format!("{API}/users/admin/permissions")).await.fails(403);
    bob.get(&format!("{team}/object-permissions")).await.fails(403);
    let repair = json!({ "spec": { "clusterRoles": null } });
    bob.merge(&team, &repair).await.fails(403);
    fixture.admin().merge(&team, &repair).await.ok();
    let owned = format!("{team}/object-permissions");
    bob.wait_for_code(&owned, 200).await;
}

#[tokio::test]
async fn undecodable_tenant_does_not_block_the_deletion_of_its_project() {
    let fixture = Fixture::start().await;
    fixture.put(&PROJECTS, "", "shop", json!({})).await;
    let terminating = json!({ "finalizers": ["hanse.dev/tenant"], "deletionTimestamp": "2026-01-01T00:00:00Z" });
    for (name, object) in [
        ("deep", json!({ "metadata": {}, "spec": { "template": nested(126) } })),
        (
            "terminating",
            json!({ "metadata": terminating, "spec": { "clusterRef": ["eu"] } }),
        ),
    ] {
        let key = ObjectKey::new(&VIRTUAL_CLUSTER_INSTANCES, "p-shop", name);
        let value = object.to_string().into();
        fixture.objects.commit(vec![Op::Create { key, value }]).await.unwrap();
    }
    let admin = fixture.admin();
    let project = format!("{API}/projects/shop");
    admin.get(&format!("{API}/users/bob/object-permissions")).await.ok();
    admin.delete(&project).await.ok();
    admin.wait_for_code(&project, 404).await;
}
