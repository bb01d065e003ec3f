//! The allow-list of the chart values that a project user may set under the `helm` runtime.
//!
//! Values decide which objects helm creates on the host cluster, and what the syncer does there with its service
//! account. The chart writes many of them into manifests without quotes, and evaluates some with `tpl`. Therefore no
//! allowed setting takes free text, a list, a mapping or null, which would remove a default. Every other setting is
//! *privileged*, including those that later versions of the chart add.

use super::reader::printable;
use super::settings;
use crate::name::check_subdomain;
use crate::quantity::Quantity;
use serde_json::{Map, Value};

/// The values that a setting may have.
#[derive(Clone, Copy)]
enum Rule {
    Boolean,
    /// The boolean that is the chart's default, or that is stricter than the default.
    Only(bool),
    /// A whole number from 1 to a maximum.
    Count(u64),
    /// A positive quantity up to a maximum. Zero would mean no limit.
    Amount(&'static str),
    OneOf(&'static [&'static str]),
    DomainName,
}

/// The sections that all runtimes share, such as extra arguments, have their own checks and are not listed.
const ALLOWED: &[(&str, Rule)] = &[
    ("controlPlane.coredns.deployment.replicas", Rule::Count(3)),
    ("controlPlane.coredns.enabled", Rule::Boolean),
    ("controlPlane.distro.k8s.apiServer.enabled", Rule::Only(true)),
    ("controlPlane.distro.k8s.controllerManager.enabled", Rule::Only(true)),
    ("controlPlane.statefulSet.resources.limits.cpu", Rule::Amount("4")),
    ("controlPlane.statefulSet.resources.limits.memory", Rule::Amount("4Gi")),
    ("controlPlane.statefulSet.resources.requests.cpu", Rule::Amount("1")),
    (
        "controlPlane.statefulSet.resources.requests.memory",
        Rule::Amount("1Gi"),
    ),
    ("logging.encoding", Rule::OneOf(&["console", "json"])),
    ("networking.advanced.clusterDomain", Rule::DomainName),
    ("policies.networkPolicy.enabled", Rule::Only(true)),
    (
        "policies.networkPolicy.workload.publicEgress.enabled",
        Rule::Only(false),
    ),
    // To turn these on, the syncer needs a ClusterRole.
    ("sync.fromHost.ingressClasses.enabled", Rule::Only(false)),
    ("sync.fromHost.nodes.enabled", Rule::Only(false)),
    ("sync.fromHost.storageClasses.enabled", Rule::Only(false)),
    ("sync.toHost.configMaps.all", Rule::Boolean),
    // The host's admission policy limits the domains and annotations of Ingresses, as it does for a space.
    ("sync.toHost.ingresses.enabled", Rule::Boolean),
    ("sync.toHost.persistentVolumeClaims.enabled", Rule::Only(false)),
    ("sync.toHost.pods.useSecretsForSATokens", Rule::Only(true)),
    ("telemetry.enabled", Rule::Only(false)),
];

/// A setting that only a template may have.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Privileged<'a> {
    pub(super) keys: Vec<&'a str>,
    value: &'a Value,
}

impl Privileged<'_> {
    /// Returns the reason and the remedy. It does not repeat the value, which may be a secret.
    pub(super) fn reason(&self) -> String {
        let mut keys = self.keys.iter().enumerate();
        if let Some(remedy) = keys.find_map(|(i, key)| settings::correct(&self.keys[..i].join("."), &printable(key))) {
            return format!("Hanse does not know this setting, so only a template may have it; {remedy}");
        }
        match rule(&self.keys) {
            Some(rule) => format!("must be {}, unless a template sets it", rule.describe()),
            None => "only a template may set it, because it can affect the host cluster; remove it, or ask an \
                     administrator for a template"
                .to_owned(),
        }
    }
}

/// Returns the settings in `values` that the allow-list does not accept. A list counts as one setting.
pub(super) fn privileged(values: &Map<String, Value>) -> Vec<Privileged<'_>> {
    let mut found = Vec::new();
    collect(values, &[], &mut found);
    found
}

/// The parser has limited the depth of the recursion.
fn collect<'a>(values: &'a Map<String, Value>, parents: &[&'a str], found: &mut Vec<Privileged<'a>>) {
    for (key, value) in values {
        let keys = [parents, &[key.as_str()]].concat();
        match value {
            Value::Object(children) if !children.is_empty() => collect(children, &keys, found),
            _ if rule(&keys).is_some_and(|rule| rule.accepts(value)) => {}
            _ => found.push(Privileged { keys, value }),
        }
    }
}

fn rule(keys: &[&str]) -> Option<Rule> {
    let found = ALLOWED
        .iter()
        .find(|(path, _)| path.split('.').eq(keys.iter().copied()));
    found.map(|(_, rule)| *rule)
}

impl Rule {
    fn accepts(self, value: &Value) -> bool {
        match self {
            Self::Boolean => value.is_boolean(),
            Self::Only(only) => value.as_bool() == Some(only),
            Self::Count(max) => value.as_u64().is_some_and(|count| (1..=max).contains(&count)),
            Self::Amount(max) => {
                let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
                let amount = |text: &str| text.parse::<Quantity>().ok();
                let is_plain = text.chars().all(|c| c.is_ascii_alphanumeric() || c == '.');
                is_plain && amount("0") < amount(&text) && amount(&text) <= amount(max)
            }
            Self::OneOf(words) => value.as_str().is_some_and(|word| words.contains(&word)),
            Self::DomainName => value.as_str().is_some_and(|name| check_subdomain(name).is_ok()),
        }
    }

    fn describe(self) -> String {
        match self {
            Self::Boolean => "true or false".to_owned(),
            Self::Only(only) => only.to_string(),
            Self::Count(max) => format!("a whole number from 1 to {max}"),
            Self::Amount(max) => format!("a positive quantity of at most {max}"),
            Self::OneOf(words) => words.join(" or "),
            Self::DomainName => "a DNS name".to_owned(),
        }
    }
}
