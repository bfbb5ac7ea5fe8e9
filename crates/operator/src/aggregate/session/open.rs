//! Merges spans of a key that overlap into sessions.
//!
//! A row covers the span `[time, time + gap)`, a partial session the union of its rows' spans. Spans of one key that overlap are one
//! session, so a row that comes `gap` or more after the last one begins another session. A session closes in the epoch whose watermark
//! reaches its end. A session that an epoch's spans make is late as a whole if it contains no open session and the watermark of an
//! *earlier* epoch has reached its end. All of this depends on the set of spans only, not on their order.
//!
//! A delta has the sessions that changed, and does not list those that are gone. It need not: open sessions of a key never overlap. So a
//! session of an earlier delta that overlaps a newer one was merged into it, or had closed when that one began. A session that closed
//! without a successor ends at or before the watermark.

use crate::aggregate::panes::Span;
use arrow::array::ArrayRef;
use arrow::datatypes::SchemaRef;
use highwater_core::error::{Error, Result};
use highwater_core::state::dirty::DirtySet;
use highwater_core::time::{Micros, Watermark};
use highwater_plan::expr::Groups;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Range;
use std::sync::Arc;

/// Sentinel for no session and no key.
const NONE: u32 = u32::MAX;

/// Keys without a session that may always be kept, so that a small table of keys is not rebuilt all the time.
const IDLE_KEYS_MIN: usize = 1024;

/// A span of the open epoch.
#[derive(Debug, Clone, Copy)]
pub struct Item {
    /// Number of the span's key.
    pub key: u32,
    /// Place of the span in the epoch's input.
    pub row: u32,
    /// The span of event time.
    pub span: Span,
}

/// The sessions that an epoch's spans were merged into.
#[derive(Debug, Default)]
pub struct MergedSessions {
    /// The sessions.
    pub parts: Vec<Part>,
    /// For each span the index of its session in `parts`.
    pub part_of: Vec<u32>,
    /// Numbers of the sessions from earlier epochs that were merged; [`Part::before`] has each part's range.
    pub before: Vec<u32>,
}

/// A session that has had rows in this epoch.
#[derive(Debug)]
pub struct Part {
    /// From the session's first row to `gap` after its last.
    pub span: Span,
    /// The session's number, which it keeps while it is open; None if it is late.
    pub session: Option<u32>,
    /// Range in [`MergedSessions::before`] of the earlier sessions that were merged into this one. It keeps the number of the first.
    pub before: Range<usize>,
}

/// The open sessions of all keys.
pub struct OpenSessions {
    keys: Groups,
    /// By key number: the key's first open session, or [`NONE`].
    heads: Vec<u32>,
    /// By key number: the key's last open session, or [`NONE`].
    tails: Vec<u32>,
    /// The number of keys that have an open session.
    active_keys: usize,
    sessions: Vec<Session>,
    /// Session numbers that can be used again.
    free: Vec<u32>,
    /// For each session a time at which to check whether it has ended. The session may have grown since the timer was set.
    timers: BinaryHeap<Reverse<(Micros, u32)>>,
    /// The sessions that have begun in the open epoch. Only those that outlast it get a timer, for the end that they have then.
    begun: Vec<u32>,
    mark: Watermark,
    /// The sessions that have had rows since the last delta; None if they are not tracked.
    changed: Option<DirtySet>,
}

/// The numbers of restored sessions.
#[derive(Debug, Default)]
pub struct Restored {
    /// Session numbers, by [`Item::row`].
    pub numbers: Vec<u32>,
    /// Numbers of replaced sessions that no restored one uses.
    pub removed: Vec<u32>,
}

#[derive(Debug, Clone, Copy)]
struct Session {
    span: Span,
    /// The key's number; [`NONE`] if the session was merged into another one or has closed.
    key: u32,
    /// The key's next open session in time.
    next: u32,
}

