//! The accounts of a run's rows: how many each table has supplied, and how many each target has.

use highwater_runtime::metrics::Role;
use highwater_runtime::metrics::facts::{DeliveryFacts, Facts, StepFacts, WorkerFacts};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use utoipa::ToSchema;

/// The rows that have reached sinks or materialized views. Each is waiting, delivered or skipped
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Delivery {
    /// Rows that have become visible to readers during this attempt
    pub delivered_rows: u64,
    /// Rows that are not visible yet, those of earlier attempts included
    pub waiting_rows: u64,
    /// Seconds since the oldest of them reached its sink; 0 if none waits
    pub waiting_seconds: f64,
    /// Rows that a target has refused, and that were skipped during this attempt
    pub skipped_rows: u64,
}

impl Delivery {
    /// The account of `step`. None unless it is a view or a sink.
    pub(crate) fn of_step(facts: &Facts, step: &StepFacts) -> Option<Delivery> {
        match step.role {
            Role::Sink => {
                let delivery = step.delivery();
                let DeliveryFacts { delivered_rows, waiting_rows, skipped_rows, .. } = delivery;
                Some(Delivery {
                    delivered_rows,
                    waiting_rows,
                    waiting_seconds: delivery.waiting_seconds(facts.at),
                    skipped_rows,
                })
            }
            Role::View => Some(Delivery { delivered_rows: sum(step, |worker| worker.rows_in), ..Delivery::default() }),
            _ => None,
        }
    }

    /// The account of all sinks and views.
    pub(crate) fn of_run(facts: &Facts) -> Delivery {
        let outputs = facts.steps.iter().filter_map(|step| Delivery::of_step(facts, step));
        outputs.fold(Delivery::default(), Delivery::merged)
    }

    fn merged(self, other: Delivery) -> Delivery {
        Delivery {
            delivered_rows: self.delivered_rows + other.delivered_rows,
            waiting_rows: self.waiting_rows + other.waiting_rows,
            waiting_seconds: self.waiting_seconds.max(other.waiting_seconds),
            skipped_rows: self.skipped_rows + other.skipped_rows,
        }
    }
}

/// The rows that a source has read during this attempt
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Reading {
    /// Rows that were read
    pub rows: u64,
    /// Records that could not be decoded, and rows that an expression or a sink's own check has refused
    pub bad_records: u64,
    /// Rows that steps downstream have dropped as late. A row counts once for each step that drops it
    pub late_rows: u64,
    /// The part of `late_rows` from steps that also read other tables, such as joins. It counts for each of these tables
    pub shared_late_rows: u64,
}

/// The account of a table or a materialized view
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct TableAccount {
    /// Name of the table or view
    pub name: String,
    /// Null if it is not a source
    pub reading: Option<Reading>,
    /// True for a sink or a materialized view
    pub is_written: bool,
    /// Null if it is not written
    pub delivery: Option<Delivery>,
}

/// The accounts of all sources, and then of all sinks and views, each sorted by name.
pub(crate) fn tables(facts: &Facts) -> Vec<TableAccount> {
    let mut tables: BTreeMap<&str, TableAccount> = BTreeMap::new();
    for (id, step) in facts.steps.iter().enumerate() {
        match step.role {
            Role::Source => {
                let reading = tables.entry(facts.table(id)).or_default().reading.get_or_insert_default();
                reading.rows += sum(step, |worker| worker.rows_out);
                reading.bad_records += sum(step, |worker| worker.refused_rows);
            }
            Role::Sink | Role::View => {
                let table = tables.entry(step.relations.first().unwrap_or(&step.name)).or_default();
                table.is_written = true;
                table.delivery =
                    table.delivery.into_iter().chain(Delivery::of_step(facts, step)).reduce(Delivery::merged);
            }
            Role::Inner | Role::Lookup => {}
        }

        let late = sum(step, |worker| worker.late_rows);
        if late > 0 {
            let sources = tables_upstream(facts, id);
            for source in &sources {
                let reading = tables.entry(source).or_default().reading.get_or_insert_default();
                reading.late_rows += late;
                reading.shared_late_rows += if sources.len() > 1 { late } else { 0 };
            }
        }
    }

    let mut tables =
        Vec::from_iter(tables.into_iter().map(|(name, table)| TableAccount { name: name.to_owned(), ..table }));
    tables.sort_by_key(|table| table.reading.is_none());
    tables
}

/// The names of the tables whose rows reach step `id`.
fn tables_upstream(facts: &Facts, id: usize) -> BTreeSet<&str> {
    let mut seen = BTreeSet::new();
    let mut open = vec![id];
    while let Some(id) = open.pop() {
        if seen.insert(id) {
            open.extend(&facts.steps[id].inputs);
        }
    }
    seen.into_iter().filter(|id| facts.steps[*id].role == Role::Source).map(|id| facts.table(id)).collect()
}

fn sum(step: &StepFacts, of: fn(&WorkerFacts) -> u64) -> u64 {
    step.workers.iter().map(of).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_runtime::metrics::facts::Release;

    /// A step on two workers that have the same counters.
    fn step(name: &str, role: Role, inputs: &[usize], worker: WorkerFacts) -> StepFacts {
        let source = Release::Source { table: name.into(), timed: true, idle_timeout: None, follows_clock: false };
        StepFacts {
            name: name.into(),
            clause: String::new(),
            relations: vec![name.into()],
            role,
            inputs: inputs.to_vec(),
            release: if role == Role::Source { source } else { Release::AtOnce },
            waits_for_watermark: false,
            functions: Vec::new(),
            workers: vec![worker; 2],
        }
    }

    fn facts() -> Facts {
        let idle = WorkerFacts::default;
        let delivery = DeliveryFacts {
            waiting_rows: 4,
            waiting_since: Some(2_000_000),
            delivered_rows: 5,
            skipped_rows: 1,
            ..DeliveryFacts::default()
        };
        let steps = vec![
            step("orders", Role::Source, &[], WorkerFacts { rows_out: 50, refused_rows: 3, ..idle() }),
            step("rates", Role::Source, &[], WorkerFacts { rows_out: 5, ..idle() }),
            step("window", Role::Inner, &[0], WorkerFacts { late_rows: 2, ..idle() }),
            step("join", Role::Inner, &[0, 1], WorkerFacts { late_rows: 1, ..idle() }),
            step("hook", Role::Sink, &[3], WorkerFacts { rows_in: 10, delivery, ..idle() }),
            step("totals", Role::View, &[2], WorkerFacts { rows_in: 7, ..idle() }),
        ];
        Facts { at: 9_000_000, steps, ..Facts::default() }
    }

    #[test]
    fn late_rows_count_for_the_tables_upstream_of_their_step() {
        let readings = Vec::from_iter(tables(&facts()).into_iter().map(|table| (table.name, table.reading)));
        let orders = Reading { rows: 100, bad_records: 6, late_rows: 6, shared_late_rows: 2 };
        let rates = Reading { rows: 10, bad_records: 0, late_rows: 2, shared_late_rows: 2 };
        let expected = [("orders", Some(orders)), ("rates", Some(rates)), ("hook", None), ("totals", None)];
        assert_eq!(readings, expected.map(|(name, reading)| (name.to_owned(), reading)));
    }

    #[test]
    fn the_delivery_of_a_run_adds_up_its_sinks_and_views() {
        let all = Delivery { delivered_rows: 24, waiting_rows: 8, waiting_seconds: 7.0, skipped_rows: 2 };
        assert_eq!(Delivery::of_run(&facts()), all);
    }
}
