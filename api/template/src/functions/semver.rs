//! `semverCompare`, with the constraint syntax of Sprig.

use super::{Function, function};
use crate::budget::STEP;
use crate::value::Value;
use hanse_api::semver::satisfies;

pub(super) const FUNCTIONS: &[Function] = &[function("semverCompare", 2, 2, |cx, a| {
    let constraint = cx.str(&a[0])?;
    let version = cx.str(&a[1])?;
    cx.budget.charge((constraint.len() + version.len()) * STEP)?;
    Ok(Value::Bool(satisfies(&constraint, &version)?))
})];
