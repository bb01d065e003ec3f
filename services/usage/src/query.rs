//! The parameters of a cost report.

use crate::calendar::{Resolution, timestamp};
use hanse_api::ApiResult;
use hanse_api::services::cost::{CostAccount, CostGrouping};
use hanse_api::status::bad_request;
use std::ops::Range;

/// The start of the year 3000, which no period may exceed.
const MAX_TIME: i64 = 32_503_680_000;

/// What a report is to contain.
#[derive(Clone, Debug, Default)]
pub struct ReportQuery {
    /// Name of the only project to include.
    pub project: Option<String>,
    tenant: Option<String>,
    owner: Option<String>,
    start: Option<i64>,
    end: Option<i64>,
    pub(crate) group_by: CostGrouping,
    pub(crate) step: Option<Resolution>,
    pub(crate) currency: Option<String>,
    pub(crate) limit: Option<usize>,
}

impl ReportQuery {
    /// Parses query parameters.
    ///
    /// # Errors
    ///
    /// Returns a message that names the first invalid parameter. An unknown one is invalid too, because a misspelled
    /// filter would produce a wrong bill.
    pub fn parse<'a>(
        group_by: CostGrouping,
        parameters: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> ApiResult<Self> {
        let mut query = Self {
            group_by,
            ..Self::default()
        };
        for (name, value) in parameters {
            let invalid = |rule: &str| bad_request(format!("invalid {name} {value:?}: must be {rule}"));
            let time = || {
                let time = value.parse().ok().map(jiff::Timestamp::as_second);
                let time = time.filter(|time| (0..=MAX_TIME).contains(time));
                time.ok_or_else(|| invalid("a time such as 2026-01-31T00:00:00Z"))
            };

            match name {
                "start" => query.start = Some(time()?),
                "end" => query.end = Some(time()?),
                "step" => query.step = Some(Resolution::parse(value).ok_or_else(|| invalid("hour, day or month"))?),
                "limit" => query.limit = Some(value.parse().map_err(|_| invalid("a number of rows"))?),
                "project" => query.project = Some(value.to_owned()),
                "tenant" => query.tenant = Some(value.to_owned()),
                "currency" => query.currency = Some(value.to_ascii_uppercase()),
                "owner" if matches!(value.split_once(':'), Some(("user" | "team", _))) => {
                    query.owner = Some(value.to_owned())
                }
                "owner" => return Err(invalid("user:NAME or team:NAME")),
                // Kubernetes clients add these to any request.
                "timeout" | "pretty" => {}
                _ => {
                    let known = "start, end, step, project, tenant, owner, currency and limit";
                    return Err(bad_request(format!(
                        "unknown parameter {name:?}: the parameters are {known}"
                    )));
                }
            }
        }
        Ok(query)
    }

    pub(crate) fn matches(&self, account: &CostAccount) -> bool {
        let matches = |wanted: &Option<String>, found: &String| wanted.as_ref().is_none_or(|wanted| wanted == found);
        matches(&self.project, &account.project)
            && matches(&self.tenant, &account.tenant)
            && matches(&self.owner, &account.owner)
    }

    /// Returns the period, widened to whole buckets of the resolutions that apply by `now`.
    pub(crate) fn period(&self, now: i64) -> ApiResult<Range<i64>> {
        let last = self.end.map_or(now, |end| end - 1);
        let start = self.start.unwrap_or_else(|| Resolution::Month.floor(last));
        if start > last {
            return Err(bad_request(format!(
                "invalid start {}: must be before the end of the period",
                timestamp(start)
            )));
        }

        let (Some(first_bucket), Some(last_bucket)) = (Resolution::at(start, now), Resolution::at(last, now)) else {
            let oldest = timestamp(Resolution::Month.oldest(now));
            return Err(bad_request(format!(
                "invalid start {}: usage is kept only since {oldest}",
                timestamp(start)
            )));
        };
        if let Some(step) = self.step.filter(|step| *step < first_bucket) {
            return Err(bad_request(format!(
                "invalid step {:?}: it is available only since {}; use a later start, or the step {:?}",
                step.name(),
                timestamp(step.oldest(now)),
                first_bucket.name()
            )));
        }
        Ok(first_bucket.floor(start)..last_bucket.end(last))
    }
}
