//! Chooses the type of a JSON field from all its values in a sample.

use super::kind::DECIMAL_DIGITS_MAX;
use super::{Kind, Mode, Usage};
use crate::json::fields_of;
use crate::json_scan::{Scanner, unquoted};
use chrono::{DateTime, NaiveDateTime};
use highwater_core::error::{Error, Result};
use std::borrow::Cow;
use std::collections::{BTreeSet, HashMap};

/// Number of levels that get a type. Deeper values stay JSON, because plans and formats cannot have a type of any depth.
const DEPTH_MAX: usize = 32;

/// Limit of a table's fields at all depths. Each takes memory in every row, whether or not the record has it.
const FIELDS_MAX: usize = 4000;

/// Objects with more distinct keys are maps. A table with more fields keeps its largest columns as VARIANT.
const WIDE_FIELDS: usize = 1000;

/// The inference of one table.
pub(super) struct ValueInference<'a> {
    /// None in [`Mode::Legacy`].
    usage: Option<&'a Usage>,
    /// The names of fields that get no column.
    pub left_out: BTreeSet<String>,
}

impl<'a> ValueInference<'a> {
    pub fn new(mode: Mode<'a>) -> Self {
        let usage = match mode {
            Mode::Lossless(usage) => Some(usage),
            Mode::Legacy => None,
        };
        ValueInference { usage, left_out: BTreeSet::new() }
    }

    /// The columns of `records`, which are valid objects.
    pub fn columns(&mut self, records: &[&str]) -> Result<Vec<(String, Kind)>> {
        let objects = Objects::new(records);
        if self.usage.is_some() && objects.fields.len() > WIDE_FIELDS && objects.have_at_most_one_key_in(10) {
            return Err(too_many_fields(format!("more than {WIDE_FIELDS} different fields, and each has few of them")));
        }
        let mut columns = self.fields(&objects, 0);
        let mut count: usize = columns.iter().map(|(_, kind)| 1 + kind.field_count()).sum();
        if let Some(usage) = self.usage {
            let mut copied: Vec<_> = columns.iter_mut().filter(|(name, _)| !usage.computes_with(name)).collect();
            copied.sort_by_cached_key(|(_, kind)| kind.field_count());
            while count > WIDE_FIELDS
                && let Some((_, kind)) = copied.pop().filter(|(_, kind)| kind.field_count() > 0)
            {
                count -= std::mem::replace(kind, Kind::Variant).field_count();
            }
        }
        if count > FIELDS_MAX {
            return Err(too_many_fields(format!("more than {FIELDS_MAX} different fields, nested ones included")));
        }
        Ok(columns)
    }

    fn fields(&mut self, objects: &Objects, depth: usize) -> Vec<(String, Kind)> {
        let mut fields = Vec::new();
        for (name, values) in &objects.fields {
            if self.usage.is_none() && (name.is_empty() || name.contains(|c: char| c == '"' || c.is_control())) {
                self.left_out.insert(name.to_string());
            } else {
                fields.push((name.to_string(), self.kind(name, values, depth + 1)));
            }
        }
        fields
    }

    /// The kind of `values`, none of which is null. They are those of the field `name`, or elements of them.
    fn kind(&mut self, name: &str, values: &[&str], depth: usize) -> Kind {
        let all_begin_with = |first: char| !values.is_empty() && values.iter().all(|value| value.starts_with(first));
        let are_arrays = all_begin_with('[');
        if !are_arrays && !all_begin_with('{') {
            return self.scalar_kind(name, values);
        }
        if depth > DEPTH_MAX {
            return if self.usage.is_some() { Kind::Variant } else { Kind::Text };
        }
        if !are_arrays {
            return self.object_kind(name, &Objects::new(values), depth);
        }
        let mut elements = Vec::new();
        for array in values {
            let read = Scanner::new(array).array(|element| elements.extend((element != "null").then_some(element)));
            read.expect("its form was checked with its record");
        }
        Kind::List(Box::new(self.kind(name, &elements, depth + 1)))
    }

