//! Rows on their way into an arrangement: they are encoded batch by batch, and sorted when their epoch is complete.
//!
//! Rows have no allocations of their own: those of a batch are in one buffer, and sorting moves only their indexes.

use super::Row;
use super::slab::{KeyedLayout, Slab, Slice};
use differential_dataflow::batcher::{Batcher, Extract};
use differential_dataflow::trace::Builder;
use differential_dataflow::trace::implementations::ord_neu::{BuilderInput, OrdValBatch, OrdValBuilder};
use highwater_core::batch::BATCH_ROWS;
use highwater_core::time::Epoch;
use std::collections::{BTreeMap, VecDeque};
use timely::Accountable;
use timely::container::{ContainerBuilder, DrainContainer, PushInto};
use timely::progress::Antichain;
use timely::progress::frontier::AntichainRef;

/// Rows in one buffer, one after the other.
#[derive(Clone, Default)]
pub struct Packed {
    bytes: Vec<u8>,
    /// End of each row in `bytes`.
    ends: Vec<usize>,
}

impl Packed {
    /// Adds a row, which is the concatenation of `parts`.
    pub fn push(&mut self, parts: &[&[u8]]) {
        parts.iter().for_each(|part| self.bytes.extend_from_slice(part));
        self.ends.push(self.bytes.len());
    }

    /// Row `n`.
    pub fn row(&self, n: usize) -> &[u8] {
        let start = if n == 0 { 0 } else { self.ends[n - 1] };
        &self.bytes[start..self.ends[n]]
    }

    /// All rows.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.ends.len()).map(|n| self.row(n))
    }
}

/// Encoded rows of one epoch: keys, other columns, weights.
#[derive(Clone, Default)]
pub struct Encoded {
    /// The epoch of the rows.
    pub epoch: Epoch,
    /// The key columns of each row.
    pub keys: Packed,
    /// Columns of each row that are not in the key.
    pub rest: Packed,
    /// The weight of each row.
    pub weights: Vec<i64>,
}

impl Accountable for Encoded {
    fn record_count(&self) -> i64 {
        self.weights.len() as i64
    }
}

/// Collects rows into batches, each of one epoch.
#[derive(Default)]
pub struct EncodedBuilder {
    open: Encoded,
    ready: VecDeque<Encoded>,
    given: Encoded,
}

impl EncodedBuilder {
    /// Adds a row without a key; it is the concatenation of `parts`.
    pub fn push(&mut self, parts: &[&[u8]], epoch: Epoch, weight: i64) {
        if self.open.epoch != epoch || self.open.weights.len() >= BATCH_ROWS {
            self.close();
            self.open.epoch = epoch;
        }
        self.open.keys.push(&[]);
        self.open.rest.push(parts);
        self.open.weights.push(weight);
    }

    fn close(&mut self) {
        if !self.open.weights.is_empty() {
            self.ready.push_back(std::mem::take(&mut self.open));
        }
    }
}

impl PushInto<(Row, Epoch, i64)> for EncodedBuilder {
    fn push_into(&mut self, (row, epoch, weight): (Row, Epoch, i64)) {
        self.push(&[&row], epoch, weight);
    }
}

impl ContainerBuilder for EncodedBuilder {
    type Container = Encoded;

    fn extract(&mut self) -> Option<&mut Encoded> {
        self.given = self.ready.pop_front()?;
        Some(&mut self.given)
    }

    fn finish(&mut self) -> Option<&mut Encoded> {
        self.close();
        self.extract()
    }
}

/// Collects rows by epoch, and makes one batch of those whose epochs are complete.
#[derive(Default)]
pub struct EpochBatcher {
    open: BTreeMap<Epoch, Vec<Encoded>>,
    least: Antichain<Epoch>,
}

impl Extract for EpochBatcher {
    type Time = Epoch;
    type Output = OrdValBatch<KeyedLayout<Epoch>>;

    fn extract<'a>(&'a mut self, upper: AntichainRef<'_, Epoch>) -> (Option<Self::Output>, AntichainRef<'a, Epoch>) {
        let mut parts = Vec::new();
        while let Some(entry) = self.open.first_entry().filter(|entry| !upper.less_equal(entry.key())) {
            parts.extend(entry.remove());
        }
        self.least = self.open.keys().next().copied().into_iter().collect();
        let mut builder = OrdValBuilder::<KeyedLayout<Epoch>, Sorted>::default();
        builder.push(&mut Sorted::of(parts));
        (builder.done(), self.least.borrow())
    }
}

