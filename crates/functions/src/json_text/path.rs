//! JSON paths: `[lax | strict] $.name[0]…`, compiled once and applied to many documents.
//!
//! No tree is built: a value is a slice of the document's text, and the scanner of the format `json` finds where it ends. Text off the path
//! must have the structure of JSON; only the values that are returned are checked as a whole.

mod filter;

use super::is_valid;
use filter::Condition;
use highwater_format::json_scan::{DEPTH_MAX, Scanner, unquoted};
use std::borrow::Cow;

const NOTHING: &str = "the path leads to no value";
const WRONG: &str = "the text is not JSON";

/// A compiled SQL/JSON path expression.
#[derive(Debug, PartialEq)]
pub(crate) struct Path {
    /// True if a value that is not there counts as empty, false if as an error.
    pub lax: bool,
    steps: Vec<Step>,
    /// True if the steps can match several values.
    several: bool,
    /// True if the path ends with `.length()`: its result is the number of elements or members of the value.
    length: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Step {
    Member(String),
    /// An element; negative numbers count from the end.
    Element(i64),
    Elements(Vec<i64>),
    /// Elements from the first bound up to, but without, the second.
    Slice(Option<i64>, Option<i64>),
    /// All members or elements.
    All,
    /// The value itself and all that is nested in it.
    Deep,
    Filter(Condition),
}

/// The result of a path.
#[derive(Debug, PartialEq)]
pub(crate) enum Found<'a> {
    One(&'a str),
    /// The matches of a path that can have several.
    Many(Vec<&'a str>),
    /// The result of `.length()`.
    Length(usize),
}

impl Path {
    /// Compiles `text`; None if it is no path.
    pub fn new(text: &str) -> Option<Path> {
        let text = text.trim();
        let mode = |name: &str| {
            let (start, rest) = text.split_at_checked(name.len())?;
            (start.eq_ignore_ascii_case(name) && rest.starts_with(char::is_whitespace)).then(|| rest.trim_start())
        };
        let (lax, rest) = match (mode("lax"), mode("strict")) {
            (Some(rest), _) => (true, rest),
            (None, Some(rest)) => (false, rest),
            (None, None) => (false, text),
        };
        let counted = [".length()", ".size()"].iter().find_map(|function| rest.strip_suffix(function));
        let mut reader = Reader { rest: counted.unwrap_or(rest) };
        // the root may be left out, as in `a.b`
        let mut steps = match reader.take("$") {
            true => Vec::new(),
            false => vec![Step::Member(reader.word()?)],
        };
        steps.extend(reader.steps()?);
        let several = !steps.iter().all(|step| matches!(step, Step::Member(_) | Step::Element(_)));
        let length = counted.is_some();
        (reader.rest.is_empty() && !(several && length)).then_some(Path { lax, steps, several, length })
    }

    /// Finds the values of the path in `document`, without white space around them; or returns the reason why there is none.
    pub fn find<'a>(&self, document: &'a str) -> Result<Found<'a>, &'static str> {
        let mut scanner = Scanner::new(document);
        // the first step reads the whole document anyway
        let (first, rest) = match self.steps.split_first() {
            Some((Step::Member(name), rest)) if scanner.peek() == Some(b'{') => (member(&mut scanner, name), rest),
            _ => (scanner.value().map(Some), self.steps.as_slice()),
        };
        let first = first.map_err(|_| WRONG)?;
        if scanner.peek().is_some() {
            return Err(WRONG);
        }
        self.find_from(first, rest)
    }

    /// The name of the member that the path begins with.
    pub fn first_member(&self) -> Option<&str> {
        match self.steps.first()? {
            Step::Member(name) => Some(name),
            _ => None,
        }
    }

    /// As [`Path::find`], in an object whose [first member](Path::first_member) has been looked up.
    pub fn find_in_member<'a>(&self, member: Option<&'a str>) -> Result<Found<'a>, &'static str> {
        self.find_from(member, &self.steps[1..])
    }

    fn find_from<'a>(&self, first: Option<&'a str>, rest: &[Step]) -> Result<Found<'a>, &'static str> {
        let first = first.ok_or(NOTHING)?;
        let found = match self.several {
            false => Found::One(follow(first, rest).ok_or(NOTHING)?),
            true => {
                let mut found = Vec::new();
                gather(first, rest, 0, &mut found).ok_or(NOTHING)?;
                Found::Many(found)
            }
        };
        let valid = match &found {
            Found::One(value) => is_valid(value),
            Found::Many(values) => values.iter().all(|value| is_valid(value)),
            Found::Length(_) => true,
        };
        match found {
            _ if !valid => Err(WRONG),
            Found::One(value) if self.length => {
                parts(value).map(|parts| Found::Length(parts.len())).ok_or("the value is no array or object")
            }
            found => Ok(found),
        }
    }
}

