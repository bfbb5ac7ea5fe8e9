//! Tells differences from lag. A key whose rows were not equal is a *suspect*, and is watched in rounds.
//!
//! A round notes the end of the source's log, and lasts until the mirror has published all changes before it. A suspect is cleared as soon as its
//! rows are equal. It is a difference if neither row has changed during [`ROUNDS_TO_CONFIRM`] rounds.

use super::pair::{COPY, Connections, Pair, SOURCE, Samples, are_equal};
use super::ranges::ComparedRange;
use super::repair::repair;
use crate::comparison::{Key, LogPosition};
use highwater_connector::SplitStart;
use highwater_connector::mirror_copy::MirrorCopy;
use highwater_core::error::{Error, Result};
use highwater_core::time::Clock;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// Number of suspects at which the comparison pauses to settle them.
const SUSPECTS_MAX: usize = 50_000;

const ROUNDS_TO_CONFIRM: u8 = 2;

/// Number of rounds with changes after which a row is left to the mirror, which writes it anyway.
const CHANGING_ROUNDS_MAX: u8 = 3;

/// Minimum number of looks at a suspect in a round. MySQL's rows have no version, so only these notice a value that changes back and forth.
const LOOKS_MIN: u32 = 12;

/// If a table has more suspects of one kind, they get only two looks in a round, which bounds the load of a copy that is far off.
const CROWD_MAX: usize = 5_000;

/// Number of times that a row is written before its repair counts as failed.
const WRITES_MAX: u8 = 3;

/// The pause between two looks grows with the length of the round.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// The progress of the mirror.
pub trait Progress {
    /// True if the copy has all rows of a checkpoint in which `has_passed` holds for each open split of its source.
    fn has_published(&mut self, copy: &MirrorCopy, has_passed: &dyn Fn(&SplitStart) -> bool) -> Result<bool>;
    /// True if the mirror has written all that it will write.
    fn has_stopped(&self) -> bool;
}

/// The settings of a comparison.
#[derive(Debug, Clone, Copy)]
pub struct Settings {
    /// True if differences are repaired. Only the running pipeline may ask for that.
    pub repairs: bool,
    /// Maximum time to wait for the mirror to catch up.
    pub wait: Duration,
    /// Maximum number of keys to list for each table.
    pub keys_max: usize,
}

/// The way in which a copy differs at one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Difference {
    /// Only the copy has the row.
    Extra,
    /// The rows have different values.
    Changed,
    /// Only the source has the row.
    Missing,
}

impl Difference {
    fn of(samples: &Samples) -> Difference {
        match samples {
            [None, _] => Difference::Extra,
            [_, None] => Difference::Missing,
            _ => Difference::Changed,
        }
    }
}

/// The result for one table.
#[derive(Debug, Clone, Default)]
pub struct Outcome {
    /// Number of the source's rows that were compared.
    pub rows: u64,
    /// Number of keys with each kind of difference, without repaired ones.
    pub differences: BTreeMap<Difference, u64>,
    /// The first of these keys.
    pub keys: Vec<(Difference, Vec<String>)>,
    /// Number of rows that changed too often to be compared.
    pub busy: u64,
    /// Number of rows that were repaired.
    pub repaired: u64,
    /// The error for the first row that the copy has refused in a repair.
    pub refusal: Option<Error>,
    /// The reason why the comparison of this table is incomplete.
    pub error: Option<Error>,
}

impl Outcome {
    /// The value of `result`. An error ends the comparison of this table.
    pub(super) fn record<T>(&mut self, result: Result<T>) -> Option<T> {
        result.map_err(|error| self.error = Some(error)).ok()
    }
}

#[derive(Default)]
struct Suspect {
    samples: Samples,
    has_changed_in_round: bool,
    stable_rounds: u8,
    changing_rounds: u8,
    writes: u8,
}

/// The suspects of one table.
struct Watched<'a> {
    pair: Rc<Pair<'a>>,
    suspects: BTreeMap<Key, Suspect>,
    /// The position that the mirror has yet to publish in this round.
    awaited: Option<LogPosition>,
}

/// The suspects of all tables, which wait for the mirror together.
pub(super) struct Suspects<'a> {
    pub outcomes: Vec<Outcome>,
    /// By index into `outcomes`.
    tables: BTreeMap<usize, Watched<'a>>,
    settings: Settings,
    clock: &'a dyn Clock,
}

impl<'a> Suspects<'a> {
    pub fn new(tables: usize, settings: Settings, clock: &'a dyn Clock) -> Self {
        Suspects { outcomes: vec![Outcome::default(); tables], tables: BTreeMap::new(), settings, clock }
    }

    pub fn add(&mut self, index: usize, pair: &Rc<Pair<'a>>, range: ComparedRange) {
        self.outcomes[index].rows += range.rows;
        for (key, samples) in range.unequal {
            let new = || Watched { pair: Rc::clone(pair), suspects: BTreeMap::new(), awaited: None };
            self.tables
                .entry(index)
                .or_insert_with(new)
                .suspects
                .insert(key, Suspect { samples, ..Suspect::default() });
        }
    }

    pub fn is_full(&self) -> bool {
        self.tables.values().map(|table| table.suspects.len()).sum::<usize>() >= SUSPECTS_MAX
    }

