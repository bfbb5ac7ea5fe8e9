//! Runs an [`OverWithinTtlStep`]. The panes that an epoch can affect are evaluated before and after its changes, and the difference is emitted.
//!
//! State: the input rows, by key and pane. A delta has the changes since the last one.

mod evaluator;
mod pane;

use crate::changes::changelog::{ChangelogState, TABLE};
use crate::event_time::event_times;
use crate::results::push_sliced;
use crate::rows::encoded_changes::EncodedChanges;
use crate::rows::waiting::without_expired_rows;
use crate::rows::{Bytes, FastMap};
use arrow::compute::{SortOptions, concat_batches};
use arrow::datatypes::SchemaRef;
use evaluator::Evaluator;
use highwater_core::batch::changes::{added, consolidated, negated, weights, with_unit_weights};
use highwater_core::batch::coder::Coder;
use highwater_core::batch::{Batch, from_arrow, with_weight};
use highwater_core::error::Result;
use highwater_core::state::Delta;
use highwater_core::time::{Epoch, Micros, Watermark};
use highwater_plan::operator::{Operator, Output};
use highwater_plan::{OverWithinTtlStep, Ranks, SortColumn, compared};
use pane::{Pane, Row, around};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Sorted changes, by key and number of pane.
type Changes = FastMap<Bytes, BTreeMap<i64, Vec<Row>>>;

/// The operator. Its output has the columns of its input, the results and the weight.
pub struct OverWithinTtl {
    spec: Arc<OverWithinTtlStep>,
    evaluator: Evaluator,
    key_coder: Coder,
    /// Encodes the columns in which peers are equal.
    peer_coder: Coder,
    changelog: ChangelogState,
    /// Changes of the open epoch.
    arrived: Vec<Batch>,
    /// The panes of each key, by ascending number.
    keys: FastMap<Bytes, Vec<Pane>>,
    /// The eviction index: the keys that have rows in each pane.
    keys_by_pane: BTreeMap<i64, Vec<Bytes>>,
    row_bytes: usize,
    /// The last finite watermark. The end-of-input watermark evicts nothing, since the pipeline may be resumed.
    mark: Micros,
    late_rows: u64,
}

impl OverWithinTtl {
    /// Makes the operator for append-only rows or changes of `input`. `ranks` is a limit pushed down from a filter on the rank.
    pub fn new(
        spec: Arc<OverWithinTtlStep>,
        ranks: Option<Ranks>,
        input: SchemaRef,
        schema: &SchemaRef,
    ) -> Result<Self> {
        let reduce = &spec.reduce;
        let coder = |order: &[SortColumn], width: usize| {
            let keys = reduce.keys.iter().map(|key| (*key, SortOptions::default()));
            Coder::ordered(&input, keys.chain(compared(order, width, &reduce.keys)).collect())
        };
        Ok(OverWithinTtl {
            key_coder: Coder::new(&input, reduce.keys.clone())?,
            peer_coder: coder(&reduce.order()[..spec.lookahead().peer_columns], 0)?,
            changelog: ChangelogState::new(with_weight(&input), reduce.keys.clone()),
            evaluator: Evaluator::new(&spec, ranks, coder(reduce.order(), input.fields().len())?, input, schema)?,
            spec,
            arrived: Vec::new(),
            keys: FastMap::default(),
            keys_by_pane: BTreeMap::new(),
            row_bytes: 0,
            mark: Micros::MIN,
            late_rows: 0,
        })
    }

    fn encode(&self, changes: &Batch) -> Result<Changes> {
        let (keys, peers) = (self.key_coder.encode(changes)?, self.peer_coder.encode(changes)?);
        let (times, weights) = (event_times(changes.column(self.spec.ttl.time))?, weights(changes));
        let mut encoded = Changes::default();
        for (n, bytes) in self.evaluator.coder.encode_each(changes)?.into_iter().enumerate() {
            let row = Row { bytes, peers: peers.row(n).len(), time: times[n], weight: weights[n] };
            let of_key = encoded.entry(Bytes::from(keys.row(n))).or_default();
            of_key.entry(row.time.div_euclid(self.spec.pane_length())).or_default().push(row);
        }
        encoded.values_mut().flatten().for_each(|(_, rows)| rows.sort_by(|a, b| a.bytes.cmp(&b.bytes)));
        Ok(encoded)
    }

    fn apply(&mut self, changes: Changes) {
        for (key, changed) in changes {
            let panes = self.keys.entry(key.clone()).or_insert_with(|| Vec::with_capacity(changed.len()));
            for (number, rows) in changed {
                let index = panes.binary_search_by_key(&number, |pane| pane.number).unwrap_or_else(|index| {
                    panes.insert(index, Pane::new(number));
                    self.keys_by_pane.entry(number).or_default().push(key.clone());
                    index
                });
                self.row_bytes -= panes[index].bytes();
                panes[index].apply(rows, self.spec.ttl.keep);
                self.row_bytes += panes[index].bytes();
            }
        }
    }