/// Consumes an object and returns its member `name`; the last one, if there are several.
fn member<'a>(object: &mut Scanner<'a>, name: &str) -> Result<Option<&'a str>, String> {
    let mut found = None;
    object.object(|own, value| {
        if is_name(own, name) {
            found = Some(value);
        }
        Ok(())
    })?;
    Ok(found)
}

/// True if `quoted`, a name in an object, stands for `name`.
fn is_name(quoted: &str, name: &str) -> bool {
    let inner = &quoted[1..quoted.len() - 1];
    if inner.contains('\\') { unquoted(quoted).is_ok_and(|own| own == name) } else { inner == name }
}

/// The value that `steps`, which match one at most, find in `value`.
pub(crate) fn follow<'a>(value: &'a str, steps: &[Step]) -> Option<&'a str> {
    steps.iter().try_fold(value, |value, step| match step {
        Step::Member(name) => member_of(value, name),
        Step::Element(number) => {
            let elements = elements(value)?;
            Some(elements[place(*number, elements.len())?])
        }
        _ => None,
    })
}

/// Adds all values that `steps` match in `value`. None if a step before the first with several matches finds nothing.
fn gather<'a>(value: &'a str, steps: &[Step], depth: usize, found: &mut Vec<&'a str>) -> Option<()> {
    let Some((step, rest)) = steps.split_first() else {
        found.push(value);
        return Some(());
    };
    let each = |values: Vec<&'a str>, found: &mut Vec<&'a str>| {
        // some of the matches may lack what the following steps select
        for value in values {
            let _ = gather(value, rest, 0, found);
        }
    };
    match step {
        Step::Member(_) | Step::Element(_) => {
            return gather(follow(value, std::slice::from_ref(step))?, rest, 0, found);
        }
        Step::Elements(numbers) => {
            let elements = elements(value)?;
            let element_at = |number: &i64| Some(elements[place(*number, elements.len())?]);
            each(numbers.iter().filter_map(element_at).collect(), found);
        }
        Step::Slice(from, to) => {
            let elements = elements(value)?;
            let bound = |bound: i64| place(bound, elements.len()).unwrap_or(if bound < 0 { 0 } else { elements.len() });
            let (from, to) = (from.map_or(0, bound), to.map_or(elements.len(), bound));
            each(elements.get(from..to).unwrap_or_default().to_vec(), found);
        }
        // a wildcard selects nothing from a scalar
        Step::All => each(parts(value).unwrap_or_default(), found),
        Step::Filter(condition) => {
            let candidates = elements(value).unwrap_or_else(|| vec![value]);
            each(candidates.into_iter().filter(|value| condition.holds(value)).collect(), found);
        }
        Step::Deep if depth == DEPTH_MAX => return None,
        Step::Deep => {
            let _ = gather(value, rest, 0, found);
            for part in parts(value).unwrap_or_default() {
                gather(part, steps, depth + 1, found)?;
            }
        }
    }
    Some(())
}

/// The index that `number` stands for in an array with `length` elements.
fn place(number: i64, length: usize) -> Option<usize> {
    let length = i64::try_from(length).ok()?;
    let number = if number < 0 { number + length } else { number };
    usize::try_from(number).ok().filter(|_| number < length)
}

/// The elements of an array; None if `value` is none.
pub(crate) fn elements(value: &str) -> Option<Vec<&str>> {
    let mut elements = Vec::new();
    Scanner::new(value).array(|element| elements.push(element)).ok()?;
    Some(elements)
}

/// The members of an object, with their names; None if `value` is none.
pub(crate) fn members(value: &str) -> Option<Vec<(Cow<'_, str>, &str)>> {
    let mut members = Vec::new();
    let read = Scanner::new(value).object(|name, value| {
        members.push((unquoted(name)?, value));
        Ok(())
    });
    read.ok().map(|()| members)
}

/// The last member of `object` with this key; None if it is no object.
pub(crate) fn member_of<'a>(object: &'a str, key: &str) -> Option<&'a str> {
    member(&mut Scanner::new(object), key).ok()?
}

