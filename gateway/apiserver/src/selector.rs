//! Label and field selectors, in Kubernetes' syntax.

use crate::encoding::raw;
use crate::kind::Kind;
use crate::object;
use hanse_api::name;
use hanse_api::status::{ApiResult, bad_request};
use hanse_state::objects::StoredObject;
use serde_json::Value;

/// Maximum number of requirements in a selector.
const MAX_REQUIREMENTS: usize = 256;

/// Label and field selector of a list or watch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Selector {
    labels: Vec<Requirement>,
    fields: Vec<FieldTerm>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Requirement {
    key: String,
    test: Operator,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Operator {
    Exists,
    Absent,
    In(Vec<String>),
    NotIn(Vec<String>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct FieldTerm {
    field: Field,
    equal: bool,
    value: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Field {
    Name,
    Namespace,
    /// A kind-specific field of a built-in kind, as JSON pointers. The first non-empty value is used.
    KindSpecific(Vec<String>),
}

/// Fields that are selectable for every kind.
const COMMON_FIELDS: [&str; 2] = ["metadata.name", "metadata.namespace"];

/// Returns Kubernetes' error message, which differs for built-in kinds without selectable fields of their own.
fn unsupported(kind: &dyn Kind, name: &str) -> String {
    match kind.info().native {
        Some(native) if native.selectable_fields.is_empty() => {
            let [first, second] = COMMON_FIELDS;
            format!("{name:?} is not a known field selector: only {first:?}, {second:?}")
        }
        _ => format!("field label not supported: {name}"),
    }
}

/// Rejects a field selector with fields that `kind` does not support.
pub(crate) fn check_fields(kind: &dyn Kind, text: &str) -> ApiResult<()> {
    let selectable = selectable_fields(kind);
    let names = text.split(',').filter_map(|term| term.split_once('='));
    let mut names = names.map(|(name, _)| name.trim_end_matches('!'));
    match names.find(|name| !COMMON_FIELDS.contains(name) && !selectable.contains(name)) {
        Some(name) => Err(bad_request(unsupported(kind, name))),
        None => Ok(()),
    }
}

impl Selector {
    /// Parses `labelSelector` and `fieldSelector`. `selectable` lists the fields besides the name and namespace.
    pub(crate) fn parse(labels: Option<&str>, fields: Option<&str>, selectable: &[&str]) -> ApiResult<Self> {
        let labels = labels.map(parse_labels).transpose();
        let fields = fields.map(|text| parse_fields(text, selectable)).transpose();
        Ok(Self {
            labels: labels.map_err(bad_request)?.unwrap_or_default(),
            fields: fields.map_err(bad_request)?.unwrap_or_default(),
        })
    }

    /// Returns true if the selector matches every object.
    pub(crate) fn is_everything(&self) -> bool {
        self.labels.is_empty() && self.fields.is_empty()
    }

    /// Returns true if the selector has label requirements, which need the object to be decoded.
    pub(crate) fn has_labels(&self) -> bool {
        !self.labels.is_empty()
    }

    /// Returns true if the selector matches `object`.
    pub(crate) fn matches(&self, object: &Value) -> bool {
        let meta = object::meta(object);
        let text = |key: &str| meta[key].as_str().unwrap_or_default();
        let labels = &meta["labels"];
        self.matches_name(text("namespace"), text("name"))
            && self.fields.iter().all(|term| term.matches_kind_specific(object))
            && self.matches_labels(|key| labels.get(key).and_then(Value::as_str))
    }

    /// Like `matches`, for a kind that is served as stored. Such kinds have no kind-specific selectable fields.
    pub(crate) fn matches_stored(&self, stored: &StoredObject) -> ApiResult<bool> {
        if !self.matches_name(&stored.namespace, &stored.name) {
            return Ok(false);
        }
        if self.labels.is_empty() {
            return Ok(true);
        }
        let labels = raw::labels(stored)?;
        Ok(self.matches_labels(|key| labels.get(key).map(String::as_str)))
    }

    fn matches_name(&self, namespace: &str, name: &str) -> bool {
        self.fields.iter().all(|term| {
            let actual = match term.field {
                Field::Name => name,
                Field::Namespace => namespace,
                Field::KindSpecific(_) => return true,
            };
            (actual == term.value) == term.equal
        })
    }

    fn matches_labels<'a>(&self, label: impl Fn(&str) -> Option<&'a str>) -> bool {
        self.labels.iter().all(|r| r.is_satisfied_by(label(&r.key)))
    }
}

impl FieldTerm {
    /// Returns true if `object` satisfies this term. Terms on the name and namespace always pass here.
    fn matches_kind_specific(&self, object: &Value) -> bool {
        let Field::KindSpecific(pointers) = &self.field else {
            return true;
        };
        let mut texts = pointers.iter().filter_map(|pointer| object.pointer(pointer)?.as_str());
        (texts.find(|text| !text.is_empty()).unwrap_or_default() == self.value) == self.equal
    }
}

impl Requirement {
    fn is_satisfied_by(&self, value: Option<&str>) -> bool {
        match (&self.test, value) {
            (Operator::Exists, value) => value.is_some(),
            (Operator::Absent, value) => value.is_none(),
            (Operator::In(values), Some(value)) => values.iter().any(|v| v == value),
            (Operator::In(_), None) => false,
            (Operator::NotIn(values), value) => value.is_none_or(|value| !values.iter().any(|v| v == value)),
        }
    }
}

fn parse_fields(text: &str, selectable: &[&str]) -> Result<Vec<FieldTerm>, String> {
    let terms: Vec<&str> = text.split(',').filter(|t| !t.is_empty()).collect();
    check_count(terms.len())?;
    terms.into_iter().map(|term| parse_field(term, selectable)).collect()
}

fn parse_field(term: &str, selectable: &[&str]) -> Result<FieldTerm, String> {
    let syntax_error = || format!("invalid field selector {term:?}; can't understand");
    // Split at the first operator and keep spaces, as Kubernetes and the authorizer's request parser do.
    let (left, value) = term.split_once('=').ok_or_else(syntax_error)?;
    let (name, equal, value) = match left.strip_suffix('!') {
        Some(name) => (name, false, value),
        None => (left, true, value.strip_prefix('=').unwrap_or(value)),
    };
    if value.contains('=') {
        return Err(syntax_error());
    }

    if !COMMON_FIELDS.contains(&name) && !selectable.contains(&name) {
        return Err(format!("field label not supported: {name}"));
    }
    let field = match name {
        "metadata.name" => Field::Name,
        "metadata.namespace" => Field::Namespace,
        // The source of an event, in its old and its new field.
        "source" => Field::KindSpecific(vec!["/source/component".to_owned(), "/reportingComponent".to_owned()]),
        name => Field::KindSpecific(vec![format!("/{}", name.replace('.', "/"))]),
    };
    Ok(FieldTerm {
        field,
        equal,
        value: value.to_owned(),
    })
}

fn check_count(count: usize) -> Result<(), String> {
    if count > MAX_REQUIREMENTS {
        Err(format!("more than {MAX_REQUIREMENTS} requirements in a selector"))
    } else {
        Ok(())
    }
}

fn parse_labels(text: &str) -> Result<Vec<Requirement>, String> {
    let terms = split_terms(text);
    check_count(terms.len())?;
    terms
        .into_iter()
        .map(str::trim)
        .filter(|t| !t.is_empty())
        .map(parse_label)
        .collect()
}

/// Splits at commas that are not inside parentheses.
fn split_terms(text: &str) -> Vec<&str> {
    let mut terms = Vec::new();
    let mut depth = 0_usize;
    let mut start = 0;
    for (at, c) in text.char_indices() {
        match c {
            '(' => depth += 1,
            ')' => depth = depth.saturating_sub(1),
            ',' if depth == 0 => {
                terms.push(&text[start..at]);
                start = at + 1;
            }
            _ => {}
        }
    }

    terms.push(&text[start..]);
    terms
}

fn parse_label(term: &str) -> Result<Requirement, String> {
    let syntax_error = || format!("unable to parse requirement: {term:?}");
    if let Some((key, rest)) = term.split_once('(') {
        let values = rest.strip_suffix(')').ok_or_else(syntax_error)?;
        let mut head = key.split_whitespace();
        let (Some(key), Some(operator), None) = (head.next(), head.next(), head.next()) else {
            return Err(syntax_error());
        };
        let values = values
            .split(',')
            .map(|v| label_value(v.trim()))
            .collect::<Result<_, _>>()?;
        let test = match operator {
            "in" => Operator::In(values),
            "notin" => Operator::NotIn(values),
            _ => return Err(syntax_error()),
        };
        return Ok(Requirement {
            key: label_key(key)?,
            test,
        });
    }

    let single = |v: &str| Ok::<_, String>(vec![label_value(v.trim())?]);
    let (key, test) = if let Some((key, value)) = term.split_once("!=") {
        (key, Operator::NotIn(single(value)?))
    } else if let Some((key, value)) = term.split_once("==").or_else(|| term.split_once('=')) {
        (key, Operator::In(single(value)?))
    } else if let Some(key) = term.strip_prefix('!') {
        (key, Operator::Absent)
    } else {
        (term, Operator::Exists)
    };

    Ok(Requirement {
        key: label_key(key.trim())?,
        test,
    })
}

fn label_key(key: &str) -> Result<String, String> {
    if name::qualified_name_errors(key).is_empty() {
        Ok(key.to_owned())
    } else {
        Err(format!("invalid label key {key:?}"))
    }
}

fn label_value(value: &str) -> Result<String, String> {
    if name::label_value_errors(value).is_empty() {
        Ok(value.to_owned())
    } else {
        Err(format!("invalid label value {value:?}"))
    }
}

#[cfg(test)]
mod fuzz;

/// Returns the fields that a kind can be selected by, besides the name and namespace.
pub(crate) fn selectable_fields(kind: &dyn Kind) -> &'static [&'static str] {
    kind.info().native.map_or(&[][..], |native| native.selectable_fields)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn matches(labels: &str, actual: Value) -> bool {
        Selector::parse(Some(labels), None, &[])
            .unwrap()
            .matches(&json!({ "metadata": { "labels": actual } }))
    }

    #[test]
    fn label_selectors() {
        let actual = || json!({ "app": "web", "tier": "front", "acme.com/x": "" });
        for matching in [
            "",
            "app",
            "app=web",
            "app==web",
            "app in (web, db)",
            "app notin (db)",
            "!other",
            "app!=db",
            "other!=x",
            "app=web,tier=front",
            "app in (db,web),tier",
            "acme.com/x=",
            "other notin (a)",
            " app = web ",
        ] {
            assert!(matches(matching, actual()), "{matching}");
        }
        for not_matching in [
            "other",
            "app=db",
            "app notin (web)",
            "!app",
            "app!=web",
            "app=web,tier=back",
            "other in (x)",
        ] {
            assert!(!matches(not_matching, actual()), "{not_matching}");
        }
        for bad in [
            "app in web",
            "app within (a)",
            "a b",
            "=x",
            "app=-",
            "app in (a",
            "A_/x",
            "app=a=b",
            "(a)",
        ] {
            assert!(Selector::parse(Some(bad), None, &[]).is_err(), "{bad}");
        }
    }

    #[test]
    fn field_selectors() {
        let object = json!({ "metadata": { "name": "a", "namespace": "p-x" } });
        let check = |text: &str| Selector::parse(None, Some(text), &[]).unwrap().matches(&object);
        assert!(
            check("metadata.name=a") && check("metadata.name==a,metadata.namespace=p-x") && check("metadata.name!=b")
        );
        assert!(!check("metadata.name=b") && !check("metadata.namespace!=p-x"));
        assert_eq!(
            Selector::parse(None, Some("spec.x=1"), &[]).unwrap_err().message,
            "field label not supported: spec.x"
        );
        assert!(!check("metadata.name= a"));
        for bad in [
            "metadata.name",
            " metadata.name=a",
            "metadata.name===",
            "metadata.name!==a",
            "metadata.name=a=b",
        ] {
            assert!(Selector::parse(None, Some(bad), &[]).is_err(), "{bad}");
        }
    }

    #[test]
    fn selectors_are_bounded() {
        assert!(Selector::parse(Some(&"a,".repeat(1000)), None, &[]).is_err());
    }
}
