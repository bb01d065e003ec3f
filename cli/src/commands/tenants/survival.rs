//! Reads and describes what a tenant cluster survives.

use crate::output::progress::age;
use crate::tenant::Instance;
use hanse_api::Timestamp;
use hanse_api::fleet::{Survival, SurvivalLevel};

/// Asks the server what `instance` survives. If that fails, it is unknown, and the error is the reason.
pub(super) async fn read(instance: Instance<'_>) -> Survival {
    let reason = match instance.api().live(true).get(instance.name).await {
        Ok(found) => match found.and_then(|tenant| tenant.status.survival.clone()) {
            Some(survival) => return *survival,
            None => "the server does not say".to_owned(),
        },
        Err(error) => error.to_string(),
    };
    Survival {
        reason,
        ..Survival::default()
    }
}

/// Returns the text after `Survives:`, as in `the loss of a region. Last backup: 5m ago`.
pub(super) fn describe(survival: &Survival, now: Timestamp) -> String {
    let Survival {
        level, objects, reason, ..
    } = survival;
    let mut sentences = vec![match level {
        SurvivalLevel::Region => format!("{level}."),
        SurvivalLevel::Server => format!("{level}, but not of a region, because {reason}."),
        SurvivalLevel::Nothing => format!("no further failure, because {reason}."),
        SurvivalLevel::Unknown => format!("{level}, because {reason}."),
    }];
    if objects > level && *objects > SurvivalLevel::Nothing {
        sentences.push(format!("Its objects survive {objects}."));
    }
    sentences.extend(survival.caveats.iter().cloned());

    sentences.push(format!("Last backup: {}", last_backup(survival, now)));
    sentences.join(" ")
}

/// Returns the age of the last backup. A server that cannot tell the level may not have looked for backups either.
pub(super) fn last_backup(survival: &Survival, now: Timestamp) -> String {
    match survival.last_backup {
        Some(time) => format!("{} ago", age(now.since(time))),
        None if survival.level == SurvivalLevel::Unknown => "none known".to_owned(),
        None => "never".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::decoded;
    use serde_json::json;

    #[test]
    fn line_has_the_level_the_reason_and_the_last_backup() {
        for (survival, expected) in [
            (
                json!({"level": "Region", "objects": "Region", "lastBackup": "1970-01-01T00:00:00Z"}),
                "the loss of a region. Last backup: 5m ago",
            ),
            (
                json!({"level": "Server", "objects": "Server", "reason": "R", "caveats": ["C."]}),
                "the loss of a server, but not of a region, because R. C. Last backup: never",
            ),
            (
                json!({"level": "Nothing", "objects": "Region", "reason": "R"}),
                "no further failure, because R. Its objects survive the loss of a region. Last backup: never",
            ),
            (json!({"reason": "R"}), "unknown, because R. Last backup: none known"),
        ] {
            assert_eq!(describe(&decoded(survival), Timestamp::from_millis(300_000)), expected);
        }
    }
}