impl OpenSessions {
    /// Starts without sessions; keys have the columns of `schema`.
    pub fn new(schema: SchemaRef) -> Result<Self> {
        Ok(OpenSessions {
            keys: Groups::new(schema)?,
            heads: Vec::new(),
            tails: Vec::new(),
            active_keys: 0,
            sessions: Vec::new(),
            free: Vec::new(),
            timers: BinaryHeap::new(),
            begun: Vec::new(),
            mark: Watermark::NONE,
            changed: None,
        })
    }

    /// Writes the number of each of `rows` keys into `numbers`. Numbers are valid until the epoch is complete.
    pub fn number(&mut self, keys: &[ArrayRef], rows: usize, numbers: &mut Vec<usize>) -> Result<()> {
        self.keys.intern(keys, rows, numbers)?;
        self.heads.resize(self.keys.len(), NONE);
        self.tails.resize(self.keys.len(), NONE);
        Ok(())
    }

    /// Loads the last sessions of `keys` into the processor's cache. Here the misses overlap, which the branches of
    /// [`OpenSessions::append`] prevent.
    pub fn prefetch(&self, keys: &[usize]) {
        let end_of = |key: &usize| self.sessions.get(self.tails[*key] as usize).map_or(0, |last| last.span.end);
        crate::rows::prefetch(keys.iter().map(|key| end_of(key) as usize));
    }

    /// Adds a span that extends the last session of its `key` or begins the next one, and returns that session. Returns None for a span
    /// that may overlap an earlier session or be late, which is left to [`OpenSessions::merge`].
    #[inline]
    pub fn append(&mut self, key: u32, span: Span) -> Option<u32> {
        let tail = self.tails[key as usize];
        let number = match self.sessions.get_mut(tail as usize).map(|session| &mut session.span) {
            Some(last) if span.start < last.end => {
                if span.start < last.start && (span.end <= last.start || self.heads[key as usize] != tail) {
                    return None;
                }
                *last = Span { start: last.start.min(span.start), end: last.end.max(span.end) };
                tail
            }
            _ if span.end <= self.mark.micros() => return None,
            _ => self.begin_last(key, span),
        };
        self.mark_changed(number);
        Some(number)
    }

    fn begin_last(&mut self, key: u32, span: Span) -> u32 {
        let number = self.begin(key, span);
        match std::mem::replace(&mut self.tails[key as usize], number) {
            NONE => {
                self.heads[key as usize] = number;
                self.active_keys += 1;
            }
            before => self.sessions[before as usize].next = number,
        }
        number
    }

    /// Starts recording which sessions have rows.
    pub fn track(&mut self) {
        self.changed.get_or_insert_default();
    }

    #[inline]
    fn mark_changed(&mut self, number: u32) {
        if let Some(changed) = &mut self.changed {
            changed.insert(number as usize);
        }
    }

    /// Takes the open sessions that have had rows since the last call.
    pub fn take_changed(&mut self) -> Vec<usize> {
        let mut changed = self.changed.as_mut().map(DirtySet::take).unwrap_or_default();
        changed.retain(|number| self.sessions[*number].key != NONE);
        changed
    }

    /// All open sessions.
    pub fn all(&self) -> Vec<usize> {
        (0..self.sessions.len()).filter(|number| self.sessions[*number].key != NONE).collect()
    }

    /// An upper bound: every session's number is below it.
    pub fn numbers(&self) -> usize {
        self.sessions.len()
    }

    /// The key columns of the open sessions `numbers`.
    pub fn keys_of(&self, numbers: &[usize]) -> Result<Vec<ArrayRef>> {
        self.keys.keys_of(&Vec::from_iter(numbers.iter().map(|number| self.sessions[*number].key as usize)))
    }

    /// Merges all spans of an epoch with each other and with the open sessions.
    pub fn merge(&mut self, mut items: Vec<Item>) -> MergedSessions {
        let mut joined = MergedSessions { part_of: vec![NONE; items.len()], ..MergedSessions::default() };
        let mut chain = Vec::new();
        items.sort_unstable_by_key(|item| (item.key, item.span.start));
        for items in items.chunk_by(|a, b| a.key == b.key) {
            let key = items[0].key;
            self.join_key(items, &mut joined, &mut chain);
            self.link(key, &mut chain);
        }
        joined
    }