impl Batcher<Encoded> for EpochBatcher {
    fn insert(&mut self, container: &mut Encoded) {
        let rows = std::mem::take(container);
        self.open.entry(rows.epoch).or_default().push(rows);
    }
}

/// Sorted and consolidated rows: each row is there once for an epoch.
pub struct Sorted {
    parts: Vec<Encoded>,
    order: Vec<Place>,
}

/// Position of a row in the parts, with its weight.
#[derive(Clone, Copy)]
struct Place {
    /// The row's first 16 bytes, as a number: most comparisons need no more.
    prefix: u128,
    part: u32,
    row: u32,
    weight: i64,
}

impl Sorted {
    /// Sorts and consolidates the rows of `parts`. Rows that cancel out are left out.
    pub fn of(parts: Vec<Encoded>) -> Self {
        let mut order: Vec<Place> = Vec::with_capacity(parts.iter().map(|part| part.weights.len()).sum());
        for (number, part) in parts.iter().enumerate() {
            for (row, (key, weight)) in part.keys.iter().zip(&part.weights).enumerate() {
                // rows without a key begin with the other columns
                let start = if key.is_empty() { part.rest.row(row) } else { key };
                let mut first = [0; 16];
                let known = start.len().min(16);
                first[..known].copy_from_slice(&start[..known]);
                order.push(Place {
                    prefix: u128::from_be_bytes(first),
                    part: number as u32,
                    row: row as u32,
                    weight: *weight,
                });
            }
        }
        let mut sorted = Sorted { parts, order: Vec::new() };
        order.sort_unstable_by(|a, b| a.prefix.cmp(&b.prefix).then_with(|| sorted.row(*a).cmp(&sorted.row(*b))));
        order.dedup_by(|next, kept| {
            let same = next.prefix == kept.prefix && sorted.row(*next) == sorted.row(*kept);
            if same {
                kept.weight += next.weight;
            }
            same
        });
        order.retain(|place| place.weight != 0);
        sorted.order = order;
        sorted
    }

    /// For each row, the columns beside the key, and the weight.
    pub fn rest(&self) -> impl ExactSizeIterator<Item = (&[u8], i64)> + Clone {
        self.order.iter().map(|place| (self.parts[place.part as usize].rest.row(place.row as usize), place.weight))
    }

    /// A row's key, its other columns, and its epoch.
    fn row(&self, place: Place) -> (Slice<'_>, Slice<'_>, Epoch) {
        let (part, row) = (&self.parts[place.part as usize], place.row as usize);
        (Slice(part.keys.row(row)), Slice(part.rest.row(row)), part.epoch)
    }
}

impl DrainContainer for Sorted {
    type Item<'a> = (Slice<'a>, Slice<'a>, Epoch, i64);
    type DrainIter<'a> = Rows<'a>;

    fn drain(&mut self) -> Rows<'_> {
        Rows { of: self, next: 0 }
    }
}

/// An iterator over the rows of [`Sorted`].
pub struct Rows<'a> {
    of: &'a Sorted,
    next: usize,
}

impl<'a> Iterator for Rows<'a> {
    type Item = (Slice<'a>, Slice<'a>, Epoch, i64);

    fn next(&mut self) -> Option<Self::Item> {
        let place = *self.of.order.get(self.next)?;
        self.next += 1;
        let (key, rest, epoch) = self.of.row(place);
        Some((key, rest, epoch, place.weight))
    }
}

impl BuilderInput<Slab, Slab> for Sorted {
    type Key<'a> = Slice<'a>;
    type Val<'a> = Slice<'a>;
    type Time = Epoch;
    type Diff = i64;

    fn into_parts<'a>(item: Self::Item<'a>) -> (Slice<'a>, Slice<'a>, Epoch, i64) {
        item
    }

    fn key_eq(this: &Slice<'_>, other: Slice<'_>) -> bool {
        this.0 == other.0
    }

    fn val_eq(this: &Slice<'_>, other: Slice<'_>) -> bool {
        this.0 == other.0
    }

    fn key_val_upd_counts(chain: &[Self]) -> (usize, usize, usize) {
        let rows = chain.iter().map(|sorted| sorted.order.len()).sum();
        (rows, rows, rows)
    }
}
