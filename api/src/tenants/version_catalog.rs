//! `hanse.dev/v1` KubernetesVersion: the catalog of releases that agents and nodes download
//! (docs/design/control-planes.md).

use super::kubernetes_version::{self as rules, Version, VersionError, cause};
use super::rollout::{RolloutSettings, RolloutStatus};
use crate::meta::{Condition, Object, is_default};
use crate::{Artifact, Cause, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A release of Kubernetes that is offered. Its name is the version, such as `1.36.8`.
pub type KubernetesVersion = Object<KubernetesVersionSpec, KubernetesVersionStatus>;

/// Condition of a tenant cluster that warns about its Kubernetes version. It is either false or absent.
pub const VERSION_SUPPORTED: &str = "VersionSupported";
/// Reason of that condition while the tenant cluster runs a withdrawn release.
pub const WITHDRAWN: &str = "Withdrawn";
/// Condition of a tenant cluster whose host lacks its Kubernetes version so far. It is either false or absent.
pub const VERSION_DOWNLOADED: &str = "VersionDownloaded";

/// Maximum number of versions in the catalog.
pub const MAX_CATALOG_VERSIONS: usize = 32;
/// Maximum length of the URL of a mirror.
const MAX_MIRROR_BYTES: usize = 256;
/// Maximum length of the reason for a withdrawal. A condition of each affected tenant cluster repeats it.
const MAX_REASON_BYTES: usize = 256;

/// The supported CPU architectures, as Kubernetes names them.
pub const ARCHITECTURES: [&str; 2] = ["amd64", "arm64"];
/// Names of the programs of a control plane.
pub const CONTROL_PLANE_FILES: [&str; 3] = ["kube-apiserver", "kube-controller-manager", "kube-scheduler"];
/// Name of the kubelet's program.
pub const KUBELET: &str = "kubelet";
/// Name of containerd's archive, which has the programs in `bin/`.
pub const CONTAINERD: &str = "containerd";
/// Name of runc's program.
pub const RUNC: &str = "runc";
/// Name of the archive of the CNI plugins.
pub const CNI_PLUGINS: &str = "cni-plugins";

/// The catalog of a new installation: each version, its end of life, and whether it is the default.
pub const INITIAL_VERSIONS: [(&str, &str, bool); 3] = [
    ("1.37.3", "2027-10-28", false),
    ("1.36.8", "2027-06-28", true),
    ("1.35.12", "2027-02-28", false),
];

/// Returns the architecture of this program, as Kubernetes names it.
pub fn local_architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// The support period of a release, and the source of its files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct KubernetesVersionSpec {
    /// Date such as 2027-06-28 on which support ends. Tenant clusters get a warning 30 days earlier, and keep running.
    #[serde(skip_serializing_if = "is_default")]
    pub end_of_life: String,
    /// True if new tenant clusters that request no version get this one. Of several, or of none, the newest is used.
    /// An agent with locally installed programs keeps those as its default.
    #[serde(skip_serializing_if = "is_default")]
    pub default: bool,
    /// URL of a mirror, below which each file has the host name and the path of its upstream URL. Every user can read
    /// it. By default, the files come from dl.k8s.io and github.com.
    #[serde(skip_serializing_if = "is_default")]
    pub mirror: String,
    /// Version of containerd for new nodes.
    pub containerd: String,
    /// Version of runc for new nodes.
    pub runc: String,
    /// Version of the CNI plugins for new nodes.
    pub cni_plugins: String,
    /// Pinned checksums by architecture (amd64, arm64) and file (kube-apiserver, kube-controller-manager,
    /// kube-scheduler, kubelet, containerd, runc, cni-plugins). Any other file is verified with the checksum that is
    /// published beside it, which requires HTTPS.
    #[serde(skip_serializing_if = "is_default")]
    pub sha256: BTreeMap<String, BTreeMap<String, String>>,
    /// Set if the release must no longer be used. No tenant cluster gets it, and those that have it move to the newest
    /// patch release of its minor version.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub withdrawal: Option<Withdrawal>,
    /// The batches in which tenant clusters with an older patch release take this one.
    #[serde(skip_serializing_if = "is_default")]
    pub rollout: RolloutSettings,
}