    /// Makes the sessions in `chain` the open ones of `key`, in this order, and empties `chain`.
    fn link(&mut self, key: u32, chain: &mut Vec<u32>) {
        self.active_keys += usize::from(self.heads[key as usize] == NONE && !chain.is_empty());
        self.tails[key as usize] = chain.last().copied().unwrap_or(NONE);
        let first = chain.drain(..).rev().fold(NONE, |next, session| {
            self.sessions[session as usize].next = next;
            session
        });
        self.heads[key as usize] = first;
    }

    /// Opens the sessions of one delta as they are. They replace open sessions that they overlap.
    ///
    /// # Errors
    /// `Corrupt` if two sessions of a key overlap, or a span is empty: such sessions cannot have been open together.
    pub fn restore(&mut self, mut items: Vec<Item>) -> Result<Restored> {
        let mut restored = Restored { numbers: vec![NONE; items.len()], removed: Vec::new() };
        let mut chain = Vec::new();
        items.sort_unstable_by_key(|item| (item.key, item.span.start));
        let empty = |item: &Item| item.span.end <= item.span.start;
        let overlap = |two: &[Item]| two[0].key == two[1].key && two[1].span.start < two[0].span.end;
        if items.iter().any(empty) || items.windows(2).any(overlap) {
            return Err(Error::corrupt("the saved state has sessions that cannot be open together"));
        }
        for items in items.chunk_by(|a, b| a.key == b.key) {
            let key = items[0].key;
            let mut open = self.heads[key as usize];
            for &Item { row, span, .. } in items {
                let mut own = None;
                while open != NONE && self.sessions[open as usize].span.start < span.end {
                    let session = &mut self.sessions[open as usize];
                    if session.span.end <= span.start {
                        chain.push(open);
                    } else if own.is_none() {
                        own = Some(open);
                        session.span = span;
                    } else {
                        session.key = NONE;
                        restored.removed.push(open);
                    }
                    open = session.next;
                }
                let number = own.unwrap_or_else(|| self.begin(key, span));
                restored.numbers[row as usize] = number;
                chain.push(number);
            }
            while open != NONE {
                chain.push(open);
                open = self.sessions[open as usize].next;
            }
            self.link(key, &mut chain);
        }
        Ok(restored)
    }

    /// The span of session `number`; None if it is not open.
    pub fn span_of(&self, number: u32) -> Option<Span> {
        self.sessions.get(number as usize).filter(|session| session.key != NONE).map(|session| session.span)
    }

    /// Merges the spans of one key, which are sorted by start, with its open sessions. Fills `chain` with the sessions that are open then,
    /// in order.
    fn join_key(&mut self, items: &[Item], joined: &mut MergedSessions, chain: &mut Vec<u32>) {
        let key = items[0].key;
        let mut open = self.heads[key as usize];
        let mut at = 0;
        while open != NONE || at < items.len() {
            let (items_before, first) = (at, joined.before.len());
            let mut whole: Option<Span> = None;
            loop {
                let stored = (open != NONE).then(|| self.sessions[open as usize].span);
                let item = items.get(at).map(|item| item.span);
                let stored_first = stored.is_some_and(|stored| item.is_none_or(|item| stored.start <= item.start));
                let Some(next) = stored.filter(|_| stored_first).or(item) else { break };
                whole = match whole {
                    None => Some(next),
                    Some(whole) if next.start < whole.end => Some(Span { end: whole.end.max(next.end), ..whole }),
                    Some(_) => break,
                };
                if stored_first {
                    joined.before.push(open);
                    open = self.sessions[open as usize].next;
                } else {
                    joined.part_of[items[at].row as usize] = joined.parts.len() as u32;
                    at += 1;
                }
            }
            let span = whole.expect("the loop began with a span");
            if at == items_before {
                // an open session that the epoch does not touch
                chain.extend(joined.before.drain(first..));
                continue;
            }
            let before = first..joined.before.len();
            for other in joined.before[before.clone()].iter().skip(1) {
                self.sessions[*other as usize].key = NONE;
            }
            let session = match joined.before.get(first) {
                Some(&session) => {
                    self.sessions[session as usize].span = span;
                    Some(session)
                }
                None if span.end <= self.mark.micros() => None,
                None => Some(self.begin(key, span)),
            };
            if let Some(session) = session {
                chain.push(session);
                self.mark_changed(session);
            }
            joined.parts.push(Part { span, session, before });
        }
    }

