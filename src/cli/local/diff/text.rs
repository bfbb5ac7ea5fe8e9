//! A diff as text: for each table a verdict, and its examples.

use crate::cli::wrapping::fit_to_stdout;
use comfy_table::{ContentArrangement, Table, presets};
use highwater_core::terminal::visible;
use highwater_server::definition::diff::{Diff, Example, TableDiff};

/// Characters of a value beyond which it is cut.
const VALUE_WIDTH: usize = 32;

/// A value in its text form; `None` is NULL.
type Value = Option<String>;

pub fn text(Diff { first, last, records, notes, tables }: &Diff) -> String {
    let head = format!("epochs {first} to {last}, with {records} record{}", if *records == 1 { "" } else { "s" });
    let lines =
        tables.iter().flat_map(lines_of).chain(notes.iter().map(|note| fit_to_stdout(&format!("note: {note}"))));
    lines.fold(head, |text, line| format!("{text}\n{line}"))
}

fn lines_of(table: &TableDiff) -> Vec<String> {
    let TableDiff { name, appear, vanish, change, .. } = table;
    let counts =
        [(appear, "appear"), (vanish, "vanish"), (change, "change")].into_iter().filter(|(count, _)| **count > 0);
    let counts = counts.map(|(count, verb)| match count {
        1 => format!("1 row {verb}{}", if verb == "vanish" { "es" } else { "s" }),
        _ => format!("{count} rows {verb}"),
    });
    let verdicts = [
        (!table.in_old, "new"),
        (!table.in_new, "removed"),
        (table.untested, "its query changes, but there were no rows to compare"),
        (!table.differs(), if table.covers_all_input { "the same over all input" } else { "the same in these epochs" }),
    ];
    let verdicts = verdicts.into_iter().filter(|(applies, _)| *applies).map(|(_, words)| words.to_owned());
    let facts: Vec<String> = verdicts.chain(table.changes.iter().cloned()).chain(counts).collect();
    let mut lines = vec![fit_to_stdout(&format!("{name}: {}", facts.join(", ")))];
    lines.extend(examples_of(table, Table::new().width()));
    lines
}

/// The examples of a table in columns. Where a terminal's `width` is too small for that, each has a line for each value.
fn examples_of(TableDiff { columns, examples, .. }: &TableDiff, width: Option<u16>) -> Vec<String> {
    if examples.is_empty() {
        return Vec::new();
    }
    let names: Vec<String> = columns.iter().map(|name| visible(name).into_owned()).collect();
    let shown: Vec<Shown> = examples.iter().map(|example| Shown::of(example, examples)).collect();
    let mut rows = Table::new();
    rows.load_style(presets::NOTHING).set_header(std::iter::once("").chain(names.iter().map(String::as_str)));
    rows.add_rows(shown.iter().map(|row| std::iter::once(row.sign).chain(row.cells.iter().map(String::as_str))));
    // each cell has a space on either side
    let needed: usize = rows.column_max_content_widths().iter().map(|width| usize::from(*width) + 2).sum();
    if let Some(width) = width.filter(|width| needed >= usize::from(*width)) {
        rows = Table::new();
        rows.load_style(presets::NOTHING).set_content_arrangement(ContentArrangement::Dynamic).set_width(width);
        for Shown { sign, cells, differs } in &shown {
            for (column, (name, cell)) in names.iter().zip(cells).enumerate() {
                let signs = [if column == 0 { sign } else { " " }, if differs[column] { "*" } else { "" }];
                rows.add_row([&signs.concat(), name, cell]);
            }
        }
    }
    rows.lines().map(|line| format!(" {}", line.trim_end())).collect()
}

/// An example, ready to be printed.
struct Shown {
    sign: &'static str,
    cells: Vec<String>,
    /// For each column, true if it is among the few in which the row differs from its counterpart.
    differs: Vec<bool>,
}