/// The withdrawal of a release.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Withdrawal {
    /// Reason for the withdrawal, such as the ID of a vulnerability. Every user can read it.
    pub reason: String,
    /// Time at which the remaining tenant clusters are upgraded, whatever their windows and the rollout say.
    pub deadline: Timestamp,
}

/// The progress with which tenant clusters take a release as a patch. It identifies them and their projects only by
/// UID, because every user can read it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct KubernetesVersionStatus {
    /// The rollout. Absent until the release is planned for a tenant cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rollout: Option<RolloutStatus>,
    /// The projects in which an upgrade to this release has failed or was interrupted. They come last.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub delayed_projects: Vec<DelayedProject>,
    /// Number of the latest request to the subresource `resumerollout`.
    #[serde(skip_serializing_if = "is_default")]
    pub requested_resume: u64,
    /// Conditions that describe the current state.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,
}

/// A project in which an upgrade to a patch release has failed or was interrupted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct DelayedProject {
    /// UID of the project.
    pub uid: String,
    /// Time before which none of its tenant clusters joins a batch. Absent unless an upgrade has failed. Once it is
    /// set, further failures in this project do not stop the rollout.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub held_until: Option<Timestamp>,
}

impl Default for KubernetesVersionSpec {
    fn default() -> Self {
        Self {
            end_of_life: String::new(),
            default: false,
            mirror: String::new(),
            containerd: "2.3.9".into(),
            runc: "1.4.5".into(),
            cni_plugins: "1.9.1".into(),
            sha256: BTreeMap::new(),
            withdrawal: None,
            rollout: RolloutSettings::default(),
        }
    }
}

impl KubernetesVersionSpec {
    /// Returns the start of the day of the end of life, in UTC.
    pub fn end_of_life_time(&self) -> Option<Timestamp> {
        let text = format!("{}T00:00:00Z", self.end_of_life);
        let time: Timestamp = serde_json::from_value(text.as_str().into()).ok()?;
        (time.to_string() == text).then_some(time)
    }

    /// Returns the programs of a control plane.
    pub fn control_plane_artifacts(&self, version: Version, architecture: &str) -> Vec<Artifact> {
        CONTROL_PLANE_FILES
            .map(|name| self.artifact(name, version, architecture))
            .into()
    }

    /// Returns the files that a node needs.
    pub fn node_artifacts(&self, version: Version, architecture: &str) -> Vec<Artifact> {
        [KUBELET, CONTAINERD, RUNC, CNI_PLUGINS]
            .map(|name| self.artifact(name, version, architecture))
            .into()
    }

    fn artifact(&self, name: &str, version: Version, arch: &str) -> Artifact {
        let github = |repository: &str, tag: &str| format!("github.com/{repository}/releases/download/v{tag}");
        let (dir, file) = match name {
            CONTAINERD => (
                github("containerd/containerd", &self.containerd),
                format!("containerd-{}-linux-{arch}.tar.gz", self.containerd),
            ),
            RUNC => (github("opencontainers/runc", &self.runc), format!("runc.{arch}")),
            CNI_PLUGINS => (
                github("containernetworking/plugins", &self.cni_plugins),
                format!("cni-plugins-linux-{arch}-v{}.tgz", self.cni_plugins),
            ),
            _ => (
                format!("dl.k8s.io/release/v{version}/bin/linux/{arch}"),
                name.to_owned(),
            ),
        };
        let checksums = match name {
            CONTAINERD => format!("{file}.sha256sum"),
            RUNC => "runc.sha256sum".to_owned(),
            _ => format!("{file}.sha256"),
        };

        let dir = match self.mirror.trim_end_matches('/') {
            "" => format!("https://{dir}"),
            mirror => format!("{mirror}/{dir}"),
        };
        let pin = self.sha256.get(arch).and_then(|pins| pins.get(name));
        Artifact {
            name: name.to_owned(),
            url: format!("{dir}/{file}"),
            sha256: pin.cloned().unwrap_or_default(),
            checksum_url: format!("{dir}/{checksums}"),
        }
    }
}

