//! Two registries compete for one limit through allowances. Every server takes every step, in any order.

use crate::world::{REGIONAL_GROUP, random_millis, world};
use anyhow::{Result, ensure};
use hanse_api::Timestamp;
use hanse_api::access::quota::{Account, Amounts, Holding, Limits, QuotaAccount, amount, growth};
use hanse_api::fleet::delegation::RegionalRegistry;
use hanse_api::kinds::{ALLOTMENTS, ALLOWANCE_REPORTS, QUOTA_ACCOUNTS, REGIONAL_REGISTRIES};
use hanse_api::quantity::Quantity;
use hanse_consensus::Node;
use hanse_ledger::allowances::Allowances;
use hanse_ledger::{Class, Count, Ledger, Needs, Scope};
use hanse_state::objects::{ObjectError, ObjectKey, Objects, Op};
use tokio::time::sleep;

/// The namespace, the key of the limit, and the name of each registry's account.
const GPUS: &str = "gpus";
const LIMIT: u64 = 8;
/// The index of the management group among the two sides. The other side is the regional registry.
const MANAGEMENT_SIDE: usize = 0;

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

/// A registry, as its local replica shows it.
struct Side {
    ledger: Ledger,
    /// `counted` is its usage, and `reserved` what it waits for.
    account: Account,
    /// Revision of the account.
    written: Option<i64>,
}

async fn load(objects: &Objects) -> Result<Side, ObjectError> {
    let scope = Scope::new(Class::Compute, GPUS);
    let revision = objects.store().revision();
    let allowances = Allowances::load(objects, &scope).await?;

    let found = objects.api::<QuotaAccount>().within(GPUS).local().get_opt(GPUS).await?;
    let written = found.as_ref().map(|found| found.revision);
    let unused = Account {
        counted: gpus(0),
        ..Account::default()
    };
    let account = found.map_or(unused, |found| found.object.spec);

    let mut count = Count::new(scope, revision, Limits::shared(gpus(LIMIT)));
    count.add(GPUS, &Holding::unowned(account.counted.clone()));
    let ledger = Ledger::new(count, allowances);
    Ok(Side {
        ledger,
        account,
        written,
    })
}

/// Allots or returns, from a replica that may be stale.
async fn adjust(objects: &Objects) -> Result<(), ObjectError> {
    let key = ObjectKey::new(&REGIONAL_REGISTRIES, "", REGIONAL_GROUP.0.to_string());
    if objects.get_local(&key).await?.is_none() {
        let mut registry = RegionalRegistry::default();
        registry.spec.group = REGIONAL_GROUP.0;
        objects.commit(vec![Op::put(key, &registry, None)?]).await?;
    }

    let Side { ledger, account, .. } = load(objects).await?;
    let needs = Needs {
        waiting: growth(&account.counted, &account.reserved),
        ..Needs::default()
    };
    let ops = ledger.rebalance(&needs, Timestamp::default())?;
    if !ops.is_empty() {
        objects.commit(ops).await?;
    }
    Ok(())
}

/// Copies the allotment down or the report up. The copy is read first, so that it is never replaced by an older
/// version.
async fn copy(sides: &[Objects; 2], from: usize) -> Result<(), ObjectError> {
    let source = &sides[from];
    let target = &sides[1 - from];
    let kind = if from == MANAGEMENT_SIDE {
        ALLOTMENTS
    } else {
        ALLOWANCE_REPORTS
    };
    let key = ObjectKey::new(&kind, GPUS, format!("{}.{}.0", Class::Compute.name(), REGIONAL_GROUP.0));

    let old = target.get_local(&key).await?.map(|old| (old.value, old.revision));
    let Some(value) = source.get(&key).await?.map(|new| new.value) else {
        return Ok(());
    };
    if world(|world| world.is_sync_cut[from]) {
        return Ok(());
    }

    let op = match old {
        None => Op::Create { key, value },
        Some((old, expected)) if old != value => Op::Update { key, value, expected },
        Some(_) => return Ok(()),
    };
    target.commit(vec![op]).await.map(drop)
}

/// Changes the usage of one side, or waits for more. After growth, returns a sum that both sides had at one instant.
async fn consume(sides: &[Objects; 2], side: usize) -> Result<Option<Quantity>, ObjectError> {
    let own = &sides[side];
    let other = &sides[1 - side];
    let Side {
        mut ledger,
        account: mut spec,
        written,
    } = load(own).await?;

    let mut next = std::mem::take(&mut spec.reserved);
    if next.is_empty() || rand::random_bool(0.3) {
        next = gpus(rand::random_range(0..=LIMIT));
    }
    let before = amount(&spec.counted, GPUS);
    let after = amount(&next, GPUS);

    let fits = ledger
        .reserve(GPUS, &Holding::unowned(next.clone()), Timestamp::default())
        .is_ok();
    if fits {
        spec.counted = next;
    } else {
        spec.reserved = next;
    }

    let object = QuotaAccount::new(&QUOTA_ACCOUNTS, GPUS, GPUS, spec);
    let put = Op::put(ObjectKey::new(&QUOTA_ACCOUNTS, GPUS, GPUS), &object, written)?;
    let written = own.commit([vec![put], ledger.guard()].concat()).await?;
    if after <= before || !fits {
        return Ok(None);
    }
    world(|world| world.admissions[side] += 1);

    // If this side's account is unchanged after the other's was read, both amounts held at the time of that read.
    other.revision().await?;
    let sum = amount(&load(other).await?.account.counted, GPUS).plus(after);
    own.revision().await?;
    let is_unchanged = load(own).await?.written == Some(written);
    Ok(is_unchanged.then_some(sum))
}
