//! Functions that extract a substring, with the names and numbering of Flink. A delimiter or pattern that is a constant is prepared once
//! for each batch; a pattern must be one. The result is NULL if there is no such substring.

use super::words::{offset, separator_bits};
use crate::arguments::{by_row, numbers, texts};
use arrow::array::{ArrayRef, AsArray, StringArray, StringBuilder};
use arrow::datatypes::DataType;
use datafusion_common::{Result, ScalarValue, exec_err, plan_err};
use datafusion_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility};
use highwater_format::swar::equal_bytes;
use memchr::memmem;
use regex::{CaptureLocations, Regex};
use regex_syntax::hir::{Hir, HirKind, Literal};
use std::cell::RefCell;
use std::collections::HashMap;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

/// All functions of this module.
pub(crate) fn all() -> Vec<Arc<ScalarUDF>> {
    let signature = |arguments| Signature::exact(arguments, Volatility::Immutable);
    let (text, number) = (|| DataType::Utf8, || DataType::Int64);
    let split_index = SplitIndex { signature: signature(vec![text(), text(), number()]) };
    let regexp_extract = RegexpExtract { signature: signature(vec![text(), text(), number()]) };
    vec![Arc::new(ScalarUDF::from(split_index)), Arc::new(ScalarUDF::from(regexp_extract))]
}

/// `split_index(text, delimiter, index)`: the part with this index between delimiters, counted from 0.
#[derive(Debug, PartialEq, Eq, Hash)]
struct SplitIndex {
    signature: Signature,
}

impl ScalarUDFImpl for SplitIndex {
    fn name(&self) -> &str {
        "split_index"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _arguments: &[DataType]) -> Result<DataType> {
        Ok(DataType::Utf8)
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        if call.args[1..].iter().any(|argument| matches!(argument, ColumnarValue::Array(_))) {
            return split_by_columns(&ColumnarValue::values_to_arrays(&call.args)?);
        }
        let (delimiter, index) = constants(self.name(), &call)?;
        let (Some(delimiter), Some(Ok(index))) = (delimiter, index.map(usize::try_from)) else {
            return Ok(ColumnarValue::Scalar(ScalarValue::Utf8(None)));
        };
        match delimiter.as_bytes() {
            [] => exec_err!("split_index: the delimiter is empty"),
            &[byte] if byte.is_ascii() => each_text(&call, |text, bytes| part_at(bytes, text.len(), byte, index)),
            bytes => {
                let finder = memmem::Finder::new(bytes);
                each_text(&call, |text, _| part(text.as_bytes(), &finder, index))
            }
        }
    }
}

/// `split_index` with a delimiter or an index that differs from row to row.
fn split_by_columns(columns: &[ArrayRef]) -> Result<ColumnarValue> {
    let (texts, delimiters, indices) = (texts(columns, 0), texts(columns, 1), numbers(columns, 2).unwrap_or_default());
    let part = |row: usize| {
        let index = usize::try_from(indices[row]).ok()?;
        Some(delimiters.value(row))
            .filter(|delimiter| !delimiter.is_empty())
            .and_then(|delimiter| texts.value(row).split(delimiter).nth(index))
    };
    Ok(ColumnarValue::Array(Arc::new(by_row(columns, part).collect::<StringArray>())))
}

/// The range of part `index` in the first `length` of `bytes`, split at the byte `delimiter`. Delimiters are collected as bits, 64 bytes
/// at a time.
fn part_at(bytes: &[u8], length: usize, delimiter: u8, index: usize) -> Option<Range<usize>> {
    let (mut left, mut start) = (index, 0);
    for block in (0..length).step_by(64) {
        let mut found = separator_bits(bytes, block, length.min(block + 64), |chunk| equal_bytes(chunk, delimiter));
        while found != 0 {
            let at = block + found.trailing_zeros() as usize;
            if left == 0 {
                return Some(start..at);
            }
            (left, start, found) = (left - 1, at + 1, found & (found - 1));
        }
    }
    (left == 0).then_some(start..length)
}

