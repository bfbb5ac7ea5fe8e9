//! Tells when a first phase no longer pays: the step has enough keys for all workers, or too many versions to copy.

use crate::aggregate::windowed;
use crate::join::as_of::WAITING;
use highwater_core::batch::Batch;
use highwater_core::batch::keys::{hash_rows, owner};
use highwater_core::error::Result;
use highwater_core::state::Table;
use highwater_plan::{Action, AggregateAlgorithm, FirstPhase, Step};
use std::collections::HashSet;

/// The number of partitions of one worker from which a ranking is spread well enough by them. Its first phase compares the first rows of
/// each partition on every worker.
const PARTITIONS_MAX: usize = 16;

/// The same for the keys of an aggregate, which cost its first phase less.
const KEYS_MAX: usize = 64;

/// The number of versions that are copied to all workers, unless a hint asks for more.
const VERSIONS_MAX: usize = 1 << 14;

/// The keys or versions that one worker has seen of a step in this run, including restored ones.
pub struct Load(Measure);

enum Measure {
    Unlimited,
    Keys(Keys),
    Versions(usize),
    Exceeded,
}

struct Keys {
    columns: Vec<usize>,
    hashes: HashSet<u64, foldhash::fast::FixedState>,
    /// The number of keys that each worker owns, and its limit.
    owned: Vec<usize>,
    owned_max: usize,
}

impl Load {
    /// The load of `step`, which has the first `phase` on so many `workers`, before any rows.
    pub fn new(step: &Step, phase: &FirstPhase, workers: usize) -> Self {
        let of_keys = |columns: Vec<usize>, owned_max| {
            if columns.is_empty() {
                return Measure::Unlimited;
            }
            Measure::Keys(Keys { columns, hashes: HashSet::default(), owned: vec![0; workers], owned_max })
        };
        Load(match (phase, &step.action) {
            (FirstPhase::Leaders(_), Action::Reduce(spec)) => of_keys(spec.keys.clone(), PARTITIONS_MAX),
            (FirstPhase::Consolidation, _) => of_keys(step.inputs[0].route.key().to_vec(), PARTITIONS_MAX),
            (FirstPhase::DistinctValues, Action::Aggregate(spec)) => of_keys(spec.partial_keys(), KEYS_MAX),
            (FirstPhase::Broadcast, _) if !step.has_broadcast_hint => Measure::Versions(0),
            _ => Measure::Unlimited,
        })
    }

    /// True if the first phase should be recalled.
    pub fn is_exceeded(&self) -> bool {
        matches!(self.0, Measure::Exceeded)
    }

    /// Counts `rows` of the step's input `port`.
    pub fn count_input(&mut self, port: usize, rows: &Batch) -> Result<()> {
        let is_exceeded = match &mut self.0 {
            Measure::Keys(keys) => keys.exceed_with(rows)?,
            Measure::Versions(versions) if port == 1 => {
                *versions += rows.num_rows();
                *versions > VERSIONS_MAX
            }
            Measure::Versions(_) | Measure::Unlimited | Measure::Exceeded => false,
        };
        if is_exceeded {
            self.0 = Measure::Exceeded;
        }
        Ok(())
    }

    /// Counts a `table` that `step` restores.
    pub fn count_restored(&mut self, step: &Step, table: &Table) -> Result<()> {
        let Action::Aggregate(spec) = &step.action else {
            return if table.name == WAITING { Ok(()) } else { self.count_input(1, &table.rows) };
        };
        // Early releases stored a copy for each cumulating window, which the phases do not exchange.
        if table.name == windowed::TABLE && matches!(step.aggregate_algorithm(spec), AggregateAlgorithm::Cumulate(_)) {
            self.0 = Measure::Exceeded;
        }
        self.count_input(0, &table.rows)
    }
}

impl Keys {
    fn exceed_with(&mut self, rows: &Batch) -> Result<bool> {
        for hash in hash_rows(rows, &self.columns)? {
            if self.hashes.insert(hash) {
                let worker = owner(hash, self.owned.len());
                self.owned[worker] += 1;
                if self.owned[worker] > self.owned_max {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}
