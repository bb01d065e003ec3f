//! Adds up records for a report. No I/O.

use crate::calendar::{HOUR, timestamp};
use crate::query::ReportQuery;
use crate::record::{Amount, Record};
use hanse_api::ApiResult;
use hanse_api::services::cost::{
    CostAccount, CostGrouping, CostItem, CostPoint, CostReport, CostRow, MeteredResource, Usage,
};
use hanse_api::status::bad_request;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// Maximum number of rows of a report. A request for more fails, because a truncated bill would be wrong.
const MAX_ROWS: usize = 50_000;

/// Exact sums.
#[derive(Default)]
struct Sums {
    items: BTreeMap<(MeteredResource, String), Amount>,
    sleep: Amount,
}

impl Sums {
    /// Adds an amount of a resource, or of sleep if there is none.
    fn add(&mut self, resource: Option<MeteredResource>, name: &str, amount: Amount) {
        match resource {
            Some(resource) => self.items.entry((resource, name.to_owned())).or_default().add(amount),
            None => self.sleep.add(amount),
        }
    }

    fn round(self) -> Usage {
        let items = Vec::from_iter(self.items.into_iter().map(|((resource, name), amount)| CostItem {
            resource,
            name,
            quantity: amount.quantity,
            cost_micros: amount.micros(resource.quantity_per_hour()),
        }));
        Usage {
            cost_micros: items.iter().map(|item| item.cost_micros).fold(0, u64::saturating_add),
            savings_micros: self.sleep.micros(HOUR.unsigned_abs()),
            sleep_seconds: self.sleep.quantity,
            items,
        }
    }
}

/// A report in progress.
pub(crate) struct Summary<'a> {
    query: &'a ReportQuery,
    period: Range<i64>,
    currency: String,
    other_currencies: BTreeSet<String>,
    total: Sums,
    rows: BTreeMap<CostAccount, Sums>,
    series: BTreeMap<i64, Sums>,
}

impl<'a> Summary<'a> {
    /// Starts a report. Its series ends at `now`, so the retention of the step's resolution bounds its length.
    pub(crate) fn new(query: &'a ReportQuery, period: Range<i64>, currency: &str, now: i64) -> Self {
        let mut series = BTreeMap::new();
        if let Some(step) = query.step {
            let starts = std::iter::successors(Some(step.floor(period.start)), |start| Some(step.end(*start)));
            let starts = starts.take_while(|start| *start < period.end && *start <= now);
            series.extend(starts.map(|start| (start, Sums::default())));
        }
        Self {
            query,
            period,
            currency: currency.to_owned(),
            other_currencies: BTreeSet::new(),
            total: Sums::default(),
            rows: BTreeMap::new(),
            series,
        }
    }

    /// Adds the part of a record that the query selects. Fails if the report gets too many rows.
    pub(crate) fn add(&mut self, Record { labels, usage, sleep }: &Record) -> ApiResult<()> {
        if !self.query.matches(&labels.account) {
            return Ok(());
        }

        let resources = usage.iter().map(|(resource, buckets)| (Some(*resource), buckets));
        for (resource, buckets) in resources.chain([(None, sleep)]) {
            let mut selected = buckets.range(self.period.clone()).peekable();
            if selected.peek().is_none() {
                continue;
            }
            if labels.currency != self.currency {
                self.other_currencies.insert(labels.currency.clone());
                continue;
            }

            let mut sum = Amount::default();
            for (start, amount) in selected {
                sum.add(*amount);
                if let Some(step) = self.query.step {
                    self.series
                        .entry(step.floor(*start))
                        .or_default()
                        .add(resource, "", *amount);
                }
            }

            let name = match resource {
                Some(MeteredResource::Gpu) => &labels.gpu_model,
                _ => &labels.node_type,
            };
            self.total.add(resource, name, sum);
            let row = group(&labels.account, self.query.group_by);
            self.rows.entry(row).or_default().add(resource, name, sum);
        }

        if self.rows.len() > MAX_ROWS {
            return Err(bad_request(format!(
                "the report has more than {MAX_ROWS} rows; select one project or a shorter period"
            )));
        }
        Ok(())
    }

    /// Returns the report, without the prices and the watermark.
    pub(crate) fn finish(self) -> CostReport {
        let row = |(account, sums): (CostAccount, Sums)| CostRow {
            account,
            usage: sums.round(),
        };
        let point = |(start, sums): (i64, Sums)| CostPoint {
            start: timestamp(start),
            usage: sums.round(),
        };
        let warning =
            |currency| format!("usage that was priced in {currency} is omitted; select that currency to see it");

        let mut rows = Vec::from_iter(self.rows.into_iter().map(row));
        let total_rows = rows.len();
        rows.sort_by_key(|row| Reverse(row.usage.cost_micros));
        rows.truncate(self.query.limit.unwrap_or(total_rows));

        CostReport {
            group_by: self.query.group_by,
            start: timestamp(self.period.start),
            end: timestamp(self.period.end),
            currency: self.currency,
            warnings: self.other_currencies.into_iter().map(warning).collect(),
            total: self.total.round(),
            total_rows,
            rows,
            series: self.series.into_iter().map(point).collect(),
            ..CostReport::default()
        }
    }
}

/// Returns the fields of `account` that distinguish rows.
fn group(account: &CostAccount, grouping: CostGrouping) -> CostAccount {
    match grouping {
        CostGrouping::Tenant => account.clone(),
        CostGrouping::Project => CostAccount {
            project: account.project.clone(),
            project_uid: account.project_uid.clone(),
            ..CostAccount::default()
        },
        CostGrouping::Owner => CostAccount {
            owner: account.owner.clone(),
            ..CostAccount::default()
        },
    }
}
