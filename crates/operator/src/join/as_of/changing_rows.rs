//! The first input of a temporal join, if it is a changelog.
//!
//! Each change waits for the watermark by its [due time](highwater_plan::Plan::due_column). If the old row of an update were retracted at
//! its own time, its key would have no result until the watermark had passed the new row, and none at all while updates keep coming. So the
//! retraction is due with the new row. If that is *withdrawn*, by a delete or an update to an earlier time, the retraction is brought
//! forward: a key never has two results.

use crate::event_time::event_times;
use crate::rows::partitions::Partitions;
use crate::rows::waiting::Waiting;
use crate::rows::{Bytes, FastMap, FastSet};
use arrow::array::TimestampMicrosecondArray;
use arrow::compute::concat_batches;
use arrow::datatypes::SchemaRef;
use highwater_core::batch::changes::{consolidated, negated, weights};
use highwater_core::batch::coder::Coder;
use highwater_core::batch::{Batch, batch_of, from_arrow, take_rows, with_types};
use highwater_core::error::Result;
use highwater_core::time::{Micros, Watermark};
use std::sync::Arc;

/// Maps the key and event time of a withdrawn row to the event time of its replacement; `Micros::MIN` for a delete.
type Withdrawn = FastMap<(Bytes, Micros), Micros>;

/// Gives changes their due times. The last columns of a change are that time and its weight.
pub(super) struct ChangingRows {
    schema: SchemaRef,
    time: usize,
    /// Encodes the join key and the event time, which together choose a version.
    lookups: Coder,
    /// Encodes the columns that the halves of an update share; None if retractions are not delayed.
    updates: Option<Coder>,
}

impl ChangingRows {
    /// For changes with the columns of `schema`, among them the `join_key`, the event `time` and perhaps a `unique_key`.
    pub fn new(schema: &SchemaRef, join_key: &[usize], time: usize, unique_key: Option<&[usize]>) -> Result<Self> {
        Ok(ChangingRows {
            schema: Arc::clone(schema),
            time,
            lookups: Coder::new(schema, [join_key, &[time]].concat())?,
            // includes the join key, or pairing would depend on which keys share a worker
            updates: unique_key.map(|key| Coder::new(schema, [join_key, key].concat())).transpose()?,
        })
    }

    /// The column with the due time.
    pub fn due_column(&self) -> usize {
        self.schema.fields().len() - 2
    }

    /// Adds the `changes` of an epoch that has begun at the watermark `mark` to `waiting`. Returns all that it has added.
    pub fn admit(&self, changes: &Batch, mark: Watermark, waiting: &mut Waiting) -> Result<Vec<Batch>> {
        let Some(updates) = &self.updates else {
            waiting.arrived.push(changes.clone());
            return Ok(vec![changes.clone()]);
        };
        let (changes, mut withdrawn) = self.pair_updates(updates, changes)?;
        waiting.arrived.push(changes.clone());
        let mut added = vec![changes];
        loop {
            withdrawn.retain(|(_, time), _| *time >= mark.micros());
            if withdrawn.is_empty() {
                return Ok(added);
            }
            let corrections;
            (corrections, withdrawn) = self.bring_forward(updates, &withdrawn, waiting)?;
            waiting.arrived.push(corrections.clone());
            added.push(corrections);
        }
    }

    /// `changes` with each retraction due no sooner than the row that replaces it. A key's changes with equal times are due together anyway.
    fn pair_updates(&self, updates: &Coder, changes: &Batch) -> Result<(Batch, Withdrawn)> {
        let (times, weights) = (event_times(changes.column(self.time))?, weights(changes));
        let mut due = times.to_vec();
        let mut withdrawn = Withdrawn::default();
        let sorted = Partitions::new(updates.encode(changes)?, &times);
        for (key, range) in sorted.iter() {
            let (mut old, mut replaced_at) = (None, Micros::MIN);
            for same_time in sorted.rows[range].chunk_by(|a, b| times[*a as usize] == times[*b as usize]) {
                let mut rows = same_time.iter().map(|row| *row as usize);
                match rows.clone().map(|row| weights[row]).sum::<i64>() {
                    0 => {}
                    1.. => replaced_at = times[same_time[0] as usize],
                    _ => old = rows.find(|row| weights[*row] < 0),
                }
            }
            let Some(old) = old else { continue };
            due[old] = times[old].max(replaced_at);
            if replaced_at < times[old] {
                withdrawn.insert((key.into(), times[old]), replaced_at);
            }
        }
        Ok((self.with_due_times(changes, due)?, withdrawn))
    }

