//! Makes the local agents require isolation if they run as root, and this machine can give it to them.
//!
//! Only the two generated lines are exchanged, so a setting of the user is kept.

use crate::error::Result;
use crate::files;
use crate::installation::Installation;
use crate::preflight::is_root;
use crate::service::{Role, Service};
use hanse_agent::isolation::{Starter, missing_parts};
use hanse_base::clock::Clock;

/// The line of a new `agent.toml`.
pub(crate) const OPTIONAL: &str = "# required = true # `hanse up` sets this as root, except with --exec-on-host\n";
/// The line that replaces it.
const REQUIRED: &str = "required = true # `hanse up` sets this as root, except with --exec-on-host\n";

/// Sets the option in every agent's configuration, and stops the agents for which it changes. `exec_on_host` excludes
/// it. Nothing else turns it off, so an agent does not start on a machine that has lost a part of the isolation.
///
/// # Errors
///
/// Returns an error if a configuration cannot be changed, or its process cannot be stopped.
pub async fn apply(
    installation: &Installation,
    exec_on_host: bool,
    clock: &dyn Clock,
    note: impl Fn(&str),
) -> Result<()> {
    let Installation { layout, plan } = installation;
    if !exec_on_host {
        if !is_root() {
            return Ok(());
        }
        let missing = missing_parts(Starter::Caller, layout.home());
        if !missing.is_empty() {
            note(&format!(
                "warning: the agents run as root, and tenant clusters lack {}; admit only users that you trust",
                missing.join(", ")
            ));
            return Ok(());
        }
    }

    for region in &plan.regions {
        let agent = Service::in_region(layout, region, Role::Agent);
        let text = files::read_required(&agent.config)?;
        let changed = with_requirement(&text, !exec_on_host);
        if changed != text {
            agent.stop(clock).await?;
            files::write(&agent.config, changed.as_bytes(), files::PUBLIC)?;
        }
    }
    Ok(())
}

fn with_requirement(text: &str, is_required: bool) -> String {
    let wanted = if is_required { REQUIRED } else { OPTIONAL };
    let replace = |line| {
        if line == OPTIONAL || line == REQUIRED {
            wanted
        } else {
            line
        }
    };
    text.split_inclusive('\n').map(replace).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_generated_line_is_changed() {
        let generated = format!("[isolation]\n{OPTIONAL}memory_mib = 512\n");
        let required = with_requirement(&generated, true);
        let parsed: toml::Table = toml::from_str(&required).unwrap();
        assert_eq!(parsed["isolation"]["required"].as_bool(), Some(true));
        assert_eq!(with_requirement(&required, true), required);
        assert_eq!(with_requirement(&required, false), generated);

        let edited = "[isolation]\nrequired = false\n";
        assert_eq!(with_requirement(edited, true), edited);
    }
}
