//! Scopes of coordination: one region, or everything that belongs to no region.

use std::fmt;

use crate::object_ref::ObjectRef;
use hanse_api::kinds::REGION_LEASES;
use hanse_state::objects::ObjectKey;

/// Name of the fleet lease. It contains a dot, so it cannot collide with a region name, which is a DNS label.
const FLEET_LEASE: &str = "fleet.controllers";
/// Suffix that turns a lease's name into the name of its renewal object.
const RENEWAL_SUFFIX: &str = ".renewal";

/// The part of the installation that one lease covers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Scope {
    /// Work for the whole installation, and everything that belongs to no known region.
    Fleet,
    /// The clusters of one region and the tenants on them.
    Region(String),
}

impl Scope {
    /// Returns the name of the lease object.
    pub fn lease_name(&self) -> &str {
        match self {
            Self::Fleet => FLEET_LEASE,
            Self::Region(region) => region,
        }
    }

    /// Returns the name of the renewal object.
    pub fn renewal_name(&self) -> String {
        format!("{}{RENEWAL_SUFFIX}", self.lease_name())
    }

    /// Returns the key of the lease object. Its mod revision is the fencing token.
    pub fn lease_key(&self) -> ObjectKey {
        ObjectRef::cluster_scoped(self.lease_name()).key(REGION_LEASES)
    }

    /// Returns the key of the renewal object.
    pub fn renewal_key(&self) -> ObjectKey {
        ObjectRef::cluster_scoped(self.renewal_name()).key(REGION_LEASES)
    }

    /// Returns the region, or `None` for the fleet.
    pub fn region(&self) -> Option<&str> {
        match self {
            Self::Fleet => None,
            Self::Region(region) => Some(region),
        }
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Fleet => f.write_str("fleet"),
            Self::Region(region) => write!(f, "region {region}"),
        }
    }
}
