//! How the intents of regional registries override that of the management group
//! (docs/design/autonomy.md).

use super::{Intent, TenantIntent};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Generation, epoch and revision of a regional intent. They order the intents of one store group.
pub type RegionalPosition = (u64, i64, i64);

/// The issuer of a regional intent, and the tenants that it stops.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RegionalScope {
    /// ID of the store group.
    pub group: u32,
    /// Generation of its registry.
    pub generation: u64,
    /// IDs and highest host epochs of the tenants that have fallen asleep or left the host, the latest first.
    pub absent: Vec<(String, u64)>,
}

impl Intent {
    /// Returns false if this intent of the management group shows that the issuer of `scope` was replaced or removed.
    pub fn honours(&self, scope: &RegionalScope) -> bool {
        self.registries
            .get(&scope.group)
            .is_some_and(|current| *current <= scope.generation)
    }

    /// Returns this intent of the management group with the `regional` ones applied. They decide only for the tenants
    /// that they name, and never against a higher host epoch.
    #[must_use]
    pub fn merged_with<'a>(mut self, regional: impl IntoIterator<Item = &'a Self>) -> Self {
        for intent in regional {
            let Some(scope) = intent.regional.as_ref().filter(|scope| self.honours(scope)) else {
                continue;
            };

            let mut tenants = BTreeMap::from_iter(self.tenants.drain(..).map(|it| (it.tenant.clone(), it)));
            for (id, epoch) in &scope.absent {
                // A vCluster that is not listed is uninstalled, which only a move justifies.
                let stops = |old: &TenantIntent| old.epoch < *epoch || old.epoch == *epoch && old.helm.is_none();
                if tenants.get(id).is_some_and(stops) {
                    tenants.remove(id);
                }
            }
            for new in &intent.tenants {
                if tenants.get(&new.tenant).is_none_or(|old| old.epoch <= new.epoch) {
                    tenants.insert(new.tenant.clone(), new.clone());
                }
            }
            self.tenants.extend(tenants.into_values());

            for (name, role) in &intent.roles {
                self.roles.entry(name.clone()).or_insert_with(|| role.clone());
            }
            self.merged
                .insert(scope.group, (scope.generation, intent.epoch, intent.revision));
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    #[test]
    fn current_regional_intent_decides_for_the_tenants_that_it_names() {
        let entry = |id: &str, epoch| TenantIntent {
            tenant: id.into(),
            epoch,
            helm: id.starts_with('v').then(Box::default),
            ..TenantIntent::default()
        };
        let all = ["asleep", "back", "newer", "other", "v-moved", "v-stays"];
        let absent = [("asleep", 2), ("back", 1), ("v-moved", 3), ("v-stays", 2)];
        let regional = Intent {
            tenants: vec![entry("newer", 1), entry("woken", 2)],
            regional: from_value(json!({ "group": 2, "generation": 5, "absent": absent })).unwrap(),
            ..Intent::default()
        };
        let merge = |registry| {
            let management = Intent {
                tenants: all.map(|id| entry(id, 2)).into(),
                registries: [registry].into(),
                ..Intent::default()
            };
            management.merged_with([&regional]).tenants
        };
        assert_eq!(
            merge((2, 5)),
            ["back", "newer", "other", "v-stays", "woken"].map(|id| entry(id, 2))
        );
        for void in [(2, 6), (3, 5)] {
            assert_eq!(merge(void), all.map(|id| entry(id, 2)));
        }
    }
}
