//! Two registries compete for one limit through allowances. Every server takes every step, in any order.

use crate::world::{REGIONAL_GROUP, random_millis, world};
use anyhow::{Result, ensure};
use hanse_api::Timestamp;
use hanse_api::access::quota::allowance::{Consumer, Demand};
use hanse_api::access::quota::{Account, Amounts, QuotaAccount, amount};
use hanse_api::fleet::delegation::RegionalRegistry;
use hanse_api::kinds::{ALLOWANCE_GRANTS, ALLOWANCE_REPORTS, QUOTA_ACCOUNTS, REGIONAL_REGISTRIES};
use hanse_api::quantity::Quantity;
use hanse_consensus::Node;
use hanse_controller::allowances::Allowances;
use hanse_state::objects::{ObjectError, ObjectKey, Objects, Op};
use tokio::time::sleep;

/// The namespace, the source, the key of the limit, and the name of each registry's account.
const GPUS: &str = "gpus";
const LIMIT: u64 = 8;

fn gpus(count: u64) -> Amounts {
    [(GPUS.to_owned(), Quantity::whole(count))].into()
}

/// Takes random steps, and fails if both registries together ever exceed the limit.
pub(crate) async fn compete(node: &Node) -> Result<()> {
    loop {
        sleep(random_millis(1..=600)).await;
        let Some(regional) = node.store(REGIONAL_GROUP) else {
            continue;
        };
        let sides = [Objects::new(node.management()), Objects::new(regional)];
        let side = rand::random_range(0..2_usize);
        let result = match rand::random_range(0..3_u8) {
            0 => adjust(&sides[side]).await.map(|()| None),
            1 => copy(&sides, side).await.map(|()| None),
            _ => consume(&sides, side).await,
        };
        match result {
            Ok(Some(sum)) => ensure!(sum <= Quantity::whole(LIMIT), "the limit is exceeded: {sum} of {LIMIT}"),
            Ok(None) | Err(ObjectError::PreconditionFailed { .. }) => {}
            Err(ObjectError::Store(error)) => tracing::info!(%error, side, "allowances"),
            Err(error) => return Err(error.into()),
        }
    }
}

/// Reads a registry's account and its revision. `counted` is its usage, and `reserved` what it waits for.
async fn account(objects: &Objects) -> Result<(Account, Option<i64>), ObjectError> {
    let found = objects.api::<QuotaAccount>().within(GPUS).local().get_opt(GPUS).await?;
    let unused = Account {
        counted: gpus(0),
        ..Account::default()
    };
    Ok(found.map_or((unused, None), |found| (found.object.spec, Some(found.revision))))
}

/// Grants or returns, from a replica that may be stale.
async fn adjust(objects: &Objects) -> Result<(), ObjectError> {
    let key = ObjectKey::new(&REGIONAL_REGISTRIES, "", REGIONAL_GROUP.0.to_string());
    if objects.get_local(&key).await?.is_none() {
        let mut registry = RegionalRegistry::default();
        registry.spec.group = REGIONAL_GROUP.0;
        objects.commit(vec![Op::put(key, &registry, None)?]).await?;
    }
    let (allowances, (account, revision)) = (Allowances::load(objects, GPUS, GPUS).await?, account(objects).await?);
    let (id, used) = (String::new(), account.counted);
    let demand = Demand {
        limits: gpus(LIMIT),
        consumers: vec![Consumer { id, used }],
        wanted: account.reserved,
        ..Demand::default()
    };
    let (key, revision) = (ObjectKey::new(&QUOTA_ACCOUNTS, GPUS, GPUS), revision.unwrap_or(0));
    let ops = allowances.step(demand, vec![Op::Require { key, revision }], Timestamp::default())?;
    if !ops.is_empty() {
        objects.commit(ops).await?;
    }
    Ok(())
}

/// Copies the grant down or the report up. The copy is read first, so that it is never replaced by an older version.
async fn copy(sides: &[Objects; 2], from: usize) -> Result<(), ObjectError> {
    let kind = [ALLOWANCE_GRANTS, ALLOWANCE_REPORTS][from];
    let key = ObjectKey::new(&kind, GPUS, format!("{GPUS}.{}.0", REGIONAL_GROUP.0));
    let old = sides[1 - from]
        .get_local(&key)
        .await?
        .map(|old| (old.value, old.revision));
    let new = sides[from]
        .get(&key)
        .await?
        .filter(|_| !world(|world| world.is_sync_cut[from]));
    let op = match (old, new.map(|new| new.value)) {
        (None, Some(value)) => Op::Create { key, value },
        (Some((old, expected)), Some(value)) if old != value => Op::Update { key, value, expected },
        _ => return Ok(()),
    };
    sides[1 - from].commit(vec![op]).await.map(drop)
}

/// Changes the usage of one side, or waits for more. After growth, returns a sum that both sides had at one instant.
async fn consume(sides: &[Objects; 2], side: usize) -> Result<Option<Quantity>, ObjectError> {
    let (own, other) = (&sides[side], &sides[1 - side]);
    let (allowances, (mut spec, revision)) = (Allowances::load(own, GPUS, GPUS).await?, account(own).await?);
    let mut next = std::mem::take(&mut spec.reserved);
    if next.is_empty() || rand::random_bool(0.3) {
        next = gpus(rand::random_range(0..=LIMIT));
    }
    let [before, after, most] = [&spec.counted, &next, &allowances.limits(&gpus(LIMIT), &[])].map(|a| amount(a, GPUS));
    match after <= most.max(before) {
        true => spec.counted = next,
        false => spec.reserved = next,
    }
    let object = QuotaAccount::new(&QUOTA_ACCOUNTS, GPUS, GPUS, spec);
    let put = Op::put(ObjectKey::new(&QUOTA_ACCOUNTS, GPUS, GPUS), &object, revision)?;
    let written = own.commit([vec![put], allowances.guards()].concat()).await?;
    if after <= before || after > most {
        return Ok(None);
    }
    world(|world| world.admissions[side] += 1);
    other.revision().await?;
    let sum = amount(&account(other).await?.0.counted, GPUS).plus(after);
    own.revision().await?;
    Ok((account(own).await?.1 == Some(written)).then_some(sum))
}