    fn object_kind(&mut self, name: &str, objects: &Objects, depth: usize) -> Kind {
        match self.usage {
            Some(usage) if objects.fields.is_empty() && usage.awaits_values => Kind::Null,
            Some(_) if objects.fields.is_empty() => Kind::Variant,
            Some(usage) if objects.are_maps() && !objects.are_used_as_rows(usage) => {
                Kind::Map(Box::new(self.kind(name, &objects.values().collect::<Vec<_>>(), depth + 1)))
            }
            _ => Kind::Row(self.fields(objects, depth)),
        }
    }

    fn scalar_kind(&self, name: &str, values: &[&str]) -> Kind {
        let mut all = Kind::Null;
        let mut has_instants = false;
        for value in values {
            if all != Kind::Text || !value.starts_with('"') {
                let kind = kind_of(value);
                has_instants |= matches!(kind, Kind::Instant(_));
                all.widen(kind);
            }
        }
        let Some(usage) = self.usage else { return all };
        let is_inexact_time = match all {
            Kind::Timestamp(_) if has_instants => true,
            Kind::Timestamp(_) | Kind::Instant(_) => values.iter().any(|value| exceeds_timestamp(value)),
            _ => false,
        };
        // A field that queries compute with must be a number or a time, even if that rounds it.
        let is_computed = usage.computes_with(name);
        match all {
            _ if is_inexact_time => Kind::InexactTime(Box::new(if is_computed { all } else { Kind::Text })),
            _ if usage.has_parquet && values.iter().any(|value| exceeds_decimal(value)) => all,
            Kind::Mixed if values.iter().any(|value| value.starts_with(['[', '{'])) => Kind::Variant,
            Kind::Null if usage.awaits_values => Kind::Null,
            Kind::Null | Kind::Mixed | Kind::HugeInteger => Kind::Untyped,
            Kind::RoundedDouble if !is_computed => Kind::Variant,
            _ => all,
        }
    }
}

fn too_many_fields(found: String) -> Error {
    Error::data(format!("the records have {found}")).help(
        "declare the columns that you need, with MAP or VARIANT for objects whose keys vary; or read whole records with 'format' = 'raw'",
    )
}

/// The fields of all objects at one path.
struct Objects<'a> {
    /// The keys in the order of their first appearance, each with its values other than null. It ends just after [`FIELDS_MAX`].
    fields: Vec<(Cow<'a, str>, Vec<&'a str>)>,
    /// The values of further keys.
    overflow: Vec<&'a str>,
    /// The number of objects that are not empty.
    count: usize,
    /// The number of entries in all of them.
    entries: usize,
}

impl<'a> Objects<'a> {
    fn new(objects: &[&'a str]) -> Self {
        let mut all = Objects { fields: Vec::new(), overflow: Vec::new(), count: 0, entries: 0 };
        let mut places: HashMap<Cow<str>, usize> = HashMap::new();
        for entries in objects.iter().map(|object| fields_of(object)) {
            all.count += usize::from(!entries.is_empty());
            all.entries += entries.len();
            for (key, value) in entries {
                let value = (value != "null").then_some(value);
                match places.get(&key) {
                    Some(place) => all.fields[*place].1.extend(value),
                    None if all.fields.len() > FIELDS_MAX => all.overflow.extend(value),
                    None => {
                        places.insert(key.clone(), all.fields.len());
                        all.fields.push((key, Vec::from_iter(value)));
                    }
                }
            }
        }
        all
    }

    fn keys(&self) -> impl Iterator<Item = &str> {
        self.fields.iter().map(|(key, _)| &**key)
    }

    fn values(&self) -> impl Iterator<Item = &'a str> {
        self.fields.iter().flat_map(|(_, values)| values).chain(&self.overflow).copied()
    }

    /// True if the average object has at most one in `share` of all keys.
    fn have_at_most_one_key_in(&self, share: usize) -> bool {
        self.entries * share <= self.count * self.fields.len()
    }

