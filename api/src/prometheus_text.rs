//! Reads lines of Prometheus' text format, without allocating.

/// Returns the value of a series. `text` is its line after the opening brace.
///
/// `visit` receives the name and the value of each label, with its escapes. The result is `None` if `visit` returns
/// that, or if the line is malformed.
pub fn read_series<'a>(mut text: &'a str, mut visit: impl FnMut(&'a str, &'a str) -> Option<()>) -> Option<f64> {
    while !text.starts_with('}') {
        let (name, quoted) = text.split_once("=\"")?;
        let (value, after) = label_value(quoted)?;
        visit(name, value)?;
        text = after.trim_start_matches([',', ' ']);
    }

    text.strip_prefix('}')?.split_whitespace().next()?.parse().ok()
}

/// Splits `text` at the quote that ends a label value.
fn label_value(text: &str) -> Option<(&str, &str)> {
    let mut is_escaped = false;
    text.split_once(|c| {
        let is_end = c == '"' && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        is_end
    })
}