/// The range of part `index` in `bytes`, split at a delimiter of several bytes.
fn part(bytes: &[u8], delimiter: &memmem::Finder, index: usize) -> Option<Range<usize>> {
    let next = |start: usize| delimiter.find(&bytes[start..]).map(|at| start + at);
    let mut start = 0;
    for _ in 0..index {
        start = next(start)? + delimiter.needle().len();
    }
    Some(start..next(start).unwrap_or(bytes.len()))
}

/// `regexp_extract(text, pattern, group)`: the text of the group in the first match; group 0 is the whole match.
#[derive(Debug, PartialEq, Eq, Hash)]
struct RegexpExtract {
    signature: Signature,
}

impl ScalarUDFImpl for RegexpExtract {
    fn name(&self) -> &str {
        "regexp_extract"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _arguments: &[DataType]) -> Result<DataType> {
        Ok(DataType::Utf8)
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let (Some(pattern), Some(group)) = constants(self.name(), &call)? else {
            return Ok(ColumnarValue::Scalar(ScalarValue::Utf8(None)));
        };
        let pattern = Pattern::compiled(pattern)?;
        let Some(group) = usize::try_from(group).ok().filter(|group| *group < pattern.regex.captures_len()) else {
            return exec_err!("regexp_extract: '{}' has no group {group}", pattern.regex);
        };
        let mut anywhere = Search::new(&pattern.regex, &pattern.parts, group);
        let mut anchored = pattern.anchored.as_ref().map(|regex| Search::new(regex, &pattern.parts, group));
        each_text(&call, |text, _| {
            let start = pattern.earliest_start(text)?;
            match anchored.as_mut().and_then(|anchored| anchored.find(&text[start..], 0)) {
                Some(found) => Some(start + found.start..start + found.end),
                None => anywhere.find(text, start),
            }
        })
    }
}

/// A regular expression, with a literal that is searched first.
struct Pattern {
    regex: Regex,
    /// The expressions that it concatenates.
    parts: Vec<Hir>,
    /// The expression tied to the start of a text, if it begins with the needle. It needs no backward search for the start of a match.
    anchored: Option<Regex>,
    /// A literal that every match contains, and the most bytes that a match can have before it.
    needle: Option<(memmem::Finder<'static>, usize)>,
}

thread_local! {
    /// Compiled patterns: they are constants of queries, so they come again with each batch.
    static COMPILED: RefCell<HashMap<String, Rc<Pattern>>> = RefCell::default();
}

impl Pattern {
    fn compiled(pattern: &str) -> Result<Rc<Self>> {
        const KEPT: usize = 64;
        COMPILED.with_borrow_mut(|compiled| {
            if let Some(known) = compiled.get(pattern) {
                return Ok(Rc::clone(known));
            }
            let regex = match Regex::new(pattern) {
                Ok(regex) => regex,
                Err(error) => return exec_err!("regexp_extract: {error}"),
            };
            let parts = regex_syntax::parse(pattern).map_or(Vec::new(), |hir| match hir.kind() {
                HirKind::Concat(parts) => parts.clone(),
                _ => vec![hir],
            });
            let needle = needle(&parts).map(|(needle, before)| (memmem::Finder::new(&needle).into_owned(), before));
            let begins_with_needle = matches!(needle, Some((_, 0))) && matches!(parts[0].kind(), HirKind::Literal(_));
            let anchored = begins_with_needle.then(|| Regex::new(&format!("^(?:{pattern})")).ok()).flatten();
            let new = Rc::new(Pattern { regex, parts, anchored, needle });
            if compiled.len() == KEPT {
                compiled.clear();
            }
            compiled.insert(pattern.to_owned(), Rc::clone(&new));
            Ok(new)
        })
    }

