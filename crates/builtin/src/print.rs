//! `print`: rows as text on standard output or standard error.
//!
//! `print.format` is `table` (aligned columns under one header; columns only ever get wider), `json` (an object a line) or
//! `changelog` (a change a line: `+I[a, 1]` inserted, `-U[a, 1]` and `+U[a, 2]` replaced, `-D[a, 2]` deleted), which is the
//! default of an updating query. A retraction directly before an insertion counts as a replacement, unless the rows differ in the table's
//! PRIMARY KEY, or else in the query's unique key. In JSON the weight of a change is in `__weight`.
//!
//! On a terminal that is too narrow for a table, each row is printed as a record, with a line for each column.
//!
//! Tables and changelogs show control characters as escapes. JSON keeps its bytes, unless it goes to a terminal.
//!
//! A terminal can stop (Ctrl-S, a pager), so a dedicated thread writes. Each flush gives it one text, and the next
//! flush waits until it is written.

use arrow::array::{ArrayRef, AsArray, BinaryArray, DynComparator, make_comparator};
use arrow::compute::{SortOptions, concat_batches};
use arrow::datatypes::{DataType, Field, Int64Type, Schema, SchemaRef};
use arrow::util::display::{ArrayFormatter, FormatOptions};
use crossbeam_channel::{Receiver, Sender, TrySendError, bounded};
use highwater_connector::{
    Changes, Connector, ConnectorSpec, Context, OptionSpec, Options, Preset, Shard, Sink, SinkInput, Table, Takes,
};
use highwater_core::batch::Batch;
use highwater_core::batch::WEIGHT;
use highwater_core::batch::variant::variants_as_json;
use highwater_core::error::{Error, Result};
use highwater_core::terminal::{visible, visible_json};
use highwater_format::Precisions;
use highwater_format::declared::with_names;
use highwater_format::json::{JsonEncoder, Settings};
use highwater_format::{Encode, out_of_range, with_field_names};
use std::cmp::Ordering;
use std::io::{self, ErrorKind, IsTerminal, Write};
use std::sync::Arc;

/// A sink that prints rows on standard output.
#[derive(Debug)]
pub struct PrintSink {
    schema: SchemaRef,
    precisions: Precisions,
    style: Style,
    updating: bool,
    key: Vec<usize>,
    /// The beginning of each line; may be empty.
    prefix: String,
    /// True for standard error, false for standard output.
    to_stderr: bool,
}

/// Maximum width of a column. A longer cell sticks out, so that the others need no more space.
const WIDTH_MAX: usize = 1000;

/// Layout of printed rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Style {
    /// Aligned columns under one header.
    Table,
    /// An object a line.
    Json,
    /// A change a line.
    Changelog,
}

/// `print.format`: the layout of printed rows.
pub const FORMAT: OptionSpec = OptionSpec::writing(
    "print.format",
    Takes::Choice(&["table", "json", "changelog"]),
    Preset::None("`changelog` for results that change, else `table`"),
    "the output format: aligned columns, one JSON object per line, or a changelog (`+I[…]` inserted, `-U[…]` and `+U[…]` updated, `-D[…]` deleted)",
);

/// Flink's name, as is that of [`STANDARD_ERROR`].
const IDENTIFIER: OptionSpec = OptionSpec::writing(
    "print-identifier",
    Takes::Text,
    Preset::None("nothing"),
    "a prefix for each line, followed by `> `; it makes the changelog the default for `print.format`",
);

const STANDARD_ERROR: OptionSpec = OptionSpec::writing(
    "standard-error",
    Takes::Flag,
    Preset::Is("false"),
    "whether rows go to standard error rather than to standard output",
);

/// The options of the connector.
pub const OPTIONS: &[&OptionSpec] = &[&FORMAT, &IDENTIFIER, &STANDARD_ERROR];

/// The connector `print`.
pub struct PrintConnector;

impl Connector for PrintConnector {
    fn spec(&self) -> ConnectorSpec {
        ConnectorSpec {
            writes: true,
            options: OPTIONS,
            ..ConnectorSpec::new("print", "Prints rows to standard output")
        }
    }

    fn sink(&self, table: &Table, input: &SinkInput) -> Result<Arc<dyn Sink>> {
        Ok(Arc::new(PrintSink::new(table, input)?))
    }
}

