//! What is decoded and kept of the objects of Dynamic Resource Allocation (DRA), in `resource.k8s.io/v1`.
//!
//! Before Kubernetes 1.34, a tenant can define that API with CRDs, so the objects may never have been validated.

use super::fingerprint::hash;
use super::selector::one_of;
use super::shape::{HOSTNAME, node_terms};
use super::size::{ENTRY_BYTES, json_bytes};
use super::table::{Summary, Table};
use super::wire::{MAX_NAME_BYTES, NodeSelector, Object};
use hanse_api::nodes::devices::{DeviceAttribute, resource};
use hanse_api::nodes::report::Terms;
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::collections::BTreeMap;
use tokio::sync::watch;

/// The DRA objects of a cluster. There are none before Kubernetes 1.34.
pub(crate) struct Tables {
    pub(crate) claims: watch::Sender<Table<Claim>>,
    pub(crate) templates: watch::Sender<Table<Requests>>,
    pub(crate) classes: watch::Sender<Table<Class>>,
    pub(crate) slices: watch::Sender<Table<Slice>>,
}

impl Tables {
    pub(crate) fn new() -> Self {
        Self {
            claims: watch::Sender::new(Table::new()),
            templates: watch::Sender::new(Table::new()),
            classes: watch::Sender::new(Table::new()),
            slices: watch::Sender::new(Table::new()),
        }
    }

    pub(crate) fn is_synced(&self) -> bool {
        self.claims.borrow().is_synced
            && self.templates.borrow().is_synced
            && self.classes.borrow().is_synced
            && self.slices.borrow().is_synced
    }

    /// Returns a future that completes once a table has changed after this call.
    pub(crate) fn changed(&self) -> impl Future<Output = ()> {
        let mut claims = self.claims.subscribe();
        let mut templates = self.templates.subscribe();
        let mut classes = self.classes.subscribe();
        let mut slices = self.slices.subscribe();
        async move {
            tokio::select! {
                _ = claims.changed() => {}
                _ = templates.changed() => {}
                _ = classes.changed() => {}
                _ = slices.changed() => {}
            }
        }
    }
}

/// The fields of an object that are not decoded.
type Other = BTreeMap<String, IgnoredAny>;

#[derive(Default, PartialEq, Hash, Deserialize)]
#[serde(default)]
pub(crate) struct Selector {
    pub(crate) cel: Cel,
}

#[derive(Default, PartialEq, Hash, Deserialize)]
#[serde(default)]
pub(crate) struct Cel {
    pub(crate) expression: String,
}

pub(crate) fn selector_bytes(selectors: &[Selector]) -> usize {
    selectors
        .iter()
        .map(|selector| ENTRY_BYTES + selector.cel.expression.len())
        .sum()
}

/// A DeviceClass.
#[derive(Default, PartialEq, Deserialize)]
#[serde(default)]
pub(crate) struct Class {
    pub(crate) selectors: Vec<Selector>,
}

impl Summary for Class {
    type Spec = Self;
    type Status = IgnoredAny;
    const PATH: &'static str = "/apis/resource.k8s.io/v1/deviceclasses";
    const IS_OPTIONAL_API: bool = true;
    const MAX_BYTES: usize = 256 << 10;

    fn of(object: Object<Self, IgnoredAny>) -> Option<Self> {
        Some(object.spec)
    }

