//! Limits on what one identity, project or connected cluster may consume (docs/reference/limits.md).
//!
//! A limit has a built-in default. The ConfigMap [`DEFAULTS_NAME`] overrides it for the installation, and `spec.limits`
//! overrides it for one user, team, project or cluster.
//!
//! - [`quota`]: limits on the number and size of stored objects.
//! - [`tenant`]: defaults and ceilings for the settings of a tenant cluster.

pub mod quota;
pub mod tenant;

use crate::kinds::{CLUSTERS, KindName, PROJECTS, TEAMS, USERS};
use crate::status::Cause;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Name of the ConfigMap with the installation's defaults, in [`crate::kinds::PLATFORM_NAMESPACE`].
pub const DEFAULTS_NAME: &str = "hanse-limits";
/// Resource in `hanse.dev` on which the verb `update` allows changing limits. It exists only in roles, and is not
/// namespaced, so neither ownership nor a project role grants it.
pub const PERMISSION_RESOURCE: &str = crate::kinds::LIMITS.plural;
/// Value of a limit that is set to `unlimited`.
pub const UNLIMITED: u64 = u64::MAX;

const MIB: u64 = 1 << 20;

/// The `spec.limits` of an object, or the data of a ConfigMap.
pub type StringMap = BTreeMap<String, String>;

/// What a limit applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LimitScope {
    /// A user, or a team that acts through a key of its own.
    Identity,
    /// A project.
    Project,
    /// A connected cluster.
    Cluster,
}

impl LimitScope {
    /// Returns the scope of the limits that objects of `kind` set, if any.
    pub fn of(kind: &KindName) -> Option<Self> {
        match *kind {
            USERS | TEAMS => Some(Self::Identity),
            PROJECTS => Some(Self::Project),
            CLUSTERS => Some(Self::Cluster),
            _ => None,
        }
    }

    /// Returns the prefix of this scope's keys in the ConfigMap, or `None` if only objects set its limits.
    const fn key_prefix(self) -> Option<&'static str> {
        match self {
            Self::Identity => Some("user."),
            Self::Project => Some("project."),
            Self::Cluster => None,
        }
    }
}

/// A limit that administrators can change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limit {
    /// What it applies to.
    pub scope: LimitScope,
    /// Name, unique within the scope.
    pub name: &'static str,
    /// Built-in default.
    pub default: u64,
    range: (u64, u64),
    allows_unlimited: bool,
}

impl Limit {
    const fn new(scope: LimitScope, name: &'static str, default: u64) -> Self {
        Self {
            scope,
            name,
            default,
            range: (0, 1 << 50),
            allows_unlimited: true,
        }
    }

    const fn within(self, min: u64, max: u64) -> Self {
        Self {
            range: (min, max),
            ..self
        }
    }

    const fn always_limited(self) -> Self {
        Self {
            allows_unlimited: false,
            ..self
        }
    }

    /// Returns the path of the field that sets this limit.
    pub fn field(&self) -> String {
        format!("spec.limits.{}", self.name)
    }

    /// Formats an amount of what this limit counts, for a message.
    pub fn format(&self, amount: u64) -> String {
        if self.name.ends_with("-bytes") || self.name.ends_with("-size") {
            crate::quantity::format_bytes(amount)
        } else {
            amount.to_string()
        }
    }

    /// Parses a whole number with an optional suffix `Ki`, `Mi` or `Gi`, or `unlimited`.
    fn parse(&self, text: &str) -> Result<u64, String> {
        if text == "unlimited" && self.allows_unlimited {
            return Ok(UNLIMITED);
        }

        let suffixes = [("Ki", 1 << 10), ("Mi", MIB), ("Gi", 1 << 30)];
        let scaled = suffixes
            .into_iter()
            .find_map(|(suffix, factor)| Some((text.strip_suffix(suffix)?, factor)));
        let (digits, factor) = scaled.unwrap_or((text, 1));
        let value = digits.parse::<u64>().ok().and_then(|n| n.checked_mul(factor));

        let (min, max) = self.range;
        if let Some(value) = value
            && (min..=max).contains(&value)
        {
            return Ok(value);
        }
        let alternative = if self.allows_unlimited {
            ", or \"unlimited\""
        } else {
            ""
        };
        Err(format!(
            "Invalid value: {text:?}: must be a whole number from {min} to {max}{alternative}"
        ))
    }
}

const fn identity(name: &'static str, default: u64) -> Limit {
    Limit::new(LimitScope::Identity, name, default)
}

const fn project(name: &'static str, default: u64) -> Limit {
    Limit::new(LimitScope::Project, name, default)
}