    /// Reschedules the retractions that were delayed for `withdrawn` rows. The buffer is append-only, so this returns compensating changes,
    /// and the rows that are withdrawn in turn.
    fn bring_forward(
        &self,
        updates: &Coder,
        withdrawn: &Withdrawn,
        waiting: &mut Waiting,
    ) -> Result<(Batch, Withdrawn)> {
        let times = withdrawn.keys().map(|(_, time)| *time).collect();
        let found = consolidated(&waiting.rows_at(&times, self.due_column())?, &self.schema)?;
        let (keys, weights) = (updates.encode(&found)?, weights(&found));
        let (times, due) = (event_times(found.column(self.time))?, event_times(found.column(self.due_column()))?);
        let (mut moved, mut sooner, mut next) = (Vec::new(), Vec::new(), Withdrawn::default());
        for row in (0..weights.len()).filter(|row| weights[*row] < 0 && times[*row] < due[*row]) {
            let Some(&replaced_at) = withdrawn.get(&(keys.row(row).into(), due[row])) else { continue };
            moved.push(row as u32);
            sooner.push(times[row].max(replaced_at));
            if replaced_at < times[row] {
                next.insert((keys.row(row).into(), times[row]), replaced_at);
            }
        }
        let moved = take_rows(&found, moved)?;
        let corrections = [negated(&moved)?, self.with_due_times(&moved, sooner)?];
        Ok((concat_batches(&self.schema, &corrections).map_err(from_arrow)?, next))
    }

    fn with_due_times(&self, changes: &Batch, due: Vec<Micros>) -> Result<Batch> {
        let mut columns = changes.columns().to_vec();
        columns[self.due_column()] = Arc::new(TimestampMicrosecondArray::from(due));
        batch_of(Arc::clone(&self.schema), with_types(&columns, &self.schema)?, changes.num_rows())
    }

    /// The rows that `changes` add with a time before `horizon`. Updates that keep their join key and time are not among them: these keep
    /// their version, too.
    pub fn late_additions(&self, changes: &Batch, horizon: Micros) -> Result<Batch> {
        let times = event_times(changes.column(self.time))?;
        let late = (0..times.len() as u32).filter(|row| times[*row as usize] < horizon);
        let late = take_rows(changes, late.collect())?;
        let (lookups, weights) = (self.lookups.encode(&late)?, weights(&late));
        let (added, retracted): (Vec<u32>, Vec<u32>) =
            (0..weights.len() as u32).partition(|row| weights[*row as usize] > 0);
        let kept: FastSet<&[u8]> = retracted.into_iter().map(|row| lookups.row(row as usize)).collect();
        take_rows(&late, added.into_iter().filter(|row| !kept.contains(lookups.row(*row as usize))).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::{ArrayRef, AsArray, Int64Array};
    use arrow::datatypes::Int64Type;
    use rand::prelude::*;
    use std::collections::{BTreeMap, VecDeque};

    /// Changes of one key, each as the number of its row, its time and its weight.
    fn batch(changes: &[(i64, Micros, i64)]) -> Batch {
        let numbers =
            |of: fn(&(i64, Micros, i64)) -> i64| Arc::new(changes.iter().map(of).collect::<Int64Array>()) as ArrayRef;
        let times: ArrayRef =
            Arc::new(TimestampMicrosecondArray::from_iter_values(changes.iter().map(|change| change.1)));
        let columns =
            [numbers(|_| 0), numbers(|change| change.0), Arc::clone(&times), times, numbers(|change| change.2)];
        let named = ["key", "number", "time", "due", "weight"].into_iter().zip(columns);
        Batch::try_from_iter_with_nullable(named.map(|(name, column)| (name, column, false))).unwrap()
    }

    #[test]
    fn a_key_has_one_result_at_most_and_the_last_one_once_its_time_has_passed() {
        let rows = ChangingRows::new(&batch(&[]).schema(), &[], 2, Some(&[0])).unwrap();
        for seed in 0..2000 {
            let mut random = StdRng::seed_from_u64(seed);
            let (mut waiting, mut results) = (Waiting::default(), BTreeMap::new());
            let (mut present, mut mark, mut number) = (None, 0, 0);
            for _ in 0..10 {
                let mut changes = Vec::new();
                for _ in 0..random.random_range(0..4) {
                    changes.extend(present.map(|(number, time)| (number, time, -1)));
                    number += 1;
                    present = random.random_bool(0.8).then(|| (number, mark + random.random_range(-2..8)));
                    changes.extend(present.map(|(number, time)| (number, time, 1)));
                }
                changes.shuffle(&mut random);
                rows.admit(&batch(&changes), Watermark::at(mark), &mut waiting).unwrap();
                mark += random.random_range(0..3);
                let mut ready = VecDeque::new();
                waiting.pass(mark, rows.due_column(), &mut ready).unwrap();
                for changes in &ready {
                    for (number, weight) in
                        changes.column(1).as_primitive::<Int64Type>().values().iter().zip(weights(changes))
                    {
                        *results.entry(*number).or_insert(0) += weight;
                    }
                }
                results.retain(|_, count| *count != 0);
                assert!(results.len() <= 1 && results.values().all(|count| *count == 1), "seed {seed}: {results:?}");
                if present.is_none_or(|(_, time)| time < mark) {
                    assert_eq!(results.keys().next(), present.as_ref().map(|(number, _)| number), "seed {seed}");
                }
            }
        }
    }
}