/// The releases of the catalog with their withdrawals. Admission, the controllers and the CLI choose versions with it.
#[derive(Clone, Debug, Default)]
pub struct Catalog(BTreeMap<Version, Option<Withdrawal>>);

impl Catalog {
    /// Summarizes the entries of the catalog.
    pub fn new<'a>(entries: impl IntoIterator<Item = &'a KubernetesVersion>) -> Self {
        let summary = |entry: &KubernetesVersion| Some((Version::parse(entry.name())?, entry.spec.withdrawal.clone()));
        Self(entries.into_iter().filter_map(summary).collect())
    }

    /// Returns true if `version` has an entry.
    pub fn contains(&self, version: Version) -> bool {
        self.0.contains_key(&version)
    }

    /// Returns the withdrawal of `version`, if it is withdrawn.
    pub fn withdrawal(&self, version: Version) -> Option<&Withdrawal> {
        self.0.get(&version)?.as_ref()
    }

    /// Iterates over the later patch releases of `version` that are not withdrawn, newest first.
    pub fn patches_of(&self, version: Version) -> impl Iterator<Item = Version> {
        let usable = self.0.iter().rev().filter(|(_, withdrawal)| withdrawal.is_none());
        usable
            .map(|(other, _)| *other)
            .filter(move |other| other.has_minor_of(version) && *other > version)
    }

    /// Returns a warning if the tenant clusters of the withdrawn `version` have no release to move to.
    pub fn missing_patch_warning(&self, version: Version) -> Option<String> {
        self.patches_of(version).next().is_none().then(|| {
            format!(
                "the catalog has no later patch release of Kubernetes {version}, so its tenant clusters keep it even \
                 after the deadline; add a KubernetesVersion for that release"
            )
        })
    }

    /// Returns the `offered` versions that are not withdrawn.
    pub fn usable(&self, offered: &[Version]) -> Vec<Version> {
        let all = offered.iter().copied();
        all.filter(|version| self.withdrawal(*version).is_none()).collect()
    }

    /// Returns the default of a host. A withdrawn one is replaced with the newest usable version of its minor version,
    /// or else of any. If there is none, it stays, and [`Self::check_use`] rejects it.
    pub fn default_among(&self, default: Version, offered: &[Version]) -> Version {
        if self.withdrawal(default).is_none() {
            return default;
        }
        let usable = self.usable(offered).into_iter();
        let closest = usable.max_by_key(|version| (version.has_minor_of(default), *version));
        closest.unwrap_or(default)
    }

    /// Same as [`rules::resolve`], but treats withdrawn releases as not offered. If only such a release satisfies the
    /// request, it returns that one, so that [`Self::check_use`] can give the reason.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`rules::resolve`].
    pub fn resolve(
        &self,
        requested: &str,
        running: Option<Version>,
        offered: &[Version],
    ) -> Result<Version, VersionError> {
        let among_all = || rules::resolve(requested, running, offered);
        match self.usable(offered).as_slice() {
            // An empty list would mean that the versions are unknown.
            [] => among_all(),
            usable => rules::resolve(requested, running, usable).or_else(|error| among_all().or(Err(error))),
        }
    }

    /// Returns `version` if a tenant cluster that runs `running` may have it.
    ///
    /// # Errors
    ///
    /// Returns the reason for the withdrawal, unless the tenant cluster already runs that release.
    pub fn check_use(&self, version: Version, running: Option<Version>) -> Result<Version, VersionError> {
        let Some(withdrawal) = self.withdrawal(version).filter(|_| running != Some(version)) else {
            return Ok(version);
        };
        Err(VersionError(withdrawal.describe(version)))
    }
}

impl Withdrawal {
    /// Returns the start of a message about the withdrawal of `version`.
    pub fn describe(&self, version: Version) -> String {
        format!("Kubernetes {version} is withdrawn ({})", self.reason)
    }