/// Open watches, log streams and upgraded connections of one identity, per server.
pub const STREAMS: Limit = identity("streams", 500);
/// Bytes of one identity's request bodies that a server buffers at once.
pub const REQUEST_BYTES: Limit = identity("request-bytes", 32 * MIB).within(4 * MIB, 1 << 40);
/// Bytes of responses that a server holds for one identity, because its clients have not read them yet.
pub const RESPONSE_BYTES: Limit = identity("response-bytes", 256 * MIB).within(MIB, 1 << 40);
/// Audit events that one identity causes per minute and server. This is the default request rate of client-go.
pub const AUDIT_EVENTS_PER_MINUTE: Limit = identity("audit-events-per-minute", 300).within(1, 1 << 30);
/// Logins of one user per minute and server. Token refreshes of OIDC clients have the same limit, separately.
pub const LOGINS_PER_MINUTE: Limit = identity("logins-per-minute", 30).within(1, 1 << 30);
/// Size up to which an identity may grow one object, except for secrets and built-in Kubernetes kinds.
pub const MAX_OBJECT_SIZE: Limit = identity("max-object-size", 256 << 10);
/// The limits of the identity that the service accounts of a project's tenant clusters share at the gateway. They have
/// the names and defaults of a user's limits, and are read through those.
const SERVICE_ACCOUNT_LIMITS: [Limit; 3] = [
    Limit {
        scope: LimitScope::Project,
        ..RESPONSE_BYTES
    },
    Limit {
        scope: LimitScope::Project,
        ..STREAMS
    },
    Limit {
        scope: LimitScope::Project,
        ..AUDIT_EVENTS_PER_MINUTE
    },
];
/// Seconds for which a project's deleted tenant clusters can be restored. With 0, their data is dropped at once.
/// An inactive space sleeps for as long before it is deleted.
pub const UNDELETE_SECONDS: Limit = project("undelete-seconds", 24 * 3600)
    .within(0, 365 * 24 * 3600)
    .always_limited();
/// Deleted tenant clusters that a project retains.
pub const DELETED_TENANTS: Limit = project("deleted-tenants", 100).within(0, 1000).always_limited();
/// Deleted tenant clusters that a project retains for one owner.
pub const DELETED_TENANTS_PER_OWNER: Limit = project("deleted-tenants-per-owner", 10)
    .within(0, 1000)
    .always_limited();
/// Snapshots of one tenant cluster that users have requested and that have not failed.
pub const MANUAL_SNAPSHOTS: Limit = project("manual-snapshots-per-tenant", 20);
/// Total size of a project's snapshots in the installation's storage.
pub const SNAPSHOT_STORAGE_BYTES: Limit = project("snapshot-storage-bytes", 20 << 30);
/// Seconds for which snapshots outlive their tenant cluster. They are kept for at least [`UNDELETE_SECONDS`].
pub const ORPHANED_SNAPSHOT_SECONDS: Limit = project("orphaned-snapshot-seconds", 7 * 24 * 3600)
    .within(0, 365 * 24 * 3600)
    .always_limited();
/// GPUs of all models that a project's machines may have, unless it has its own GPU quota. Eight are one large machine.
pub const DEFAULT_GPU_QUOTA: Limit = project("default-gpu-quota", 8).within(0, 1_000_000);
/// Tenant clusters that are awake on one connected cluster. The maximum is what one agent's report can hold.
pub const CLUSTER_TENANTS: Limit = Limit::new(LimitScope::Cluster, "tenants", 250)
    .within(0, 2000)
    .always_limited();

/// Returns all limits.
pub fn all() -> impl Iterator<Item = Limit> {
    let quotas = quota::ALL.iter().flat_map(|quota| [quota.count, quota.bytes]);
    let settings = tenant::SETTINGS.iter().flat_map(|s| [s.default, s.ceiling]);
    let others = [
        MAX_OBJECT_SIZE,
        STREAMS,
        REQUEST_BYTES,
        RESPONSE_BYTES,
        AUDIT_EVENTS_PER_MINUTE,
        LOGINS_PER_MINUTE,
        CLUSTER_TENANTS,
        UNDELETE_SECONDS,
        DELETED_TENANTS,
        DELETED_TENANTS_PER_OWNER,
        MANUAL_SNAPSHOTS,
        SNAPSHOT_STORAGE_BYTES,
        ORPHANED_SNAPSHOT_SECONDS,
        DEFAULT_GPU_QUOTA,
    ];
    quotas.chain(settings).chain(others).chain(SERVICE_ACCOUNT_LIMITS)
}

/// The limits of one identity, project or cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LimitValues(BTreeMap<&'static str, u64>);