impl PrintSink {
    /// Checks the options.
    pub fn new(table: &Table, input: &SinkInput) -> Result<Self> {
        let prefix = table.options.text(&IDENTIFIER).filter(|identifier| !identifier.is_empty());
        let prefix = prefix.map(|identifier| format!("{}> ", visible(identifier))).unwrap_or_default();
        let style = match table.options.if_given(&FORMAT, Options::choice)? {
            Some("table") => Style::Table,
            Some("json") => Style::Json,
            None if !input.updating && prefix.is_empty() => Style::Table,
            _ => Style::Changelog,
        };
        let sink = PrintSink {
            schema: with_names(&table.schema),
            precisions: if table.options.has_flink_formats() {
                Precisions::of(&table.schema)
            } else {
                Precisions::default()
            },
            style,
            updating: input.updating,
            key: if table.primary_key.is_empty() { input.unique_key.clone() } else { table.primary_key.clone() },
            prefix,
            to_stderr: table.options.flag(&STANDARD_ERROR)?,
        };
        Printer::new(&sink)?;
        Ok(sink)
    }
}

impl Sink for PrintSink {
    fn is_lasting(&self) -> bool {
        false
    }

    fn single(&self) -> bool {
        true
    }

    fn open(&self, _shard: usize, _shards: usize, _context: &Context) -> Result<Box<dyn Shard>> {
        let output = if self.to_stderr { Output::start(io::stderr())? } else { Output::start(io::stdout())? };
        let to_terminal = if self.to_stderr { io::stderr().is_terminal() } else { io::stdout().is_terminal() };
        let printer = Printer::new(self)?.on_terminal(to_terminal);
        Ok(Box::new(PrintShard { printer, rows: Vec::new(), text: Vec::new(), bytes: 0, output }))
    }

    fn changes(&self) -> Changes {
        Changes::All
    }
}

/// Formats `rows` as text, each line with its newline. With `changes` the last column is a weight, and the text is a
/// changelog.
///
/// # Errors
/// [`ErrorKind::Invalid`](highwater_core::error::ErrorKind::Invalid) for a type that cannot be shown.
pub fn text_of(rows: &Batch, changes: bool, json: bool) -> Result<String> {
    let style = match (json, changes) {
        (true, _) => Style::Json,
        (false, true) => Style::Changelog,
        (false, false) => Style::Table,
    };
    Printer::for_rows(rows, changes, style)?.format(rows)
}

struct PrintShard {
    printer: Printer,
    /// Batches that are not formatted yet.
    rows: Vec<Batch>,
    /// Text that the thread has not taken yet.
    text: Vec<u8>,
    /// Bytes of text since the last [`Shard::take_bytes`].
    bytes: u64,
    output: Output,
}

impl PrintShard {
    fn show(&mut self) -> Result<()> {
        if let Some(first) = self.rows.first() {
            let rows = concat_batches(&first.schema(), &self.rows)
                .map_err(|error| Error::internal(format!("batches of one sink differ: {error}")))?;
            self.rows.clear();
            let before = self.text.len();
            self.printer.print(&rows, &mut self.text)?;
            self.bytes += (self.text.len() - before) as u64;
        }
        Ok(())
    }
}

impl Shard for PrintShard {
    fn write(&mut self, rows: Batch) -> Result<()> {
        self.rows.push(rows);
        Ok(())
    }

    fn flush(&mut self) -> Result<bool> {
        self.show()?;
        self.output.offer(&mut self.text)?;
        Ok(self.text.is_empty() && self.output.in_flight == 0)
    }

    fn finish(&mut self) -> Result<()> {
        self.show()?;
        self.output.write(std::mem::take(&mut self.text))
    }

    fn take_bytes(&mut self) -> u64 {
        std::mem::take(&mut self.bytes)
    }
}

/// The thread that writes to standard output.
struct Output {
    texts: Sender<Vec<u8>>,
    results: Receiver<io::Result<()>>,
    in_flight: usize,
}

impl Output {
    fn start(mut target: impl Write + Send + 'static) -> Result<Output> {
        let (texts, given) = bounded::<Vec<u8>>(1);
        // One text waits, one is being written, one was written since the last offer.
        let (sender, results) = bounded(3);
        let write = move || {
            for text in given {
                if sender.send(target.write_all(&text).and_then(|()| target.flush())).is_err() {
                    return;
                }
            }
        };
        let thread = std::thread::Builder::new().name("print".into()).spawn(write);
        thread.map_err(|error| Error::unavailable(format!("cannot start a thread to print: {error}")))?;
        Ok(Output { texts, results, in_flight: 0 })
    }

