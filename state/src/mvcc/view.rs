//! Reads of one key space at one revision. Used both by transactions that are being applied and by concurrent readers.

use crate::engine::{Cf, Engine};
use crate::error::StoreError;
use crate::mvcc::cost::read_cost;
use crate::mvcc::index::{Index, KeyRange, Version};
use crate::mvcc::space::Space;
use crate::mvcc::{Shared, record};
use crate::pb::{self, compare, range_request};
use bytes::Bytes;
use std::cmp::Ordering;
use std::collections::HashMap;

/// Number of values from which one engine scan is cheaper than point reads.
const MIN_VALUES_FOR_SCAN: usize = 12;
/// Number of versions that a scan steps over before it seeks instead.
const MAX_STEPS_BEFORE_SEEK: usize = 6;

/// Values that are staged but not yet written, by engine key. After a migration, key spaces can share a revision.
#[derive(Debug, Default)]
pub(crate) struct StagedValues {
    values: HashMap<Bytes, Bytes>,
    /// Engine keys of the batch that is being staged.
    pub(crate) added: Vec<Bytes>,
}

impl StagedValues {
    pub(crate) fn insert(&mut self, version_key: Bytes, value: Bytes) {
        self.added.push(version_key.clone());
        self.values.insert(version_key, value);
    }

    pub(crate) fn remove(&mut self, version_key: &[u8]) {
        self.values.remove(version_key);
    }
}

/// A read view of a key space.
pub(crate) struct View<'a> {
    pub(crate) engine: &'a dyn Engine,
    pub(crate) space: &'a Space,
    pub(crate) pending: Option<&'a StagedValues>,
    /// Latest revision that the view includes.
    pub(crate) at: i64,
    /// Revision of the group, for response headers.
    pub(crate) revision: i64,
    pub(crate) compact_revision: i64,
}

/// Returns a view of the key space at the published revision.
pub(crate) fn published_view<'a>(shared: &'a Shared, space: &'a Space) -> View<'a> {
    // The order matters: a compact revision is published only after the revisions below it.
    let compact_revision = space.compact_revision();
    let revision = shared.revision();
    View {
        engine: shared.engine.as_ref(),
        space,
        pending: None,
        at: revision,
        revision,
        compact_revision,
    }
}

/// The index entries that match a range request, before their values are read.
pub(crate) struct RangeMatches {
    hits: Vec<(Bytes, Version)>,
    count: i64,
    more: bool,
    /// True if `hits` is in ascending key order.
    ascending: bool,
}

impl RangeMatches {
    /// Returns the number of bytes that building the response needs.
    pub(crate) fn cost(&self, req: &pb::RangeRequest) -> u64 {
        let reads_values = !req.keys_only || read_extent(req).all_values;
        let cost = |(key, version): &(Bytes, Version)| {
            let value = if reads_values { u64::from(version.size) } else { 0 };
            read_cost(key, value)
        };
        self.hits.iter().map(cost).sum()
    }
}

/// What a range request loads regardless of its limit, in order to sort or filter.
pub(crate) struct ReadExtent {
    pub(crate) all_keys: bool,
    pub(crate) all_values: bool,
}

/// Returns what [`View::find`] and [`View::build_response`] may load for a request.
pub(crate) fn read_extent(req: &pb::RangeRequest) -> ReadExtent {
    let (target, order) = sorting(req);
    ReadExtent {
        all_keys: target != Target::Key || order != Order::Ascending || has_filters(req),
        all_values: target == Target::Value,
    }
}