impl LimitValues {
    /// Combines the installation's `defaults` with an object's `own` limits. Invalid values, which the API rejects,
    /// have no effect.
    pub fn resolve(scope: LimitScope, defaults: &StringMap, own: &StringMap) -> Self {
        let value = |limit: Limit| {
            let parse = |text: &String| limit.parse(text).ok();
            let default = || defaults.get(&format!("{}{}", scope.key_prefix()?, limit.name));
            let value = own.get(limit.name).and_then(parse);
            Some((limit.name, value.or_else(|| default().and_then(parse))?))
        };
        Self(all().filter(|limit| limit.scope == scope).filter_map(value).collect())
    }

    /// Returns the value of `limit`, which is [`UNLIMITED`] if there is none.
    pub fn get(&self, limit: &Limit) -> u64 {
        self.configured(limit).unwrap_or(limit.default)
    }

    fn configured(&self, limit: &Limit) -> Option<u64> {
        self.0.get(limit.name).copied()
    }
}

fn value_error(scope: Option<LimitScope>, name: &str, text: &str) -> Option<String> {
    let in_scope = || all().filter(move |limit| Some(limit.scope) == scope);
    if let Some(limit) = in_scope().find(|limit| limit.name == name) {
        return limit.parse(text).err();
    }
    let names: Vec<&str> = in_scope().map(|limit| limit.name).collect();
    Some(if names.is_empty() {
        "Invalid value: limits are set on users, teams, projects and clusters, or with the prefix \"user.\" \
         or \"project.\" in the installation's defaults"
            .to_owned()
    } else {
        format!("Invalid value: unknown limit; supported limits: {}", names.join(", "))
    })
}

/// The part of the `spec` of a user, team, project or cluster that sets limits. It can be read even if the rest cannot.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LimitsSpec {
    /// The values as they are written, by the name of the limit.
    #[serde(deserialize_with = "crate::quantity::quantities")]
    pub limits: StringMap,
}

/// Validates the `spec.limits` of an object of `kind`, and returns all errors.
pub fn validate(kind: &KindName, limits: &StringMap) -> Vec<Cause> {
    let error = |(name, text): (&String, &String)| {
        let message = value_error(LimitScope::of(kind), name, text)?;
        Some(Cause::invalid(format!("spec.limits.{name}"), message))
    };
    limits.iter().filter_map(error).collect()
}

/// Validates the data of the ConfigMap with the installation's defaults, and returns all errors.
pub fn validate_defaults(data: &StringMap) -> Vec<Cause> {
    let error = |(key, text): (&String, &String)| {
        let mut scopes = [LimitScope::Identity, LimitScope::Project].into_iter();
        let found = scopes.find_map(|scope| Some((Some(scope), key.strip_prefix(scope.key_prefix()?)?)));
        let (scope, name) = found.unwrap_or((None, key));
        Some(Cause::invalid(format!("data[{key}]"), value_error(scope, name, text)?))
    };
    data.iter().filter_map(error).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(crate) fn map(entries: &[(&str, &str)]) -> StringMap {
        let owned = |(key, text): &(&str, &str)| ((*key).to_owned(), (*text).to_owned());
        entries.iter().map(owned).collect()
    }

    #[test]
    fn object_overrides_the_installation_which_overrides_the_built_in_default() {
        let defaults = map(&[("user.streams", "7"), ("user.request-bytes", "8Mi")]);
        let own = map(&[("streams", "unlimited")]);
        let values = LimitValues::resolve(LimitScope::Identity, &defaults, &own);
        assert_eq!(values.get(&STREAMS), UNLIMITED);
        assert_eq!(values.get(&REQUEST_BYTES), 8 * MIB);
        assert_eq!(values.get(&LOGINS_PER_MINUTE), LOGINS_PER_MINUTE.default);
    }

    #[test]
    fn unknown_limits_and_bad_values_are_rejected() {
        for (kind, name, text) in [
            (USERS, "stream", "1"),
            (USERS, "streams", "-1"),
            (USERS, "streams", "99999999999Gi"),
            (PROJECTS, "sessions", "1"),
            (PROJECTS, "max-store-bytes", "1"),
            (CLUSTERS, "tenants", "unlimited"),
            (crate::kinds::PROJECT_SECRETS, "tenants", "1"),
        ] {
            assert_eq!(validate(&kind, &map(&[(name, text)])).len(), 1, "{name} {text}");
        }
        let data = map(&[("user.streams", "1"), ("streams", "1"), ("cluster.tenants", "1")]);
        assert_eq!(validate_defaults(&data).len(), 2);
    }

    #[test]
    fn guide_lists_every_limit() {
        let guide = include_str!("../../../../docs/reference/limits.md");
        for limit in all() {
            let row = format!("| {:?} | `{}` |", limit.scope, limit.name);
            assert!(guide.contains(&row), "{row}");
        }
    }
}