    /// Hands `text` to the thread, unless it is busy.
    fn offer(&mut self, text: &mut Vec<u8>) -> Result<()> {
        while let Ok(result) = self.results.try_recv() {
            self.on_result(result)?;
        }
        if text.is_empty() {
            return Ok(());
        }
        match self.texts.try_send(std::mem::take(text)) {
            Ok(()) => self.in_flight += 1,
            Err(TrySendError::Full(back)) => *text = back,
            Err(TrySendError::Disconnected(_)) => return Err(closed()),
        }
        Ok(())
    }

    /// Hands `text` to the thread and waits until everything is written.
    fn write(&mut self, text: Vec<u8>) -> Result<()> {
        if !text.is_empty() {
            self.texts.send(text).map_err(|_| closed())?;
            self.in_flight += 1;
        }
        while self.in_flight > 0 {
            let result = self.results.recv().map_err(|_| closed())?;
            self.on_result(result)?;
        }
        Ok(())
    }

    fn on_result(&mut self, result: io::Result<()>) -> Result<()> {
        self.in_flight -= 1;
        result.map_err(|error| match error.kind() {
            ErrorKind::BrokenPipe => closed(),
            _ => Error::unavailable(format!("cannot write to standard output: {error}")).caused_by(error),
        })
    }
}

fn closed() -> Error {
    Error::unavailable("output is closed").caused_by(io::Error::from(ErrorKind::BrokenPipe))
}

/// Formats rows as text.
pub struct Printer {
    style: Style,
    schema: SchemaRef,
    precisions: Precisions,
    updating: bool,
    key: Vec<usize>,
    prefix: String,
    json: Option<JsonEncoder>,
    /// True if the text goes straight to a terminal.
    to_terminal: bool,
    /// Widths of the columns in a table; empty until the header is printed.
    widths: Vec<usize>,
    /// The width of the terminal, if the text goes to one.
    line_width: Option<usize>,
    /// Number of the rows of a table that are printed.
    printed: usize,
}

impl Printer {
    /// A printer for batches with the columns of `rows`. With `changes` the last of them is a weight.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`](highwater_core::error::ErrorKind::Invalid) for a type that cannot be shown.
    pub fn for_rows(rows: &Batch, changes: bool, style: Style) -> Result<Printer> {
        let columns = rows.num_columns() - usize::from(changes);
        let fields: Vec<_> = rows.schema().fields().iter().take(columns).cloned().collect();
        // the key is unknown, so no row is shown as the replacement of another
        Printer::new(&PrintSink {
            schema: Arc::new(Schema::new(fields)),
            precisions: Precisions::default(),
            style,
            updating: changes,
            key: (0..columns).collect(),
            prefix: String::new(),
            to_stderr: false,
        })
    }

    /// Tells the printer whether its text goes to a terminal, whose width a table then has to fit.
    #[must_use]
    pub fn on_terminal(self, to_terminal: bool) -> Printer {
        let size = to_terminal.then(crossterm::terminal::size).and_then(Result::ok);
        let line_width = size.map(|(columns, _)| usize::from(columns)).filter(|columns| *columns > 0);
        Printer { to_terminal, line_width, ..self }
    }

    /// The lines of `rows`, each with its newline. The header of a table comes with the first call.
    ///
    /// # Errors
    /// If a value cannot be shown.
    pub fn format(&mut self, rows: &Batch) -> Result<String> {
        let mut text = Vec::new();
        self.print(rows, &mut text)?;
        Ok(String::from_utf8_lossy(&text).into_owned())
    }

    fn new(sink: &PrintSink) -> Result<Printer> {
        let json = match sink.style {
            Style::Json => {
                let mut fields = sink.schema.fields().to_vec();
                fields.extend(sink.updating.then(|| Arc::new(Field::new(WEIGHT, DataType::Int64, false))));
                Some(JsonEncoder::new(&Arc::new(Schema::new(fields)), &Settings::default())?)
            }
            Style::Table | Style::Changelog => None,
        };
        let (style, updating, key, prefix) = (sink.style, sink.updating, sink.key.clone(), sink.prefix.clone());
        Ok(Printer {
            style,
            schema: Arc::clone(&sink.schema),
            precisions: sink.precisions.clone(),
            updating,
            key,
            prefix,
            json,
            to_terminal: false,
            widths: Vec::new(),
            line_width: None,
            printed: 0,
        })
    }

