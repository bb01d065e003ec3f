//! The devices that a node type offers through Dynamic Resource Allocation (DRA, KEP-4381). Plans, quotas and bills
//! count them as resources named `devices/DRIVER/KIND`, a name that no container can request.

use super::ResourceList;
use crate::meta::is_default;
use crate::quantity::quantities;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Prefix of the resources that count devices.
pub const PREFIX: &str = "devices/";

/// Identical devices of one machine, as their driver publishes them in ResourceSlices.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Devices {
    /// Name of the DRA driver, such as `gpu.nvidia.com`.
    #[serde(skip_serializing_if = "is_default")]
    pub driver: String,
    /// Number of devices, from 1 to 128.
    #[serde(skip_serializing_if = "is_default")]
    pub count: u32,
    /// The attributes that selectors may use. NVIDIA's devices need `type`, and MIG devices also `profile`.
    #[serde(skip_serializing_if = "is_default")]
    pub attributes: BTreeMap<String, DeviceAttribute>,
    /// Capacity of one device, such as `memory: 80Gi`.
    #[serde(skip_serializing_if = "is_default", deserialize_with = "quantities")]
    #[schemars(extend("additionalProperties" = { "type": "string", "format": "quantity" }))]
    pub capacity: ResourceList,
}

/// The value of an attribute. Exactly one field is set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct DeviceAttribute {
    /// A text of at most 64 bytes.
    #[serde(skip_serializing_if = "is_default")]
    pub string: Option<String>,
    /// An integer.
    #[serde(skip_serializing_if = "is_default")]
    pub int: Option<i64>,
    /// True or false.
    #[serde(skip_serializing_if = "is_default")]
    pub bool: Option<bool>,
    /// A version of three numbers, such as `9.0.0`.
    #[serde(skip_serializing_if = "is_default")]
    pub version: Option<String>,
}

impl Devices {
    /// Returns the resource that counts them.
    pub fn resource(&self) -> String {
        let text = |name| self.attributes.get(name).and_then(|value| value.string.as_deref());
        resource(&self.driver, text("type"), text("profile"))
    }
}

/// Returns the resource that counts a device with these attributes `type` and `profile`. Only NVIDIA's drivers are
/// known to tell kinds of devices apart by them.
pub fn resource(driver: &str, kind: Option<&str>, profile: Option<&str>) -> String {
    match kind.unwrap_or_default() {
        _ if !driver.ends_with(".nvidia.com") => format!("{PREFIX}{driver}/device"),
        "mig" => format!("{PREFIX}{driver}/mig-{}", profile.unwrap_or_default()),
        kind => format!("{PREFIX}{driver}/{kind}"),
    }
}

/// Formats devices for a table, as in `8 gpu.nvidia.com/gpu`.
pub fn describe(all: &[Devices]) -> String {
    let one = |devices: &Devices| format!("{} {}", devices.count, &devices.resource()[PREFIX.len()..]);
    Vec::from_iter(all.iter().map(one)).join(", ")
}

/// Parses a semantic version that has no suffix.
pub fn parse_version(text: &str) -> Option<[u64; 3]> {
    let version = semver::Version::parse(text).ok()?;
    let has_suffix = !version.pre.is_empty() || !version.build.is_empty();
    (!has_suffix).then_some([version.major, version.minor, version.patch])
}
