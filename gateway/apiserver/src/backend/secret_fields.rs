//! Seals the secret fields of objects before they enter the Raft log.
//!
//! A kind declares its secret field (`secret_field`). The stored object omits that field and holds it in
//! `sealed`, in base64, together with kubectl's last-applied annotation, which repeats the field.
//!
//! The ciphertext is bound to the object's kind, namespace, name and UID, so an attacker with disk access cannot move
//! it to another object.

use super::Backend;
use crate::kind::Kind;
use crate::object;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_crypto::seal::SealError;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use zeroize::Zeroizing;

const SEALED_FIELD: &str = "sealed";
/// Annotation in which `kubectl apply` stores the whole applied object.
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// The plaintext that is removed from an object and sealed.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct SealedPayload {
    #[serde(skip_serializing_if = "Option::is_none")]
    field: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_applied: Option<Value>,
}

fn associated_data(kind: &dyn Kind, object: &Value) -> Vec<u8> {
    let part = |key| object::meta_str(object, key);
    let plural = kind.names().plural;
    format!("hanse {plural} {}/{} {}", part("namespace"), part("name"), part("uid")).into_bytes()
}

/// Returns the map that contains the secret field.
fn secret_container<'a>(kind: &dyn Kind, object: &'a mut Value) -> &'a mut Map<String, Value> {
    match kind.info().native {
        Some(_) => object::as_map(object),
        None => object::member_mut(object, "spec"),
    }
}

fn seal_error(kind: &dyn Kind, object: &Value, error: &dyn std::fmt::Display) -> Box<Status> {
    let resource = kind.names().plural;
    let name = object::name(object);
    tracing::error!(kind = resource, name, %error, "cannot seal or unseal a secret");
    let message = format!("the secret part of {resource} {name:?} cannot be read or written: {error}");
    Box::new(Status::new(Reason::InternalError, message))
}

/// Encodes an object for storage, with its secrets sealed.
pub(crate) fn encode(backend: &Backend, kind: &dyn Kind, object: &Value) -> ApiResult<Bytes> {
    let Some(field) = kind.info().secret_field else {
        return Ok(object.to_string().into());
    };

    let mut stored = object.clone();
    let secret = secret_container(kind, &mut stored).remove(field);
    let annotations = stored
        .pointer_mut("/metadata/annotations")
        .and_then(Value::as_object_mut);
    let payload = SealedPayload {
        field: secret,
        last_applied: annotations.and_then(|annotations| annotations.remove(LAST_APPLIED)),
    };

    let plain = serde_json::to_vec(&payload).map_err(|error| seal_error(kind, object, &error))?;
    let plain = Zeroizing::new(plain);
    let sealed = backend
        .sealer
        .seal(backend.rng.as_ref(), &plain, &associated_data(kind, object));
    let sealed = sealed.map_err(|error| seal_error(kind, object, &error))?;

    stored[SEALED_FIELD] = STANDARD.encode(sealed).into();
    Ok(stored.to_string().into())
}

/// Restores the secrets of a stored object.
pub(crate) fn open(backend: &Backend, kind: &dyn Kind, mut object: Value) -> ApiResult<Value> {
    let Some(field) = kind.info().secret_field else {
        return Ok(object);
    };
    let Some(sealed) = object.as_object_mut().and_then(|o| o.remove(SEALED_FIELD)) else {
        return Err(seal_error(kind, &object, &"it is not sealed"));
    };

    let sealed = STANDARD.decode(sealed.as_str().unwrap_or_default()).unwrap_or_default();
    let plain = backend.sealer.open(&sealed, &associated_data(kind, &object));
    let payload = plain.and_then(|plain| serde_json::from_slice::<SealedPayload>(&plain).map_err(|_| SealError::Open));
    let payload = payload.map_err(|error| seal_error(kind, &object, &error))?;

    if let Some(value) = payload.field {
        secret_container(kind, &mut object).insert(field.to_owned(), value);
    }
    if let Some(value) = payload.last_applied {
        let meta = object::meta_mut(&mut object);
        let annotations = meta
            .entry("annotations")
            .or_insert_with(|| Value::Object(Default::default()));
        if let Some(annotations) = annotations.as_object_mut() {
            annotations.insert(LAST_APPLIED.to_owned(), value);
        }
    }

    Ok(object)
}