    fn print(&mut self, rows: &Batch, text: &mut Vec<u8>) -> Result<()> {
        let rows = &self.precisions.cut(rows)?;
        let start = text.len();
        match (&mut self.json, self.style) {
            (Some(json), _) => lines(&json.encode(rows)?, self.to_terminal, text),
            (None, Style::Changelog) => self.changelog(rows, text)?,
            (None, _) => self.table(rows, text)?,
        }
        if !self.prefix.is_empty() {
            let printed = text.split_off(start);
            for line in printed.split_inclusive(|byte| *byte == b'\n') {
                text.extend_from_slice(self.prefix.as_bytes());
                text.extend_from_slice(line);
            }
        }
        Ok(())
    }

    fn changelog(&self, rows: &Batch, text: &mut Vec<u8>) -> Result<()> {
        let displayed = self.displayed(rows)?;
        let columns = formatters(&displayed)?;
        for (row, (change, times)) in self.changes(rows)?.into_iter().enumerate() {
            let cells = columns.iter().map(|column| column.value(row).to_string()).collect::<Vec<_>>().join(", ");
            let cells = visible(&cells);
            for _ in 0..times {
                text.extend_from_slice(format!("{change}[{cells}]\n").as_bytes());
            }
        }
        Ok(())
    }

    fn table(&mut self, rows: &Batch, text: &mut Vec<u8>) -> Result<()> {
        let changes = self.updating.then(|| self.changes(rows)).transpose()?;
        let mut headers = vec!["op".to_owned(); usize::from(self.updating)];
        headers.extend(self.schema.fields().iter().map(|field| visible(field.name()).into_owned()));
        let mut columns: Vec<Vec<String>> =
            changes.iter().map(|all| all.iter().map(|one| one.0.to_owned()).collect()).collect();
        let displayed = self.displayed(rows)?;
        for column in formatters(&displayed)? {
            columns
                .push((0..rows.num_rows()).map(|row| visible(&column.value(row).to_string()).into_owned()).collect());
        }
        let first = self.widths.is_empty();
        self.widths.resize(headers.len(), 0);
        for ((width, header), cells) in self.widths.iter_mut().zip(&headers).zip(&columns) {
            let widest = cells.iter().chain([header]).map(|cell| cell.chars().count()).max().unwrap_or(0);
            *width = widest.min(WIDTH_MAX).max(*width);
        }
        let times = |row: usize| changes.as_ref().map_or(1, |changes| changes[row].1);
        if self.is_too_wide() {
            for row in (0..rows.num_rows()).flat_map(|row| std::iter::repeat_n(row, times(row))) {
                self.printed += 1;
                write_record(self.printed, &headers, columns.iter().map(|cells| cells[row].as_str()), text);
            }
            return Ok(());
        }

        let mut right = vec![false; usize::from(self.updating)];
        right.extend(self.schema.fields().iter().map(|field| field.data_type().is_numeric()));
        let line = |cells: Vec<&str>| {
            let pad = |((cell, width), right): ((&&str, &usize), &bool)| {
                let space = " ".repeat(width.saturating_sub(cell.chars().count()));
                if *right { format!("{space}{cell}") } else { format!("{cell}{space}") }
            };
            let cells: Vec<String> = cells.iter().zip(&self.widths).zip(&right).map(pad).collect();
            format!("{}\n", cells.join(" | ").trim_end())
        };
        if first {
            let rule: Vec<String> = self.widths.iter().map(|width| "-".repeat(*width)).collect();
            text.extend_from_slice(line(headers.iter().map(String::as_str).collect()).as_bytes());
            text.extend_from_slice(format!("{}\n", rule.join("-+-")).as_bytes());
        }
        for row in 0..rows.num_rows() {
            let displayed = line(columns.iter().map(|cells| cells[row].as_str()).collect());
            text.extend(displayed.as_bytes().repeat(times(row)));
        }
        self.printed += (0..rows.num_rows()).map(times).sum::<usize>();
        Ok(())
    }

    /// True if the lines of the table would wrap. Columns only get wider, so this stays true. One column is no narrower as a record.
    fn is_too_wide(&self) -> bool {
        let gaps = self.widths.len().saturating_sub(1);
        let needed = self.prefix.chars().count() + self.widths.iter().sum::<usize>() + gaps * " | ".len();
        gaps > 0 && self.line_width.is_some_and(|width| needed > width)
    }

    /// The table's columns of `rows`, with the names of nested fields that the table declares.
    fn displayed(&self, rows: &Batch) -> Result<Vec<ArrayRef>> {
        let column = |(column, field): (&ArrayRef, &Arc<Field>)| match out_of_range(column) {
            Some(reason) => Err(Error::data(format!("column \"{}\": {reason}", field.name()))),
            None => Ok(variants_as_json(&with_field_names(column, field.data_type()))),
        };
        rows.columns().iter().zip(self.schema.fields()).map(column).collect()
    }

