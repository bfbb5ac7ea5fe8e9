//! Compares two patterns of topics, by running their automata side by side over all names.

use crate::topics::is_topic_byte;
use regex_automata::hybrid::LazyStateID;
use regex_automata::hybrid::dfa::{Cache, DFA};
use regex_automata::{Anchored, Input, MatchKind};
use std::collections::HashSet;

/// The number of pairs of states at which a comparison gives up.
const STATES_MAX: usize = 10_000;

/// The relation of one pattern's names to those of another.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Overlap {
    /// No name matches both.
    None,
    /// The second pattern matches all names of the first, and more.
    Inside,
    /// Any other relation, or an unknown one.
    Other,
}

/// The relation of `first` to `second`.
pub(super) fn overlap(first: &str, second: &str) -> Overlap {
    match outcomes(first, second) {
        Some(found) if !found.contains(&[true, true]) => Overlap::None,
        Some(found) if !found.contains(&[true, false]) && found.contains(&[false, true]) => Overlap::Inside,
        _ => Overlap::Other,
    }
}

/// For all names, whether each of the patterns matches. None if the patterns are too complex.
fn outcomes(first: &str, second: &str) -> Option<HashSet<[bool; 2]>> {
    let mut first = Automaton::new(first)?;
    let mut second = Automaton::new(second)?;
    let mut open = vec![(first.start()?, second.start()?)];
    let mut seen = HashSet::new();
    let mut outcomes = HashSet::new();
    while let Some(states) = open.pop() {
        for byte in (0..=u8::MAX).filter(|byte| is_topic_byte(*byte)) {
            let next = (first.step(states.0, byte)?, second.step(states.1, byte)?);
            if seen.insert(next) {
                outcomes.insert([first.accepts(next.0)?, second.accepts(next.1)?]);
                open.push(next);
            }
        }
        if seen.len() > STATES_MAX {
            return None;
        }
    }
    Some(outcomes)
}

/// A lazy automaton. Its methods return None once its cache is full.
struct Automaton {
    dfa: DFA,
    cache: Cache,
}

impl Automaton {
    fn new(pattern: &str) -> Option<Self> {
        // Clearing the cache would invalidate the states that the search has kept.
        let config = DFA::config().match_kind(MatchKind::All).minimum_cache_clear_count(Some(0));
        let dfa = DFA::builder().configure(config).build(&format!("^(?:{pattern})$")).ok()?;
        Some(Automaton { cache: dfa.create_cache(), dfa })
    }

    fn start(&mut self) -> Option<LazyStateID> {
        self.dfa.start_state_forward(&mut self.cache, &Input::new("").anchored(Anchored::Yes)).ok()
    }

    fn step(&mut self, state: LazyStateID, byte: u8) -> Option<LazyStateID> {
        self.dfa.next_state(&mut self.cache, state, byte).ok()
    }

    fn accepts(&mut self, state: LazyStateID) -> Option<bool> {
        Some(self.dfa.next_eoi_state(&mut self.cache, state).ok()?.is_match())
    }
}
