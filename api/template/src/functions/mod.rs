//! The functions that templates can call: those of Go's `text/template`, and the common ones of Sprig and Helm.

mod collections;
mod encoding;
mod logic;
mod math;
mod printing;
mod regexes;
mod semver;
mod strings;

use crate::budget::{RenderError, Result, STEP};
use crate::text::{Text, matches_mask};
use crate::value::{Context, Value};
use std::collections::BTreeMap;
use std::sync::LazyLock;

/// The body of a function. It is called only with a number of arguments that the function accepts.
type Body = fn(&mut Context, &[Value]) -> Result<Value>;

/// The maximum number of arguments of a variadic function.
const MANY: usize = usize::MAX;

/// Functions that the evaluator implements, because they evaluate their arguments lazily or call templates.
const SPECIAL_FORMS: [&str; 3] = ["and", "or", "include"];

/// Sprig and Helm functions whose result depends on more than their arguments, besides `rand*` and `gen*`.
const NOT_DETERMINISTIC: &str = "ago bcrypt date dateInZone dateModify date_in_zone date_modify encryptAES env \
    expandenv getHostByName htmlDate htmlDateInZone htpasswd lookup now shuffle toDate unixEpoch uuidv4";

struct Function {
    name: &'static str,
    min_arguments: usize,
    max_arguments: usize,
    body: Body,
    /// True if the function joins or edits strings, so that parts of its result can stay trusted.
    composes: bool,
}

/// Describes a function whose new strings are untrusted as a whole if it reads an untrusted string.
const fn function(name: &'static str, min_arguments: usize, max_arguments: usize, body: Body) -> Function {
    Function {
        name,
        min_arguments,
        max_arguments,
        body,
        composes: false,
    }
}

/// Describes a function without side effects that returns a string, and runs again to compute its masked form.
const fn composing(name: &'static str, min_arguments: usize, max_arguments: usize, body: Body) -> Function {
    Function {
        name,
        min_arguments,
        max_arguments,
        body,
        composes: true,
    }
}

static FUNCTIONS: LazyLock<BTreeMap<&'static str, &'static Function>> = LazyLock::new(|| {
    let groups: [&'static [Function]; 8] = [
        collections::FUNCTIONS,
        encoding::FUNCTIONS,
        logic::FUNCTIONS,
        math::FUNCTIONS,
        printing::FUNCTIONS,
        regexes::FUNCTIONS,
        semver::FUNCTIONS,
        strings::FUNCTIONS,
    ];
    groups.into_iter().flatten().map(|entry| (entry.name, entry)).collect()
});

fn find(name: &str) -> Result<&'static Function> {
    // Every function reports its errors, so `mustToJson` is `toJson`.
    let capitalized = name.strip_prefix("must").and_then(|rest| rest.split_at_checked(1));
    let found = match capitalized {
        Some((first, rest)) => FUNCTIONS.get(format!("{}{rest}", first.to_lowercase()).as_str()),
        None => FUNCTIONS.get(name),
    };
    if let Some(entry) = found {
        return Ok(*entry);
    }
    let is_random = name.starts_with("rand") || name.starts_with("gen");
    Err(RenderError(
        if is_random || NOT_DETERMINISTIC.split(' ').any(|other| other == name) {
            format!(
                "function {name:?} is not available, because every render must give the same result; use a parameter"
            )
        } else if name == "tpl" {
            "function \"tpl\" is not available, because values are never evaluated as templates; use include".to_owned()
        } else {
            format!("function {name:?} is not defined")
        },
    ))
}

/// Fails if there is no function of this name.
pub(crate) fn check_name(name: &str) -> Result<()> {
    if SPECIAL_FORMS.contains(&name) {
        return Ok(());
    }
    find(name).map(|_| ())
}

/// Returns the names of all functions.
#[cfg(test)]
pub(crate) fn names() -> Vec<&'static str> {
    FUNCTIONS.keys().copied().chain(SPECIAL_FORMS).collect()
}

/// Calls a function.
pub(crate) fn call(cx: &mut Context, name: &str, arguments: &[Value]) -> Result<Value> {
    let entry = find(name)?;
    if !(entry.min_arguments..=entry.max_arguments).contains(&arguments.len()) {
        return Err(format!("{name}: wrong number of arguments: {}", arguments.len()).into());
    }

    cx.budget.charge(STEP)?;
    cx.saw_untrusted = false;
    let result = (entry.body)(cx, arguments).map_err(|error| format!("{name}: {error}"))?;

    if entry.composes && cx.saw_untrusted {
        cx.reads_masked = true;
        let masked = (entry.body)(cx, arguments);
        cx.reads_masked = false;
        // If masking changed what the function did, the first result stands, which is untrusted as a whole.
        if let (Value::Text(real), Ok(Value::Text(masked))) = (&result, &masked)
            && matches_mask(masked.real(), real.real())
        {
            return Ok(Value::Text(Text::mixed(real.real(), masked.real())));
        }
    }
    Ok(result)
}

/// Converts a value to a string, as Go's `%v` does.
pub(crate) fn to_text(cx: &mut Context, value: &Value) -> Result<Text> {
    match value {
        Value::Text(text) => Ok(text.clone()),
        other => {
            let shown = printing::show(cx, other)?;
            cx.new_text(&shown)
        }
    }
}
