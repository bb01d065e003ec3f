//! Tables in kubectl's style: upper-case headers, three spaces between columns, no borders.

use super::style::Painter;

/// Space between columns.
const GAP: &str = "   ";

/// A table whose cells are padded to the width of their column.
#[derive(Clone, Debug)]
pub(crate) struct Table {
    headers: Vec<&'static str>,
    pub(super) rows: Vec<Vec<String>>,
    pub(super) if_empty: Option<&'static str>,
}

impl Table {
    /// Creates an empty table.
    pub(crate) fn new(headers: &[&'static str]) -> Self {
        Self {
            headers: headers.to_vec(),
            rows: Vec::new(),
            if_empty: None,
        }
    }

    /// Creates a table with one row for each item.
    pub(crate) fn of<I: IntoIterator>(
        headers: &[&'static str],
        items: I,
        row: impl Fn(I::Item) -> Vec<String>,
    ) -> Self {
        let mut table = Self::new(headers);
        items.into_iter().for_each(|item| table.row(row(item)));
        table
    }

    /// Sets the note that is printed instead of a table without rows.
    pub(crate) const fn or_note(mut self, note: &'static str) -> Self {
        self.if_empty = Some(note);
        self
    }

    /// Adds a row. Missing cells are left empty and extra cells are dropped.
    pub(crate) fn row(&mut self, mut cells: Vec<String>) {
        cells.resize(self.headers.len(), String::new());
        self.rows.push(cells.into_iter().map(sanitize).collect());
    }

    /// Renders the table, with a newline after each row.
    pub(crate) fn render(&self, paint: Painter) -> String {
        let widths: Vec<usize> = self
            .headers
            .iter()
            .enumerate()
            .map(|(i, header)| {
                let widest = self.rows.iter().map(|row| width(&row[i])).max().unwrap_or(0);
                widest.max(header.len())
            })
            .collect();

        let mut text = String::new();
        let headers: Vec<String> = self.headers.iter().map(|h| (*h).to_owned()).collect();
        push_line(&mut text, &headers, &widths, |cell| paint.bold(cell));
        for row in &self.rows {
            push_line(&mut text, row, &widths, |cell| paint.state(cell));
        }
        text
    }
}

fn push_line(text: &mut String, cells: &[String], widths: &[usize], paint: impl Fn(&str) -> String) {
    let last = cells.len().saturating_sub(1);
    for (i, (cell, column_width)) in cells.iter().zip(widths).enumerate() {
        if i == last {
            text.push_str(&paint(cell));
        } else {
            let padded = format!("{cell}{}", " ".repeat(column_width.saturating_sub(width(cell))));
            text.push_str(&paint(&padded));
            text.push_str(GAP);
        }
    }
    let trimmed = text.trim_end_matches(' ').len();
    text.truncate(trimmed);
    text.push('\n');
}

fn width(cell: &str) -> usize {
    cell.chars().count()
}

/// Replaces an empty cell by `-` and control characters by spaces, so that untrusted text cannot control the terminal.
pub(crate) fn sanitize(cell: String) -> String {
    if cell.is_empty() {
        return "-".to_owned();
    }
    if cell.chars().any(char::is_control) {
        cell.replace(char::is_control, " ")
    } else {
        cell
    }
}

/// Formats `number / unit`, rounded to the nearest.
pub(crate) fn decimal(number: u64, unit: u64, decimals: u32) -> String {
    let scale = 10_u128.pow(decimals);
    let unit = u128::from(unit);
    let scaled = (u128::from(number) * scale + unit / 2) / unit;
    format!(
        "{}.{:0width$}",
        scaled / scale,
        scaled % scale,
        width = decimals as usize
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_line_up_and_lines_have_no_trailing_space() {
        let mut table = Table::new(&["NAME", "PHASE", "AGE"]);
        table.row(vec!["demo".into(), "Ready".into(), "3m".into()]);
        table.row(vec!["a-long-name".into(), String::new(), String::new()]);
        let expected = "NAME          PHASE   AGE\ndemo          Ready   3m\na-long-name   -       -\n";
        assert_eq!(table.render(Painter::new(false)), expected);
    }

    #[test]
    fn colours_do_not_move_columns() {
        let mut table = Table::new(&["PHASE", "NAME"]);
        table.row(vec!["Ready".into(), "a".into()]);
        table.row(vec!["Pending".into(), "b".into()]);
        let painted = table.render(Painter::new(true));
        let mut bare = String::new();
        let mut rest = painted.as_str();
        while let Some(start) = rest.find('\u{1b}') {
            bare.push_str(&rest[..start]);
            rest = rest[start..].split_once('m').unwrap().1;
        }
        bare.push_str(rest);
        assert_eq!(bare, table.render(Painter::new(false)));
    }

    #[test]
    fn control_characters_are_not_printed() {
        let mut table = Table::new(&["NAME"]);
        table.row(vec!["a\u{1b}[2J\nb".into()]);
        assert_eq!(table.render(Painter::new(false)), "NAME\na [2J b\n");
    }
}