impl Shown {
    /// A row without a key does not change: it vanishes, and another appears. So its counterpart is the most similar of `all` examples.
    fn of(example: &Example, all: &[Example]) -> Shown {
        let (sign, row, counterpart) = match (example.old.as_deref(), example.new.as_deref()) {
            (Some(old), Some(new)) => ("~", old, Some(new)),
            (Some(old), None) => ("-", old, most_similar(old, all.iter().filter(|other| other.old.is_none()))),
            (None, new) => {
                let new = new.unwrap_or_default();
                ("+", new, most_similar(new, all.iter().filter(|other| other.new.is_none())))
            }
        };
        let pairs = || row.iter().zip(counterpart.unwrap_or(row));
        let cell_of = |(value, other): (&Value, &Value)| match sign {
            "~" if value != other => format!("{} → {}", cell(value, other), cell(other, value)),
            _ => cell(value, other),
        };
        let are_few = 2 * pairs().filter(|(value, other)| value != other).count() <= row.len();
        let differs = pairs().map(|(value, other)| are_few && value != other).collect();
        Shown { sign, cells: pairs().map(cell_of).collect(), differs }
    }
}

fn most_similar<'a>(row: &[Value], others: impl Iterator<Item = &'a Example>) -> Option<&'a [Value]> {
    let similarity = |other: &&[Value]| {
        let pairs = || row.iter().zip(*other);
        (pairs().filter(|(a, b)| a == b).count(), pairs().map(|(a, b)| common_prefix(a, b)).sum::<usize>())
    };
    others.filter_map(|other| other.old.as_deref().or(other.new.as_deref())).max_by_key(similarity)
}

/// The number of characters with which both values begin.
fn common_prefix(a: &Value, b: &Value) -> usize {
    let letters = a.iter().flat_map(|a| a.chars()).zip(b.iter().flat_map(|b| b.chars()));
    letters.take_while(|(a, b)| a == b).count()
}

/// `value`, cut so that its first difference from `other` shows. It has quotes where it could be taken for another.
fn cell(value: &Value, other: &Value) -> String {
    let shared = if value == other { 0 } else { common_prefix(value, other) };
    let skipped = if shared < VALUE_WIDTH - 2 { 0 } else { shared - VALUE_WIDTH / 4 };
    let Some(value) = value else { return "NULL".to_owned() };
    let part: String = value.chars().skip(skipped).take(VALUE_WIDTH).collect();
    let ellipsis = |is_cut: bool| if is_cut { "…" } else { "" };
    let is_unclear = value.is_empty() || value == "NULL" || value.trim() != value;
    let text = format!(
        "{}{}{}",
        ellipsis(skipped > 0),
        visible(&part),
        ellipsis(value.chars().count() > skipped + VALUE_WIDTH)
    );
    if is_unclear { format!("'{text}'") } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pages() -> TableDiff {
        let row = |id: &str, page: &str| {
            Some(vec![Some(id.to_owned()), Some(format!("https://shop.example/catalogue/kitchen/{page}"))])
        };
        let examples = vec![
            Example { old: row("1", "pots"), new: None },
            Example { old: None, new: row("2", "cups") },
            Example { old: None, new: row("1", "pans") },
        ];
        TableDiff { columns: vec!["id".into(), "url".into()], examples, ..TableDiff::default() }
    }

    #[test]
    fn a_long_value_is_cut_where_it_differs_from_its_counterpart() {
        let expected = ["     id  url", "  -  1   …itchen/pots", "  +  2   …kitchen/cups", "  +  1   …itchen/pans"];
        assert_eq!(examples_of(&pages(), None), expected);
    }

    #[test]
    fn a_narrow_terminal_marks_the_values_that_differ() {
        let lines = examples_of(&pages(), Some(22));
        assert!(lines[0].starts_with("  -   id") && lines[1].starts_with("   *  url"), "{lines:#?}");
        assert!(lines.iter().all(|line| line.chars().count() <= 22), "{lines:#?}");
    }
}