    fn begin(&mut self, key: u32, span: Span) -> u32 {
        let session = Session { span, key, next: NONE };
        let number = match self.free.pop() {
            Some(number) => {
                self.sessions[number as usize] = session;
                number
            }
            None => {
                self.sessions.push(session);
                self.sessions.len() as u32 - 1
            }
        };
        self.begun.push(number);
        number
    }

    /// Ends the epoch and returns the sessions that the watermark closes, in the order of their ends. Their numbers may be assigned again
    /// in the next epoch.
    pub fn close(&mut self, mark: Watermark) -> Result<Vec<(u32, Span)>> {
        let closed = self.advance(mark);
        self.remove(&closed)?;
        Ok(closed)
    }

    /// As [`OpenSessions::close`], but the keys of the sessions can be read until they are passed to [`OpenSessions::remove`].
    pub fn advance(&mut self, mark: Watermark) -> Vec<(u32, Span)> {
        self.mark = mark;
        let mut due = std::mem::take(&mut self.begun);
        if mark == Watermark::END {
            due.extend(self.timers.drain().map(|Reverse((_, number))| number));
        }
        while let Some(&Reverse((at, number))) = self.timers.peek()
            && at <= mark.micros()
        {
            self.timers.pop();
            due.push(number);
        }
        let mut closed = Vec::new();
        for number in due {
            let Session { span, key, .. } = self.sessions[number as usize];
            match key {
                NONE => self.free.push(number),
                _ if span.end > mark.micros() => self.timers.push(Reverse((span.end, number))),
                _ => closed.push((number, span)),
            }
        }
        closed.sort_unstable_by_key(|(number, span)| (*span, *number));
        closed
    }

    /// Removes the sessions that [`OpenSessions::advance`] has returned.
    pub fn remove(&mut self, closed: &[(u32, Span)]) -> Result<()> {
        for &(number, _) in closed {
            let Session { key, next, .. } = self.sessions[number as usize];
            debug_assert_eq!(self.heads[key as usize], number, "a key's sessions close in order");
            self.heads[key as usize] = next;
            if next == NONE {
                self.tails[key as usize] = NONE;
                self.active_keys -= 1;
            }
            self.sessions[number as usize].key = NONE;
            self.free.push(number);
        }
        if self.keys.len() > 2 * self.active_keys + IDLE_KEYS_MIN {
            self.forget_idle_keys()?;
        }
        Ok(())
    }

    /// Removes keys without a session, and numbers the others anew.
    fn forget_idle_keys(&mut self) -> Result<()> {
        let active = Vec::from_iter((0..self.heads.len()).filter(|key| self.heads[*key] != NONE));
        let keys = self.keys.keys_of(&active)?;
        self.keys = Groups::new(Arc::clone(self.keys.schema()))?;
        self.keys.intern(&keys, active.len(), &mut Vec::new())?;
        self.heads = active.iter().map(|key| self.heads[*key]).collect();
        self.tails = active.iter().map(|key| self.tails[*key]).collect();
        for (key, mut session) in (0..).zip(self.heads.iter().copied()) {
            while session != NONE {
                self.sessions[session as usize].key = key;
                session = self.sessions[session as usize].next;
            }
        }
        Ok(())
    }

    /// Memory in use, in bytes.
    pub fn bytes(&self) -> usize {
        self.keys.bytes()
            + size_of_val(self.heads.as_slice())
            + size_of_val(self.tails.as_slice())
            + self.changed.as_ref().map_or(0, DirtySet::bytes)
            + size_of_val(self.sessions.as_slice())
            + size_of_val(self.timers.as_slice())
    }
}
