//! The `charts` and `apps` in the definition of a tenant cluster or a space. Each entry becomes an `AppInstance`.

use super::app::{AppDefinition, ReleaseConfig};
use super::app_instance::{AppDestination, AppInstanceSpec, AppRef, DestinationKind, TARGET_HOST};
use super::dependencies::is_in_cycle;
use super::digest;
use super::validation::{Checker, MAX_TEXT_BYTES};
use crate::name::check_subdomain;
use crate::status::Cause;
use crate::tenants::definition::{AppEntry, ChartEntry, Definition};
use crate::yaml;
use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// Maximum number of entries in each of the two lists.
pub(crate) const MAX_ENTRIES: usize = 16;

/// The `charts` and `apps` of a definition, by namespace and name of their release.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Entries(BTreeMap<(String, String), AppInstanceSpec>);

impl Entries {
    /// Returns the instances for the destination `name`, by their names. A space gets none in another namespace.
    pub fn instances(&self, kind: DestinationKind, name: &str) -> BTreeMap<String, AppInstanceSpec> {
        self.named_after(kind.noun(), kind, name)
    }

    /// Returns the instances for the host namespace of the tenant cluster `name`, by their names.
    pub fn host_instances(&self, name: &str) -> BTreeMap<String, AppInstanceSpec> {
        let mut instances = self.named_after(TARGET_HOST, DestinationKind::Tenant, name);
        for spec in instances.values_mut() {
            if let Some(to) = &mut spec.destination.virtual_cluster {
                TARGET_HOST.clone_into(&mut to.target);
            }
        }
        instances
    }

    /// Returns the instances. `place` keeps their names apart from those of other lists with the same releases.
    fn named_after(&self, place: &str, kind: DestinationKind, name: &str) -> BTreeMap<String, AppInstanceSpec> {
        let instance_name = |(namespace, release): &(String, String)| {
            // The name covers everything that an instance cannot change.
            let suffix = digest(&format!("{place}/{namespace}"));
            format!("{name}.{release}.{}-{}", &place[..1], &suffix[..6])
        };
        let mut instances = BTreeMap::new();
        for (key @ (namespace, _), spec) in &self.0 {
            if kind == DestinationKind::Space && !namespace.is_empty() {
                continue;
            }
            let dependencies = self.0.keys().filter(|(_, release)| spec.depends_on.contains(release));
            instances.insert(
                instance_name(key),
                AppInstanceSpec {
                    destination: AppDestination::new(kind, name, namespace),
                    depends_on: dependencies.map(instance_name).collect(),
                    ..spec.clone()
                },
            );
        }
        instances
    }
}

/// Parses the `charts` and `apps` of `definition`. Together, they may have as many YAML nodes as one document.
///
/// # Errors
///
/// Returns the invalid fields, relative to the definition.
pub fn parse(definition: &Definition, kind: DestinationKind) -> Result<Entries, Vec<Cause>> {
    let mut instances = BTreeMap::new();
    let mut causes = Vec::new();
    let mut nodes = yaml::MAX_NODES;
    let mut order = Vec::new();
    for (list, namespace_field, count) in [
        ("charts", "releaseNamespace", definition.charts.len()),
        ("apps", "namespace", definition.apps.len()),
    ] {
        if count > MAX_ENTRIES {
            let message = format!("must be a list of at most {MAX_ENTRIES} entries");
            return Err(vec![Cause::invalid(list, message)]);
        }

        for index in 0..count {
            let path = format!("{list}[{index}]");
            let mut check = Checker {
                path: &path,
                causes: &mut causes,
            };
            let (spec, namespace) = match list {
                "charts" => from_chart(definition.charts[index].clone(), &mut check, &mut nodes),
                _ => from_app(definition.apps[index].clone(), &mut check, &mut nodes),
            };

            check.release_name(&spec.release_name);
            check.depends_on(&spec.depends_on);
            order.push(OrderEntry {
                path: path.clone(),
                release: spec.release_name.clone(),
                depends_on: spec.depends_on.clone(),
            });

            check.namespace(namespace_field, &namespace);
            let is_confined = kind != DestinationKind::Space || namespace.is_empty();
            check.require(
                is_confined,
                namespace_field,
                "must be empty, because a space or a spaceTemplate is one namespace",
            );
            let is_unique = instances.insert((namespace, spec.release_name.clone()), spec).is_none();
            check.require(
                is_unique,
                "releaseName",
                "is used by an earlier entry in the same namespace",
            );
        }
    }

    if causes.is_empty() {
        causes = check_order(&order);
    }
    if causes.is_empty() {
        Ok(Entries(instances))
    } else {
        Err(causes)
    }
}

