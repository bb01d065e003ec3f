//! Kinds for unit tests.

use crate::kind::{BuiltinTraits, Heading, Kind, KindInfo};
use crate::protobuf::descriptors::{FieldType, METADATA, Message, atomic, field, message};
use hanse_api::access::Project;
use hanse_api::kinds;
use hanse_api::tenants::VirtualClusterInstance;
use serde_json::Value;

/// A kind with a schema and one column, and no rules.
pub(crate) struct TestKind(KindInfo);

pub(crate) static PROJECT: TestKind = TestKind(KindInfo::of::<Project>(&kinds::PROJECTS));

pub(crate) static TENANT_CLUSTER: TestKind = TestKind(KindInfo::of::<VirtualClusterInstance>(
    &kinds::VIRTUAL_CLUSTER_INSTANCES,
));

static REFERENCE: Message = atomic(&[
    field(1, "name", FieldType::String, ""),
    field(2, "uid", FieldType::String, ""),
]);

static ACCOUNT: Message = message(&[
    METADATA,
    field(2, "secrets", FieldType::MessageList(&REFERENCE, Some("name")), ""),
    field(3, "imagePullSecrets", FieldType::MessageList(&REFERENCE, None), ""),
]);

/// A built-in kind with one list that merges by key and one that is atomic.
pub(crate) static SERVICE_ACCOUNT: TestKind = TestKind(KindInfo {
    native: Some(BuiltinTraits {
        message: &ACCOUNT,
        allows_unconditional_update: true,
        allows_create_on_update: false,
        selectable_fields: &[],
    }),
    ..KindInfo::new(&kinds::SERVICE_ACCOUNTS)
});

impl Kind for TestKind {
    fn info(&self) -> &KindInfo {
        &self.0
    }

    fn columns(&self) -> Vec<Heading> {
        vec![Heading {
            name: "Display Name",
            description: "Human-readable name",
            is_wide: true,
        }]
    }

    fn cells(&self, object: &Value) -> Vec<String> {
        vec![object["spec"]["displayName"].as_str().unwrap_or_default().to_owned()]
    }
}