    /// Runs rounds until no suspect is left.
    pub fn settle(&mut self, connections: &mut Connections, progress: &mut dyn Progress) -> Result<()> {
        let settings = self.settings;
        while !self.tables.is_empty() {
            if !progress.has_stopped() {
                self.for_each_table(&mut |table, _| {
                    table.awaited = Some(connections.with(table.pair.copy, SOURCE, |source, _| source.log_end())?);
                    Ok(())
                });
            }
            self.watch(connections, progress)?;
            self.for_each_table(&mut |table, outcome| table.end_round(outcome, settings, connections));
        }
        Ok(())
    }

    /// Looks at the suspects repeatedly, for the last time after the mirror has caught up or the time is over.
    fn watch(&mut self, connections: &mut Connections, progress: &mut dyn Progress) -> Result<()> {
        // it does no harm to repair a row that was only late
        let looks_min = if self.settings.repairs || progress.has_stopped() { 1 } else { LOOKS_MIN };
        let start = self.clock.monotonic();
        for looks in 1.. {
            let elapsed = self.clock.monotonic() - start;
            for table in self.tables.values_mut() {
                if let Some(position) = &table.awaited
                    && progress.has_published(table.pair.copy, position.as_ref())?
                {
                    table.awaited = None;
                }
            }
            let is_waiting = elapsed < self.settings.wait && self.tables.values().any(|table| table.awaited.is_some());
            let is_last = !is_waiting && looks >= looks_min;
            let crowd_max = if is_last || looks == LOOKS_MIN / 2 { usize::MAX } else { CROWD_MAX };
            self.for_each_table(&mut |table, _| table.look(crowd_max, connections));
            if self.tables.is_empty() || is_last {
                break;
            }
            self.clock.sleep((elapsed / 10).clamp(PAUSE_MIN, PAUSE_MAX));
        }
        Ok(())
    }

    /// Runs `work` for each table, and forgets those that fail or have no more suspects.
    fn for_each_table(&mut self, work: &mut dyn FnMut(&mut Watched, &mut Outcome) -> Result<()>) {
        self.tables.retain(|index, table| {
            let outcome = &mut self.outcomes[*index];
            let result = work(table, outcome);
            outcome.record(result).is_some() && !table.suspects.is_empty()
        });
    }
}

impl Watched<'_> {
    /// Reads the suspects again, except for the kinds of which there are more than `crowd_max`.
    fn look(&mut self, crowd_max: usize, connections: &mut Connections) -> Result<()> {
        let kind = |suspect: &Suspect| Difference::of(&suspect.samples) as usize;
        let mut counts = [0; 3];
        self.suspects.values().for_each(|suspect| counts[kind(suspect)] += 1);
        let mut chosen =
            Vec::from_iter(self.suspects.iter_mut().filter(|(_, suspect)| counts[kind(suspect)] <= crowd_max));
        let keys = Vec::from_iter(chosen.iter().map(|(key, _)| key.to_vec()));
        // the source is read last, so that it shows each change that the copy has got
        for side in [COPY, SOURCE] {
            for ((_, suspect), sample) in chosen.iter_mut().zip(self.pair.look_up(connections, side, &keys)?) {
                suspect.has_changed_in_round |= std::mem::replace(&mut suspect.samples[side], sample) != sample;
            }
        }
        self.suspects.retain(|_, suspect| suspect.writes > 0 || !are_equal(&suspect.samples));
        Ok(())
    }

    fn end_round(&mut self, outcome: &mut Outcome, settings: Settings, connections: &mut Connections) -> Result<()> {
        if let Some((key, _)) = self.suspects.first_key_value().filter(|_| self.awaited.is_some()) {
            return Err(Error::unavailable(format!(
                "{} of its rows are not equal, such as that with the key ({}), but the mirror has not caught up within {}",
                self.suspects.len(),
                key.join(", "),
                humantime::format_duration(settings.wait)
            ))
            .help("check that the pipeline is running and still copies this table, and compare again when it has caught up"));
        }
        let mut to_repair = Vec::new();
        self.suspects.retain(|key, suspect| {
            let difference = Difference::of(&suspect.samples);
            if are_equal(&suspect.samples) {
                outcome.repaired += 1;
                return false;
            }
            if std::mem::take(&mut suspect.has_changed_in_round) {
                suspect.stable_rounds = 0;
                suspect.changing_rounds += 1;
                // each repair accounts for one change
                let is_busy = suspect.changing_rounds == CHANGING_ROUNDS_MAX + suspect.writes;
                outcome.busy += u64::from(is_busy);
                return !is_busy;
            }
            if settings.repairs && suspect.writes < WRITES_MAX {
                suspect.writes += 1;
                to_repair.push((difference, key.clone()));
                return true;
            }
            suspect.stable_rounds += 1;
            if suspect.stable_rounds < ROUNDS_TO_CONFIRM {
                return true;
            }
            *outcome.differences.entry(difference).or_default() += 1;
            if outcome.keys.len() < settings.keys_max {
                outcome.keys.push((difference, key.clone()));
            }
            false
        });
        // deletions come first, because they may free a value of a unique index
        to_repair.sort();
        let keys = Vec::from_iter(to_repair.into_iter().map(|(_, key)| key));
        for (key, error) in repair(&self.pair, connections, &keys)? {
            self.suspects.remove(&key);
            outcome.refusal.get_or_insert(error);
        }
        Ok(())
    }
}
