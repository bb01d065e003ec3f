//! "Did you mean" suggestions for misspelled names, and lists of the names that exist.

use hanse_api::meta::Object;
pub(crate) use hanse_api::suggest::did_you_mean;
use std::ops::Deref;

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
}
