//! The kinds that the sync copies.

use hanse_api::kinds::{self, KindName};

/// The registry that decides the contents of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rule {
    /// The management group.
    Down,
    /// The management group, except that each registry has its own status.
    DownWithoutStatus,
    /// The region.
    Up,
    /// The region, once it has received the object.
    HandedOver,
    /// Both.
    Merged,
    /// Both, except that the management group decides its existence and its `spec`.
    MergedStatus,
    /// The region records Kubernetes events, and the sync moves them up.
    Event,
}

/// What an object belongs to. The objects of a tenant cluster are copied in this order.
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

/// Positions in [`KINDS`].
pub(super) const STORE: usize = 0;
pub(super) const INSTANCE: usize = 1;

pub(super) const KINDS: &[(KindName, Owner, Rule)] = &[
    (kinds::TENANT_STORES, Owner::Itself, Rule::Merged),
    (kinds::VIRTUAL_CLUSTER_INSTANCES, Owner::Itself, Rule::MergedStatus),
    (kinds::QUOTA_ACCOUNTS, Owner::SameName, Rule::HandedOver),
    (kinds::NODE_POOL_SETS, Owner::SameName, Rule::HandedOver),
    (kinds::NODE_OBSERVATIONS, Owner::SameName, Rule::HandedOver),
    (kinds::NODE_ENVIRONMENTS, Owner::Reference, Rule::Merged),
    (kinds::NODE_CLAIMS, Owner::Reference, Rule::Merged),
    (kinds::NODE_CREDENTIALS, Owner::UidInName(0), Rule::Merged),
    (kinds::PROVIDER_RECORDS, Owner::UidInName(2), Rule::HandedOver),
    (kinds::NODE_LOGS, Owner::UidInName(0), Rule::HandedOver),
    (kinds::REGIONS, Owner::Fleet, Rule::DownWithoutStatus),
    (kinds::SERVERS, Owner::Fleet, Rule::Down),
    (kinds::AGENT_KEYS, Owner::Fleet, Rule::Down),
    (kinds::CLUSTERS, Owner::Fleet, Rule::DownWithoutStatus),
    (kinds::PLACEMENT_POLICIES, Owner::Fleet, Rule::Down),
    (kinds::CLUSTER_ROLE_TEMPLATES, Owner::Fleet, Rule::Down),
    (kinds::KUBERNETES_VERSIONS, Owner::Fleet, Rule::Down),
    (kinds::WEBHOOKS, Owner::Fleet, Rule::Down),
    (kinds::PRICE_LISTS, Owner::Fleet, Rule::Down),
    (kinds::NODE_PROFILES, Owner::Fleet, Rule::Down),
    (kinds::NODE_PROVIDERS, Owner::Fleet, Rule::MergedStatus),
    (kinds::NODE_TYPES, Owner::Fleet, Rule::MergedStatus),
    (kinds::GPU_RESERVATIONS, Owner::Fleet, Rule::Down),
    (kinds::PROJECTS, Owner::Fleet, Rule::Down),
    (kinds::ALLOWANCE_GRANTS, Owner::Allowance, Rule::Down),
    (kinds::ALLOWANCE_REPORTS, Owner::Allowance, Rule::Up),
    (kinds::EVENTS, Owner::Fleet, Rule::Event),
];
