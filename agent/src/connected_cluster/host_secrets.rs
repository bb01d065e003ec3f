//! Secrets of the connected cluster that pods mount as files.

use crate::error::AgentError;
use hanse_api::fleet::intent::KeyPair;
use k8s_openapi::api::core::v1::Secret;
use kube::Api;
use kube::api::PostParams;
use std::collections::BTreeMap;

/// The content of a Secret.
pub(crate) type Files = BTreeMap<String, String>;

/// Replaces the content of the Secret `name` with what `update` makes of it, unless that is the same.
pub(crate) async fn ensure(
    api: &Api<Secret>,
    name: &str,
    update: impl FnOnce(Files) -> Result<Files, AgentError>,
) -> Result<(), AgentError> {
    let existing = api.get_opt(name).await;
    let existing = existing.map_err(AgentError::host_api(format!("return the Secret {name}")))?;
    let exists = existing.is_some();
    let mut secret = existing.unwrap_or_default();

    let data = secret.data.take().into_iter().flatten();
    let current: Files = data
        .map(|(key, value)| (key, String::from_utf8_lossy(&value.0).into_owned()))
        .collect();
    let desired = update(current.clone())?;
    if desired == current {
        return Ok(());
    }

    secret.metadata.name = Some(name.to_owned());
    secret.string_data = Some(desired);
    let params = PostParams::default();
    let written = if exists {
        api.replace(name, &params, &secret).await
    } else {
        api.create(&params, &secret).await
    };
    written.map_err(AgentError::host_api(format!("store the Secret {name}")))?;
    Ok(())
}

/// Adds `pair` as the files `name.crt` and `name.key`.
pub(crate) fn add_pair(files: &mut Files, name: &str, pair: KeyPair) {
    files.insert(format!("{name}.crt"), pair.cert);
    files.insert(format!("{name}.key"), pair.key);
}
