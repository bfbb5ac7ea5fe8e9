//! `whole @> part` for JSON texts, in time that is linear in their lengths.
//!
//! A few keys or elements are searched for in the text. For more, the members or elements of `whole` are indexed first.

use crate::json_text::path::{elements, member_of, members};
use highwater_format::variant::numbers::canonical_number;
use std::borrow::Cow;
use std::collections::HashMap;

/// Up to this many searches, an index costs more than it saves.
pub(super) const FEW_SEARCHES: usize = 4;

/// True if `whole` contains `part`. Both must be normalized.
pub(super) fn contains(whole: &str, part: &str) -> bool {
    if let Some(wanted) = members(part) {
        return whole.starts_with('{') && contains_members(whole, &wanted);
    }
    if let Some(wanted) = elements(part) {
        return elements(whole).is_some_and(|present| contains_elements(&present, &wanted));
    }
    whole == part || canonical_number(whole).is_some_and(|number| canonical_number(part) == Some(number))
}

fn contains_members(object: &str, wanted: &[(Cow<str>, &str)]) -> bool {
    if wanted.len() <= FEW_SEARCHES {
        return wanted.iter().all(|(key, part)| member_of(object, key).is_some_and(|whole| contains(whole, part)));
    }
    let present: HashMap<_, _> = members(object).into_iter().flatten().collect();
    wanted.iter().all(|(key, part)| present.get(key).is_some_and(|whole| contains(whole, part)))
}

/// An element can contain another only if it has all of that one's scalars, so the rarest of these finds the candidates.
fn contains_elements(present: &[&str], wanted: &[&str]) -> bool {
    let is_in_any = |part: &str| present.iter().any(|whole| contains(whole, part));
    if wanted.len() <= FEW_SEARCHES {
        return wanted.iter().all(|part| is_in_any(part));
    }
    let mut holders: HashMap<String, Vec<&str>> = HashMap::new();
    for element in present {
        scalars(element).into_iter().for_each(|scalar| holders.entry(scalar).or_default().push(element));
    }
    wanted.iter().all(|part| {
        let candidates = scalars(part).into_iter().map(|scalar| holders.get(&scalar).map_or(&[][..], Vec::as_slice));
        match candidates.min_by_key(|candidates| candidates.len()) {
            Some(candidates) => candidates.iter().any(|whole| contains(whole, part)),
            None => is_in_any(part),
        }
    })
}

/// The distinct scalars in `value` at any depth, each after the name of its member. Equal numbers have the same text.
fn scalars(value: &str) -> Vec<String> {
    fn collect(name: &str, value: &str, found: &mut Vec<String>) {
        match value.as_bytes().first() {
            Some(b'{') => members(value).into_iter().flatten().for_each(|(name, value)| collect(&name, value, found)),
            Some(b'[') => elements(value).into_iter().flatten().for_each(|value| collect(name, value, found)),
            _ => found.push(format!("{name}:{}", canonical_number(value).as_deref().unwrap_or(value))),
        }
    }

    let mut found = Vec::new();
    collect("", value, &mut found);
    found.sort_unstable();
    found.dedup();
    found
}