    fn validate(&self) -> Vec<Cause> {
        let mut errors = Vec::new();
        let reason = &self.reason;
        if reason.trim().is_empty() || reason.len() > MAX_REASON_BYTES || reason.contains(char::is_control) {
            let rule = format!("must be one line of 1 to {MAX_REASON_BYTES} bytes");
            errors.push(cause("spec.withdrawal.reason", reason, &rule));
        }
        if self.deadline == Timestamp::default() {
            let message = "Required value: a time such as 2027-06-28T12:00:00Z";
            errors.push(Cause::required("spec.withdrawal.deadline", message));
        }
        errors
    }
}

/// A version of the catalog, as an agent receives it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CatalogEntry {
    /// The version.
    pub version: Version,
    /// The source of its files.
    pub spec: KubernetesVersionSpec,
    /// True if any tenant cluster of the installation has it. The agent then keeps it ready for a failover or a wake.
    pub in_use: bool,
}

/// A version of the catalog that a host offers, but has not downloaded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Download {
    /// Kubernetes version.
    pub version: String,
    /// State of the download. The agent retries after a failure.
    pub state: DownloadState,
    /// The progress, or the cause of the failure and its remedy.
    #[serde(skip_serializing_if = "is_default")]
    pub message: String,
}

impl Download {
    /// Returns the download of `version` among `all`.
    pub fn find(all: &[Self], version: Version) -> Option<&Self> {
        all.iter().find(|one| Version::parse(&one.version) == Some(version))
    }
}

/// State of a download.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum DownloadState {
    /// No tenant cluster has the version.
    #[default]
    NotNeeded,
    /// The files are being downloaded.
    Downloading,
    /// A file cannot be fetched or installed.
    DownloadFailed,
    /// A file is not the expected one, and was discarded.
    ChecksumMismatch,
}

impl DownloadState {
    /// Returns the name, for conditions and metrics.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::NotNeeded => "NotNeeded",
            Self::Downloading => "Downloading",
            Self::DownloadFailed => "DownloadFailed",
            Self::ChecksumMismatch => "ChecksumMismatch",
        }
    }
}

/// Returns the entry whose end of life applies to `version`: its own, or else the newest of its minor version.
pub fn end_of_life<'a>(
    catalog: impl IntoIterator<Item = &'a KubernetesVersion>,
    version: Version,
) -> Option<&'a KubernetesVersionSpec> {
    let dated = catalog.into_iter().filter(|entry| !entry.spec.end_of_life.is_empty());
    let parsed = dated.filter_map(|entry| Some((Version::parse(entry.name())?, &entry.spec)));
    let related = parsed.filter(|(other, _)| other.has_minor_of(version));
    related
        .max_by_key(|(other, _)| (*other == version, *other))
        .map(|(_, spec)| spec)
}

/// Validates an entry of the catalog and returns all errors.
pub fn validate(entry: &KubernetesVersion) -> Vec<Cause> {
    let spec = &entry.spec;
    let mut errors = spec.rollout.validate();
    errors.extend(spec.withdrawal.iter().flat_map(Withdrawal::validate));
    for (field, text) in [
        ("metadata.name", &entry.metadata.name),
        ("spec.containerd", &spec.containerd),
        ("spec.runc", &spec.runc),
        ("spec.cniPlugins", &spec.cni_plugins),
    ] {
        if Version::parse(text).is_none_or(|version| version.to_string() != *text) {
            errors.push(cause(
                field,
                text,
                "must be a version with three numbers and without a leading v",
            ));
        }
    }
    if !spec.end_of_life.is_empty() && spec.end_of_life_time().is_none() {
        errors.push(cause(
            "spec.endOfLife",
            &spec.end_of_life,
            "must be a date such as 2027-06-28",
        ));
    }

    if !spec.mirror.is_empty() && !is_mirror(&spec.mirror) {
        // The value is not repeated, because it may contain a password.
        let rule = "must be an http or https URL without credentials or a query";
        errors.push(Cause::invalid(
            "spec.mirror",
            format!("Invalid value: {rule}, of at most {MAX_MIRROR_BYTES} bytes"),
        ));
    }
    if spec.mirror.starts_with("http://") && spec.sha256.values().all(BTreeMap::is_empty) {
        errors.push(Cause::invalid(
            "spec.sha256",
            "Required value: a mirror without HTTPS needs pinned checksums",
        ));
    }
    errors.extend(
        spec.sha256
            .iter()
            .find_map(|(architecture, pins)| validate_pins(architecture, pins)),
    );
    errors
}

