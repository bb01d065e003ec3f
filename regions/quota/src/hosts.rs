//! Decides the allotments of the host namespaces of vClusters and spaces, and charges their projects for them.

use crate::holders::{Accounts, Instance, TenantPolicy, holder, in_charge, load_quotas, put_account};
use bytes::Bytes;
use futures::StreamExt;
use hanse_api::access::quota::host::{Allotment, HostRequests, HostUsage, is_enforced};
use hanse_api::access::quota::{Amounts, CountedResource, Limits, amount, base_name, growth};
use hanse_api::kinds::{PROJECTS, QUOTA_ACCOUNTS};
use hanse_api::name::project_of_namespace;
use hanse_api::quantity::Quantity;
use hanse_api::tenants::home;
use hanse_api::tenants::request::TenantRequest;
use hanse_api::tenants::{InstanceKind, VirtualClusterInstance};
use hanse_ledger::allowances::registry_of;
use hanse_ledger::{busy, busy_if_conflict};
use hanse_state::objects::{ObjectError, ObjectKey, Objects, Op, Stored, StoredObject, retry_on_conflict};
use hanse_state::{Access, KeySpaces, StoreError, WatchItem, WatchRequest, keys, pb};

/// A vCluster or a space whose host asks for its limits.
#[derive(Clone, Debug)]
pub struct Hosted {
    /// Its kind.
    pub kind: InstanceKind,
    /// Namespace of its project.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// Its UID.
    pub uid: String,
}

/// What an allotment is decided from.
struct Inputs<'a> {
    usage: &'a HostUsage,
    limits: Limits,
    accounts: Accounts,
    revision: i64,
}

impl Hosted {
    fn key(&self) -> ObjectKey {
        ObjectKey::new(self.kind.instances(), &self.namespace, &self.name)
    }

    fn holder(&self) -> String {
        holder(self.kind.instances(), &self.name)
    }

    fn account_key(&self) -> ObjectKey {
        ObjectKey::new(&QUOTA_ACCOUNTS, &self.namespace, &self.name)
    }

    /// Records `usage`. Returns the limits that the host must enforce, and the revision as of which they are current.
    ///
    /// # Errors
    ///
    /// Returns [`ObjectError::Rejected`] while the instance is not counted or its usage keeps changing, or the error of
    /// a store.
    pub async fn allotment(
        &self,
        objects: &Objects,
        tenants: &dyn KeySpaces,
        usage: &HostUsage,
    ) -> Result<(Allotment, i64), ObjectError> {
        let allotted = retry_on_conflict(|| self.attempt(objects, tenants, usage)).await;
        allotted.map_err(busy_if_conflict("the project's usage keeps changing"))
    }

    /// Records `requests` in the status, from where they are metered.
    ///
    /// # Errors
    ///
    /// Returns [`ObjectError::Rejected`] if the instance is gone or keeps changing, or the error of the store.
    pub async fn record(&self, objects: &Objects, requests: HostRequests) -> Result<(), ObjectError> {
        let recording = retry_on_conflict(|| async {
            let stored = objects.get_local(&self.key()).await?;
            let mut instance = self.identify(stored.ok_or_else(|| busy("it does not exist"))?)?;
            if instance.status.host_requests.as_deref() != Some(&requests) {
                home::submit(
                    &mut instance,
                    registry_of(objects),
                    TenantRequest::HostRequests(requests),
                );
                objects.commit(vec![instance.update()?]).await?;
            }
            Ok(())
        });
        recording.await.map_err(busy_if_conflict("it keeps changing"))
    }

    /// Returns `stored` if it is the instance that the agent means.
    fn identify(&self, stored: StoredObject) -> Result<Stored<VirtualClusterInstance>, ObjectError> {
        let instance = Stored::<VirtualClusterInstance>::decode(&self.key().kind, stored).ok();
        let instance = instance.filter(|instance| instance.metadata.uid == self.uid);
        instance.ok_or_else(|| busy("it has been replaced"))
    }

    async fn attempt(
        &self,
        objects: &Objects,
        tenants: &dyn KeySpaces,
        usage: &HostUsage,
    ) -> Result<(Allotment, i64), ObjectError> {
        let revision = objects.revision().await?;
        let (quotas, same_quotas) = load_quotas(objects, &self.namespace).await?;
        let stored = objects.get_local(&self.key()).await?;
        let stored = stored.ok_or_else(|| busy("it does not exist"))?;

        let limits = quotas.compute_limits();
        let mut own = Amounts::new();
        if self.kind == InstanceKind::Tenant {
            own = TenantPolicy::decode(&stored.value).limits;
            own.retain(|name, _| is_enforced(name));
        }
        if limits.is_empty() {
            let allotment = Allotment {
                version: 0,
                limits: own,
            };
            return Ok((allotment, revision));
        }

        let accounts = Accounts::load(objects, &self.namespace, revision).await?;
        let inputs = Inputs {
            usage,
            limits,
            accounts,
            revision,
        };
        let (allotment, mut ops) = match self.kind {
            InstanceKind::Tenant => self.for_tenant(&inputs, &own, self.count_pods(tenants).await?)?,
            InstanceKind::Space => self.for_space(&inputs, &stored)?,
        };

        if self.kind == InstanceKind::Tenant {
            let same_registry = in_charge(objects, &self.namespace, &self.name).await?;
            ops.push(same_registry.ok_or_else(|| busy("another registry is in charge of it"))?);
        }
        if ops.iter().any(Op::is_write) {
            ops.push(same_quotas);
            objects.commit(ops).await?;
        }
        Ok((allotment, revision))
    }

