//! The two kinds of arrangements, by key and of keys alone, and the operators that make them.

use super::cold::{ColdRow, Evictable, Tiered, TieredSpine};
use super::slab::{KeyedLayout, Slab, Slice};
use super::sorting::{Encoded, EpochBatcher};
use super::{Collected, Row};
use differential_dataflow::batcher::merge::MergeBatcher;
use differential_dataflow::batcher::merge::chunker::ContainerChunker;
use differential_dataflow::batcher::merge::vec::VecMerger;
use differential_dataflow::lattice::Lattice;
use differential_dataflow::operators::arrange::arrangement::arrange_core;
use differential_dataflow::trace::implementations::OffsetList;
use differential_dataflow::trace::implementations::ord_neu::{OrdKeyBatch, OrdKeyBuilder, OrdValBatch, OrdValBuilder};
use differential_dataflow::trace::{Builder, Cursor, Navigable};
use highwater_core::time::Epoch;
use std::rc::Rc;
use timely::dataflow::Stream;
use timely::dataflow::channels::pact::{Exchange, ParallelizationContract, Pipeline};
use timely::progress::Timestamp;

type Updates<D, T> = Vec<(D, T, i64)>;

/// A batch of an arrangement by key: its rows in an interval of time.
pub type KeyedBatch<T> = Rc<OrdValBatch<KeyedLayout<T>>>;

/// All batches of an arrangement by key.
pub type KeyedSpine<T> = TieredSpine<KeyedBatch<T>>;

/// Builds a batch of sorted updates.
pub type KeyedBuilder<T> = OrdValBuilder<KeyedLayout<T>, Updates<(Row, Row), T>>;

type KeyedBatcher<T> =
    MergeBatcher<ContainerChunker<Updates<(Row, Row), T>>, VecMerger<(Row, Row), T, i64>, KeyedBuilder<T>>;

type KeyOnlyLayout<T> = (Slab, Vec<()>, Vec<T>, Vec<i64>, OffsetList);

/// A batch of an arrangement whose rows are themselves the keys.
pub type KeyOnlyBatch<T> = Rc<OrdKeyBatch<KeyOnlyLayout<T>>>;

/// Builds a batch of sorted updates.
pub type KeyOnlyBuilder<T> = OrdKeyBuilder<KeyOnlyLayout<T>, Updates<(Row, ()), T>>;

type KeyOnlyBatcher<T> =
    MergeBatcher<ContainerChunker<Updates<(Row, ()), T>>, VecMerger<(Row, ()), T, i64>, KeyOnlyBuilder<T>>;

/// An arrangement by key: the key, and the other columns as the value.
pub type Indexed<'scope, T> = Tiered<'scope, KeyedBatch<T>>;

/// An arrangement whose rows are themselves the keys.
pub type KeyOnly<'scope, T> = Tiered<'scope, KeyOnlyBatch<T>>;

/// Arranges rows by their keys. They must be on the worker of their key already.
pub fn of_epochs<'scope>(rows: Stream<'scope, Epoch, Encoded>, name: &str) -> Indexed<'scope, Epoch> {
    arrange_core::<_, _, EpochBatcher, KeyedSpine<Epoch>>(rows, Pipeline, name, |_, _| EpochBatcher::default())
}

/// Arranges rows by their keys, and distributes them by `pact`.
pub fn by_key<'scope, T: Timestamp + Lattice + Ord>(
    rows: Collected<'scope, T, (Row, Row)>,
    pact: impl ParallelizationContract<T, Updates<(Row, Row), T>>,
    name: &str,
) -> Indexed<'scope, T> {
    arrange_core::<_, _, KeyedBatcher<T>, KeyedSpine<T>>(rows.inner, pact, name, KeyedBatcher::new)
}

/// Arranges rows with themselves as the keys, and distributes them by `pact`.
pub fn by_self<'scope, T: Timestamp + Lattice + Ord>(
    rows: Collected<'scope, T, Row>,
    pact: impl ParallelizationContract<T, Updates<(Row, ()), T>>,
    name: &str,
) -> KeyOnly<'scope, T> {
    let rows = rows.map(|row| (row, ()));
    arrange_core::<_, _, KeyOnlyBatcher<T>, _>(rows.inner, pact, name, KeyOnlyBatcher::new)
}

/// A change of a row, with its key.
type Update<V, T> = ((Row, V), T, i64);

/// Sends rows to the workers by a hash of their keys.
pub fn spread<T: Timestamp, V: 'static>() -> Exchange<Update<V, T>, impl FnMut(&Update<V, T>) -> u64 + 'static> {
    Exchange::new(|update: &Update<V, T>| xxhash_rust::xxh3::xxh3_64(&update.0.0))
}

/// Converts a reduction's changes for `key` into updates, from which batches are built.
pub fn refill<V, T>(updates: &mut Updates<(Row, V), T>, key: Slice<'_>, changes: &mut Vec<(V, T, i64)>) {
    updates.clear();
    updates.extend(changes.drain(..).map(|(value, time, weight)| ((key.0.into(), value), time, weight)));
}

impl<T: Timestamp + Lattice> Evictable for KeyedBatch<T> {
    fn keys(&self) -> &Slab {
        &self.storage.keys
    }

    fn bytes(&self) -> usize {
        self.keys().bytes() + self.storage.vals.vals.bytes() + self.storage.upds.times.len() * size_of::<(T, i64)>()
    }

    fn for_rows(&self, wanted: &dyn Fn(&[u8]) -> bool, each: &mut dyn FnMut(ColdRow)) {
        let mut cursor = self.cursor();
        while let Some(key) = cursor.get_key(self) {
            let is_wanted = wanted(key.0);
            while is_wanted && let Some(rest) = cursor.get_val(self) {
                cursor.map_times(self, |_, weight| each(((key.0, rest.0), *weight)));
                cursor.step_val(self);
            }
            cursor.step_key(self);
        }
    }

    fn of_rows(rows: Vec<ColdRow>) -> Option<Self> {
        let mut builder = KeyedBuilder::default();
        builder.push(
            &mut rows
                .into_iter()
                .map(|((key, rest), weight)| ((key.into(), rest.into()), T::minimum(), weight))
                .collect(),
        );
        builder.done().map(Rc::new)
    }
}

impl<T: Timestamp + Lattice> Evictable for KeyOnlyBatch<T> {
    fn keys(&self) -> &Slab {
        &self.storage.keys
    }

    fn bytes(&self) -> usize {
        self.keys().bytes() + self.storage.upds.times.len() * size_of::<(T, i64)>()
    }

    fn for_rows(&self, wanted: &dyn Fn(&[u8]) -> bool, each: &mut dyn FnMut(ColdRow)) {
        let mut cursor = self.cursor();
        while let Some(key) = cursor.get_key(self) {
            if wanted(key.0) {
                cursor.map_times(self, |_, weight| each(((key.0, &[]), *weight)));
            }
            cursor.step_key(self);
        }
    }

    fn of_rows(rows: Vec<ColdRow>) -> Option<Self> {
        let mut builder = KeyOnlyBuilder::default();
        builder
            .push(&mut rows.into_iter().map(|((key, _), weight)| ((key.into(), ()), T::minimum(), weight)).collect());
        builder.done().map(Rc::new)
    }
}