    /// For each row its change (`+I`, `-U`, `+U` or `-D`), and how many times it is printed.
    fn changes(&self, rows: &Batch) -> Result<Vec<(&'static str, usize)>> {
        if !self.updating {
            return Ok(vec![("+I", 1); rows.num_rows()]);
        }
        let weights = rows.columns().last().and_then(|column| column.as_primitive_opt::<Int64Type>());
        let weights = weights.ok_or_else(|| Error::internal("an updating batch has no weight"))?.values();
        let same_key = self.key_comparators(rows)?;
        let replaces = |row: usize| {
            row > 0
                && weights.get(row).is_some_and(|weight| *weight == 1)
                && weights[row - 1] == -1
                && same_key.iter().all(|compare| compare(row - 1, row) == Ordering::Equal)
        };
        let change = |(row, weight): (usize, &i64)| {
            let name = match (*weight > 0, replaces(row), replaces(row + 1)) {
                (true, true, _) => "+U",
                (true, false, _) => "+I",
                (false, _, true) => "-U",
                (false, _, false) => "-D",
            };
            (name, usize::try_from(weight.unsigned_abs()).unwrap_or(usize::MAX))
        };
        Ok(weights.iter().enumerate().map(change).collect())
    }

    fn key_comparators(&self, rows: &Batch) -> Result<Vec<DynComparator>> {
        let compare = |column: &usize| {
            let column: &ArrayRef = rows.column(*column);
            make_comparator(column.as_ref(), column.as_ref(), SortOptions::default())
        };
        let comparators: Result<_, _> = self.key.iter().map(compare).collect();
        comparators.map_err(|error| Error::invalid(format!("cannot compare a key: {error}")))
    }
}

/// Writes row `number` with a line for each of its `cells`, after the column's name.
fn write_record<'a>(number: usize, names: &[String], cells: impl Iterator<Item = &'a str>, text: &mut Vec<u8>) {
    let width = names.iter().map(|name| name.chars().count()).max().unwrap_or(0).min(WIDTH_MAX);
    text.extend_from_slice(format!("-- row {number}\n").as_bytes());
    for (name, cell) in names.iter().zip(cells) {
        text.extend_from_slice(format!("{name:width$} | {cell}\n").as_bytes());
    }
}

fn formatters(columns: &[ArrayRef]) -> Result<Vec<ArrayFormatter<'_>>> {
    const OPTIONS: FormatOptions<'static> = FormatOptions::new()
        .with_null("NULL")
        .with_timestamp_format(Some("%Y-%m-%d %H:%M:%S%.f"))
        .with_timestamp_tz_format(Some("%Y-%m-%d %H:%M:%S%.f%:z"));
    let formatters = columns.iter().map(|column| ArrayFormatter::try_new(column.as_ref(), &OPTIONS));
    formatters.collect::<Result<_, _>>().map_err(|error| Error::invalid(format!("cannot print a column: {error}")))
}

