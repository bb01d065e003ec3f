//! What the `apps` controller needs to know about a destination, whatever its kind.

use hanse_api::ObjectMeta;
use hanse_api::apps::app_instance::DestinationKind;
use hanse_api::tenants::virtual_cluster_instance::host;
use hanse_api::tenants::{Phase, VirtualClusterInstance, space};

use crate::app_cache::DestinationKey;
use crate::cache::ManagementCache;

/// Whether helm can work in a destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Availability {
    Ready,
    Asleep,
    /// It is starting or has failed, or its agent is offline.
    NotReady,
    /// An external tenant cluster, for which the agent has no keys.
    Unsupported,
}

pub(super) struct Destination<'a> {
    pub(super) kind: DestinationKind,
    pub(super) metadata: &'a ObjectMeta,
    pub(super) revision: i64,
    /// Connected cluster whose agent reaches it.
    pub(super) cluster: &'a str,
    pub(super) availability: Availability,
    /// The tenant cluster or space.
    pub(super) instance: Option<&'a VirtualClusterInstance>,
}

impl<'a> Destination<'a> {
    pub(super) fn find(cache: &'a ManagementCache, (kind, key): &DestinationKey) -> Option<Self> {
        let (metadata, revision, instance) = match kind {
            DestinationKind::Cluster => cache
                .clusters
                .get(key)
                .map(|c| (&c.object.metadata, c.revision, None))?,
            DestinationKind::Tenant | DestinationKind::Space => {
                let all = if *kind == DestinationKind::Space {
                    &cache.spaces.instances
                } else {
                    &cache.tenants
                };
                all.get(key)
                    .map(|i| (&i.object.metadata, i.revision, Some(i.object.as_ref())))?
            }
        };

        let cluster = instance.map_or(metadata.name.as_str(), host);
        let is_online = cache
            .clusters
            .get_by_name(cluster)
            .is_some_and(|c| c.object.status.online);
        let availability = match instance {
            Some(instance) if instance.spec.external => Availability::Unsupported,
            _ if !is_online || metadata.deletion_timestamp.is_some() => Availability::NotReady,
            Some(instance) if instance.status.is_asleep() => Availability::Asleep,
            Some(instance) if instance.status.phase != Phase::Ready => Availability::NotReady,
            Some(_) | None => Availability::Ready,
        };

        Some(Self {
            kind: *kind,
            metadata,
            revision,
            cluster,
            availability,
            instance,
        })
    }

    pub(super) fn space(&self) -> Option<&'a VirtualClusterInstance> {
        self.instance.filter(|_| self.kind == DestinationKind::Space)
    }

    /// Returns true if a release can be removed. The API of a sleeping space is still there.
    pub(super) fn can_uninstall(&self) -> bool {
        let has_api = self
            .space()
            .is_some_and(|found| space::has_condition(found, space::INITIALIZED));
        self.availability == Availability::Ready || self.availability == Availability::Asleep && has_api
    }

    /// Explains why helm cannot work here now.
    pub(super) fn explain(&self) -> String {
        let problem = match self.availability {
            Availability::Asleep => "is asleep; wake it to continue",
            Availability::Unsupported => "is external; install into it with helm instead",
            Availability::Ready | Availability::NotReady => "is not ready, or its agent is offline; see its status",
        };
        format!("{} {} {problem}", self.kind.noun(), self.metadata.name)
    }
}
