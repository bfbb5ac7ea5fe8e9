//! Decisions about stored state, as functions without side effects.

mod failing_rows;

pub use crate::matching::{Match, Verdict};

use crate::legacy;
use crate::manifest::Manifest;
use crate::matching::match_descriptors;
use crate::object::{ObjectRef, SectionKind};
use highwater_core::error::Result;
use highwater_core::time::Watermark;
use highwater_plan::Plan;
use std::borrow::Cow;
use std::ops::Range;

/// Finds the objects of `state` that no restore needs, because newer bases cover all of their key groups.
///
/// An object with key groups R and epoch x is superseded when bases of an epoch of at least x, other than itself, cover R. If two bases of
/// the same epoch cover each other, only the first is superseded.
pub fn superseded(state: &[ObjectRef]) -> Vec<bool> {
    let mut obsolete = vec![false; state.len()];
    let all_bases: Vec<(usize, &ObjectRef)> = state.iter().enumerate().filter(|(_, object)| object.base).collect();
    for (at, object) in state.iter().enumerate() {
        // a superseded base is itself covered by others, so it need not count
        let covers =
            |(other, base): &&(usize, &ObjectRef)| *other != at && base.epoch >= object.epoch && !obsolete[*other];
        let mut bases: Vec<(usize, usize)> = all_bases.iter().filter(covers).map(|(_, base)| base.groups).collect();
        bases.sort_unstable();
        let (start, end) = object.groups;
        let reached = bases.iter().fold(start, |reached, (first, behind)| match *first <= reached {
            true => reached.max(*behind),
            false => reached,
        });
        obsolete[at] = reached >= end && !bases.is_empty();
    }
    obsolete
}

/// The objects with state of the key groups `own`, each with the groups to read from it. A base replaces all earlier objects
/// for its groups.
pub fn parts_of<'a>(objects: &'a [ObjectRef], own: &Range<usize>) -> Vec<(&'a ObjectRef, Vec<Range<usize>>)> {
    let mut sorted: Vec<&ObjectRef> = objects.iter().collect();
    sorted.sort_by_key(|object| (object.epoch, !object.base));
    let bases: Vec<&ObjectRef> = objects.iter().filter(|object| object.base).collect();
    let mut parts = Vec::new();
    for object in &sorted {
        let whole = own.start.max(object.groups.0)..own.end.min(object.groups.1);
        let mut left: Vec<Range<usize>> = std::iter::once(whole).collect();
        let hides = |base: &&&ObjectRef| {
            let later = base.epoch > object.epoch || (base.epoch == object.epoch && !object.base);
            later && base.path != object.path
        };
        for base in bases.iter().filter(hides) {
            left = without_groups(left, &(base.groups.0..base.groups.1));
        }
        left.retain(|part| part.start < part.end);
        if !left.is_empty() {
            parts.push((*object, left));
        }
    }
    parts
}

/// The key groups of `parts` that are not in `hidden`.
pub fn without_groups(parts: Vec<Range<usize>>, hidden: &Range<usize>) -> Vec<Range<usize>> {
    let around = |part: Range<usize>| [part.start..part.end.min(hidden.start), part.start.max(hidden.end)..part.end];
    parts.into_iter().flat_map(around).filter(|part| !part.is_empty()).collect()
}

/// True if the deltas in `object` are obsolete: they hold only windows that have closed, by the watermarks of their steps. `mark_of`
/// returns the watermark of a step. A base never expires: it hides older objects, which would count again without it.
pub fn expired(object: &ObjectRef, mark_of: impl Fn(&str) -> Option<Watermark>) -> bool {
    let mut sections = object.sections.iter().filter(|section| section.kind == SectionKind::State);
    let over = |until: i64, mark: Watermark| until <= mark.micros();
    !object.base
        && sections
            .all(|section| section.until.zip(mark_of(&section.step)).is_some_and(|(until, mark)| over(until, mark)))
}

/// Matches the steps of `plan` with the states of `manifest`. Returns the steps with state in their order, then the states that are dropped.
///
/// # Errors
/// `Invalid` if a state is of an operator or a version that only a newer release has.
pub fn match_states(manifest: &Manifest, plan: &Plan) -> Result<Vec<Match>> {
    let mut manifest = Cow::Borrowed(manifest);
    if !manifest.has_descriptors {
        legacy::translate(manifest.to_mut(), plan);
    }
    match_descriptors(&manifest, plan)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object::SectionInfo;

    /// Objects as words, `base:epoch:start..end` or `delta:…`; `left` are those that are not superseded.
    fn check(state: &str, left: &str) {
        let parse = |word: &str| {
            let parts: Vec<&str> = word.split([':', '.']).filter(|part| !part.is_empty()).collect();
            ObjectRef {
                path: word.to_owned(),
                bytes: 0,
                blake3: String::new(),
                epoch: parts[1].parse().unwrap(),
                generation: 1,
                groups: (parts[2].parse().unwrap(), parts[3].parse().unwrap()),
                base: parts[0] == "base",
                sections: Vec::new(),
            }
        };
        let objects: Vec<ObjectRef> = state.split_whitespace().map(parse).collect();
        let obsolete = superseded(&objects);
        let kept: Vec<&str> = objects
            .iter()
            .zip(obsolete)
            .filter(|(_, obsolete)| !obsolete)
            .map(|(object, _)| object.path.as_str())
            .collect();
        assert_eq!(kept.join(" "), left);
    }

    #[test]
    fn base_supersedes_covered_objects_up_to_its_epoch() {
        check("delta:1:0..8 delta:2:0..8 base:2:0..8 delta:3:0..8", "base:2:0..8 delta:3:0..8");
        check("delta:1:0..8 base:1:0..4", "delta:1:0..8 base:1:0..4");
    }

    #[test]
    fn several_bases_cover_together_if_they_leave_no_gap() {
        check("delta:1:0..8 base:2:4..8 base:3:0..4", "base:2:4..8 base:3:0..4");
        check("delta:1:0..8 base:2:5..8 base:3:0..4", "delta:1:0..8 base:2:5..8 base:3:0..4");
    }

    #[test]
    fn newer_or_duplicate_base_supersedes_the_other() {
        check("base:1:0..8 base:2:0..8", "base:2:0..8");
        check("base:2:0..8 base:2:0..8", "base:2:0..8");
        check("base:2:0..8", "base:2:0..8");
    }

    #[test]
    fn deltas_of_closed_windows_expire_and_nothing_else() {
        let section = |step: &str, kind, until| SectionInfo {
            step: step.into(),
            kind,
            table: "t".into(),
            rows: 1,
            bytes: 1,
            until,
        };
        let object = |base, sections| ObjectRef {
            path: String::new(),
            bytes: 1,
            blake3: String::new(),
            epoch: 1,
            generation: 1,
            groups: (0, 4096),
            base,
            sections,
        };
        let marks = |step: &str| (step == "windows").then_some(Watermark::at(10));
        let closed = section("windows", SectionKind::State, Some(10));
        let open = section("windows", SectionKind::State, Some(11));
        let unexpired = section("windows", SectionKind::State, None);
        let unknown = section("others", SectionKind::State, Some(10));
        let output = section("sink", SectionKind::Output, None);
        assert!(expired(&object(false, vec![closed.clone(), closed.clone(), output]), marks));
        assert!(!expired(&object(true, vec![closed.clone()]), marks));
        for other in [open, unexpired, unknown] {
            assert!(!expired(&object(false, vec![closed.clone(), other]), marks));
        }
    }
}
