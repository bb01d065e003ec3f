//! Leases, which controllers use for leader election. Region coordinators use a separate kind that clients cannot
//! write.

use super::{BuiltinKind, Validate};
use crate::columns::{Column, cell, column};
use hanse_api::kinds::LEASES;
use hanse_api::status::Cause;
use hanse_apiserver::kind::{BuiltinTraits, KindInfo, Listing};
use hanse_apiserver::object;
use hanse_apiserver::protobuf::descriptors::{FieldType, METADATA, Message, embedded, explicit, message};
use serde_json::{Value, json};

static SPEC: Message = message(&[
    explicit(
        1,
        "holderIdentity",
        FieldType::String,
        "Identity of the current holder.",
    ),
    explicit(
        2,
        "leaseDurationSeconds",
        FieldType::Int32,
        "Duration of the lease after its last renewal.",
    ),
    explicit(
        3,
        "acquireTime",
        FieldType::MicroTime,
        "Time at which the holder acquired the lease.",
    ),
    explicit(4, "renewTime", FieldType::MicroTime, "Time of the last renewal."),
    explicit(
        5,
        "leaseTransitions",
        FieldType::Int32,
        "Number of times the holder has changed.",
    ),
]);

static MESSAGE: Message = message(&[
    METADATA,
    embedded(2, "spec", &SPEC, "Holder and duration of the lease."),
]);

pub(crate) struct Leases;

impl BuiltinKind for Leases {
    const KIND: KindInfo = KindInfo {
        description: "A lease for leader election among controllers. Renewals are not recorded in the audit log.",
        example: || {
            json!({
                "metadata": { "name": "sync", "namespace": "p-default" },
                "spec": { "holderIdentity": "sync-0", "leaseDurationSeconds": 15 },
            })
        },
        native: Some(BuiltinTraits {
            message: &MESSAGE,
            allows_unconditional_update: false,
            allows_create_on_update: true,
            selectable_fields: &[],
        }),
        listing: Listing::Copied,
        ..KindInfo::new(&LEASES)
    };
    const TABLE: &[Column<Value>] = &[column("Holder", "Current holder", |lease| {
        cell(&object::spec(lease)["holderIdentity"])
    })];
    const VALIDATE: Validate = faults;
}

fn faults(_old: Option<&Value>, lease: &Value) -> Vec<Cause> {
    let min = [
        ("leaseDurationSeconds", 1, "greater than 0"),
        ("leaseTransitions", 0, "greater than or equal to 0"),
    ];
    let too_small = min.into_iter().filter_map(|(field, min, requirement)| {
        let value = lease["spec"][field].as_i64().filter(|value| *value < min)?;
        let message = format!("Invalid value: {value}: must be {requirement}");
        Some(Cause::invalid(format!("spec.{field}"), message))
    });
    too_small.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::builtin::tests::create;

    #[test]
    fn duration_and_transitions_have_lower_bounds() {
        let fields = |spec: Value| create::<Leases>(json!({ "spec": spec })).1;
        assert!(fields(json!({ "leaseDurationSeconds": 1, "leaseTransitions": 0, "holderIdentity": "" })).is_empty());
        let bad = json!({ "leaseDurationSeconds": 0, "leaseTransitions": -1 });
        assert_eq!(fields(bad), ["spec.leaseDurationSeconds", "spec.leaseTransitions"]);
        assert_eq!(create::<Leases>(json!({})).0["spec"], json!({}));
    }
}
