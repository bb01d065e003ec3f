//! What is kept of PersistentVolumes, their claims and classes, CSINodes and VolumeAttachments.

use super::fingerprint::hash;
use super::mobility;
use super::selector::one_of;
use super::shape::{Amounts, HOSTNAME, node_terms};
use super::size::ENTRY_BYTES;
use super::table::Summary;
use super::wire::{self, Object};
use hanse_api::nodes::labels::{REGION, ZONE};
use hanse_api::nodes::report::{ATTACHMENTS_PREFIX, Terms};
use hanse_api::quantity::Quantity;
use serde::de::IgnoredAny;

/// Annotation of a claim whose binding is complete.
pub(crate) const BOUND: &str = "pv.kubernetes.io/bind-completed";
/// Annotation of a claim: the node for which its volume is being provisioned.
pub(crate) const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
/// Maximum number of a node's CSI drivers whose limits are kept.
const MAX_DRIVERS: usize = 16;
/// Limit of a driver that has none. It is reported to show that the driver has registered.
const UNLIMITED: u64 = 99_999;

/// The nodes that reach a volume.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Reach {
    pub(crate) terms: Terms,
    /// Size of `terms` as JSON.
    pub(crate) bytes: usize,
    pub(crate) digest: u64,
}

impl Reach {
    fn new(terms: Terms) -> Self {
        let json = serde_json::json!(terms).to_string();
        Self {
            terms,
            bytes: json.len(),
            digest: hash(json),
        }
    }

    /// Estimates its memory. Short strings take up several times the size of their JSON.
    const fn heap_bytes(&self) -> usize {
        4 * self.bytes
    }
}

/// A PersistentVolume.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Volume {
    /// Fingerprints of the names and labels of the nodes whose disks may hold its data.
    pub(crate) holders: Box<[u64]>,
    pub(crate) reach: Reach,
    /// Its CSI driver. Empty if it has none.
    pub(crate) driver: String,
    /// True if every node that reaches it sees the same data.
    pub(crate) is_remote: bool,
    /// Its class, if it is unclaimed.
    pub(crate) available_in: Option<String>,
}

impl Summary for Volume {
    type Spec = wire::VolumeSpec;
    type Status = IgnoredAny;
    const PATH: &'static str = "/api/v1/persistentvolumes";
    /// Enough for about 20,000 volumes.
    const MAX_BYTES: usize = 12 << 20;

    fn of(Object { metadata, spec, .. }: Object<Self::Spec, Self::Status>) -> Option<Self> {
        let labels = [ZONE, REGION].map(|key| Some(one_of(key, metadata.labels.get(key)?.split("__"))));
        let labels = Vec::from_iter(labels.into_iter().flatten());
        let terms = node_terms(labels, spec.node_affinity.required.as_ref());
        Some(Self {
            holders: mobility::holders(&spec),
            reach: Reach::new(terms.unwrap_or_else(|_matches_no_node| vec![vec![one_of(HOSTNAME, [])]])),
            is_remote: spec.csi.is_some() || spec.nfs.is_some(),
            driver: spec.csi.map(|csi| csi.driver).unwrap_or_default(),
            available_in: spec.claim_ref.is_none().then_some(spec.storage_class_name),
        })
    }

    fn heap_bytes(&self) -> usize {
        size_of_val(&*self.holders)
            + self.reach.heap_bytes()
            + self.driver.len()
            + self.available_in.as_ref().map_or(0, String::len)
    }
}

/// A PersistentVolumeClaim.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Claim {
    pub(crate) volume: String,
    pub(crate) class: String,
    pub(crate) selected_node: Option<Box<Reach>>,
    pub(crate) is_bound: bool,
    pub(crate) is_deleted: bool,
    pub(crate) is_for_one_pod: bool,
    pub(crate) is_for_many_nodes: bool,
}

