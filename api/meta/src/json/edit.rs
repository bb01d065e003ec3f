//! Edits of a document through its Rust type.

use super::{Error, decode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// Encodes `value`.
///
/// # Errors
///
/// Returns an error if `value` has no JSON form, for example a map whose keys are not strings.
pub fn encode<T: Serialize>(value: &T) -> Result<Value, Error> {
    serde_json::to_value(value).map_err(Error::new)
}

/// Encodes `new`, and spells everything that has not changed as `written` does.
///
/// Encoding alone would drop zero values and unknown fields, and add defaults. Argo CD and OpenTofu would report that
/// as drift. The result always decodes to `new`.
///
/// # Errors
///
/// Returns an error if `written` is not a `T`, or if [`encode`] fails.
pub fn encode_over<T: Serialize + DeserializeOwned>(written: &Value, new: &T) -> Result<Value, Error> {
    respell(written, encode(new)?, |value| encode(&decode::<T>(value)?))
}

/// Spells `after` like `written`. `normalize` decodes a document and encodes it again.
fn respell(written: &Value, after: Value, normalize: fn(&Value) -> Result<Value, Error>) -> Result<Value, Error> {
    let before = normalize(written)?;
    let merged = merge(written, &before, &after);
    // They can differ if a field has an alias, or a default that depends on the presence of its parent.
    let is_equivalent = before == after || normalize(&merged).is_ok_and(|merged| merged == after);
    Ok(if is_equivalent { merged } else { after })
}

/// Applies the difference between `before` and `after` to `written`.
fn merge(written: &Value, before: &Value, after: &Value) -> Value {
    match (written, before, after) {
        _ if before == after => written.clone(),
        (Value::Object(written), Value::Object(before), Value::Object(after)) => {
            let mut merged = written.clone();
            merged.retain(|key, _| after.contains_key(key) || !before.contains_key(key));
            for (key, after) in after.iter().filter(|(key, after)| before.get(*key) != Some(after)) {
                let value = match (written.get(key), before.get(key)) {
                    (Some(written), Some(before)) => merge(written, before, after),
                    _ => after.clone(),
                };
                merged.insert(key.clone(), value);
            }
            merged.into()
        }
        (Value::Array(written), Value::Array(before), Value::Array(after)) => {
            let spellings: std::collections::HashMap<_, _> = before.iter().zip(written).collect();
            let spell = |item| {
                spellings
                    .get(item)
                    .copied()
                    .filter(|old| old.is_object())
                    .unwrap_or(item)
            };
            after.iter().map(spell).cloned().collect()
        }
        _ => after.clone(),
    }
}