fn parts(value: &str) -> Option<Vec<&str>> {
    match value.starts_with('{') {
        true => Some(members(value)?.into_iter().map(|(_, value)| value).collect()),
        false => elements(value),
    }
}

/// Reads the text of a path.
pub(crate) struct Reader<'a> {
    pub rest: &'a str,
}

impl<'a> Reader<'a> {
    /// Consumes `text` if it comes next.
    pub fn take(&mut self, text: &str) -> bool {
        let rest = self.rest.strip_prefix(text);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    pub fn skip_space(&mut self) {
        self.rest = self.rest.trim_start();
    }

    /// Parses steps up to the end of the path, or up to text that is not a step.
    pub fn steps(&mut self) -> Option<Vec<Step>> {
        let mut steps = Vec::new();
        loop {
            if self.take("..") {
                steps.push(Step::Deep);
                if !self.rest.starts_with('[') {
                    steps.push(self.member()?);
                }
            } else if self.take(".") {
                // `$.['a b']` is Flink's, `$."a b"` the standard's
                if !self.rest.starts_with('[') {
                    steps.push(self.member()?);
                }
            } else if self.take("[") {
                self.skip_space();
                steps.push(self.subscript()?);
                self.skip_space();
                if !self.take("]") {
                    return None;
                }
            } else {
                return Some(steps);
            }
        }
    }

    fn member(&mut self) -> Option<Step> {
        match self.rest.chars().next()? {
            '*' => self.take("*").then_some(Step::All),
            '"' => self.quoted().map(Step::Member),
            _ => self.word().map(Step::Member),
        }
    }

    /// A name without quotes.
    fn word(&mut self) -> Option<String> {
        let ends = |c: char| {
            c.is_whitespace() || matches!(c, '.' | '[' | ']' | '(' | ')' | ',' | '=' | '<' | '>' | '!' | '&' | '|')
        };
        let (word, rest) = self.rest.split_at(self.rest.find(ends).unwrap_or(self.rest.len()));
        // a word followed by a parenthesis is a function
        if word.is_empty() || rest.starts_with('(') {
            return None;
        }
        self.rest = rest;
        Some(word.to_owned())
    }

    /// A text in single or double quotes, in which `\` escapes a quote.
    pub fn quoted(&mut self) -> Option<String> {
        let quote = self.rest.chars().next().filter(|quote| matches!(quote, '"' | '\''))?;
        let mut text = String::new();
        let mut characters = self.rest[1..].chars();
        loop {
            match characters.next()? {
                '\\' => text.push(characters.next()?),
                end if end == quote => break,
                character => text.push(character),
            }
        }
        self.rest = characters.as_str();
        Some(text)
    }

    /// Parses the subscript after `[`: `*`, a filter, the name of a member, a slice, or indexes.
    fn subscript(&mut self) -> Option<Step> {
        if self.take("*") {
            return Some(Step::All);
        }
        if self.take("?") {
            return Condition::read(self).map(Step::Filter);
        }
        if self.rest.starts_with(['"', '\'']) {
            return self.quoted().map(Step::Member);
        }
        let first = self.number();
        if self.take(":") {
            return Some(Step::Slice(first, self.number()));
        }
        let mut numbers = vec![first?];
        if self.take(",") {
            self.skip_space();
            numbers.extend(self.list(Reader::number)?);
        }
        Some(if numbers.len() == 1 { Step::Element(numbers[0]) } else { Step::Elements(numbers) })
    }

    fn list<T>(&mut self, item: impl Fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        let mut items = vec![item(self)?];
        loop {
            self.skip_space();
            if !self.take(",") {
                return Some(items);
            }
            self.skip_space();
            items.push(item(self)?);
        }
    }

    /// An integer, `last`, or `last` minus a number.
    fn number(&mut self) -> Option<i64> {
        if self.take("last") {
            self.skip_space();
            if !self.take("-") {
                return Some(-1);
            }
            self.skip_space();
            return Some(-1 - self.number()?);
        }
        let digits = self.rest.len()
            - self.rest.strip_prefix('-').unwrap_or(self.rest).trim_start_matches(|c: char| c.is_ascii_digit()).len();
        let (number, rest) = self.rest.split_at(digits);
        let number = number.parse().ok()?;
        self.rest = rest;
        Some(number)
    }
}