impl View<'_> {
    /// Returns the revision at which a range request reads.
    pub(crate) fn read_revision(&self, req: &pb::RangeRequest) -> Result<i64, StoreError> {
        if req.revision > self.revision {
            return Err(StoreError::FutureRevision { current: self.revision });
        }
        let at = if req.revision <= 0 { self.at } else { req.revision };
        if at < self.compact_revision {
            return Err(StoreError::Compacted {
                compact_revision: self.compact_revision,
            });
        }
        Ok(at)
    }

    /// Looks up a range in the index. Sorting by value needs the values, so in that case [`View::build_response`]
    /// applies the limit.
    pub(crate) fn find(&self, req: &pb::RangeRequest, at: i64) -> RangeMatches {
        let range = KeyRange::new(&req.key, &req.range_end);
        let index = self.space.index.read();
        if req.count_only {
            let count = count(index.range(&range, at).count());
            return RangeMatches {
                hits: Vec::new(),
                count,
                more: false,
                ascending: true,
            };
        }

        let limit = usize::try_from(req.limit)
            .ok()
            .filter(|limit| *limit > 0)
            .unwrap_or(usize::MAX);
        let (target, order) = sorting(req);
        if target == Target::Key && order == Order::Ascending && !has_filters(req) {
            return find_in_order(&index, &range, at, limit);
        }

        // Without a sort order, etcd takes `limit + 1` keys and then sorts them. With one, it sorts first.
        let limit_before_sort = req.sort_order == i32::from(range_request::SortOrder::None) && !has_filters(req);
        let mut total = 0;
        let mut hits = Vec::new();
        for (key, version) in index.range(&range, at) {
            total += 1;
            if passes_filters(req, version) && (!limit_before_sort || hits.len() <= limit) {
                hits.push((Bytes::copy_from_slice(key), *version));
            }
        }
        drop(index);

        if target == Target::Value {
            return RangeMatches {
                hits,
                count: count(total),
                more: false,
                ascending: true,
            };
        }

        sort(&mut hits, order, |(a_key, a), (b_key, b)| match target {
            Target::Version => a.version.cmp(&b.version),
            Target::Create => a.created.cmp(&b.created),
            Target::Mod => a.modified.cmp(&b.modified),
            Target::Key | Target::Value => a_key.cmp(b_key),
        });

        let more = hits.len() > limit;
        hits.truncate(limit);
        let ascending = target == Target::Key && order == Order::Ascending;
        RangeMatches {
            hits,
            count: count(total),
            more,
            ascending,
        }
    }

    /// Reads the values of the matches and builds the response. Returns `None` if a value was pruned concurrently.
    pub(crate) fn build_response(
        &self,
        req: &pb::RangeRequest,
        matches: RangeMatches,
    ) -> Result<Option<pb::RangeResponse>, StoreError> {
        let (target, order) = sorting(req);
        let mut more = matches.more;
        let by_value = target == Target::Value;

        let kvs = if req.keys_only && !by_value {
            let without_value = |(key, version): (Bytes, Version)| record::key_value(key, &version, Bytes::new());
            Some(matches.hits.into_iter().map(without_value).collect())
        } else if matches.ascending && matches.hits.len() >= MIN_VALUES_FOR_SCAN && self.pending.is_none() {
            self.scan_values(matches.hits)?
        } else {
            self.point_reads(matches.hits)?
        };
        let Some(mut kvs) = kvs else {
            return Ok(None);
        };

        if by_value {
            sort(&mut kvs, order, |a: &pb::KeyValue, b| a.value.cmp(&b.value));
            if let Some(limit) = usize::try_from(req.limit).ok().filter(|limit| *limit > 0) {
                more = kvs.len() > limit;
                kvs.truncate(limit);
            }
            if req.keys_only {
                for kv in &mut kvs {
                    kv.value = Bytes::new();
                }
            }
        }

        Ok(Some(pb::RangeResponse {
            header: header(self.revision),
            kvs,
            more,
            count: matches.count,
        }))
    }

    fn point_reads(&self, hits: Vec<(Bytes, Version)>) -> Result<Option<Vec<pb::KeyValue>>, StoreError> {
        let mut out = Vec::with_capacity(hits.len());
        for (key, version) in hits {
            let Some(value) = self.value(&key, &version)? else {
                return Ok(None);
            };
            out.push(record::key_value(key, &version, value));
        }
        Ok(Some(out))
    }

    /// Reads the values of `hits`, which must be in ascending order, with one engine scan.
    fn scan_values(&self, hits: Vec<(Bytes, Version)>) -> Result<Option<Vec<pb::KeyValue>>, StoreError> {
        let (Some((first_key, first)), Some((last_key, last))) = (hits.first(), hits.last()) else {
            return Ok(Some(Vec::new()));
        };

        let start = self.space.version_key(first_key, first.modified);
        let mut end = self.space.version_key(last_key, last.modified);
        // The end is exclusive, so extend it to the smallest key after the last one.
        end.push(0);
        let mut cursor = self.engine.cursor(Cf::Key, &start, &end)?;

        let mut out = Vec::with_capacity(hits.len());
        for (key, version) in hits {
            let target_key = self.space.version_key(&key, version.modified);
            let mut steps = 0;
            let value = loop {
                match cursor.current() {
                    Some((at, _)) if at < target_key.as_slice() && steps == MAX_STEPS_BEFORE_SEEK => {
                        steps = 0;
                        cursor.seek(&target_key)?;
                    }
                    Some((at, _)) if at < target_key.as_slice() => {
                        steps += 1;
                        cursor.advance()?;
                    }
                    Some((at, raw)) if at == target_key.as_slice() => {
                        break record::version_value(&Bytes::copy_from_slice(raw))?;
                    }
                    Some(_) | None => return Ok(None),
                }
            };
            out.push(record::key_value(key, &version, value));
        }
        Ok(Some(out))
    }

    /// Returns the value of a version, or `None` if it has been pruned.
    pub(crate) fn value(&self, key: &Bytes, version: &Version) -> Result<Option<Bytes>, StoreError> {
        let key = self.space.version_key(key, version.modified);
        if let Some(value) = self.pending.and_then(|pending| pending.values.get(key.as_slice())) {
            return Ok(Some(value.clone()));
        }
        match self.engine.get(Cf::Key, &key)? {
            Some(raw) => Ok(Some(record::version_value(&raw)?)),
            None => Ok(None),
        }
    }

    /// Returns true if the compare succeeds for every key in its range.
    pub(crate) fn evaluate_compare(&self, compare: &pb::Compare) -> Result<bool, StoreError> {
        let range = KeyRange::new(&compare.key, &compare.range_end);
        let target = compare::CompareTarget::try_from(compare.target).ok();
        let hits: Vec<(Bytes, Version)> = {
            let index = self.space.index.read();
            index
                .range(&range, self.at)
                .map(|(key, version)| (Bytes::copy_from_slice(key), *version))
                .collect()
        };

        if hits.is_empty() {
            // A value compare always fails for a missing key, even against the empty value.
            let absent = Version::tombstone(0);
            return Ok(target != Some(compare::CompareTarget::Value) && compare_version(compare, target, &absent));
        }

        for (key, version) in hits {
            let succeeds = if target == Some(compare::CompareTarget::Value) {
                let value = self.value(&key, &version)?;
                let value =
                    value.ok_or_else(|| StoreError::Corrupt("the value of a live key is missing".to_owned()))?;
                let expected = match &compare.target_union {
                    Some(compare::TargetUnion::Value(expected)) => expected.clone(),
                    _ => Bytes::new(),
                };
                ordering_matches(compare.result, value.cmp(&expected))
            } else {
                compare_version(compare, target, &version)
            };
            if !succeeds {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Fast path for ascending key order: counts all keys but collects only the first `limit`.
fn find_in_order(index: &Index, range: &KeyRange, at: i64, limit: usize) -> RangeMatches {
    let mut hits = Vec::new();
    let mut total = 0;
    for (key, version) in index.range(range, at) {
        if total < limit {
            hits.push((Bytes::copy_from_slice(key), *version));
        }
        total += 1;
    }
    RangeMatches {
        hits,
        count: count(total),
        more: total > limit,
        ascending: true,
    }
}

fn count(count: usize) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

/// Returns a response header with only the revision set. The service fills in the rest.
pub(crate) fn header(revision: i64) -> Option<pb::ResponseHeader> {
    Some(pb::ResponseHeader {
        revision,
        ..Default::default()
    })
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Target {
    Key,
    Version,
    Create,
    Mod,
    Value,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Order {
    Ascending,
    Descending,
}

fn sorting(req: &pb::RangeRequest) -> (Target, Order) {
    use range_request::{SortOrder, SortTarget};
    let target = match SortTarget::try_from(req.sort_target) {
        Ok(SortTarget::Version) => Target::Version,
        Ok(SortTarget::Create) => Target::Create,
        Ok(SortTarget::Mod) => Target::Mod,
        Ok(SortTarget::Value) => Target::Value,
        Ok(SortTarget::Key) | Err(_) => Target::Key,
    };
    let order = match SortOrder::try_from(req.sort_order) {
        Ok(SortOrder::Descend) => Order::Descending,
        Ok(SortOrder::None | SortOrder::Ascend) | Err(_) => Order::Ascending,
    };

    (target, order)
}

fn sort<T>(items: &mut [T], order: Order, compare: impl Fn(&T, &T) -> Ordering) {
    match order {
        Order::Ascending => items.sort_by(compare),
        Order::Descending => items.sort_by(|a, b| compare(b, a)),
    }
}

fn has_filters(req: &pb::RangeRequest) -> bool {
    req.min_mod_revision != 0
        || req.max_mod_revision != 0
        || req.min_create_revision != 0
        || req.max_create_revision != 0
}

fn passes_filters(req: &pb::RangeRequest, version: &Version) -> bool {
    let within = |value: i64, min: i64, max: i64| (min == 0 || value >= min) && (max == 0 || value <= max);
    within(version.modified, req.min_mod_revision, req.max_mod_revision)
        && within(version.created, req.min_create_revision, req.max_create_revision)
}

fn compare_version(compare: &pb::Compare, target: Option<compare::CompareTarget>, version: &Version) -> bool {
    use compare::{CompareTarget, TargetUnion};

    let actual = match target {
        Some(CompareTarget::Version) => version.version,
        Some(CompareTarget::Create) => version.created,
        Some(CompareTarget::Mod) => version.modified,
        Some(CompareTarget::Lease) => version.lease,
        Some(CompareTarget::Value) | None => 0,
    };

    // An operand that is missing, or that belongs to another target, counts as 0.
    let expected = match (target, &compare.target_union) {
        (Some(CompareTarget::Version), Some(TargetUnion::Version(expected)))
        | (Some(CompareTarget::Create), Some(TargetUnion::CreateRevision(expected)))
        | (Some(CompareTarget::Mod), Some(TargetUnion::ModRevision(expected)))
        | (Some(CompareTarget::Lease), Some(TargetUnion::Lease(expected))) => *expected,
        _ => 0,
    };

    ordering_matches(compare.result, actual.cmp(&expected))
}

fn ordering_matches(result: i32, actual: Ordering) -> bool {
    use compare::CompareResult;
    match CompareResult::try_from(result) {
        Ok(CompareResult::Equal) => actual == Ordering::Equal,
        Ok(CompareResult::NotEqual) => actual != Ordering::Equal,
        Ok(CompareResult::Greater) => actual == Ordering::Greater,
        Ok(CompareResult::Less) => actual == Ordering::Less,
        // In etcd, an unknown comparison succeeds.
        Err(_) => true,
    }
}