/// The part of an entry that determines the order of installation.
struct OrderEntry {
    /// Path of the entry, relative to the definition.
    path: String,
    release: String,
    depends_on: Vec<String>,
}

/// Returns the errors in `dependsOn`.
fn check_order(entries: &[OrderEntry]) -> Vec<Cause> {
    let depends_on = |name: &str| {
        let entry = entries.iter().find(|entry| entry.release == name);
        entry.map(|entry| entry.depends_on.as_slice()).unwrap_or_default()
    };
    let check_name = |name: &String| match entries.iter().filter(|entry| entry.release == *name).count() {
        0 => Some(format!("no entry of charts or apps has the release name {name:?}")),
        1 => None,
        _ => Some(format!("several entries have the release name {name:?}; rename one")),
    };

    let mut causes = Vec::new();
    for entry in entries {
        let field = format!("{}.dependsOn", entry.path);
        if let Some(message) = entry.depends_on.iter().find_map(check_name) {
            causes.push(Cause::invalid(field, message));
        } else if is_in_cycle(&entry.release, depends_on) {
            causes.push(Cause::invalid(
                field,
                format!("forms a cycle that leads back to {}", entry.release),
            ));
        }
    }
    causes
}

/// Returns the errors in the `charts` and `apps` of `definition`.
pub fn validate(definition: &Definition, kind: DestinationKind) -> Vec<Cause> {
    parse(definition, kind).err().unwrap_or_default()
}

fn from_chart(entry: ChartEntry, check: &mut Checker<'_>, nodes: &mut usize) -> (AppInstanceSpec, String) {
    check.chart(&entry.chart);
    check.timeout(&entry.timeout);
    mapping(&entry.values, "values", check, nodes);
    if let Some(field) = entry.other.keys().next() {
        check.reject(field, "is not a known field");
    }

    let chart = entry.chart.normalized();
    let spec = AppInstanceSpec {
        release_name: or_default(entry.release_name, &chart.name),
        template: Some(Box::new(AppDefinition {
            config: ReleaseConfig {
                chart,
                manifests: String::new(),
                values: entry.values,
                bash: None,
            },
            wait: entry.wait,
            timeout: entry.timeout,
            ..AppDefinition::default()
        })),
        depends_on: entry.depends_on,
        ..AppInstanceSpec::default()
    };
    (spec, entry.release_namespace)
}

fn from_app(entry: AppEntry, check: &mut Checker<'_>, nodes: &mut usize) -> (AppInstanceSpec, String) {
    check.require(
        check_subdomain(&entry.name).is_ok(),
        "name",
        "must be the name of an app",
    );
    if let Some(field) = entry.other.keys().next() {
        check.reject(field, "is not a known field");
    }
    let spec = AppInstanceSpec {
        release_name: or_default(entry.release_name, &entry.name),
        parameters: mapping(&entry.parameters, "parameters", check, nodes),
        template_ref: Some(AppRef {
            name: entry.name,
            version: entry.version,
        }),
        depends_on: entry.depends_on,
        ..AppInstanceSpec::default()
    };
    (spec, entry.namespace)
}

fn or_default(text: String, default: &str) -> String {
    if text.is_empty() { default.to_owned() } else { text }
}

/// Parses a field that holds a YAML mapping.
fn mapping(text: &str, field: &str, check: &mut Checker<'_>, nodes: &mut usize) -> Map<String, Value> {
    if *nodes == 0 && !check.causes.is_empty() {
        return Map::new();
    }
    match yaml::parse_within(text, MAX_TEXT_BYTES, nodes).as_deref() {
        Ok([]) => {}
        Ok([Value::Object(mapping)]) => return mapping.clone(),
        Ok(_) => check.reject(field, "must be a single YAML mapping"),
        Err(reason) => check.reject(field, &reason.0),
    }
    Map::new()
}
