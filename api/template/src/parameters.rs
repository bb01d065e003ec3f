//! Checks the values that a tenant cluster gives for the parameters of its template. Errors never quote a value.

use crate::budget::Result;
use crate::error::MAX_CAUSES;
use crate::text::Text;
use crate::value::{Context, Value};
use crate::yaml::{self, Scalars};
use hanse_api::Cause;
use hanse_api::tenants::Parameter;
use std::collections::BTreeMap;

/// Maximum size in bytes of the YAML that holds the values.
const MAX_PARAMETERS_BYTES: usize = 64 * 1024;

/// The field that holds the values, in a tenant cluster and in a preview.
pub(crate) const FIELD: &str = "spec.parameters";
/// The key below `.Values` that holds the built-in values.
pub(crate) const BUILT_INS: &str = "loft";

/// A parameter with its checked value, which is a scalar.
pub(crate) struct Argument<'a> {
    pub(crate) parameter: &'a Parameter,
    pub(crate) value: Value,
    /// False if there is neither a value nor a default, and `value` is the zero of its type.
    pub(crate) is_set: bool,
}

/// Returns the path of a parameter's value in field errors.
pub(crate) fn field_of(variable: &str) -> String {
    format!("{FIELD}[{variable}]")
}

/// Returns true if `variable` is inside the dictionary at `path`.
pub(crate) fn is_below(variable: &str, path: &str) -> bool {
    variable.strip_prefix(path).is_some_and(|rest| rest.starts_with('.'))
}

/// Parses the values into a dictionary of untrusted strings.
pub(crate) fn parse(cx: &mut Context, text: &str, scalars: Scalars) -> Result<Value> {
    if text.len() > MAX_PARAMETERS_BYTES {
        return Err(format!("must have at most {} KiB", MAX_PARAMETERS_BYTES / 1024).into());
    }
    cx.saw_untrusted = true;
    let map = match yaml::parse(cx, text, scalars)? {
        Value::Nil => cx.new_map([])?,
        map @ Value::Map(_) => map,
        _ => return Err("must be a YAML mapping from parameter names to values".into()),
    };
    if cx.get(&map, BUILT_INS)?.is_some() {
        return Err(format!("must not set {BUILT_INS}, which holds the built-in values").into());
    }
    Ok(map)
}

/// Returns a value for each of `parameters`.
pub(crate) fn resolve<'a>(
    cx: &mut Context,
    parameters: &'a [Parameter],
    text: &str,
) -> std::result::Result<Vec<Argument<'a>>, Vec<Cause>> {
    let mut given = Given {
        parameters,
        values: BTreeMap::new(),
        causes: Vec::new(),
    };
    let collected = parse(cx, text, Scalars::Verbatim).and_then(|map| given.collect(cx, "", &map));
    collected.map_err(|error| vec![Cause::invalid(FIELD, error.0)])?;

    let mut arguments = Vec::new();
    for parameter in parameters {
        let field = field_of(&parameter.variable);
        let text = match given.values.get(&parameter.variable) {
            Some(Value::Text(text)) if !text.real().is_empty() => text.real(),
            Some(Value::List(_) | Value::Map(_)) => {
                given
                    .causes
                    .push(Cause::invalid(field, "must be a single value, not a list or mapping"));
                continue;
            }
            _ => parameter.default_value.as_str(),
        };
        if text.is_empty() && parameter.required {
            given.causes.push(Cause::required(field, "a value is required"));
            continue;
        }

        match convert(cx, parameter, text) {
            Ok(value) => arguments.push(Argument {
                parameter,
                value,
                is_set: !text.is_empty(),
            }),
            Err(error) => given.causes.push(Cause::invalid(field, error.0)),
        }
    }

    if given.causes.is_empty() {
        Ok(arguments)
    } else {
        Err(given.causes)
    }
}

/// The given values by variable.
struct Given<'a> {
    parameters: &'a [Parameter],
    values: BTreeMap<String, Value>,
    causes: Vec<Cause>,
}

impl Given<'_> {
    /// Adds the values in `map`. A key may itself be a path with dots.
    fn collect(&mut self, cx: &mut Context, prefix: &str, map: &Value) -> Result<()> {
        for (key, value) in cx.entries(map)? {
            if self.causes.len() >= MAX_CAUSES {
                break;
            }

            let path = format!("{prefix}{}", key.real());
            let is_parameter = self.parameters.iter().any(|parameter| parameter.variable == path);
            let is_section = self
                .parameters
                .iter()
                .any(|parameter| is_below(&parameter.variable, &path));
            if is_parameter {
                if self.values.insert(path.clone(), value).is_some() {
                    self.causes.push(Cause::invalid(field_of(&path), "is set twice"));
                }
            } else if is_section && matches!(value, Value::Map(_) | Value::Nil) {
                self.collect(cx, &format!("{path}."), &value)?;
            } else {
                let names: Vec<&str> = self.parameters.iter().map(|p| p.variable.as_str()).collect();
                let known = if names.is_empty() {
                    "none".to_owned()
                } else {
                    names.join(", ")
                };
                let message = format!("unknown parameter; the template has {known}");
                self.causes.push(Cause::invalid(field_of(&path), message));
            }
        }
        Ok(())
    }
}

/// Checks `text` against the rules of `parameter`, and gives it its type. The empty text is an absent value.
pub(crate) fn convert(cx: &mut Context, parameter: &Parameter, text: &str) -> Result<Value> {
    let is_option = parameter.options.iter().any(|option| option == text);
    if !text.is_empty() && !is_option && parameter.kind != "boolean" {
        check_rules(cx, parameter, text)?;
    }
    match parameter.kind.as_str() {
        "boolean" => match text {
            "true" | "True" | "TRUE" | "t" | "T" | "1" => Ok(Value::Bool(true)),
            "false" | "False" | "FALSE" | "f" | "F" | "0" | "" => Ok(Value::Bool(false)),
            _ => Err("must be true or false".into()),
        },
        "number" if text.is_empty() => Ok(Value::Nil),
        "number" => match (text.parse::<i64>(), parameter.min, parameter.max) {
            (Err(_), _, _) => Err("must be a whole number".into()),
            (Ok(number), Some(min), _) if number < min => Err(format!("must be at least {min}").into()),
            (Ok(number), _, Some(max)) if number > max => Err(format!("must be at most {max}").into()),
            (Ok(number), _, _) => Ok(Value::Int(number)),
        },
        // The template's author wrote its options and defaults.
        _ if is_option || text == parameter.default_value => Ok(Value::Text(Text::trusted(text))),
        _ => Ok(Value::Text(Text::untrusted(text))),
    }
}

/// Checks a value that is not one of the options.
fn check_rules(cx: &mut Context, parameter: &Parameter, text: &str) -> Result<()> {
    let mut is_match = |source: &str| -> Result<bool> {
        let pattern = cx.pattern(source)?;
        pattern.charge(&mut cx.budget, text.len())?;
        Ok(pattern.regex.is_match(text))
    };
    if parameter.validation.is_empty() && !parameter.options.is_empty() {
        return Err(match parameter.kind.as_str() {
            "password" => "must be one of the options".into(),
            _ => format!("must be one of {}", parameter.options.join(", ")).into(),
        });
    }
    if !parameter.validation.is_empty() && !is_match(&parameter.validation)? {
        return Err(format!("must match the regular expression {}", parameter.validation).into());
    }
    if !parameter.invalidation.is_empty() && is_match(&parameter.invalidation)? {
        return Err(format!("must not match the regular expression {}", parameter.invalidation).into());
    }
    Ok(())
}
