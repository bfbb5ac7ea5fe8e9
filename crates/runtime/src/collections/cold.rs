//! Arrangements beyond memory: the old batches of a spine move to a tree on disk.
//!
//! Only batches whose times no reader distinguishes any more are evicted, so cold rows need no time. Differential's
//! cursors never see them: `tactics.rs` reads the cold rows of the keys that have changed into one more batch.

use super::slab::Slab;
use crate::metrics::StateGauge;
use crate::process::budget::KEY_BYTES_MAX;
use crate::spill::runs::Runs;
use crate::spill::tree::{Tree, TreeOptions};
use crate::steps::Site;
use differential_dataflow::consolidation::consolidate;
use differential_dataflow::logging::Logger;
use differential_dataflow::operators::arrange::{Arranged, TraceAgent};
use differential_dataflow::trace::implementations::BatchContainer;
use differential_dataflow::trace::implementations::spine_fueled::{Spine, SpineBatch};
use differential_dataflow::trace::{ExertionLogic, Span, Trace, TraceReader};
use highwater_checkpoint::sstable::SCRATCH_DIRECTORY;
use highwater_core::error::Result;
use highwater_core::state::records::{Combine, Records, Token, TokenRange};
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use timely::PartialOrder;
use timely::dataflow::operators::Inspect;
use timely::dataflow::operators::generic::OperatorInfo;
use timely::progress::frontier::AntichainRef;
use timely::scheduling::Activator;
use xxhash_rust::xxh3::xxh3_64;

/// Evicted batches are sorted by token in this many passes, so that only a part of them is in memory twice.
const EVICTION_PASSES: u64 = 16;

/// A row without its time: key and other columns, and weight.
pub type ColdRow<'a> = ((&'a [u8], &'a [u8]), i64);

/// The interface of an arrangement's batch that spilling needs.
pub trait Evictable: SpineBatch + Clone + 'static {
    /// The distinct keys.
    fn keys(&self) -> &Slab;
    /// Memory in use, in bytes.
    fn bytes(&self) -> usize;
    /// Calls `each` with the rows of the keys that are `wanted`.
    fn for_rows(&self, wanted: &dyn Fn(&[u8]) -> bool, each: &mut dyn FnMut(ColdRow));
    /// The batch of sorted `rows`, at the least time; `None` if there are none.
    fn of_rows(rows: Vec<ColdRow>) -> Option<Self>;
}

/// An arrangement whose old rows may be on disk.
pub type Tiered<'scope, B> = Arranged<'scope, TraceAgent<TieredSpine<B>>>;

/// Differential's spine, and the rows that were evicted from it.
pub struct TieredSpine<B: Evictable> {
    /// In cells, because differential lends a trace that it owns only for reading.
    hot: RefCell<Spine<B>>,
    cold: RefCell<Cold>,
    /// The arguments with which an empty spine is made.
    origin: (OperatorInfo, Option<Logger>, Option<Activator>),
}

/// The evicted rows of an arrangement, and the step that counts them. Clones refer to the same rows.
#[derive(Clone, Default)]
pub struct Cold(Rc<RefCell<Option<(Tree, Site)>>>);

/// The evicted rows of an arrangement at one moment.
pub struct ColdSnapshot {
    runs: Runs,
    site: Site,
}

impl Cold {
    /// The evicted rows of `arranged`.
    pub fn of<B: Evictable>(arranged: &Tiered<B>) -> Cold {
        arranged.trace.trace_box_unstable().borrow().trace().cold.borrow().clone()
    }