    /// True if the keys are data, and not the names of fields.
    fn are_maps(&self) -> bool {
        let keys = self.fields.len();
        let are_numbered = self.keys().all(|key| key.contains(|c: char| c.is_ascii_digit()));
        let are_rare = self.have_at_most_one_key_in(5);
        keys > WIDE_FIELDS
            || self.keys().all(is_id)
            || (are_numbered && keys >= 3 && self.have_at_most_one_key_in(2))
            || (are_rare && keys >= 200)
            || (are_rare && (keys >= 16 || keys == self.entries) && self.have_similar_values())
    }

    /// True if all values have one type of JSON, and objects among them share most keys.
    fn have_similar_values(&self) -> bool {
        let json_type = |value: &str| match value.as_bytes()[0] {
            first @ (b'"' | b'[' | b'{') => first,
            b't' | b'f' => b't',
            _ => b'0',
        };
        let values: Vec<&str> = self.values().collect();
        let inner =
            Objects::new(if values.first().is_some_and(|value| value.starts_with('{')) { &values } else { &[] });
        values.windows(2).all(|pair| json_type(pair[0]) == json_type(pair[1]))
            && (inner.count == 0 || !inner.have_at_most_one_key_in(3))
    }

    /// True if a query selects a field that it would not get from a MAP, where the case of keys matters and all values have one type.
    fn are_used_as_rows(&self, usage: &Usage) -> bool {
        let needs_own_type = self.fields.len() <= WIDE_FIELDS && self.keys().any(|key| usage.members.contains(key));
        let differs_in_case = |key: &str| !usage.members.contains(key) && usage.members.contains(&key.to_lowercase());
        self.keys().any(differs_in_case) || (needs_own_type && (usage.awaits_values || !self.have_similar_values()))
    }
}

/// True for a number, a date, a UUID, a hash, or an IP or email address.
fn is_id(key: &str) -> bool {
    let digits = key.bytes().filter(u8::is_ascii_digit).count();
    let is_hexadecimal = key.bytes().all(|byte| byte.is_ascii_hexdigit() || b"-.:".contains(&byte));
    (digits > 0 && digits == key.len())
        || (digits >= 4 && is_hexadecimal)
        || key.split_once('@').is_some_and(|(user, host)| !user.is_empty() && host.contains('.'))
}

/// The kind of one `value` among others that are not all arrays, nor all objects.
fn kind_of(value: &str) -> Kind {
    match value.as_bytes()[0] {
        b't' | b'f' => Kind::Boolean,
        b'"' => {
            let text = unquoted(value).ok().filter(|text| is_standard_timestamp(text));
            text.and_then(|text| Kind::of_timestamp(&text)).unwrap_or(Kind::Text)
        }
        b'[' | b'{' => Kind::Mixed,
        _ => Kind::of_number(value).unwrap_or(Kind::Mixed),
    }
}

/// True for the forms of RFC 3339 and SQL. The reader takes more, but JSON says that these are strings.
fn is_standard_timestamp(text: &str) -> bool {
    let is_local = |format| NaiveDateTime::parse_from_str(text, format).is_ok();
    DateTime::parse_from_rfc3339(text).is_ok() || is_local("%Y-%m-%d %H:%M:%S%.f") || is_local("%Y-%m-%dT%H:%M:%S%.f")
}

/// True if the time `text` has digits below a microsecond, or is a leap second.
fn exceeds_timestamp(text: &str) -> bool {
    let fraction = text.split_once('.').map_or("", |(_, fraction)| fraction);
    text.contains(":60") || fraction.bytes().take_while(u8::is_ascii_digit).skip(6).any(|digit| digit != b'0')
}

/// True if `value` is a number with more digits than a DECIMAL has.
fn exceeds_decimal(value: &str) -> bool {
    !value.starts_with(['"', '[', '{']) && value.bytes().filter(u8::is_ascii_digit).count() > DECIMAL_DIGITS_MAX.into()
}
