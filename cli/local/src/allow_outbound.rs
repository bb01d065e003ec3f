//! `hanse up --allow-outbound`: adds destinations to `outbound.allow` of the local servers.

use crate::error::{Error, Result};
use crate::files;
use crate::installation::Installation;
use crate::service::{Role, Service};
use hanse_base::clock::Clock;
use hanse_net::address::Rule;

/// Adds `rules` to every server's configuration, and stops the servers for which it changes.
///
/// # Errors
///
/// Returns an error if a configuration cannot be changed, or its process cannot be stopped.
pub async fn apply(installation: &Installation, rules: &[Rule], clock: &dyn Clock, note: impl Fn(&str)) -> Result<()> {
    for region in &installation.plan.regions {
        let server = Service::in_region(&installation.layout, region, Role::Server);
        for rule in rules {
            let text = files::read_required(&server.config)?;
            if allows(&text, rule) {
                continue;
            }
            let changed = with_rule(&text, rule).ok_or_else(|| {
                Error::failed(format!("cannot change outbound.allow in {}", server.config.display()))
                    .with_hint(format!("add \"{rule}\" to `allow` under [outbound] yourself"))
            })?;
            server.stop(clock).await?;
            files::write(&server.config, changed.as_bytes(), files::PUBLIC)?;
            note(&format!("the server in {region} now allows connections to {rule}"));
        }
    }
    Ok(())
}

fn allows(text: &str, rule: &Rule) -> bool {
    let rules = || -> Option<Vec<Rule>> {
        let config: toml::Table = toml::from_str(text).ok()?;
        config.get("outbound")?.get("allow")?.clone().try_into().ok()
    };
    rules().is_some_and(|rules| rules.contains(rule))
}

/// Returns `text` with `rule` added and everything else unchanged, if that is possible.
fn with_rule(text: &str, rule: &Rule) -> Option<String> {
    let section = format!("\n[outbound]\nallow = [\"{rule}\"]");
    let candidates = [
        format!("{text}{section}\n"),
        text.replacen("\n[outbound]", &section, 1),
        text.replacen("\nallow = [", &format!("\nallow = [\"{rule}\", "), 1),
    ];
    candidates.into_iter().find(|changed| allows(changed, rule))
}
