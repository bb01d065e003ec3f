//! The allow-lists of extra arguments.
//!
//! A control plane shares its host with others, and the author of a definition is not trusted. No allowed argument
//! names a file or URL, weakens authentication, authorization or isolation, changes how or where objects are stored, or
//! turns on what the agent turns off. Only a template, which an administrator writes, may switch feature gates and API
//! versions that are not listed here.
//!
//! An allowed argument can still keep a process from starting, and the agent then rolls the configuration back:
//!
//! - `--kubernetes-service-node-port=1` fails on every version, because the port is outside the node port range.
//! - `--feature-gates=ContainerRestartRules=true` fails on Kubernetes 1.33, which does not have that gate.

use super::reader::{Reader, field, printable};
use crate::duration::parse_go_duration;
use crate::fleet::intent::ControlPlaneConfig;
use std::collections::BTreeSet;

/// Maximum total length in bytes of the extra arguments of one process. They are part of every intent of its host.
const MAX_TOTAL_BYTES: usize = 512;

/// The values that an argument may have.
#[derive(Clone, Copy)]
enum Rule {
    /// A whole number from a minimum to a maximum.
    Integer(u32, u32),
    /// A Go duration from a minimum to a maximum.
    Duration(&'static str, &'static str),
    /// One of the words.
    OneOf(&'static [&'static str]),
    /// Some of the words, separated by commas.
    List(&'static [&'static str]),
    /// `NAME=true` or `NAME=false`, separated by commas, for names that pass the test. The text describes those.
    Switches(fn(&str) -> bool, &'static str),
    /// `FIRST-LAST`.
    PortRange,
}

/// The allow-list of one process.
pub(super) struct AllowList {
    pub(super) path: &'static str,
    rules: &'static [(&'static str, Rule)],
}

/// Gates that change only the API of workloads and their scheduling.
const FEATURE_GATES: &[&str] = &[
    "ContainerRestartRules",
    "ContainerStopSignals",
    "DRAConsumableCapacity",
    "DRADeviceTaints",
    "DRAPartitionableDevices",
    "DRAPrioritizedList",
    "DeploymentReplicaSetTerminatingReplicas",
    "DynamicResourceAllocation",
    "EnvFiles",
    "HPAConfigurableTolerance",
    "HPAScaleToZero",
    "HostnameOverride",
    "ImageVolume",
    "InPlacePodVerticalScaling",
    "JobManagedBy",
    "MatchLabelKeysInPodTopologySpread",
    "MaxUnavailableStatefulSet",
    "MutatingAdmissionPolicy",
    "PodDeletionCost",
    "PodObservedGenerationTracking",
    "PodTopologyLabelsAdmission",
    "PreferSameTrafficDistribution",
    "RelaxedServiceNameValidation",
    "SchedulerAsyncPreemption",
    "StrictIPCIDRValidation",
    "VolumeAttributesClass",
];
/// Gates that not even a template may set: those that the agent sets, that change how objects are stored, or that stand
/// for many others.
const RESERVED_GATES: &[&str] = &[
    "APIServerIdentity",
    "AllAlpha",
    "AllBeta",
    "CBORServingAndStorage",
    "InTreePluginPortworxUnregister",
    "StorageVersionAPI",
    "UnknownVersionInteroperabilityProxy",
];
/// API versions that some of the gates of workloads need.
const API_VERSIONS: &[&str] = &[
    "admissionregistration.k8s.io/v1alpha1",
    "admissionregistration.k8s.io/v1beta1",
    "resource.k8s.io/v1alpha3",
    "resource.k8s.io/v1beta1",
    "resource.k8s.io/v1beta2",
    "storage.k8s.io/v1beta1",
];
/// Admission plugins that need no configuration file.
const OPTIONAL_PLUGINS: &[&str] = &[
    "AlwaysPullImages",
    "DenyServiceExternalIPs",
    "ExtendedResourceToleration",
    "LimitPodHardAntiAffinityTopology",
    "NamespaceExists",
    "NodeRestriction",
    "OwnerReferencesPermissionEnforcement",
    "PodNodeSelector",
    "PodTolerationRestriction",
];
/// Admission plugins that only set defaults, or that only enforce objects which a tenant's administrator can delete.
const DISPENSABLE_PLUGINS: &[&str] = &[
    "DefaultIngressClass",
    "DefaultStorageClass",
    "DefaultTolerationSeconds",
    "MutatingAdmissionPolicy",
    "MutatingAdmissionWebhook",
    "ValidatingAdmissionPolicy",
    "ValidatingAdmissionWebhook",
];

