//! The kinds that the sync copies.

use hanse_api::kinds::{self, KindName};

/// The registry that writes an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rule {
    /// The management group.
    Down,
    /// The management group, except that each registry has its own status.
    DownWithoutStatus,
    /// The region.
    Up,
    /// Each registry writes one part, and gets a copy of the other.
    Split(Split),
    /// The region records Kubernetes events, and the sync moves them up.
    Event,
    /// The sync itself, and only in the region.
    Receipt,
}

/// The types of which each registry writes one part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Split {
    Store,
    Tenant,
    Environment,
    Claim,
    Credential,
    Provider,
}

/// The next versions of an object of which each registry writes one part.
#[derive(Debug)]
pub(super) struct Versions<T> {
    pub(super) region: T,
    pub(super) management: T,
}

impl<T: Clone> Versions<T> {
    /// Gives both registries `object`.
    pub(super) fn same(object: T) -> Self {
        Self {
            region: object.clone(),
            management: object,
        }
    }
}

/// What an object belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Owner {
    /// All registries.
    Fleet,
    /// The generation of one registry that is in its name.
    Allowance,
    /// It is one of the two objects that make up a tenant cluster. They change in one commit.
    Itself,
    /// The tenant cluster with the same name.
    SameName,
    /// The tenant cluster in its `spec.vClusterRef`.
    Reference,
    /// The claim or environment whose UID is this one of the dot-separated parts of its name.
    UidInName(usize),
}

/// A kind, and how it is copied.
pub(super) struct Kind {
    pub(super) name: KindName,
    pub(super) owner: Owner,
    pub(super) rule: Rule,
}

const fn kind(name: KindName, owner: Owner, rule: Rule) -> Kind {
    Kind { name, owner, rule }
}

/// Positions in [`KINDS`].
pub(super) const STORE: usize = 0;
pub(super) const INSTANCE: usize = 1;
pub(super) const RECEIPT: usize = KINDS.len() - 1;

/// The kinds, in the order in which a job copies them unless it has a reason for another.
#[rustfmt::skip]
pub(super) const KINDS: &[Kind] = &[
    kind(kinds::TENANT_STORES, Owner::Itself, Rule::Split(Split::Store)),
    kind(kinds::VIRTUAL_CLUSTER_INSTANCES, Owner::Itself, Rule::Split(Split::Tenant)),
    kind(kinds::QUOTA_ACCOUNTS, Owner::SameName, Rule::Up),
    kind(kinds::NODE_POOL_SETS, Owner::SameName, Rule::Up),
    kind(kinds::NODE_OBSERVATIONS, Owner::SameName, Rule::Up),
    kind(kinds::AVAILABILITY_RECORDS, Owner::SameName, Rule::Up),
    kind(kinds::NODE_ENVIRONMENTS, Owner::Reference, Rule::Split(Split::Environment)),
    kind(kinds::NODE_CLAIMS, Owner::Reference, Rule::Split(Split::Claim)),
    kind(kinds::NODE_CREDENTIALS, Owner::UidInName(0), Rule::Split(Split::Credential)),
    kind(kinds::PROVIDER_RECORDS, Owner::UidInName(2), Rule::Up),
    kind(kinds::NODE_LOGS, Owner::UidInName(0), Rule::Up),
    kind(kinds::REGIONS, Owner::Fleet, Rule::DownWithoutStatus),
    kind(kinds::SERVERS, Owner::Fleet, Rule::Down),
    kind(kinds::AGENT_KEYS, Owner::Fleet, Rule::Down),
    kind(kinds::CLUSTERS, Owner::Fleet, Rule::DownWithoutStatus),
    kind(kinds::PLACEMENT_POLICIES, Owner::Fleet, Rule::Down),
    kind(kinds::CLUSTER_ROLE_TEMPLATES, Owner::Fleet, Rule::Down),
    kind(kinds::KUBERNETES_VERSIONS, Owner::Fleet, Rule::Down),
    kind(kinds::WEBHOOKS, Owner::Fleet, Rule::Down),
    kind(kinds::PRICE_LISTS, Owner::Fleet, Rule::Down),
    kind(kinds::NODE_PROFILES, Owner::Fleet, Rule::Down),
    kind(kinds::NODE_PROVIDERS, Owner::Fleet, Rule::Split(Split::Provider)),
    kind(kinds::NODE_TYPES, Owner::Fleet, Rule::DownWithoutStatus),
    kind(kinds::GPU_RESERVATIONS, Owner::Fleet, Rule::Down),
    kind(kinds::PROJECTS, Owner::Fleet, Rule::Down),
    kind(kinds::ALLOTMENTS, Owner::Allowance, Rule::Down),
    kind(kinds::ALLOWANCE_REPORTS, Owner::Allowance, Rule::Up),
    kind(kinds::INCIDENT_LOGS, Owner::Allowance, Rule::Up),
    kind(kinds::EVENTS, Owner::Fleet, Rule::Event),
    kind(kinds::CLAIM_RECEIPTS, Owner::Reference, Rule::Receipt),
];