    /// Counts the size of `arranged` as state of the step at `site`, and evicts its rows to here when the budget is exceeded.
    pub fn attach<B: Evictable>(self, arranged: &Tiered<B>, site: Site) {
        // the times of rounds are never compacted, so no batch of a recursion could be evicted
        if site.local.plan.is_in_recursion(site.id) {
            return;
        }
        let trace = arranged.trace.trace_box_unstable();
        trace.borrow().trace().cold.replace(self.clone());
        // another handle on the trace would hold its compaction back
        let trace = Rc::downgrade(&trace);
        let (mut gauge, mut reservation) =
            (StateGauge::new(Arc::clone(&site.counters)), site.local.budget.state.reserve());
        arranged.stream.clone().inspect_core(move |_| {
            let mut bytes = 0;
            if let Some(trace) = trace.upgrade() {
                let trace = trace.borrow();
                reservation.resize(trace.trace().bytes());
                let evicted = if reservation.must_shrink() { trace.trace().evict() } else { Vec::new() };
                site.attempt(|| self.add(&evicted, &site));
                bytes = trace.trace().bytes();
            } else {
                self.0.take();
            }
            reservation.resize(bytes);
            let (filters, disk) =
                self.0.borrow().as_ref().map_or((0, 0), |(tree, _)| (tree.memory(), tree.runs().bytes()));
            gauge.set(bytes + filters, disk);
        });
    }

    /// The rows as they are now; `None` if none were ever evicted.
    pub fn snapshot(&self) -> Option<ColdSnapshot> {
        self.0.borrow().as_ref().map(|(tree, site)| ColdSnapshot { runs: tree.runs().clone(), site: site.clone() })
    }

    /// Writes `batches` as a run. Without any, merges advance.
    fn add(&self, batches: &[impl Evictable], site: &Site) -> Result<()> {
        let mut cold = self.0.borrow_mut();
        if batches.is_empty() {
            return cold.as_mut().map_or(Ok(()), |(tree, _)| tree.advance_merges());
        }
        let (tree, _) = cold.get_or_insert_with(|| (new_tree(site), site.clone()));
        for pass in 0..EVICTION_PASSES {
            let range = TokenRange::ALL.part(pass, EVICTION_PASSES);
            let mut encoder = Encoder::default();
            for batch in batches {
                batch.for_rows(&|key| range.contains(xxh3_64(key)), &mut |row| encoder.push(row));
            }
            tree.append(&encoder.records.sorted())?;
        }
        tree.finish_run()
    }
}

fn new_tree(site: &Site) -> Tree {
    tracing::info!(step = site.name(), worker = site.local.worker, directory = %SCRATCH_DIRECTORY.display(), "state moves to disk");
    let fold = |records: Records| {
        let mut rows: Vec<_> = records
            .iter()
            .map(|(token, record)| (token, decode(record)))
            .map(|(token, (row, weight))| ((token, row), weight))
            .collect();
        consolidate(&mut rows);
        let mut encoder = Encoder::default();
        rows.into_iter().for_each(|((_, row), weight)| encoder.push((row, weight)));
        Ok(encoder.records)
    };
    Tree::new(
        TreeOptions { combine: Combine::Append, for_lookups: true, fold: Some(Arc::new(fold)) },
        &site.local.budget,
    )
}

impl ColdSnapshot {
    /// The rows of the keys with `tokens`, as a batch; `None` if there are none, or the run has failed.
    pub fn batch<B: Evictable>(&self, tokens: &[Token]) -> Option<B> {
        let records = self.site.attempt(|| self.runs.lookup(tokens))?;
        let mut rows: Vec<ColdRow> = records.iter().map(|(_, record)| decode(record)).collect();
        consolidate(&mut rows);
        B::of_rows(rows)
    }

    /// As [`ColdSnapshot::batch`], in several batches, each of which is read when it is needed.
    pub fn batches<B: Evictable>(self, tokens: Vec<Token>) -> impl Iterator<Item = B> {
        let key_bytes = self.runs.bytes_per_token().max(1);
        let keys = self.site.local.budget.slice_bytes(key_bytes * tokens.len() as u64).div_ceil(key_bytes) as usize;
        (0..tokens.len())
            .step_by(keys)
            .filter_map(move |start| self.batch(&tokens[start..tokens.len().min(start + keys)]))
    }
}

/// The sorted, distinct tokens of the keys in `batches`.
pub fn tokens_of(batches: &[impl Evictable]) -> Vec<Token> {
    let slabs = batches.iter().map(Evictable::keys);
    let mut tokens: Vec<Token> = slabs.flat_map(|keys| (0..keys.len()).map(|n| xxh3_64(keys.index(n).0))).collect();
    tokens.sort_unstable();
    tokens.dedup();
    tokens
}