/// Arguments of all processes. Higher log levels record the bodies of requests.
const COMMON: &[(&str, Rule)] = &[
    (
        "feature-gates",
        Rule::Switches(is_gate, "a single feature gate that Hanse does not depend on"),
    ),
    ("profiling", Rule::OneOf(&["false"])),
    ("v", Rule::Integer(0, 4)),
];

pub(super) const API_SERVER: AllowList = AllowList {
    path: "controlPlane.distro.k8s.apiServer.extraArgs",
    rules: &[
        ("default-not-ready-toleration-seconds", Rule::Integer(0, 86_400)),
        ("default-unreachable-toleration-seconds", Rule::Integer(0, 86_400)),
        ("disable-admission-plugins", Rule::List(DISPENSABLE_PLUGINS)),
        ("enable-admission-plugins", Rule::List(OPTIONAL_PLUGINS)),
        ("event-ttl", Rule::Duration("1m", "24h")),
        ("kubernetes-service-node-port", Rule::Integer(0, 65_535)),
        ("max-mutating-requests-inflight", Rule::Integer(20, 400)),
        ("max-requests-inflight", Rule::Integer(40, 800)),
        ("min-request-timeout", Rule::Integer(300, 7200)),
        ("request-timeout", Rule::Duration("10s", "5m")),
        (
            "runtime-config",
            Rule::Switches(
                is_api_version,
                "an alpha or beta API version, such as resource.k8s.io/v1beta2",
            ),
        ),
        ("service-account-max-token-expiration", Rule::Duration("1h", "8760h")),
        ("service-node-port-range", Rule::PortRange),
        ("tls-min-version", Rule::OneOf(&["VersionTLS12", "VersionTLS13"])),
    ],
};

pub(super) const CONTROLLER_MANAGER: AllowList = AllowList {
    path: "controlPlane.distro.k8s.controllerManager.extraArgs",
    rules: &[
        ("cluster-signing-duration", Rule::Duration("10m", "8760h")),
        ("concurrent-cron-job-syncs", Rule::Integer(1, 50)),
        ("concurrent-daemonset-syncs", Rule::Integer(1, 50)),
        ("concurrent-deployment-syncs", Rule::Integer(1, 50)),
        ("concurrent-endpoint-syncs", Rule::Integer(1, 50)),
        ("concurrent-gc-syncs", Rule::Integer(1, 50)),
        ("concurrent-job-syncs", Rule::Integer(1, 50)),
        ("concurrent-namespace-syncs", Rule::Integer(1, 50)),
        ("concurrent-replicaset-syncs", Rule::Integer(1, 50)),
        ("concurrent-statefulset-syncs", Rule::Integer(1, 50)),
        (
            "horizontal-pod-autoscaler-downscale-stabilization",
            Rule::Duration("0s", "1h"),
        ),
        ("horizontal-pod-autoscaler-sync-period", Rule::Duration("5s", "1h")),
        ("kube-api-burst", Rule::Integer(10, 400)),
        ("kube-api-qps", Rule::Integer(5, 200)),
        ("terminated-pod-gc-threshold", Rule::Integer(1, 12_500)),
    ],
};

pub(super) const SCHEDULER: AllowList = AllowList {
    path: "controlPlane.distro.k8s.scheduler.extraArgs",
    rules: &[
        ("kube-api-burst", Rule::Integer(10, 400)),
        ("kube-api-qps", Rule::Integer(5, 200)),
        ("pod-max-in-unschedulable-pods-duration", Rule::Duration("10s", "1h")),
    ],
};

/// Reads the extra arguments of a process. If one of them is invalid, none is used.
pub(super) fn read(values: &mut Reader, list: &AllowList) -> Vec<String> {
    let Some(value) = values.take(list.path) else {
        return Vec::new();
    };

    let arguments = serde_json::from_value::<Vec<String>>(value).ok();
    let fits = |arguments: &Vec<String>| arguments.iter().map(|text| text.len() + 1).sum::<usize>() <= MAX_TOTAL_BYTES;
    let Some(arguments) = arguments.filter(fits) else {
        let reason = format!("must be a list of strings with at most {MAX_TOTAL_BYTES} bytes in total");
        return values.reject(list.path, &reason).unwrap_or_default();
    };

    let reasons: BTreeSet<String> = arguments.iter().filter_map(|text| list.check(text).err()).collect();
    for reason in &reasons {
        values.reject::<()>(list.path, reason);
    }
    if reasons.is_empty() { arguments } else { Vec::new() }
}

