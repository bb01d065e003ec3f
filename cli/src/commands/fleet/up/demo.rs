//! The sample data of `hanse up --demo`.

use crate::app::App;
use crate::client::{AnyObject, Api, ManagementClient, Served};
use crate::output::progress::Step;
use hanse_api::ObjectMeta;
use hanse_api::kinds::{
    KindName, PROJECT_SECRETS, PROJECTS, TEAMS, USERS, VIRTUAL_CLUSTER_INSTANCES, VIRTUAL_CLUSTER_TEMPLATES,
};
use hanse_local::error::{Error, ErrorClass, Result};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

const MANIFEST: &str = include_str!("demo.yaml");
/// Label that tells sample objects from others with the same name.
const LABEL: &str = "hanse.dev/demo";
/// The regions that the manifest names.
const MANIFEST_REGIONS: [&str; 3] = ["eu", "us", "ap"];
/// The kinds in the manifest.
const KINDS: [KindName; 6] = [
    USERS,
    TEAMS,
    VIRTUAL_CLUSTER_TEMPLATES,
    PROJECTS,
    PROJECT_SECRETS,
    VIRTUAL_CLUSTER_INSTANCES,
];
/// The fields that the default project and the initial tenant cluster gain, as the parent's path and the field's name.
const ADDED_FIELDS: [(&str, &str); 4] = [
    ("/spec", "description"),
    ("/spec", "members"),
    ("/spec", "quotas"),
    ("/spec/template", "objects"),
];

/// One object of the manifest.
struct Sample {
    kind: KindName,
    metadata: ObjectMeta,
    /// The document, which is created as it is written.
    object: Value,
}

impl Sample {
    fn name(&self) -> &str {
        &self.metadata.name
    }

    fn api<K: Clone + Serialize + DeserializeOwned>(&self, management: &ManagementClient) -> Api<K> {
        management.api_of(&self.kind).within(self.metadata.namespace.as_deref())
    }

    /// Creates or completes the object. Returns false if there was nothing to do.
    async fn write(&self, management: &ManagementClient) -> Result<bool> {
        let api = self.api::<Value>(management);
        let is_new = api.ensure(self.name(), &self.object).await?;
        if is_new || has_label(&self.metadata) {
            return Ok(is_new);
        }
        api.try_update_with(self.name(), |existing| Ok(add_missing_fields(existing, &self.object)))
            .await
    }
}

/// Adds the sample objects that are missing, in `regions`. Changes to existing ones are left alone.
pub(super) async fn apply(app: &App, management: &ManagementClient, regions: &[String]) -> Result<()> {
    let mut step = Step::start(app.output, &app.clock, "demo data");
    let samples = samples(regions)?;

    // A real user or team with the name of a sample would gain its roles, so check before the first write.
    for sample in samples.iter().filter(|sample| has_label(&sample.metadata)) {
        let found = sample.api::<AnyObject>(management).get(sample.name()).await?;
        if found.is_some_and(|found| !has_label(&found.metadata)) {
            let message = format!(
                "the demo data was not added, because {} {:?} exists and is not part of it",
                sample.kind.kind,
                sample.name()
            );
            let hint = "create another installation for the demo with --home DIR and --address-block N";
            return Err(Error::new(ErrorClass::Conflict, message).with_hint(hint));
        }
    }

    let mut written = 0_usize;
    for (index, sample) in samples.iter().enumerate() {
        step.set_status(&format!("{} of {}: {}", index + 1, samples.len(), sample.name()));
        if sample.write(management).await? {
            written += 1;
        }
    }

    step.done(&match written {
        0 => "already present".to_owned(),
        _ => format!("{written} of {} objects added", samples.len()),
    });
    Ok(())
}

/// Returns the objects of the manifest, with its regions replaced by `regions`.
fn samples(regions: &[String]) -> Result<Vec<Sample>> {
    let invalid = |reason: String| Error::failed(format!("the demo data is invalid: {reason}"));
    let parse = |document: &str| -> Result<Sample> {
        let written: Served<AnyObject> = serde_saphyr::from_str(document).map_err(|e| invalid(e.to_string()))?;
        let mut new = AnyObject::clone(&written);
        let kind = KINDS.into_iter().find(|kind| new.kind == kind.kind);
        let kind = kind.ok_or_else(|| invalid(format!("unexpected kind {}", new.kind)))?;
        let position = MANIFEST_REGIONS.iter().position(|region| new.spec["region"] == *region);
        if let Some(region) = position.and_then(|position| regions.iter().cycle().nth(position)) {
            new.spec["region"] = region.as_str().into();
        }
        let object = hanse_api::json::encode_over(written.document(), &new).map_err(|e| invalid(e.to_string()))?;
        Ok(Sample {
            kind,
            metadata: new.metadata,
            object,
        })
    };
    MANIFEST.split("\n---\n").map(parse).collect()
}