/// Makes records of rows: `i64` weight, `u32` length of the key, key, other columns. They are in no checkpoint.
#[derive(Default)]
struct Encoder {
    records: Records,
    record: Vec<u8>,
}

impl Encoder {
    fn push(&mut self, ((key, rest), weight): ColdRow) {
        self.record.clear();
        for part in [&weight.to_le_bytes()[..], &(key.len() as u32).to_le_bytes(), key, rest] {
            self.record.extend_from_slice(part);
        }
        self.records.push(xxh3_64(key), &self.record);
    }
}

fn decode(record: &[u8]) -> ColdRow<'_> {
    let (&[weight @ .., a, b, c, d], row) =
        record.split_first_chunk::<12>().expect("this process has written the record");
    (row.split_at(u32::from_le_bytes([a, b, c, d]) as usize), i64::from_le_bytes(weight))
}

impl<B: Evictable> TieredSpine<B> {
    fn bytes(&self) -> usize {
        let mut bytes = 0;
        self.map_spans(|span| bytes += span.inner.as_ref().map_or(0, B::bytes));
        bytes
    }

    /// Takes out the batches that all readers have seen and count as past. A spine cannot drop batches, so it is
    /// rebuilt from the others.
    fn evict(&self) -> Vec<B> {
        let mut hot = self.hot.borrow_mut();
        let (logical, physical) = (hot.get_logical_compaction().to_owned(), hot.get_physical_compaction().to_owned());
        let mut spans = Vec::new();
        hot.map_spans(|span| spans.push(span.clone()));
        let is_past = |span: &&mut Span<B::Time, B>| {
            [&logical, &physical].iter().all(|frontier| PartialOrder::less_equal(span.upper(), frontier))
        };
        let evicted: Vec<B> = spans.iter_mut().take_while(is_past).filter_map(|span| span.inner.take()).collect();
        let keys = evicted.iter().map(|batch| batch.keys().len()).max().unwrap_or(0);
        if logical.is_empty() || evicted.iter().map(B::bytes).sum::<usize>() >= keys * KEY_BYTES_MAX as usize {
            return Vec::new();
        }
        let (info, logger, activator) = self.origin.clone();
        *hot = Spine::new(info, logger, activator);
        spans.into_iter().for_each(|span| hot.insert(span));
        hot.set_logical_compaction(logical.borrow());
        hot.set_physical_compaction(physical.borrow());
        evicted
    }
}

impl<B: Evictable> TraceReader for TieredSpine<B> {
    type Time = B::Time;
    type Batch = B;

    fn spans_through(&mut self, upper: AntichainRef<B::Time>) -> Option<Vec<Span<B::Time, B>>> {
        self.hot.get_mut().spans_through(upper)
    }

    fn set_logical_compaction(&mut self, frontier: AntichainRef<B::Time>) {
        self.hot.get_mut().set_logical_compaction(frontier);
    }

    fn get_logical_compaction(&mut self) -> AntichainRef<'_, B::Time> {
        self.hot.get_mut().get_logical_compaction()
    }

    fn set_physical_compaction(&mut self, frontier: AntichainRef<B::Time>) {
        self.hot.get_mut().set_physical_compaction(frontier);
    }

    fn get_physical_compaction(&mut self) -> AntichainRef<'_, B::Time> {
        self.hot.get_mut().get_physical_compaction()
    }

    fn map_spans<F: FnMut(&Span<B::Time, B>)>(&self, each: F) {
        self.hot.borrow().map_spans(each);
    }
}

impl<B: Evictable> Trace for TieredSpine<B> {
    fn new(info: OperatorInfo, logger: Option<Logger>, activator: Option<Activator>) -> Self {
        let origin = (info.clone(), logger.clone(), activator.clone());
        TieredSpine { hot: RefCell::new(Spine::new(info, logger, activator)), cold: RefCell::default(), origin }
    }

    fn exert(&mut self) {
        self.hot.get_mut().exert();
    }

    fn set_exert_logic(&mut self, logic: ExertionLogic) {
        self.hot.get_mut().set_exert_logic(logic);
    }

    fn insert(&mut self, span: Span<B::Time, B>) {
        self.hot.get_mut().insert(span);
    }

    fn close(&mut self) {
        self.hot.get_mut().close();
    }
}
