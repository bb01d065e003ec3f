//! The choice of a tenant cluster's store group. The controllers and the gateway both decide with it.

use super::residency::Residency;
use super::store_group::{BUILT_IN_NAME, StoreClass, StoreGroup};
use crate::tenants::Settings;

/// What a tenant cluster asks of its store group. An empty field asks for nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreRequest<'a> {
    /// Class of the group.
    pub class: Option<StoreClass>,
    /// Name of the group.
    pub group: &'a str,
}

impl<'a> StoreRequest<'a> {
    /// Returns the request in the settings of a tenant cluster.
    pub fn of(settings: &'a Settings) -> Self {
        Self {
            class: settings.store,
            group: settings.store_group.as_deref().unwrap_or_default(),
        }
    }

    /// Returns the request for the group with this name.
    pub const fn named(group: &'a str) -> Self {
        Self { class: None, group }
    }
}

/// The store groups that the tenant clusters of one project may use.
#[derive(Debug)]
pub struct StoreChoice<'a> {
    /// Residency of the project.
    pub residency: &'a Residency,
    /// The available groups that it allows, best first.
    pub groups: Vec<&'a StoreGroup>,
}

impl<'a> StoreChoice<'a> {
    /// Returns the group for a control plane in `region`, or in any region. `None` is the built-in group.
    ///
    /// # Errors
    ///
    /// Returns the reason and the remedy if no group satisfies `request`.
    pub fn choose(&self, request: StoreRequest<'_>, region: Option<&str>) -> Result<Option<&'a StoreGroup>, String> {
        let must_be_regional = self.residency.is_bound() || request.class == Some(StoreClass::Regional);
        let mut groups = self.groups.iter().copied();
        if !must_be_regional && request.group.is_empty() {
            return Ok(groups.find(|group| !group.spec.is_regional() && Some(group.name()) == region));
        }
        if !must_be_regional && request.group == BUILT_IN_NAME {
            return Ok(None);
        }

        let found = groups.find(|group| {
            ["", group.name()].contains(&request.group)
                && request.class.is_none_or(|class| class == group.spec.class)
                && (!group.spec.is_regional() || region.is_none_or(|region| region == group.spec.region))
        });
        found.map(Some).ok_or_else(|| self.explain(request, region))
    }

    fn explain(&self, StoreRequest { class, group }: StoreRequest<'_>, region: Option<&str>) -> String {
        let class = class.map_or("", StoreClass::as_str);
        let regions = &self.residency.regions;
        let parts = [
            Some(format!("no {}", format!("{class} store group").trim_start())),
            (!group.is_empty()).then(|| format!(" named \"{group:.63}\"")),
            Some(" is available".to_owned()),
            region.map(|region| format!(" for region {region:.63}")),
            (!regions.is_empty()).then(|| format!(" within the project's residency ({})", regions.join(", "))),
        ];
        format!(
            "{}; request another store, or ask an administrator to check `hanse store-group list` or to run \
             `hanse store-group create`",
            String::from_iter(parts.into_iter().flatten())
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_tenant_without_a_request_falls_back_to_the_built_in_group() {
        let all = [("eu", StoreClass::MultiRegion), ("eu-local", StoreClass::Regional)].map(|(name, class)| {
            let mut group = StoreGroup::default();
            group.metadata.name = name.into();
            group.spec.class = class;
            group.spec.region = "eu".into();
            group
        });
        for (is_bound, class, group, region, expected) in [
            (false, None, "", "eu", Some("eu")),
            (false, Some(StoreClass::MultiRegion), "", "us", Some("tenants")),
            (false, None, "tenants", "eu", Some("tenants")),
            (false, None, "eu", "us", Some("eu")),
            (false, Some(StoreClass::Regional), "", "eu", Some("eu-local")),
            (false, Some(StoreClass::Regional), "", "us", None),
            (false, Some(StoreClass::Regional), "tenants", "eu", None),
            (false, None, "eu-local", "us", None),
            (true, None, "", "eu", Some("eu-local")),
            (true, None, "tenants", "eu", None),
            (true, Some(StoreClass::MultiRegion), "", "eu", None),
        ] {
            let residency = &Residency {
                regions: Vec::from_iter(is_bound.then(|| "eu".to_owned())),
            };
            let groups = Vec::from_iter(all.iter().filter(|group| residency.allows_group(group, |_| Some("eu"))));
            let chosen = StoreChoice { residency, groups }.choose(StoreRequest { class, group }, Some(region));
            let name = chosen.ok().map(|group| group.map_or(BUILT_IN_NAME, StoreGroup::name));
            assert_eq!(name, expected, "{is_bound} {class:?} {group} {region}");
        }
    }
}
