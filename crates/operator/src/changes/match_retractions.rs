//! Gives each retraction the position, the times or the lookup results of the row that it retracts: the oldest one with its values.
//!
//! A stream that is read from its middle has retractions without such a row. State: the rows that are present. A delta has
//! the changes since the last one.

use super::changelog::ChangelogState;
use super::collection_input::split_expired;
use crate::results::push_sliced;
use crate::rows::change_order::ChangeOrder;
use crate::rows::{Bytes, FastMap};
use arrow::array::Int64Array;
use arrow::compute::concat_batches;
use arrow::datatypes::SchemaRef;
use hashbrown::hash_map::EntryRef;
use highwater_core::batch::changes::{consolidated, negated, weights, with_unit_weights};
use highwater_core::batch::coder::Coder;
use highwater_core::batch::{Batch, batch_of, from_arrow, with_types, with_weight};
use highwater_core::error::Result;
use highwater_core::state::Delta;
use highwater_core::time::{Epoch, Micros, Watermark};
use highwater_plan::operator::{Operator, Output};
use highwater_plan::{Expiry, RetractionMatching};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// The encoded values of a row, its encoded stamp and its weight.
type Change = (Bytes, Bytes, i64);

/// The operator. Its rows have values and a *stamp*: either their lookup results, or their arrival times.
/// Of those, the last column gives the arrival order.
pub struct MatchRetractions {
    changelog: ChangelogState,
    values: Coder,
    /// Encodes the stamp with its last column first, so that byte order is arrival order.
    stamps: Coder,
    matching: RetractionMatching,
    order: ChangeOrder,
    /// Changes of the open epoch.
    arrived: Vec<Batch>,
    /// The stamps of the rows with the same values, oldest first.
    rows: FastMap<Box<[u8]>, VecDeque<Bytes>>,
    count: usize,
    /// The last watermark before the end of the input.
    mark: Micros,
    /// The watermark at which expired rows are removed next.
    next_sweep: Micros,
}

impl MatchRetractions {
    /// Makes the operator for changes with the columns of `schema`, followed by the weight. Rows are matched by the columns
    /// `values`. Changes without positions are applied in `order`.
    pub fn new(
        schema: &SchemaRef,
        values: Vec<usize>,
        matching: RetractionMatching,
        order: ChangeOrder,
    ) -> Result<Self> {
        let stamps = (0..schema.fields().len()).rev().filter(|column| !values.contains(column)).collect();
        Ok(MatchRetractions {
            changelog: ChangelogState::new(with_weight(schema), values.clone()),
            values: Coder::new(schema, values)?,
            stamps: Coder::new(schema, stamps)?,
            matching,
            order,
            arrived: Vec::new(),
            rows: FastMap::default(),
            count: 0,
            mark: Micros::MIN,
            next_sweep: Micros::MIN,
        })
    }

    /// Applies `changes` in arrival order. Insertions and matched retractions go to `applied`, unmatched retractions to `unknown`.
    fn apply(&mut self, changes: &Batch, applied: &mut Vec<Change>, unknown: &mut Vec<Change>) -> Result<()> {
        let (values, stamps, weights) = (self.values.encode(changes)?, self.stamps.encode(changes)?, weights(changes));
        let mut order: Vec<usize> = (0..changes.num_rows()).collect();
        // the halves of an update share a stamp
        order.sort_by_key(|row| (stamps.row(*row), weights[*row]));
        for row in order {
            let (values, copies) = (values.row(row), weights[row].unsigned_abs() as usize);
            if weights[row] > 0 {
                let equal = match self.rows.entry_ref(values) {
                    EntryRef::Occupied(equal) => equal.into_mut(),
                    EntryRef::Vacant(place) => place.insert_with_key(values.into(), VecDeque::with_capacity(copies)),
                };
                equal.extend(std::iter::repeat_n(stamps.row(row).into(), copies));
                self.count += copies;
                applied.push((values.into(), stamps.row(row).into(), weights[row]));
                continue;
            }
            let mut found = 0;
            if let Some(equal) = self.rows.get_mut(values) {
                found = copies.min(equal.len());
                applied.extend(equal.drain(..found).map(|oldest| (values.into(), oldest, -1)));
                self.count -= found;
                if equal.is_empty() {
                    self.rows.remove(values);
                }
            }
            unknown.extend((found..copies).map(|_| (values.into(), stamps.row(row).into(), -1)));
        }
        Ok(())
    }

    fn batch(&self, changes: &[Change]) -> Result<Batch> {
        let values = self.values.decode(changes.iter().map(|(values, ..)| &**values))?;
        let stamps = self.stamps.decode(changes.iter().map(|(_, stamp, _)| &**stamp))?;
        let by_index = self.values.columns().iter().zip(values).chain(self.stamps.columns().iter().zip(stamps));
        let mut columns: Vec<_> = by_index.collect::<BTreeMap<_, _>>().into_values().collect();
        columns.push(Arc::new(changes.iter().map(|(.., weight)| *weight).collect::<Int64Array>()));
        let schema = self.changelog.schema();
        batch_of(Arc::clone(schema), with_types(&columns, schema)?, changes.len())
    }