    fn heap_bytes(&self) -> usize {
        selector_bytes(&self.selectors)
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct ClaimSpec {
    devices: DeviceClaim,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct DeviceClaim {
    requests: Option<Vec<DeviceRequest>>,
    #[serde(flatten)]
    other: Other,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct DeviceRequest {
    exactly: Request,
    #[serde(flatten)]
    other: Other,
}

/// A request for devices of one class.
#[derive(Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Request {
    pub(crate) device_class_name: String,
    pub(crate) selectors: Vec<Selector>,
    /// Unset with `allocationMode: All`.
    pub(crate) count: Option<u64>,
    admin_access: bool,
    #[serde(flatten)]
    other: Other,
}

/// The requests of a claim. As a summary, it is a ResourceClaimTemplate.
#[derive(PartialEq)]
pub(crate) struct Requests {
    pub(crate) all: Vec<Request>,
    pub(crate) digest: u64,
    /// A field whose effect on the allocation is not modelled.
    pub(crate) unmodelled: Option<String>,
}

/// Returns the start of a name, which a report may repeat many times.
fn shorten(name: &str) -> String {
    name[..name.floor_char_boundary(MAX_NAME_BYTES)].to_owned()
}

impl Requests {
    fn new(ClaimSpec { devices }: ClaimSpec) -> Self {
        let mut all = Vec::new();
        let mut other = devices.other;
        for mut request in devices.requests.unwrap_or_default() {
            other.append(&mut request.other);
            other.append(&mut request.exactly.other);
            if request.exactly.admin_access {
                other.insert("adminAccess".to_owned(), IgnoredAny);
            }

            request.exactly.device_class_name = shorten(&request.exactly.device_class_name);
            all.push(request.exactly);
        }
        all.shrink_to_fit();

        let is_neutral = |field: &str| ["allocationMode", "config", "name", "tolerations"].contains(&field);
        Self {
            digest: hash(Vec::from_iter(
                all.iter().map(|r| (&r.device_class_name, &r.selectors, r.count)),
            )),
            unmodelled: other
                .keys()
                .map(|field| shorten(field))
                .find(|field| !is_neutral(field)),
            all,
        }
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct TemplateSpec {
    spec: ClaimSpec,
}

impl Summary for Requests {
    type Spec = TemplateSpec;
    type Status = IgnoredAny;
    const PATH: &'static str = "/apis/resource.k8s.io/v1/resourceclaimtemplates";
    const IS_OPTIONAL_API: bool = true;
    const MAX_BYTES: usize = 2 << 20;

    fn of(object: Object<TemplateSpec, IgnoredAny>) -> Option<Self> {
        Some(Self::new(object.spec.spec))
    }

    fn heap_bytes(&self) -> usize {
        let bytes = |r: &Request| size_of::<Request>() + r.device_class_name.len() + selector_bytes(&r.selectors);
        self.all.iter().map(bytes).sum::<usize>() + self.unmodelled.as_ref().map_or(0, String::len)
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct ClaimStatus {
    allocation: Option<Allocation>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Allocation {
    devices: Results,
    node_selector: Option<NodeSelector>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Results {
    results: Vec<Allocated>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Allocated {
    driver: String,
    pool: String,
    device: String,
    admin_access: Option<bool>,
}

/// The nodes that reach the devices of an allocated claim.
#[derive(PartialEq)]
pub(crate) struct Reach {
    pub(crate) terms: Terms,
    /// Size of `terms` as JSON.
    pub(crate) bytes: usize,
}

/// A ResourceClaim.
#[derive(PartialEq)]
pub(crate) struct Claim {
    pub(crate) requests: Requests,
    pub(crate) is_deleted: bool,
    /// `None` unless it is allocated.
    pub(crate) reach: Option<Reach>,
    /// Fingerprints of the devices that it takes.
    pub(crate) devices: Box<[u64]>,
}

impl Summary for Claim {
    type Spec = ClaimSpec;
    type Status = ClaimStatus;
    const PATH: &'static str = "/apis/resource.k8s.io/v1/resourceclaims";
    const IS_OPTIONAL_API: bool = true;
    /// Enough for about 15,000 claims.
    const MAX_BYTES: usize = 12 << 20;

    fn of(
        Object {
            metadata, spec, status, ..
        }: Object<ClaimSpec, ClaimStatus>,
    ) -> Option<Self> {
        let results = status
            .allocation
            .iter()
            .flat_map(|allocation| &allocation.devices.results);
        let taken = results.filter(|result| result.admin_access != Some(true));
        Some(Self {
            requests: Requests::new(spec),
            is_deleted: metadata.deletion_timestamp.is_some(),
            devices: taken.map(|r| hash((&r.driver, &r.pool, &r.device))).collect(),
            reach: status.allocation.map(|allocation| {
                let terms = node_terms(Vec::new(), allocation.node_selector.as_ref());
                let terms = terms.unwrap_or_else(|_matches_no_node| vec![vec![one_of(HOSTNAME, [])]]);
                let bytes = json_bytes(&terms);
                Reach { terms, bytes }
            }),
        })
    }

    fn heap_bytes(&self) -> usize {
        self.requests.heap_bytes()
            + size_of_val(&*self.devices)
            + self.reach.as_ref().map_or(0, |reach| 4 * reach.bytes)
    }

    fn is_optional(&self) -> bool {
        self.reach.is_none()
    }
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct SliceSpec {
    driver: String,
    node_name: String,
    pool: Pool,
    devices: Option<Vec<Device>>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Pool {
    name: String,
    generation: i64,
    resource_slice_count: usize,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Device {
    name: String,
    attributes: Kind,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Kind {
    r#type: DeviceAttribute,
    profile: DeviceAttribute,
}

/// A ResourceSlice of one node.
#[derive(PartialEq)]
pub(crate) struct Slice {
    pub(crate) node: String,
    /// Fingerprint of its pool.
    pub(crate) pool: u64,
    pub(crate) generation: i64,
    /// Number of the slices of its pool.
    pub(crate) pool_size: usize,
    /// Fingerprints of its devices, by the resource that counts them.
    pub(crate) devices: BTreeMap<String, Vec<u64>>,
}

impl Summary for Slice {
    type Spec = SliceSpec;
    type Status = IgnoredAny;
    const PATH: &'static str = "/apis/resource.k8s.io/v1/resourceslices";
    const IS_OPTIONAL_API: bool = true;
    /// Enough for 1,000 nodes with 10 slices each.
    const MAX_BYTES: usize = 4 << 20;

    fn of(Object { spec, .. }: Object<SliceSpec, IgnoredAny>) -> Option<Self> {
        // These are copied or hashed for each device.
        if spec.driver.len().max(spec.pool.name.len()) > MAX_NAME_BYTES {
            return None;
        }
        let mut devices = BTreeMap::<_, Vec<_>>::new();
        for Device { name, attributes } in spec.devices.iter().flatten() {
            let kind = attributes.r#type.string.as_deref();
            let profile = attributes.profile.string.as_deref();
            let same = devices
                .entry(shorten(&resource(&spec.driver, kind, profile)))
                .or_default();
            same.push(hash((&spec.driver, &spec.pool.name, name)));
        }
        Some(Self {
            node: Some(spec.node_name).filter(|name| !name.is_empty())?,
            pool: hash((&spec.driver, &spec.pool.name)),
            generation: spec.pool.generation,
            pool_size: spec.pool.resource_slice_count,
            devices,
        })
    }

    fn heap_bytes(&self) -> usize {
        let kinds = self.devices.iter();
        self.node.len()
            + kinds
                .map(|(name, all)| ENTRY_BYTES + name.len() + size_of_val(&**all))
                .sum::<usize>()
    }
}
