//! `hanse up --exec-on-host`: keeps `simulation.exec_on_host` of the local agents equal to the flag.
//!
//! Unlike other edits to `agent.toml`, this one is not kept: it must not stay on unless the user asks for it.

use crate::error::{Error, Result};
use crate::files;
use crate::installation::Installation;
use crate::service::{Role, Service};
use hanse_base::clock::Clock;

const KEY: &str = "exec_on_host";

/// Sets the option in every agent's configuration, and stops the agents for which it changes.
///
/// # Errors
///
/// Returns an error if a configuration cannot be changed, or its process cannot be stopped.
pub async fn apply(installation: &Installation, enabled: bool, clock: &dyn Clock, note: impl Fn(&str)) -> Result<()> {
    for region in &installation.plan.regions {
        let agent = Service::in_region(&installation.layout, region, Role::Agent);
        let text = files::read_required(&agent.config)?;
        // The agent reports a file that cannot be parsed.
        if setting(&text).is_none_or(|current| current == enabled) {
            continue;
        }
        let changed = with_setting(&text, enabled).ok_or_else(|| {
            Error::failed(format!("cannot change {KEY} in {}", agent.config.display())).with_hint(format!(
                "put `{KEY} = {enabled}` on a line of its own under [simulation]"
            ))
        })?;
        // The agent stops first, so that it never keeps running with a setting that the file no longer shows.
        agent.stop(clock).await?;
        files::write(&agent.config, changed.as_bytes(), files::PUBLIC)?;
        let state = if enabled {
            "on"
        } else {
            "off (--exec-on-host turns it on)"
        };
        note(&format!("exec on the host in {region} is now {state}"));
    }
    Ok(())
}

/// Returns the option's value in the configuration `text`, or `None` if that is not valid TOML.
fn setting(text: &str) -> Option<bool> {
    let config: toml::Table = toml::from_str(text).ok()?;
    let value = config.get("simulation").and_then(|table| table.get(KEY));
    Some(value.and_then(toml::Value::as_bool).unwrap_or(false))
}

/// Returns `text` with the option set to `enabled` and all other lines unchanged, if that is possible.
fn with_setting(text: &str, enabled: bool) -> Option<String> {
    let replace = |line: &str| match line.split_once('=') {
        Some((key, _)) if key.trim_end().ends_with(KEY) && !key.contains('#') => format!("{key}= {enabled}\n"),
        _ => format!("{line}\n"),
    };
    let replaced: String = text.lines().map(replace).collect();
    let appended = format!("{text}\n[simulation]\n{KEY} = {enabled}\n");
    [replaced, appended]
        .into_iter()
        .find(|changed| setting(changed) == Some(enabled))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_option_is_changed() {
        for (text, enabled, expected) in [
            (
                "a = 1\n[simulation]\n# exec_on_host = x\nexec_on_host = true\n",
                false,
                Some("a = 1\n[simulation]\n# exec_on_host = x\nexec_on_host = false\n"),
            ),
            (
                "simulation.exec_on_host=false",
                true,
                Some("simulation.exec_on_host= true\n"),
            ),
            ("a = 1\n", true, Some("a = 1\n\n[simulation]\nexec_on_host = true\n")),
            ("simulation = { exec_on_host = true }\n", false, None),
        ] {
            assert_eq!(with_setting(text, enabled).as_deref(), expected, "{text}");
        }
    }
}