    async fn count_pods(&self, tenants: &dyn KeySpaces) -> Result<u64, StoreError> {
        let prefix = CountedResource::PODS.prefix.as_bytes();
        let request = pb::RangeRequest {
            key: Bytes::from_static(prefix),
            range_end: keys::prefix_end(prefix).into(),
            count_only: true,
            serializable: true,
            ..Default::default()
        };
        Ok(tenants
            .range(&Access::tenant(self.uid.clone()), request)
            .await?
            .count
            .unsigned_abs())
    }

    /// Returns the allotment of a vCluster: what the store has admitted. While some of its `pods` are not on the host,
    /// it also gets what the host may add to them, as far as that is available.
    fn for_tenant(&self, inputs: &Inputs<'_>, own: &Amounts, pods: u64) -> Result<(Allotment, Vec<Op>), ObjectError> {
        let Inputs {
            usage,
            limits,
            accounts,
            revision,
        } = inputs;
        let found = accounts.tenants.get(&self.name).cloned().flatten();
        let found = found.filter(|(account, _)| account.tenant == self.uid && account.counts(&limits.names()));
        let (mut account, written) = found.ok_or_else(|| busy("its usage is not counted yet"))?;
        let lends = usage.pods.is_some_and(|synced| synced < pods) && accounts.uncounted(&limits.names()).is_empty();

        let ledger = accounts.ledger(limits);
        let mut allotted = account.admitted();
        allotted.retain(|name, _| is_enforced(name));
        for (name, limit) in &mut allotted {
            if lends {
                let wanted = limit.plus(amount(&usage.pod_overhead, base_name(name)).times(pods));
                *limit = wanted
                    .min(ledger.available(&self.holder(), &account.owner, name))
                    .max(*limit);
            }
            *limit = own.get(name).copied().unwrap_or(Quantity::MAX).min(*limit);
        }

        let grows = !growth(&account.holding().amounts, &allotted).is_empty();
        let share = account.host.next(usage, allotted, *revision);
        let mut ops = Vec::new();
        if share != account.host {
            account.host = share;
            ops.push(put_account(self.account_key(), &account, Some(written))?);
            if grows {
                ops.extend(ledger.guard());
            }
        }
        Ok((account.host.allotment, ops))
    }

    /// Returns the allotment of a space: what it has reserved, or less if a later quota does not cover that for all.
    fn for_space(&self, inputs: &Inputs<'_>, stored: &StoredObject) -> Result<(Allotment, Vec<Op>), ObjectError> {
        let Inputs {
            usage,
            limits,
            accounts,
            revision,
        } = inputs;
        let mut space = self.identify(stored.clone())?;
        accounts.ensure_counted(&limits.names())?;

        let ledger = accounts.host_ledger(limits);
        let owner = Instance::decode(&stored.value).holding.owner;

        let allotted = limits.names().into_iter().map(|name| {
            let limit =
                amount(&space.status.reserved_quota, &name).min(ledger.available(&self.holder(), &owner, &name));
            (name, limit)
        });
        let share = space.status.host_quota.next(usage, allotted.collect(), *revision);
        let mut ops = Vec::new();
        if share != space.status.host_quota {
            space.status.host_quota = share.clone();
            ops.push(space.update()?);
            ops.extend(ledger.guard());
        }
        Ok((share.allotment, ops))
    }

    /// Completes when the instance, its account or its project may have changed after `revision`.
    ///
    /// # Errors
    ///
    /// Returns an error if a watch cannot be started.
    pub async fn changed(&self, objects: &Objects, revision: i64) -> Result<(), StoreError> {
        let project = ObjectKey::new(&PROJECTS, "", project_of_namespace(&self.namespace).unwrap_or_default());
        let mut watches = Vec::new();
        for key in [project, self.key(), self.account_key()] {
            let request = WatchRequest {
                key: key.storage_key().into(),
                start_revision: revision + 1,
                ..Default::default()
            };
            watches.push(objects.store().watch(&Access::registry(), request).await?);
        }

        let mut items = futures::stream::select_all(watches);
        while let Some(WatchItem::Progress { .. }) = items.next().await {}
        Ok(())
    }
}
