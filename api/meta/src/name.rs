//! Kubernetes name validation: RFC 1123 labels and subdomains, label keys and label values.

/// Maximum length of a DNS label (RFC 1123).
pub const LABEL_MAX: usize = 63;
/// Maximum length of a DNS subdomain (RFC 1123).
pub const SUBDOMAIN_MAX: usize = 253;

/// Reason why a name is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    /// It has more than this number of bytes.
    #[error("must be no more than {0} bytes")]
    TooLong(usize),
    /// It is not a DNS label.
    #[error(
        "a lowercase RFC 1123 label must consist of lower case alphanumeric characters or '-', and must start \
         and end with an alphanumeric character (e.g. 'my-name',  or '123-abc', regex used for validation is \
         '[a-z0-9]([-a-z0-9]*[a-z0-9])?')"
    )]
    NotLabel,
    /// It is not a DNS subdomain.
    #[error(
        "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.', and must \
         start and end with an alphanumeric character (e.g. 'example.com', regex used for validation is \
         '[a-z0-9]([-a-z0-9]*[a-z0-9])?(\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*')"
    )]
    NotSubdomain,
}

/// Checks that `name` is a DNS label.
///
/// # Errors
///
/// Returns the same message as Kubernetes, so that clients that match on it keep working.
pub fn check_label(name: &str) -> Result<(), NameError> {
    if name.len() > LABEL_MAX {
        return Err(NameError::TooLong(LABEL_MAX));
    }
    if is_label(name) {
        return Ok(());
    }
    Err(NameError::NotLabel)
}

/// Checks that `name` is a DNS subdomain: labels joined by dots.
///
/// # Errors
///
/// Returns the same message as Kubernetes.
pub fn check_subdomain(name: &str) -> Result<(), NameError> {
    if name.len() > SUBDOMAIN_MAX {
        return Err(NameError::TooLong(SUBDOMAIN_MAX));
    }
    if !name.is_empty() && name.split('.').all(is_label) {
        return Ok(());
    }
    Err(NameError::NotSubdomain)
}

fn is_label(text: &str) -> bool {
    let is_alphanumeric = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit();
    let bytes = text.as_bytes();
    let (Some(&first), Some(&last)) = (bytes.first(), bytes.last()) else {
        return false;
    };
    is_alphanumeric(first) && is_alphanumeric(last) && bytes.iter().all(|&b| is_alphanumeric(b) || b == b'-')
}

/// Validates a label key, annotation key or finalizer name, and returns Kubernetes' error messages. A valid name has at
/// most 63 bytes, after an optional subdomain and slash.
pub fn qualified_name_errors(text: &str) -> Vec<String> {
    let (prefix, name) = match text.split_once('/') {
        None => (None, text),
        Some((_, name)) if name.contains('/') => {
            return vec![format!(
                "a valid label key {QUALIFIED_RULE} with an optional DNS subdomain prefix and '/' (e.g. 'example.com/MyName')"
            )];
        }
        Some((prefix, name)) => (Some(prefix), name),
    };

    let mut errors = Vec::new();
    match prefix {
        Some("") => errors.push("prefix part must be non-empty".to_owned()),
        Some(prefix) => {
            if let Err(reason) = check_subdomain(prefix) {
                errors.push(format!("prefix part {reason}"));
            }
        }
        None => {}
    }

    if name.is_empty() {
        errors.push("name part must be non-empty".to_owned());
    } else if name.len() > LABEL_MAX {
        errors.push(format!("name part must be no more than {LABEL_MAX} bytes"));
    }
    if name.is_empty() || !is_label_text(name) {
        errors.push(format!("name part {QUALIFIED_RULE}"));
    }
    errors
}

const QUALIFIED_RULE: &str = "must consist of alphanumeric characters, '-', '_' or '.', and must start and end with an \
                              alphanumeric character (e.g. 'MyName',  or 'my.name',  or '123-abc', regex used for validation \
                              is '([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]')";

/// Validates a label value, and returns Kubernetes' error messages.
pub fn label_value_errors(text: &str) -> Vec<String> {
    let mut errors = Vec::new();
    if text.len() > LABEL_MAX {
        errors.push(format!("must be no more than {LABEL_MAX} bytes"));
    }
    if !is_label_text(text) {
        errors.push(
            "a valid label must be an empty string or consist of alphanumeric characters, '-', '_' or '.', and must start \
             and end with an alphanumeric character (e.g. 'MyValue',  or 'my_value',  or '12345', regex used for validation \
             is '(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?')"
                .to_owned(),
        );
    }
    errors
}