fn is_mirror(url: &str) -> bool {
    let rest = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://"));
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~:/[]%".contains(&byte);
    let is_valid = |rest: &str| !rest.is_empty() && !rest.starts_with(['/', ':']) && rest.bytes().all(is_plain);
    url.len() <= MAX_MIRROR_BYTES && rest.is_some_and(is_valid)
}

fn validate_pins(architecture: &str, pins: &BTreeMap<String, String>) -> Option<Cause> {
    if !ARCHITECTURES.contains(&architecture) {
        return Some(cause("spec.sha256", architecture, "must be amd64 or arm64"));
    }
    let files = Vec::from_iter(
        CONTROL_PLANE_FILES
            .into_iter()
            .chain([KUBELET, CONTAINERD, RUNC, CNI_PLUGINS]),
    );
    let field = format!("spec.sha256[{architecture}]");
    pins.iter().find_map(|(file, sum)| {
        if !files.contains(&file.as_str()) {
            return Some(cause(&field, file, &format!("must be one of {}", files.join(", "))));
        }
        let is_valid = sum.len() == 64 && sum.bytes().all(|byte| byte.is_ascii_hexdigit());
        (!is_valid).then(|| cause(&format!("{field}[{file}]"), sum, "must be 64 hexadecimal digits"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn entry(name: &str, spec: &Value) -> KubernetesVersion {
        serde_json::from_value(json!({ "metadata": { "name": name }, "spec": spec })).unwrap()
    }

    #[test]
    fn files_have_their_upstream_paths_also_in_a_mirror() {
        let version = Version::parse("1.36.8").unwrap();
        let spec = json!({ "containerd": "2.0.1", "runc": "1.2.3", "cniPlugins": "1.6.2" });
        let files = entry("", &spec).spec.node_artifacts(version, "arm64");
        let expected = [
            "https://dl.k8s.io/release/v1.36.8/bin/linux/arm64/kubelet.sha256",
            "/containerd/containerd/releases/download/v2.0.1/containerd-2.0.1-linux-arm64.tar.gz.sha256sum",
            "https://github.com/opencontainers/runc/releases/download/v1.2.3/runc.sha256sum",
            "/containernetworking/plugins/releases/download/v1.6.2/cni-plugins-linux-arm64-v1.6.2.tgz.sha256",
        ];
        for (file, expected) in files.iter().zip(expected) {
            assert!(file.checksum_url.ends_with(expected), "{file:?}");
        }
        let spec = json!({ "mirror": "http://m/x/", "sha256": { "amd64": { "kube-apiserver": "a" } } });
        let files = entry("", &spec).spec.control_plane_artifacts(version, "amd64");
        assert_eq!(
            files[0].url,
            "http://m/x/dl.k8s.io/release/v1.36.8/bin/linux/amd64/kube-apiserver"
        );
        assert_eq!([&files[0].sha256, &files[1].sha256], ["a", ""]);
    }

    const DEADLINE: &str = "2027-01-11T00:00:00Z";

    /// Returns a catalog with 1.35.0, 1.34.5, 1.34.3 and 1.33.4, and those versions.
    fn catalog(withdrawn: &str) -> (Catalog, Vec<Version>) {
        let names = ["1.35.0", "1.34.5", "1.34.3", "1.33.4"];
        let entries = names.map(|name| {
            let withdrawal = json!({ "reason": "CVE-1", "deadline": DEADLINE });
            entry(
                name,
                &json!({ "withdrawal": withdrawn.contains(name).then_some(withdrawal) }),
            )
        });
        (
            Catalog::new(&entries),
            names.into_iter().filter_map(Version::parse).collect(),
        )
    }

    #[test]
    fn only_a_tenant_that_already_runs_a_withdrawn_release_gets_it() {
        const ALL: &str = "1.35.0 1.34.5 1.34.3 1.33.4";
        for (withdrawn, running, requested, expected) in [
            ("1.34.5", "", "1.34", "1.34.3"),
            ("1.34.3", "", "1.34.3", "1.34.5"),
            ("1.34.3", "1.34.3", "1.34.3", "1.34.3"),
            ("1.34.3", "1.34.5", "1.34.3", "1.34.5"),
            ("1.34.5", "1.34.3", "1.34.5", "1.34.3"),
            ("1.35.0", "1.34.3", "1.35", "Kubernetes 1.35.0 is withdrawn (CVE-1)"),
            ("1.33.4", "", "1.33", "Kubernetes 1.33.4 is withdrawn (CVE-1)"),
            (ALL, "", "1.34", "Kubernetes 1.34.5 is withdrawn (CVE-1)"),
            (ALL, "1.34.3", "1.34", "1.34.3"),
            ("1.34.3", "", "1.30", "(available versions: 1.35.0, 1.34.5, 1.33.4)"),
        ] {
            let (catalog, offered) = catalog(withdrawn);
            let running = Version::parse(running);
            let chosen = catalog.resolve(requested, running, &offered);
            match chosen.and_then(|chosen| catalog.check_use(chosen, running)) {
                Ok(version) => assert_eq!(version.to_string(), expected, "{requested} without {withdrawn}"),
                Err(error) => assert!(expected.ends_with(')') && error.0.ends_with(expected), "{error}"),
            }
        }
    }

    #[test]
    fn withdrawn_default_is_replaced_with_the_closest_usable_version() {
        let default = Version::parse("1.34.3").unwrap();
        for (withdrawn, expected, patches) in [
            ("", "1.34.3", 1),
            ("1.34.3", "1.34.5", 1),
            ("1.34.3 1.34.5", "1.35.0", 0),
        ] {
            let (catalog, offered) = catalog(withdrawn);
            assert_eq!(catalog.default_among(default, &offered).to_string(), expected);
            assert_eq!(catalog.patches_of(default).count(), patches);
        }
    }

    #[test]
    fn invalid_fields_are_named() {
        for (name, date, _) in INITIAL_VERSIONS {
            assert!(
                validate(&entry(name, &json!({ "endOfLife": date }))).is_empty(),
                "{name}"
            );
        }
        for (name, spec, field) in [
            ("1.36", json!({}), "metadata.name"),
            ("v1.36.8", json!({}), "metadata.name"),
            ("1.36.8", json!({ "runc": "1.2.3-/../x" }), "spec.runc"),
            ("1.36.8", json!({ "endOfLife": "2027-02-30" }), "spec.endOfLife"),
            ("1.36.8", json!({ "mirror": "https://ann:secret@m" }), "spec.mirror"),
            ("1.36.8", json!({ "mirror": "https://m/$(id)" }), "spec.mirror"),
            ("1.36.8", json!({ "mirror": "http://m" }), "spec.sha256"),
            (
                "1.36.8",
                json!({ "rollout": { "batchSize": 0 } }),
                "spec.rollout.batchSize",
            ),
            (
                "1.36.8",
                json!({ "withdrawal": { "reason": "CVE-1" } }),
                "spec.withdrawal.deadline",
            ),
            (
                "1.36.8",
                json!({ "withdrawal": { "deadline": DEADLINE } }),
                "spec.withdrawal.reason",
            ),
            ("1.36.8", json!({ "sha256": { "x86": {} } }), "spec.sha256"),
            (
                "1.36.8",
                json!({ "sha256": { "amd64": { "etcd": "" } } }),
                "spec.sha256[amd64]",
            ),
            (
                "1.36.8",
                json!({ "sha256": { "amd64": { "runc": "a" } } }),
                "spec.sha256[amd64][runc]",
            ),
        ] {
            let fields = Vec::from_iter(validate(&entry(name, &spec)).into_iter().map(|cause| cause.field));
            assert_eq!(fields, [field], "{spec}");
        }
    }
}