impl Summary for Claim {
    type Spec = wire::ClaimSpec;
    type Status = IgnoredAny;
    const PATH: &'static str = "/api/v1/persistentvolumeclaims";
    /// Enough for about 20,000 claims.
    const MAX_BYTES: usize = 5 << 20;

    fn of(Object { metadata, spec, .. }: Object<Self::Spec, Self::Status>) -> Option<Self> {
        let is_bound = !spec.volume_name.is_empty() && metadata.annotations.contains_key(BOUND);
        let node = metadata.annotations.get(SELECTED_NODE).filter(|_| !is_bound);
        Some(Self {
            selected_node: node.map(|name| Box::new(Reach::new(vec![vec![one_of(HOSTNAME, [name.as_str()])]]))),
            is_bound,
            is_deleted: metadata.deletion_timestamp.is_some(),
            is_for_one_pod: spec.access_modes.iter().any(|mode| mode == "ReadWriteOncePod"),
            is_for_many_nodes: spec.access_modes.iter().any(|mode| mode.ends_with("Many")),
            volume: spec.volume_name,
            class: spec.storage_class_name,
        })
    }

    fn heap_bytes(&self) -> usize {
        self.volume.len() + self.class.len() + self.selected_node.as_deref().map_or(0, Reach::heap_bytes)
    }
}

/// A StorageClass whose claims wait for their first pod.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Class {
    pub(crate) provisioner: String,
    pub(crate) reach: Reach,
}

impl Summary for Class {
    type Spec = IgnoredAny;
    type Status = IgnoredAny;
    const PATH: &'static str = "/apis/storage.k8s.io/v1/storageclasses";
    const MAX_BYTES: usize = 256 << 10;

    fn of(class: Object<Self::Spec, Self::Status>) -> Option<Self> {
        let terms = class
            .allowed_topologies
            .into_iter()
            .map(|term| term.match_label_expressions);
        (class.volume_binding_mode == "WaitForFirstConsumer").then(|| Self {
            provisioner: class.provisioner,
            reach: Reach::new(terms.filter(|term| !term.is_empty()).collect()),
        })
    }

    fn heap_bytes(&self) -> usize {
        self.provisioner.len() + self.reach.heap_bytes()
    }
}

/// The numbers of volumes that a CSINode permits, as resources.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct AttachLimits(pub(crate) Amounts);

impl Summary for AttachLimits {
    type Spec = wire::CsiNodeSpec;
    type Status = IgnoredAny;
    const PATH: &'static str = "/apis/storage.k8s.io/v1/csinodes";
    const MAX_BYTES: usize = 2 << 20;

    fn of(Object { spec, .. }: Object<Self::Spec, Self::Status>) -> Option<Self> {
        let limit = |driver: wire::CsiDriver| {
            (
                attachments(&driver.name),
                Quantity::whole(driver.allocatable.count.unwrap_or(UNLIMITED)),
            )
        };
        let limits = Amounts::from_iter(spec.drivers?.into_iter().map(limit).take(MAX_DRIVERS));
        (!limits.is_empty()).then_some(Self(limits))
    }

    fn heap_bytes(&self) -> usize {
        self.0.keys().map(|name| ENTRY_BYTES + name.len()).sum()
    }
}

/// Returns the resource that counts the volumes of a driver.
pub(crate) fn attachments(driver: &str) -> String {
    format!("{ATTACHMENTS_PREFIX}{driver}")
}

/// A VolumeAttachment.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Attachment {
    pub(crate) node: String,
}

impl Summary for Attachment {
    type Spec = wire::AttachmentSpec;
    type Status = IgnoredAny;
    const PATH: &'static str = "/apis/storage.k8s.io/v1/volumeattachments";
    /// Enough for about 20,000 attachments.
    const MAX_BYTES: usize = 4 << 20;

    fn of(Object { spec, .. }: Object<Self::Spec, Self::Status>) -> Option<Self> {
        Some(Self { node: spec.node_name })
    }

    fn heap_bytes(&self) -> usize {
        self.node.len()
    }
}
