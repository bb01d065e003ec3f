//! Kinds for unit tests.

use crate::kind::schema::KindSchemas;
use crate::kind::{BuiltinTraits, Column, Kind, cell, wide_column};
use crate::protobuf::descriptors::{FieldType, METADATA, Message, atomic, field, message};
use hanse_api::kinds::{self, KindName};
use hanse_api::resources::{ProjectSpec, ProjectStatus, VciSpec, VciStatus};
use hanse_api::status::Cause;
use serde_json::Value;

/// A kind with a schema and one column, and no rules.
pub(crate) struct TestKind {
    names: &'static KindName,
    schemas: fn() -> KindSchemas,
    native: Option<BuiltinTraits>,
}

pub(crate) static PROJECT: TestKind = TestKind {
    names: &kinds::PROJECTS,
    schemas: KindSchemas::of::<ProjectSpec, ProjectStatus>,
    native: None,
};

pub(crate) static TENANT_CLUSTER: TestKind = TestKind {
    names: &kinds::VIRTUAL_CLUSTER_INSTANCES,
    schemas: KindSchemas::of::<VciSpec, VciStatus>,
    native: None,
};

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
pub(crate) static SERVICE_ACCOUNT: TestKind = TestKind {
    names: &hanse_api::kinds::SERVICE_ACCOUNTS,
    schemas: KindSchemas::default,
    native: Some(BuiltinTraits {
        message: &ACCOUNT,
        allows_unconditional_update: true,
        allows_create_on_update: false,
        selectable_fields: &[],
    }),
};

impl Kind for TestKind {
    fn names(&self) -> &'static KindName {
        self.names
    }

    fn singular(&self) -> &'static str {
        "test"
    }

    fn description(&self) -> &'static str {
        "A kind for tests."
    }

    fn schemas(&self) -> KindSchemas {
        (self.schemas)()
    }

    fn native(&self) -> Option<&BuiltinTraits> {
        self.native.as_ref()
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[wide_column("Display Name", "Human-readable name")];
        COLUMNS
    }

    fn cells(&self, object: &Value) -> Vec<Value> {
        vec![cell(object, "/spec/displayName")]
    }

    fn validate(&self, _object: &Value) -> Vec<Cause> {
        Vec::new()
    }
}