    /// The keys and numbers of the panes whose results `changes` can affect.
    fn affected_by(&self, changes: &Changes) -> Vec<(Bytes, i64)> {
        let mut affected = Vec::new();
        for (key, changed) in changes {
            let panes = self.keys.get(key).map_or(&[][..], Vec::as_slice);
            let others = panes.iter().filter(|pane| !changed.contains_key(&pane.number)).filter(|pane| {
                changed
                    .range(around(pane.number))
                    .any(|(_, rows)| pane.is_affected_by(&rows[0], panes, self.evaluator.lookahead))
            });
            affected.extend(changed.keys().chain(others.map(|pane| &pane.number)).map(|number| (key.clone(), *number)));
        }
        affected
    }

    /// The present results of the panes with these keys and numbers.
    fn results_of(&mut self, panes: &[(Bytes, i64)]) -> Result<Vec<Batch>> {
        self.evaluator.results(panes.iter().filter_map(|(key, number)| {
            let of_key = self.keys.get(key)?.as_slice();
            Some((&of_key[of_key.binary_search_by_key(number, |pane| pane.number).ok()?], of_key))
        }))
    }

    /// Advances the watermark, and evicts the panes whose cleanup delay has passed.
    fn advance(&mut self, mark: Watermark) {
        if mark != Watermark::END {
            self.mark = mark.micros();
        }
        let last = self.mark.saturating_sub(self.spec.cleanup_delay()).div_euclid(self.spec.pane_length());
        for key in self.keys_by_pane.extract_if(..=last, |_, _| true).flat_map(|(_, keys)| keys) {
            let Some(panes) = self.keys.get_mut(&key) else { continue };
            let due = panes.partition_point(|pane| pane.number <= last);
            self.row_bytes -= panes.drain(..due).map(|pane| pane.bytes()).sum::<usize>();
            if panes.is_empty() {
                self.keys.remove(&key);
            }
        }
    }
}

impl Operator for OverWithinTtl {
    fn on_batch(&mut self, batch: Batch, _: &mut Output) -> Result<()> {
        let (timely, late_rows) = without_expired_rows(&batch, self.mark, self.spec.ttl)?;
        self.late_rows += late_rows;
        let has_weights = timely.num_columns() > self.evaluator.input.fields().len();
        self.arrived.push(if has_weights { timely } else { added(&timely, self.changelog.schema())? });
        Ok(())
    }

    fn on_epoch(&mut self, _: Epoch, mark: Watermark, out: &mut Output) -> Result<()> {
        if !self.arrived.is_empty() {
            let arrived =
                concat_batches(self.changelog.schema(), &std::mem::take(&mut self.arrived)).map_err(from_arrow)?;
            self.changelog.note(&arrived);
            let changes = self.encode(&arrived)?;
            let affected = self.affected_by(&changes);
            let mut results = self.results_of(&affected)?.iter().map(negated).collect::<Result<Vec<_>>>()?;
            self.apply(changes);
            results.extend(self.results_of(&affected)?);
            push_sliced(with_unit_weights(consolidated(&results, &self.evaluator.output)?)?, out);
        }
        self.advance(mark);
        Ok(())
    }

    fn take_late_rows(&mut self) -> u64 {
        std::mem::take(&mut self.late_rows)
    }

    fn track(&mut self) {
        self.changelog.track();
    }

    fn delta(&mut self) -> Result<Delta> {
        self.changelog.delta()
    }

    fn restore(&mut self, saved: Delta) -> Result<()> {
        for changes in self.changelog.changes_of(saved)? {
            self.apply(self.encode(&changes)?);
        }
        Ok(())
    }

    fn restored(&mut self, mark: Watermark) -> Result<()> {
        self.advance(mark);
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Delta> {
        let mut all = EncodedChanges::default();
        self.keys.values().flatten().flat_map(|pane| &pane.rows).for_each(|row| all.push(&[&row.bytes], 0, row.weight));
        let table = all.table(TABLE, &self.evaluator.coder, &self.evaluator.input, &self.spec.reduce.keys)?;
        Ok((all.len() > 0).then_some(table).into_iter().collect())
    }

    fn state_bytes(&self) -> usize {
        let panes = self.keys_by_pane.values().map(Vec::len).sum::<usize>() * size_of::<(Bytes, Pane)>();
        self.row_bytes + panes + self.keys.len() * size_of::<(Bytes, Vec<Pane>)>() + self.changelog.bytes()
    }
}