    /// The first position in `text` at which a match with the first needle could begin. None if there can be no match.
    fn earliest_start(&self, text: &str) -> Option<usize> {
        let Some((needle, before)) = &self.needle else { return Some(0) };
        Some(text.floor_char_boundary(needle.find(text.as_bytes())?.saturating_sub(*before)))
    }
}

/// A search for one group of a regular expression.
struct Search<'a> {
    regex: &'a Regex,
    group: usize,
    /// The numbers of bytes before and after the group, if they are the same in every match. Finding a match is several times as fast as
    /// finding its groups.
    margins: Option<(usize, usize)>,
    places: CaptureLocations,
}

impl<'a> Search<'a> {
    fn new(regex: &'a Regex, parts: &[Hir], group: usize) -> Self {
        let fixed_length = |parts: &[Hir]| -> Option<usize> {
            let properties = parts.iter().map(Hir::properties);
            properties.map(|part| part.minimum_len().filter(|_| part.minimum_len() == part.maximum_len())).sum()
        };
        let is_group = |part: &Hir| matches!(part.kind(), HirKind::Capture(capture) if capture.index as usize == group);
        let margins = match parts.iter().position(is_group) {
            Some(at) => fixed_length(&parts[..at]).zip(fixed_length(&parts[at + 1..])),
            None => (group == 0).then_some((0, 0)),
        };
        Search { regex, group, margins, places: regex.capture_locations() }
    }

    /// The group in the first match from `start` on.
    fn find(&mut self, text: &str, start: usize) -> Option<Range<usize>> {
        if let Some((before, after)) = self.margins {
            return self.regex.find_at(text, start).map(|found| found.start() + before..found.end() - after);
        }
        self.regex.captures_read_at(&mut self.places, text, start)?;
        self.places.get(self.group).map(|(start, end)| start..end)
    }
}

/// The longest literal among the concatenated `parts`, and the maximal length of what is before it. Literals after a part of unlimited
/// length do not count.
fn needle(parts: &[Hir]) -> Option<(Vec<u8>, usize)> {
    let mut before = 0;
    let mut found: Option<(Vec<u8>, usize)> = None;
    for part in parts {
        if let HirKind::Literal(Literal(text)) = part.kind()
            && found.as_ref().is_none_or(|(longest, _)| longest.len() < text.len())
        {
            found = Some((text.to_vec(), before));
        }
        match part.properties().maximum_len() {
            Some(length) => before += length,
            None => break,
        }
    }
    found
}

/// The second and third argument of a call, which must be a constant text and a constant number.
fn constants<'a>(name: &str, call: &'a ScalarFunctionArgs) -> Result<(Option<&'a str>, Option<i64>)> {
    match &call.args[1..] {
        [ColumnarValue::Scalar(ScalarValue::Utf8(text)), ColumnarValue::Scalar(ScalarValue::Int64(number))] => {
            Ok((text.as_deref(), *number))
        }
        _ => plan_err!("{name}: the pattern or delimiter must be a constant"),
    }
}

/// Extracts a substring from each text of the first argument. `of` returns its range. It is given the text, and the text's bytes together
/// with any that follow in the buffer, so that it may read them in chunks.
fn each_text(
    call: &ScalarFunctionArgs,
    mut of: impl FnMut(&str, &[u8]) -> Option<Range<usize>>,
) -> Result<ColumnarValue> {
    match &call.args[0] {
        ColumnarValue::Scalar(text) => {
            let text = text.try_as_str().flatten();
            let substring = text.and_then(|text| of(text, text.as_bytes()).map(|substring| text[substring].to_owned()));
            Ok(ColumnarValue::Scalar(ScalarValue::Utf8(substring)))
        }
        ColumnarValue::Array(texts) => {
            let texts: &StringArray = texts.as_string();
            let (bytes, starts) = (texts.value_data(), texts.value_offsets());
            let size = offset(starts[starts.len() - 1] - starts[0]);
            let mut pieces = StringBuilder::with_capacity(call.number_rows, size / 4);
            for (text, start) in texts.iter().zip(starts) {
                let substring =
                    text.and_then(|text| of(text, &bytes[offset(*start)..]).map(|substring| &text[substring]));
                pieces.append_option(substring);
            }
            Ok(ColumnarValue::Array(Arc::new(pieces.finish()) as ArrayRef))
        }
    }
}