    fn present_rows(&self) -> Result<Batch> {
        let rows = self.rows.iter();
        let rows = rows.flat_map(|(values, equal)| equal.iter().map(|stamp| (values[..].into(), stamp.clone(), 1)));
        self.batch(&rows.collect::<Vec<_>>())
    }

    fn emit_arrived(&mut self, out: &mut Output) -> Result<()> {
        if self.arrived.is_empty() {
            return Ok(());
        }
        let (arrived, schema) = (std::mem::take(&mut self.arrived), Arc::clone(self.changelog.schema()));
        let parts = match self.matching {
            RetractionMatching::TimesOfStep => self.order.arrange(&arrived, &schema)?,
            RetractionMatching::Lookups => {
                let mut parts = ChangeOrder::RetractionsFirst.arrange(&arrived, &schema)?;
                // a retraction has no stamp, so it cancels a row of its own epoch only if that is applied first
                if self.order == ChangeOrder::Net {
                    parts.reverse();
                }
                parts
            }
            RetractionMatching::UntilExpired(ttl) => {
                let changes = concat_batches(&schema, &self.order.arrange(&arrived, &schema)?).map_err(from_arrow)?;
                let (late, timely) = split_expired(&changes, ttl.time, ttl.admit, self.mark)?;
                push_sliced(with_unit_weights(late)?, out);
                vec![timely]
            }
            _ => vec![concat_batches(&schema, &arrived).map_err(from_arrow)?],
        };
        let (mut applied, mut unknown) = (Vec::new(), Vec::new());
        parts.iter().try_for_each(|part| self.apply(part, &mut applied, &mut unknown))?;
        let changes = match (self.matching, self.order) {
            // an update that changes nothing still renews its row downstream
            (RetractionMatching::Lookups, ChangeOrder::RetractionsFirst) => self.batch(&applied)?,
            _ => consolidated(&[self.batch(&applied)?], &schema)?,
        };
        if self.matching == RetractionMatching::WithinEpoch {
            (self.rows, self.count) = Default::default();
        } else {
            self.changelog.note(&changes);
        }
        if matches!(self.matching, RetractionMatching::TimesOfSource | RetractionMatching::WithinEpoch) {
            push_sliced(self.batch(&unknown)?, out);
        }
        push_sliced(with_unit_weights(changes)?, out);
        Ok(())
    }

    fn advance(&mut self, mark: Watermark) {
        if mark != Watermark::END {
            self.mark = self.mark.max(mark.micros());
        }
    }

    /// Now and then removes the rows whose retractions would be late.
    fn sweep(&mut self) -> Result<()> {
        let RetractionMatching::UntilExpired(ttl) = self.matching else { return Ok(()) };
        if self.mark <= self.next_sweep {
            return Ok(());
        }
        self.next_sweep = self.mark.saturating_add(Expiry::sweep_interval(ttl.admit));
        let (expired, _) = split_expired(&self.present_rows()?, ttl.time, ttl.admit, self.mark)?;
        let retractions = negated(&expired)?;
        self.changelog.note(&retractions);
        self.apply(&retractions, &mut Vec::new(), &mut Vec::new())?;
        self.rows.shrink_to(2 * self.rows.len());
        Ok(())
    }
}

impl Operator for MatchRetractions {
    fn on_batch(&mut self, batch: Batch, out: &mut Output) -> Result<()> {
        match self.matching {
            RetractionMatching::Deferred => out.push(batch),
            _ => self.arrived.push(batch),
        }
        Ok(())
    }

    fn on_epoch(&mut self, _: Epoch, mark: Watermark, out: &mut Output) -> Result<()> {
        self.emit_arrived(out)?;
        self.advance(mark);
        self.sweep()
    }

    fn track(&mut self) {
        self.changelog.track();
    }

    fn delta(&mut self) -> Result<Delta> {
        self.changelog.delta()
    }

    fn restore(&mut self, saved: Delta) -> Result<()> {
        self.changelog.restore(saved)
    }

    fn restored(&mut self, mark: Watermark) -> Result<()> {
        self.advance(mark);
        let rows = self.changelog.restored()?;
        self.changelog.take_restored();
        self.apply(&rows, &mut Vec::new(), &mut Vec::new())
    }

    fn emit_results(&mut self, out: &mut Output) -> Result<()> {
        push_sliced(self.present_rows()?, out);
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Delta> {
        self.restored(Watermark::NONE)?;
        self.changelog.table(&[self.present_rows()?])
    }

    fn state_bytes(&self) -> usize {
        // one row stands for all, so that measuring does not walk over them
        let row_bytes = self.rows.keys().next().map_or(0, |row| row.len());
        let entries = self.rows.capacity() * size_of::<(Box<[u8]>, VecDeque<Bytes>)>();
        self.changelog.bytes() + entries + self.rows.len() * row_bytes + self.count * size_of::<Bytes>()
    }
}
