//! "Did you mean" suggestions for misspelled names, and lists of the names that exist.

use hanse_api::meta::Object;
use std::ops::Deref;

/// Minimum similarity of a suggestion, from 0 to 1.
const MIN_SIMILARITY: f64 = 0.6;
/// Maximum number of suggestions.
const MAX_SUGGESTIONS: usize = 3;
/// Maximum number of names listed in a message.
const MAX_LISTED_NAMES: usize = 20;

/// Returns the comma-separated names of `objects`, truncated if there are many.
pub(crate) fn name_list<S, T>(objects: &[impl Deref<Target = Object<S, T>>]) -> String {
    let names = Vec::from_iter(
        objects
            .iter()
            .take(MAX_LISTED_NAMES)
            .map(|object| object.name().to_owned()),
    );
    let more = if objects.len() > MAX_LISTED_NAMES { ", ..." } else { "" };
    format!("{}{more}", names.join(", "))
}

/// Returns the candidates that are similar to `input`, best match first.
fn similar_names<'a>(input: &str, candidates: &[&'a str]) -> Vec<&'a str> {
    let input = input.to_lowercase();
    let similarity = |name: &str| strsim::normalized_damerau_levenshtein(&input, &name.to_lowercase());
    let mut scored: Vec<(f64, &str)> = candidates.iter().map(|name| (similarity(name), *name)).collect();
    scored.retain(|(score, _)| *score >= MIN_SIMILARITY);
    scored.sort_by(|a, b| b.0.total_cmp(&a.0));
    scored.into_iter().take(MAX_SUGGESTIONS).map(|(_, name)| name).collect()
}

/// Returns a "did you mean" hint for `input`, or `None` if no candidate is similar.
pub(crate) fn did_you_mean(input: &str, candidates: &[&str]) -> Option<String> {
    match similar_names(input, candidates).as_slice() {
        [] => None,
        names => Some(format!("did you mean {}?", names.join(" or "))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::kinds::PROJECTS;

    #[test]
    fn long_name_lists_are_truncated() {
        let many = Vec::from_iter((0..30).map(|n| Box::new(Object::<(), ()>::new(&PROJECTS, "", format!("n{n}"), ()))));
        assert!(name_list(&many).ends_with("n19, ..."));
        assert_eq!(name_list(&many[..2]), "n0, n1");
    }

    #[test]
    fn suggests_names_for_typos_only() {
        let verbs = ["get", "list", "watch", "create", "update", "delete", "deletecollection"];
        for (input, want) in [
            ("gte", "get"),
            ("craete", "create"),
            ("LIST", "list"),
            ("deleet", "delete"),
        ] {
            assert_eq!(similar_names(input, &verbs).first(), Some(&want), "{input}");
        }
        assert_eq!(did_you_mean("frobnicate", &verbs), None);
        assert_eq!(did_you_mean("x", &[]), None);
        assert_eq!(did_you_mean("updat", &verbs).unwrap(), "did you mean update?");
    }
}
