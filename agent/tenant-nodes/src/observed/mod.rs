//! What the agent keeps of the objects of a tenant cluster. Nothing here sends a request.
//!
//! - `wire`: the fields that are decoded.
//! - `table`, `size`: the summaries of one resource, within a memory budget.
//! - `pod`, `node`, `namespace`, `volumes`, `devices`, `requests`, `buffers`: the summary of each kind.
//! - `shape`, `relations`: what decides on which nodes a pod can run.
//! - `mobility`: what ties a pod or a volume to its node.
//! - `fingerprint`, `selector`: labels and their selectors, as hashes.

pub(crate) mod buffers;
pub(crate) mod devices;
pub(crate) mod fingerprint;
pub(crate) mod mobility;
pub(crate) mod namespace;
pub(crate) mod node;
pub(crate) mod pod;
pub(crate) mod relations;
pub(crate) mod requests;
pub(crate) mod selector;
pub(crate) mod shape;
pub(crate) mod size;
pub(crate) mod table;
pub(crate) mod volumes;
pub(crate) mod wire;

use self::buffers::Buffer;
use self::namespace::Namespace;
use self::node::Node;
use self::pod::{BlockingBudget, DaemonSet, Pod, PriorityClass};
use self::requests::{Request, Template};
use self::table::Table;
use self::volumes::{AttachLimits, Attachment, Claim, Class, Volume};
use hanse_api::Timestamp;
use hanse_api::nodes::intent::NodesIntent;
use std::collections::BTreeMap;

/// The state that a report describes.
pub(crate) struct Observed<'a> {
    pub(crate) intent: &'a NodesIntent,
    pub(crate) pods: &'a Table<Pod>,
    pub(crate) nodes: &'a Table<Node>,
    pub(crate) daemon_sets: &'a Table<DaemonSet>,
    pub(crate) priorities: &'a Table<PriorityClass>,
    pub(crate) budgets: &'a Table<BlockingBudget>,
    pub(crate) volumes: &'a Table<Volume>,
    pub(crate) namespaces: &'a Table<Namespace>,
    pub(crate) claims: &'a Table<Claim>,
    pub(crate) classes: &'a Table<Class>,
    pub(crate) devices: &'a devices::Tables,
    pub(crate) attach_limits: &'a Table<AttachLimits>,
    pub(crate) attachments: &'a Table<Attachment>,
    pub(crate) requests: &'a Table<Request>,
    pub(crate) buffers: &'a Table<Buffer>,
    pub(crate) templates: &'a Table<Template>,
    pub(crate) refusals: &'a BTreeMap<String, String>,
    pub(crate) now: Timestamp,
}
