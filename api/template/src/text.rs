//! Strings that record which of their characters came from a parameter.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::rc::Rc;

/// Replacement for the special characters of an untrusted string. It is a letter without case, so YAML gives it no
/// meaning and no function escapes or changes it.
const MASK: char = '\u{1c2}';

/// A string. If parts of it are untrusted, it also has a masked form, in which those parts contain only letters and
/// digits. Strings are compared by their real form.
#[derive(Clone)]
pub(crate) struct Text {
    real: Rc<str>,
    masked: Option<Rc<str>>,
}

impl Text {
    /// Creates a string that the author of the template wrote.
    pub(crate) fn trusted(real: impl Into<Rc<str>>) -> Self {
        Self {
            real: real.into(),
            masked: None,
        }
    }

    /// Creates a string that is untrusted as a whole.
    pub(crate) fn untrusted(real: &str) -> Self {
        let mask = |c: char| if c.is_alphanumeric() { c } else { MASK };
        Self::mixed(real, &real.chars().map(mask).collect::<String>())
    }

    /// Creates a string from both of its forms.
    pub(crate) fn mixed(real: &str, masked: &str) -> Self {
        Self {
            real: Rc::from(real),
            masked: Some(Rc::from(masked)),
        }
    }

    pub(crate) fn real(&self) -> &str {
        &self.real
    }

    pub(crate) fn masked(&self) -> &str {
        self.masked.as_deref().unwrap_or(self.real())
    }

    pub(crate) fn is_untrusted(&self) -> bool {
        self.masked.is_some()
    }

    /// Returns the masked or the real form without copying it.
    pub(crate) fn form(&self, masked: bool) -> Rc<str> {
        Rc::clone(self.masked.as_ref().filter(|_| masked).unwrap_or(&self.real))
    }
}

/// Returns true if `real` equals `masked`, where each mask character stands for any text.
pub(crate) fn matches_mask(masked: &str, real: &str) -> bool {
    let mut pieces = masked.split(MASK);
    let Some(mut rest) = real.strip_prefix(pieces.next().unwrap_or_default()) else {
        return false;
    };
    let Some(last) = pieces.next_back() else {
        return rest.is_empty();
    };
    for piece in pieces {
        match rest.split_once(piece) {
            Some((_, after)) => rest = after,
            None => return false,
        }
    }
    rest.ends_with(last)
}

impl PartialEq for Text {
    fn eq(&self, other: &Self) -> bool {
        self.real() == other.real()
    }
}

impl Eq for Text {}

impl PartialOrd for Text {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Text {
    fn cmp(&self, other: &Self) -> Ordering {
        self.real().cmp(other.real())
    }
}

impl Borrow<str> for Text {
    fn borrow(&self) -> &str {
        self.real()
    }
}