fn has_label(metadata: &ObjectMeta) -> bool {
    metadata.labels.get(LABEL).is_some_and(|value| value == "true")
}

/// Copies those [`ADDED_FIELDS`] of `sample` that `existing` lacks. Returns true if there were any.
fn add_missing_fields(existing: &mut Value, sample: &Value) -> bool {
    let mut is_changed = false;
    for (parent, field) in ADDED_FIELDS {
        let value = sample.pointer(parent).and_then(|parent| parent.get(field));
        if let (Some(value), Some(Value::Object(target))) = (value, existing.pointer_mut(parent))
            && !target.contains_key(field)
        {
            target.insert(field.to_owned(), value.clone());
            is_changed = true;
        }
    }
    is_changed
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::fleet::up::templates;
    use hanse_api::tenants::config::TenantConfig;
    use hanse_api::tenants::sleep::annotations::FORCE;
    use hanse_api::tenants::{VirtualClusterInstance, VirtualClusterTemplate};
    use serde_json::json;
    use std::collections::BTreeSet;

    fn of_kind(kind: &KindName, regions: &[&str]) -> Vec<Value> {
        let regions: Vec<String> = regions.iter().map(|region| (*region).to_owned()).collect();
        let all = samples(&regions).unwrap().into_iter();
        all.filter(|s| s.kind.kind == kind.kind).map(|s| s.object).collect()
    }

    #[test]
    fn tenants_are_spread_over_the_regions_and_only_one_starts() {
        for regions in [&["a"][..], &["a", "b"], &["a", "b", "c"]] {
            let tenants = of_kind(&VIRTUAL_CLUSTER_INSTANCES, regions);
            let (asleep, awake): (Vec<&Value>, Vec<&Value>) = tenants
                .iter()
                .partition(|tenant| tenant["metadata"]["annotations"][FORCE] == "true");
            let region = |tenant: &Value| {
                let region = tenant["spec"]["region"].as_str();
                region.unwrap_or_default().to_owned()
            };
            let used: BTreeSet<String> = asleep.into_iter().map(region).collect();
            assert_eq!(Vec::from_iter(used), regions);
            let awake: Vec<String> = awake
                .into_iter()
                .map(|tenant| format!("{}@{}", tenant["metadata"]["name"].as_str().unwrap(), region(tenant)))
                .collect();
            assert_eq!(awake, ["pix-pilot@south-america", "demo@"]);
        }
    }

    #[test]
    fn every_tenant_renders_with_supported_settings() {
        let mut all = templates::built_in().unwrap();
        all.extend(of_kind(&VIRTUAL_CLUSTER_TEMPLATES, &["a"]));
        for tenant in of_kind(&VIRTUAL_CLUSTER_INSTANCES, &["a"]) {
            let Some(name) = tenant["spec"]["templateRef"]["name"].as_str() else {
                continue;
            };
            let template = all
                .iter()
                .find(|template| template["metadata"]["name"] == name)
                .unwrap();
            let template: VirtualClusterTemplate = serde_json::from_value(template.clone()).unwrap();
            let version = tenant["spec"]["templateRef"]["version"].as_str().unwrap_or_default();
            let selected = hanse_template::select(&template.spec, version).unwrap();
            let typed: VirtualClusterInstance = serde_json::from_value(tenant.clone()).unwrap();
            let config = TenantConfig::parse(&hanse_template::render(selected, &typed, None).unwrap());
            assert!(
                config.errors.is_empty() && config.unsupported.is_empty(),
                "{tenant}: {config:?}"
            );
        }
    }

    #[test]
    fn existing_objects_gain_only_the_fields_that_they_lack() {
        let sample = json!({ "spec": {
            "description": "sample", "members": [1], "requireTemplate": {}, "template": { "objects": "x" },
        } });
        let mut existing = json!({ "spec": { "description": "mine" } });
        assert!(add_missing_fields(&mut existing, &sample));
        assert_eq!(existing, json!({ "spec": { "description": "mine", "members": [1] } }));
        assert!(!add_missing_fields(&mut existing, &sample));
        existing["spec"]["template"] = json!({});
        assert!(add_missing_fields(&mut existing, &sample));
        assert_eq!(existing["spec"]["template"]["objects"], "x");
    }
}