fn lines(records: &BinaryArray, to_terminal: bool, text: &mut Vec<u8>) {
    for record in records.iter().flatten() {
        if to_terminal {
            text.extend_from_slice(visible_json(&String::from_utf8_lossy(record)).as_bytes());
        } else {
            text.extend_from_slice(record);
        }
        text.push(b'\n');
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::{Int64Array, StringArray};

    fn check(style: Style, updating: bool, key: &[usize], flushes: &[&[(&str, i64, i64)]], expected: &str) {
        check_with("", style, updating, key, flushes, expected);
    }

    fn check_with(
        prefix: &str,
        style: Style,
        updating: bool,
        key: &[usize],
        flushes: &[&[(&str, i64, i64)]],
        expected: &str,
    ) {
        let fields = [Field::new("word", DataType::Utf8, true), Field::new("n", DataType::Int64, false)];
        let schema = Arc::new(Schema::new(fields.to_vec()));
        let (key, prefix) = (key.to_vec(), prefix.to_owned());
        let sink =
            PrintSink { schema, precisions: Precisions::default(), style, updating, key, prefix, to_stderr: false };
        let mut printer = Printer::new(&sink).unwrap();
        let mut text = Vec::new();
        for rows in flushes {
            let words: ArrayRef =
                Arc::new(rows.iter().map(|row| Some(row.0).filter(|word| !word.is_empty())).collect::<StringArray>());
            let numbers: ArrayRef = Arc::new(rows.iter().map(|row| row.1).collect::<Int64Array>());
            let weights: ArrayRef = Arc::new(rows.iter().map(|row| row.2).collect::<Int64Array>());
            let mut columns = vec![("a", words, true), ("b", numbers, false)];
            columns.extend(updating.then_some(("__weight", weights, false)));
            printer.print(&Batch::try_from_iter_with_nullable(columns).unwrap(), &mut text).unwrap();
        }
        assert_eq!(String::from_utf8(text).unwrap(), expected);
    }

    #[test]
    fn a_table_has_one_header_and_columns_that_only_get_wider() {
        let flushes: [&[_]; 3] =
            [&[("to", 1, 1), ("", 20, 1)], &[("a\nb", 3, 1)], &[("longer", 1000, 1), ("be", 1, 1)]];
        let expected = "word |  n\n-----+---\nto   |  1\nNULL | 20\na\\nb |  3\nlonger | 1000\nbe     |    1\n";
        check(Style::Table, false, &[], &flushes, expected);
        check(Style::Table, true, &[], &[&[("to", 1, -1)]], "op | word | n\n---+------+--\n-D | to   | 1\n");
    }

    #[test]
    fn a_text_may_be_of_any_length() {
        let long = "x".repeat(70_000);
        let rule = format!("{}-+--", "-".repeat(WIDTH_MAX));
        let pad = |text: &str| format!("{text:<WIDTH_MAX$}");
        let expected = format!("{} | n\n{rule}\n{long} | 1\n{} | 2\n", pad("word"), pad("to"));
        check(Style::Table, false, &[], &[&[(&long, 1, 1), ("to", 2, 1)]], &expected);
    }

    #[test]
    fn changelog_shows_the_kind_of_each_change() {
        check(Style::Changelog, false, &[], &[&[("to", 1, 1), ("", 2, 1)]], "+I[to, 1]\n+I[NULL, 2]\n");
        let changes: [&[_]; 1] = [&[("to", 1, -1), ("to", 2, 1), ("be", 1, 1), ("be", 1, -1), ("or", 1, 2)]];
        let expected = "-U[to, 1]\n+U[to, 2]\n+I[be, 1]\n-D[be, 1]\n+I[or, 1]\n+I[or, 1]\n";
        check(Style::Changelog, true, &[], &changes, expected);
        // with a key, neighbours that differ in it are two changes
        check(Style::Changelog, true, &[0], &[&[("to", 1, -1), ("be", 1, 1)]], "-D[to, 1]\n+I[be, 1]\n");
        check(Style::Changelog, true, &[0], &[&[("to", 1, -1), ("to", 2, 1)]], "-U[to, 1]\n+U[to, 2]\n");
    }

    #[test]
    fn a_changelog_escapes_control_characters_and_json_keeps_them() {
        let rows: [&[_]; 1] = [&[("a\n\x1b\u{9b}\u{202e}", 1, 1)]];
        check(Style::Changelog, true, &[], &rows, "+I[a\\n\\u{1b}\\u{9b}\\u{202e}, 1]\n");
        check(Style::Json, false, &[], &rows, "{\"word\":\"a\\n\\u001b\u{9b}\u{202e}\",\"n\":1}\n");
    }

    #[test]
    fn each_line_starts_with_the_identifier() {
        let changes: [&[_]; 1] = [&[("to", 1, -1), ("to", 2, 1)]];
        check_with("out> ", Style::Changelog, true, &[], &changes, "out> -U[to, 1]\nout> +U[to, 2]\n");
    }

    #[test]
    fn json_has_the_weight_of_a_change() {
        check(
            Style::Json,
            false,
            &[],
            &[&[("to", 1, 1), ("", 2, 1)]],
            "{\"word\":\"to\",\"n\":1}\n{\"word\":null,\"n\":2}\n",
        );
        check(Style::Json, true, &[], &[&[("to", 1, -1)]], "{\"word\":\"to\",\"n\":1,\"__weight\":-1}\n");
    }

    #[test]
    fn a_closed_output_is_an_error_of_its_own() {
        struct Closed;
        impl Write for Closed {
            fn write(&mut self, _: &[u8]) -> io::Result<usize> {
                Err(ErrorKind::BrokenPipe.into())
            }
            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }
        let error = Output::start(Closed).unwrap().write(b"to be".to_vec()).unwrap_err();
        assert_eq!(error.to_string(), "output is closed");
    }
}