fn is_gate(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric()) && !RESERVED_GATES.contains(&name)
}

fn is_api_version(name: &str) -> bool {
    let (group, version) = name.split_once("/v").unwrap_or_default();
    let numbers = version.split_once("alpha").or_else(|| version.split_once("beta"));
    group.chars().all(|c| c.is_ascii_alphanumeric() || c == '.')
        && numbers.is_some_and(|(major, minor)| integer(major).and(integer(minor)).is_some())
}

/// Returns the switches of an argument that only a template may have.
fn privileged(argument: &str) -> impl Iterator<Item = &str> {
    let (listed, switches) = match argument.split_once('=') {
        Some(("--feature-gates", switches)) => (FEATURE_GATES, switches),
        Some(("--runtime-config", switches)) => (API_VERSIONS, switches),
        _ => (&[][..], ""),
    };
    switches
        .split(',')
        .filter(move |switch| switch.split_once('=').is_some_and(|(name, _)| !listed.contains(&name)))
}

/// Returns each switch that only a template may have, after its field.
pub(super) fn privileged_switches(config: &ControlPlaneConfig) -> Vec<(String, &str)> {
    let mut found = Vec::new();
    for (list, arguments) in [
        (API_SERVER, &config.api_server_args),
        (CONTROLLER_MANAGER, &config.controller_manager_args),
        (SCHEDULER, &config.scheduler_args),
    ] {
        let switches = arguments.iter().flat_map(|argument| privileged(argument));
        found.extend(switches.map(|switch| (field(list.path), switch)));
    }
    found
}

/// Removes the arguments that only a template may have.
pub(super) fn remove_privileged(config: &mut ControlPlaneConfig) {
    for arguments in [
        &mut config.api_server_args,
        &mut config.controller_manager_args,
        &mut config.scheduler_args,
    ] {
        arguments.retain(|argument| privileged(argument).next().is_none());
    }
}

impl AllowList {
    /// Checks one argument. The error does not repeat the value, which could be a secret if the name is not allowed.
    fn check(&self, argument: &str) -> Result<(), String> {
        let (flag, value) = argument.split_once('=').unwrap_or((argument, ""));
        let Some(name) = flag.strip_prefix("--") else {
            return Err("each argument must have the form --name=value".to_owned());
        };

        let rules = self.rules.iter().chain(COMMON);
        let Some((_, rule)) = rules.clone().find(|(allowed, _)| *allowed == name) else {
            let allowed = Vec::from_iter(rules.map(|(allowed, _)| *allowed)).join(", ");
            return Err(format!(
                "{} is not allowed; the allowed arguments are {allowed}",
                printable(flag)
            ));
        };

        if rule.accepts(value) {
            return Ok(());
        }
        Err(format!("{flag}= must be followed by {}", rule.describe()))
    }
}

/// Parses a number in canonical form. Go would read one with a leading zero as octal.
fn integer(text: &str) -> Option<u32> {
    text.parse().ok().filter(|number: &u32| number.to_string() == text)
}

impl Rule {
    fn accepts(self, value: &str) -> bool {
        match self {
            Self::Integer(min, max) => integer(value).is_some_and(|number| (min..=max).contains(&number)),
            Self::Duration(min, max) => {
                (parse_go_duration(min)..=parse_go_duration(max)).contains(&parse_go_duration(value))
            }
            Self::OneOf(words) => words.contains(&value),
            Self::List(words) => value.split(',').all(|word| words.contains(&word)),
            Self::Switches(test, _) => value
                .split(',')
                .all(|switch| matches!(switch.split_once('='), Some((name, "true" | "false")) if test(name))),
            Self::PortRange => {
                let ports = value
                    .split_once('-')
                    .map(|(first, last)| (integer(first), integer(last)));
                matches!(ports, Some((Some(first), Some(last))) if first > 0 && first < last && last <= 65_535)
            }
        }
    }

    fn describe(self) -> String {
        match self {
            Self::Integer(min, max) => format!("a whole number from {min} to {max}"),
            Self::Duration(min, max) => format!("a duration from {min} to {max}"),
            Self::OneOf(words) => words.join(" or "),
            Self::List(words) => format!("a comma-separated list of {}", words.join(", ")),
            Self::Switches(_, what) => format!("NAME=true or NAME=false, where NAME is {what}"),
            Self::PortRange => "a range of ports, such as 30000-32767".to_owned(),
        }
    }
}
