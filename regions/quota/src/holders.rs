//! Reads quotas, tenant clusters and accounts from the local replica of a registry, and counts them for the ledger.

use hanse_api::access::Owner;
use hanse_api::access::quota::host::HostShare;
use hanse_api::access::quota::{
    Account, Amounts, Holding, Limits, QuotaAccount, Quotas, instance_amounts, parse_compute_limits, raise,
};
use hanse_api::fleet::TenantStore;
use hanse_api::fleet::delegation::Delegation;
use hanse_api::kinds::{KindName, PROJECTS, QUOTA_ACCOUNTS, SPACE_INSTANCES, TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::name::project_of_namespace;
use hanse_api::quantity::Quantity;
use hanse_api::tenants::config::TenantConfig;
use hanse_api::tenants::virtual_cluster_instance::SleepStatus;
use hanse_api::tenants::{ClusterRef, InstanceKind, TemplateRef, VciStatus, VirtualClusterInstance};
use hanse_api::{Reason, Status, Timestamp, json};
use hanse_ledger::allowances::{Allowances, consumer_id, registry_of};
use hanse_ledger::{Class, Count, Ledger, Scope, busy};
use hanse_state::objects::{ObjectError, ObjectKey, Objects, Op, StoredObject};
use hanse_state::{Access, keys, pb};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The kinds that count against instance quotas.
pub(crate) const INSTANCE_KINDS: [KindName; 2] = [VIRTUAL_CLUSTER_INSTANCES, SPACE_INSTANCES];
/// Page size for tenant clusters. Each may be about a megabyte.
const INSTANCE_PAGE: i64 = 64;

/// Returns the error for a request that the client must not repeat unchanged, or not yet.
pub(crate) fn rejected(reason: Reason, message: impl Into<String>) -> ObjectError {
    ObjectError::Rejected(Box::new(Status::new(reason, message)))
}

/// Returns the precondition that an object is still as it was `found`.
pub(crate) fn unchanged(key: ObjectKey, found: Option<&StoredObject>) -> Op {
    let revision = found.map_or(0, |stored| stored.revision);
    Op::Require { key, revision }
}

/// Returns the operation that writes an account.
pub(crate) fn put_account(key: ObjectKey, account: &Account, revision: Option<i64>) -> Result<Op, ObjectError> {
    Op::put(key, &serde_json::json!({ "spec": account }), revision)
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct ProjectFields {
    spec: ProjectSpecFields,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct ProjectSpecFields {
    quotas: Quotas,
}

/// Returns the quotas of the project with this namespace, and the precondition that they have not changed.
pub(crate) async fn load_quotas(objects: &Objects, namespace: &str) -> Result<(Quotas, Op), ObjectError> {
    let key = ObjectKey::new(&PROJECTS, "", project_of_namespace(namespace).unwrap_or(namespace));
    let projects = objects.api_of::<ProjectFields>(&PROJECTS).local();
    let found = projects.get_opt(&key.name).await?;
    let (quotas, revision) = found.map_or_else(Default::default, |found| (found.object.spec.quotas, found.revision));
    Ok((quotas, Op::Require { key, revision }))
}

/// The few fields of a tenant cluster that instance quotas depend on. It counts even if another field is invalid.
#[derive(Default, Deserialize)]
#[serde(default)]
struct InstanceFields {
    kind: String,
    spec: InstanceSpecFields,
    status: InstanceStatusFields,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct InstanceSpecFields {
    owner: Option<Owner>,
    template_ref: Option<TemplateRef>,
    cluster_ref: ClusterRef,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct InstanceStatusFields {
    sleep: SleepStatus,
    placement: PlacementFields,
    #[serde(rename = "reservedQuota")]
    reserved_quota: Amounts,
    #[serde(rename = "hostQuota")]
    host_quota: HostShare,
    store: StoreFields,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct StoreFields {
    cut_off_since: Option<Timestamp>,
    delegation: Option<Delegation>,
}

/// Returns the precondition that the registry `objects` is still in charge of a tenant, or `None` if it is not.
pub(crate) async fn in_charge(objects: &Objects, namespace: &str, name: &str) -> Result<Option<Op>, ObjectError> {
    let key = ObjectKey::new(&TENANT_STORES, namespace, name);
    let found = objects.get_local(&key).await?;
    let store = found
        .as_ref()
        .and_then(|found| json::from_slice::<TenantStore>(&found.value).ok());
    let is_in_charge = store.unwrap_or_default().spec.is_reconciled_by(registry_of(objects));
    Ok(is_in_charge.then(|| unchanged(key, found.as_ref())))
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct PlacementFields {
    cluster: String,
}

/// A tenant cluster or a space, as instance quotas see it. The amounts of a space include its reserved compute quota.
#[derive(Default)]
pub(crate) struct Instance {
    pub(crate) cluster: String,
    pub(crate) holding: Holding,
    /// What a space holds in its host cluster.
    pub(crate) held: Amounts,
    pub(crate) delegation: Option<Delegation>,
    /// True if it is delegated to a region that is cut off.
    pub(crate) is_cut_off: bool,
    /// Its template, and the time of its last wake.
    pub(crate) version: String,
}

impl Instance {
    /// Decodes a stored tenant cluster. One that cannot be decoded counts as active and without an owner.
    pub(crate) fn decode(value: &[u8]) -> Self {
        let InstanceFields { kind, spec, status } = json::from_slice(value).unwrap_or_default();

        let held = status.host_quota.held;
        let mut amounts = status.reserved_quota;
        raise(&mut amounts, &held);

        let sleep_status = VciStatus {
            sleep: status.sleep,
            ..VciStatus::default()
        };
        let template = spec.template_ref.as_ref().map(|reference| reference.name.as_str());
        let template = template.filter(|name| !name.is_empty());

        // An instance that sleeps has a zero for each limit that it would use once it wakes.
        let resource = InstanceKind::named(&kind).instances().plural;
        for name in instance_amounts(resource, true, template).into_keys() {
            amounts.insert(name, Quantity::ZERO);
        }
        amounts.extend(instance_amounts(resource, !sleep_status.is_asleep(), template));

        let woken = sleep_status.sleep.last_wake.map_or(0, |wake| wake.time.as_millis());
        let version = format!("{}/{woken}", template.unwrap_or_default());
        let placed = Some(status.placement.cluster).filter(|cluster| !cluster.is_empty());
        Self {
            cluster: placed.unwrap_or(spec.cluster_ref.cluster),
            holding: Holding {
                owner: spec.owner.unwrap_or_default(),
                amounts,
            },
            held,
            delegation: status.store.delegation,
            is_cut_off: status.store.cut_off_since.is_some(),
            version,
        }
    }

    /// Returns what a space can use in its host cluster. Before its first allotment, that is its reservation.
    pub(crate) fn on_host(&self) -> Holding {
        let mut holding = self.holding.clone();
        holding.amounts.extend(self.held.clone());
        holding
    }

    /// Returns the instances of `kind` in a namespace, by name.
    pub(crate) async fn list(
        objects: &Objects,
        kind: &KindName,
        namespace: &str,
    ) -> Result<BTreeMap<String, Self>, ObjectError> {
        let pages = objects.pager(kind, Some(namespace));
        let mut pages = pages.local().page_size(INSTANCE_PAGE);
        let mut instances = BTreeMap::new();
        while let Some(list) = pages.next().await? {
            for stored in list.items {
                instances.insert(stored.name, Self::decode(&stored.value));
            }
        }
        Ok(instances)
    }
}

/// Returns the name in the ledger of a tenant cluster or a space.
pub(crate) fn holder(kind: &KindName, name: &str) -> String {
    format!("{}/{name}", kind.plural)
}

/// Returns the ledger of a project's instance quotas. This server must have applied `revision`.
pub(crate) async fn instance_ledger(
    objects: &Objects,
    namespace: &str,
    revision: i64,
    quotas: &Quotas,
) -> Result<Ledger, ObjectError> {
    let scope = Scope::new(Class::Instances, namespace);
    let allowances = Allowances::load(objects, &scope).await?;

    // A region wakes tenant clusters, but creates none.
    let limits = quotas.instance_limits();
    let undivided = &limits.names() - &quotas.active_limits().names();
    let mut count = Count::new(scope, revision, limits);
    count.undivided = undivided;

    for kind in INSTANCE_KINDS {
        for (name, instance) in Instance::list(objects, &kind, namespace).await? {
            let id = consumer_id(&name, instance.delegation, &instance.holding.owner, &instance.version);
            count.add_reported(&holder(&kind, &name), id, &instance.holding);
        }
    }
    Ok(Ledger::new(count, allowances))
}

/// The owner and the own compute limits of a tenant cluster.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct TenantPolicy {
    pub(crate) owner: Owner,
    pub(crate) limits: Amounts,
}

impl TenantPolicy {
    pub(crate) fn of(vci: &VirtualClusterInstance) -> Self {
        Self {
            owner: vci.spec.owner.clone().unwrap_or_default(),
            limits: parse_compute_limits(&TenantConfig::of(vci).resource_quota),
        }
    }

    pub(crate) fn decode(value: &[u8]) -> Self {
        let instance = hanse_api::json::from_slice::<VirtualClusterInstance>(value).ok();
        let config = instance.as_ref().map(TenantConfig::of).unwrap_or_default();
        Self {
            owner: Instance::decode(value).holding.owner,
            limits: parse_compute_limits(&config.resource_quota),
        }
    }

    /// Returns the policy of a tenant cluster, and the precondition that the tenant cluster has not changed.
    pub(crate) async fn load(objects: &Objects, namespace: &str, name: &str) -> Result<(Self, Op), ObjectError> {
        let key = ObjectKey::new(&VIRTUAL_CLUSTER_INSTANCES, namespace, name);
        let found = objects.get_local(&key).await?;
        let _definition = match &found {
            Some(stored) => hanse_controller::reflector::parse_definition(key.kind, &stored.value).await,
            None => None,
        };
        let policy = found.as_ref().map(|stored| Self::decode(&stored.value));
        Ok((policy.unwrap_or_default(), unchanged(key, found.as_ref())))
    }
}

/// Returns the ID of the key space in a stored `TenantStore`.
pub(crate) fn decode_tenant_id(store: &[u8]) -> Option<String> {
    Some(json::from_slice::<TenantStore>(store).ok()?.spec.tenant)
}

/// Decodes an account. One that cannot be decoded has counted nothing, so it is counted again.
pub(crate) fn decode_account(value: &[u8]) -> Account {
    json::from_slice::<QuotaAccount>(value).unwrap_or_default().spec
}

/// The holders of one project's compute quotas: its spaces, and the accounts of all tenants that have a key space.
pub(crate) struct Accounts {
    /// Accounts and their revisions, by the name of the tenant cluster. `None` if the tenant was not counted yet.
    pub(crate) tenants: BTreeMap<String, Option<(Account, i64)>>,
    namespace: String,
    revision: i64,
    allowances: Allowances,
    delegations: BTreeMap<String, Delegation>,
    /// The project's spaces, by name.
    pub(crate) spaces: BTreeMap<String, Instance>,
}

impl Accounts {
    /// Reads the accounts. This server must have applied `revision`.
    pub(crate) async fn load(objects: &Objects, namespace: &str, revision: i64) -> Result<Self, ObjectError> {
        let allowances = Allowances::load(objects, &Scope::new(Class::Compute, namespace)).await?;

        let mut stored = BTreeMap::<String, (Account, i64)>::new();
        let mut pages = objects.pager(&QUOTA_ACCOUNTS, Some(namespace)).local();
        while let Some(list) = pages.next().await? {
            for account in list.items {
                stored.insert(account.name, (decode_account(&account.value), account.revision));
            }
        }

        let mut accounts = BTreeMap::new();
        let mut delegations = BTreeMap::new();
        if !allowances.is_undivided() {
            let stores = objects.api::<TenantStore>().within(namespace).local();
            let scan = stores.scan(|store| {
                if let Ok(store) = store
                    && let Some(delegation) = store.spec.delegation
                {
                    // Copies arrive in any order, so their revisions say nothing.
                    let account = stored
                        .remove(&store.key.name)
                        .filter(|(a, _)| a.tenant == store.spec.tenant);
                    accounts.insert(store.key.name.clone(), account);
                    delegations.insert(store.key.name, delegation);
                }
                Ok(())
            });
            scan.await?;
        }

        let prefix = keys::namespace_prefix(&TENANT_STORES, namespace).into_bytes();
        let request = pb::RangeRequest {
            range_end: keys::prefix_end(&prefix).into(),
            key: prefix.into(),
            keys_only: true,
            serializable: true,
            ..Default::default()
        };
        for store in objects.store().range(&Access::registry(), request).await?.kvs {
            let Some((_, name)) = keys::split_object_key(&TENANT_STORES, &store.key) else {
                continue;
            };
            // An account that is older than the store belongs to a deleted tenant of the same name.
            let account = stored
                .remove(name)
                .filter(|(_, written)| *written >= store.create_revision);
            accounts.entry(name.to_owned()).or_insert(account);
        }

        let spaces = Instance::list(objects, &SPACE_INSTANCES, namespace).await?;
        Ok(Self {
            tenants: accounts,
            namespace: namespace.to_owned(),
            revision,
            allowances,
            delegations,
            spaces,
        })
    }

    /// Returns the ledger of the compute quotas.
    pub(crate) fn ledger(&self, limits: &Limits) -> Ledger {
        let count = self.count(limits, |space| space.holding.clone());
        Ledger::new(count, self.allowances.clone())
    }

    /// Returns a ledger in which spaces count for what their hosts permit. It divides among the spaces what
    /// [`Self::ledger`] has already reserved for them, so it needs no allowances.
    pub(crate) fn host_ledger(&self, limits: &Limits) -> Ledger {
        Ledger::undivided(self.count(limits, Instance::on_host))
    }

    fn count(&self, limits: &Limits, of_space: fn(&Instance) -> Holding) -> Count {
        let scope = Scope::new(Class::Compute, &self.namespace);
        let mut count = Count::new(scope, self.revision, limits.clone());

        // Usage can also appear without a reservation: in a host's report, in a recount, or with a new tenant.
        count.unchanged = vec![
            Op::none_modified_since(&SPACE_INSTANCES, &self.namespace, self.revision),
            Op::none_modified_since(&QUOTA_ACCOUNTS, &self.namespace, self.revision),
            Op::none_created_since(&TENANT_STORES, &self.namespace, self.revision),
        ];

        for (name, account) in &self.tenants {
            if let Some((account, _)) = account {
                let id = consumer_id(name, self.delegations.get(name).copied(), &account.owner, "");
                count.add_reported(&holder(&VIRTUAL_CLUSTER_INSTANCES, name), id, &account.holding());
            }
        }
        for (name, space) in &self.spaces {
            count.add(&holder(&SPACE_INSTANCES, name), &of_space(space));
        }
        count
    }

    /// Returns the tenants for which any of `names` is not counted.
    pub(crate) fn uncounted(&self, names: &BTreeSet<String>) -> Vec<String> {
        let is_counted = |account: &Option<(Account, i64)>| account.as_ref().is_some_and(|(a, _)| a.counts(names));
        let uncounted = self.tenants.iter().filter(|(_, account)| !is_counted(account));
        uncounted.map(|(name, _)| name.clone()).collect()
    }

    /// Returns a 429 error unless all tenants are counted for each of `names`.
    pub(crate) fn ensure_counted(&self, names: &BTreeSet<String>) -> Result<(), ObjectError> {
        if names.is_empty() {
            return Ok(());
        }

        match self.uncounted(names).first() {
            Some(tenant) => Err(busy(&format!(
                "the usage of tenant cluster {tenant} is not counted yet"
            ))),
            None => Ok(()),
        }
    }
}
