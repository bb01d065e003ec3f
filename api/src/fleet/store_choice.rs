//! The choice of a tenant cluster's store group. The controllers and the gateway both decide with it.

use super::residency::Residency;
use super::store_group::{BUILT_IN_NAME, StoreClass, StoreGroup};
use crate::kinds::{ANNOTATION_STORE, ANNOTATION_STORE_GROUP};
use crate::meta::ObjectMeta;

/// What a tenant cluster asks of its store group. An empty field asks for nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreRequest<'a> {
    /// Class, as [`StoreClass::as_str`] spells it.
    pub class: &'a str,
    /// Name of the group.
    pub group: &'a str,
}

impl<'a> StoreRequest<'a> {
    /// Returns the request in the annotations of a tenant cluster.
    pub fn of(meta: &'a ObjectMeta) -> Self {
        let get = |key: &str| meta.annotations.get(key).map_or("", String::as_str);
        Self {
            class: get(ANNOTATION_STORE),
            group: get(ANNOTATION_STORE_GROUP),
        }
    }

    /// Returns the request for the group with this name.
    pub const fn named(group: &'a str) -> Self {
        Self { class: "", group }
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
        let [regional, multi_region] = [StoreClass::Regional, StoreClass::MultiRegion].map(StoreClass::as_str);
        if !["", regional, multi_region].contains(&request.class) {
            return Err(format!("{ANNOTATION_STORE} must be {regional:?} or {multi_region:?}"));
        }
        let must_be_regional = self.residency.is_bound() || request.class == regional;
        let mut groups = self.groups.iter().copied();
        if !must_be_regional && request.group.is_empty() {
            return Ok(groups.find(|group| !group.spec.is_regional() && Some(group.name()) == region));
        }
        if !must_be_regional && request.group == BUILT_IN_NAME {
            return Ok(None);
        }
        let found = groups.find(|group| {
            ["", group.name()].contains(&request.group)
                && ["", group.spec.class.as_str()].contains(&request.class)
                && (!group.spec.is_regional() || region.is_none_or(|region| region == group.spec.region))
        });
        found.map(Some).ok_or_else(|| self.explain(request, region))
    }

    fn explain(&self, StoreRequest { class, group }: StoreRequest<'_>, region: Option<&str>) -> String {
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
            (group.metadata.name, group.spec.class, group.spec.region) = (name.into(), class, "eu".into());
            group
        });
        for (is_bound, class, group, region, expected) in [
            (false, "", "", "eu", Some("eu")),
            (false, "multi-region", "", "us", Some("tenants")),
            (false, "", "tenants", "eu", Some("tenants")),
            (false, "", "eu", "us", Some("eu")),
            (false, "regional", "", "eu", Some("eu-local")),
            (false, "regional", "", "us", None),
            (false, "regional", "tenants", "eu", None),
            (false, "local", "", "eu", None),
            (false, "", "eu-local", "us", None),
            (true, "", "", "eu", Some("eu-local")),
            (true, "", "tenants", "eu", None),
            (true, "multi-region", "", "eu", None),
        ] {
            let residency = &Residency {
                regions: Vec::from_iter(is_bound.then(|| "eu".to_owned())),
            };
            let groups = Vec::from_iter(all.iter().filter(|group| residency.allows_group(group, |_| Some("eu"))));
            let chosen = StoreChoice { residency, groups }.choose(StoreRequest { class, group }, Some(region));
            let name = chosen.ok().map(|group| group.map_or(BUILT_IN_NAME, StoreGroup::name));
            assert_eq!(name, expected, "{is_bound} {class} {group} {region}");
        }
    }
}
