//! "Did you mean" suggestions for misspelled names.

/// Minimum similarity of a suggestion, from 0 to 1.
const MIN_SIMILARITY: f64 = 0.6;
/// Maximum number of suggestions.
const MAX_SUGGESTIONS: usize = 3;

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
pub fn did_you_mean(input: &str, candidates: &[&str]) -> Option<String> {
    match similar_names(input, candidates).as_slice() {
        [] => None,
        names => Some(format!("did you mean {}?", names.join(" or "))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
