//! Service accounts, which charts and controllers create for themselves. Here they are only names and cannot
//! authenticate.

use super::event::OBJECT_REFERENCE;
use super::{BuiltinKind, Validate};
use crate::columns::Column;
use hanse_apiserver::kind::{BuiltinTraits, KindInfo, Listing};
use hanse_apiserver::protobuf::descriptors::{FieldType, METADATA, Message, atomic, explicit, field, message};
use serde_json::{Value, json};

/// Error message for `kubectl create token`.
pub(super) const NO_TOKENS_MESSAGE: &str = "service accounts of the management API have no tokens: use the access key of a user or a team instead (hanse \
     key create); inside tenant clusters, tokens work as usual";

static LOCAL_REFERENCE: Message = atomic(&[field(1, "name", FieldType::String, "Name of the object.")]);

static MESSAGE: Message = message(&[
    METADATA,
    field(
        2,
        "secrets",
        FieldType::MessageList(&OBJECT_REFERENCE, Some("name")),
        "Secrets that the account may use, by name.",
    ),
    field(
        3,
        "imagePullSecrets",
        FieldType::MessageList(&LOCAL_REFERENCE, None),
        "Secrets for pulling images, by name.",
    ),
    explicit(
        4,
        "automountServiceAccountToken",
        FieldType::Bool,
        "Stored, but has no effect here.",
    ),
]);

pub(crate) struct ServiceAccounts;

impl BuiltinKind for ServiceAccounts {
    const KIND: KindInfo = KindInfo {
        description: "A service account, as charts create them. It has no permissions and no token here; give \
            applications the access key of a team instead.",
        example: || json!({ "metadata": { "name": "sync", "namespace": "p-default" } }),
        short_names: &["sa"],
        native: Some(BuiltinTraits {
            message: &MESSAGE,
            allows_unconditional_update: true,
            allows_create_on_update: false,
            selectable_fields: &[],
        }),
        listing: Listing::Copied,
        unsupported_subresource: Some(("token", NO_TOKENS_MESSAGE)),
        ..KindInfo::new(&hanse_api::kinds::SERVICE_ACCOUNTS)
    };
    const TABLE: &[Column<Value>] = &[];
    const PREPARE: fn(&mut Value) = |account| {
        let secrets = account.get_mut("secrets").and_then(Value::as_array_mut);
        for secret in secrets.into_iter().flatten() {
            if let Some(name) = secret.get("name").cloned() {
                *secret = json!({ "name": name });
            }
        }
    };
    const VALIDATE: Validate = |_, _| Vec::new();
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::builtin::tests::create;

    #[test]
    fn secret_references_keep_only_their_name() {
        let (account, errors) = create::<ServiceAccounts>(json!({ "secrets": [{ "name": "a", "uid": "u" }] }));
        assert!(errors.is_empty());
        assert_eq!(account["secrets"], json!([{ "name": "a" }]));
        assert!(create::<ServiceAccounts>(json!({})).0.get("secrets").is_none());
    }
}
