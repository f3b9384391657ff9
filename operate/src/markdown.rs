//! Markdown tables, for the generated pages of the manual.

/// A section with a heading and one table. Cells are plain text, except for [`code`] spans.
pub fn table<const N: usize>(
    title: &str,
    columns: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    let mut text = format!("\n## {title}\n\n| {} |\n|{}\n", columns.join(" | "), "---|".repeat(N));
    for row in rows {
        text += &format!("| {} |\n", row.map(|cell| escape(&cell)).join(" | "));
    }
    text
}

/// A code span; nothing for an empty text.
pub fn code(text: &str) -> String {
    if text.is_empty() { String::new() } else { format!("`{text}`") }
}

/// Code spans, separated by commas.
pub fn code_list<'a>(items: impl IntoIterator<Item = &'a str>) -> String {
    Vec::from_iter(items.into_iter().map(code)).join(", ")
}

fn escape(cell: &str) -> String {
    let mut escaped = String::new();
    let mut in_code = false;
    for c in cell.chars() {
        in_code ^= c == '`';
        // A bar ends the cell even inside a code span.
        if c == '|' || !in_code && "*<$".contains(c) {
            escaped.push('\\');
        }
        escaped.push(c);
    }
    escaped
}