fn is_label_text(text: &str) -> bool {
    let is_valid_edge = |b: Option<&u8>| b.is_none_or(u8::is_ascii_alphanumeric);
    let bytes = text.as_bytes();
    is_valid_edge(bytes.first())
        && is_valid_edge(bytes.last())
        && bytes
            .iter()
            .all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.'))
}

/// Prefix of project namespaces.
pub const PROJECT_NAMESPACE_PREFIX: &str = "p-";

/// Maximum length of a project's name, so that its namespace is a DNS label.
pub const PROJECT_NAME_MAX: usize = LABEL_MAX - PROJECT_NAMESPACE_PREFIX.len();

/// Checks that `name` can be that of a project.
///
/// # Errors
///
/// Returns the reason if it is not a DNS label of at most [`PROJECT_NAME_MAX`] bytes.
pub fn check_project_name(name: &str) -> Result<(), NameError> {
    if name.len() > PROJECT_NAME_MAX {
        return Err(NameError::TooLong(PROJECT_NAME_MAX));
    }
    check_label(name)
}

/// Returns the namespace of `project`.
pub fn project_namespace(project: &str) -> String {
    format!("{PROJECT_NAMESPACE_PREFIX}{project}")
}

/// Returns the project that owns `namespace`, if it is a project namespace.
pub fn project_of_namespace(namespace: &str) -> Option<&str> {
    namespace
        .strip_prefix(PROJECT_NAMESPACE_PREFIX)
        .filter(|p| !p.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels() {
        for good in ["a", "demo", "a-b", "0", &"x".repeat(63)] {
            assert_eq!(check_label(good), Ok(()), "{good}");
        }
        for bad in ["", "-a", "a-", "A", "a.b", "a_b", "ä", "a/b", &"x".repeat(64)] {
            assert!(check_label(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn subdomains() {
        assert_eq!(check_subdomain("a.b-c.d"), Ok(()));
        for bad in ["", ".", "a.", ".a", "a..b", "A.b"] {
            assert!(check_subdomain(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn qualified_names() {
        let long = "x".repeat(64);
        for good in ["a", "A.b_c-9", "example.com/MyName", &long[1..]] {
            assert!(qualified_name_errors(good).is_empty(), "{good}");
        }
        let rule = format!("name part {QUALIFIED_RULE}");
        let long_name = "name part must be no more than 63 bytes".to_owned();
        let table = [
            ("no slash!", vec![rule.clone()]),
            ("", vec!["name part must be non-empty".to_owned(), rule.clone()]),
            ("a/", vec!["name part must be non-empty".to_owned(), rule.clone()]),
            ("/a", vec!["prefix part must be non-empty".to_owned()]),
            (&long, vec![long_name]),
            ("-", vec![rule]),
        ];
        for (text, want) in table {
            assert_eq!(qualified_name_errors(text), want, "{text}");
        }
        assert!(qualified_name_errors("Upper.Case/a")[0].starts_with("prefix part a lowercase RFC 1123 subdomain"));
        assert!(qualified_name_errors("a/b/c")[0].starts_with("a valid label key must consist"));
    }

    #[test]
    fn label_values() {
        for good in ["", "a", "MyValue", "my_value", "1.2-3"] {
            assert!(label_value_errors(good).is_empty(), "{good}");
        }
        for bad in ["-", "a b", "a/b", "ä", "a."] {
            assert!(label_value_errors(bad)[0].starts_with("a valid label must be"), "{bad}");
        }
        assert_eq!(label_value_errors(&"x".repeat(64)), ["must be no more than 63 bytes"]);
    }

    #[test]
    fn error_names_the_real_limit_of_a_project_name() {
        let longest = "x".repeat(61);
        assert_eq!(check_project_name(&longest), Ok(()));
        assert_eq!(check_label(&project_namespace(&longest)), Ok(()));
        for length in [62, 64] {
            assert_eq!(check_project_name(&"x".repeat(length)), Err(NameError::TooLong(61)));
        }
    }

    #[test]
    fn project_namespaces() {
        assert_eq!(project_namespace("default"), "p-default");
        assert_eq!(project_of_namespace("p-default"), Some("default"));
        assert_eq!(project_of_namespace("p-"), None);
        assert_eq!(project_of_namespace("kube-system"), None);
    }
}
