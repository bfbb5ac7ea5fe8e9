//! The keys and accumulators that aggregates update in place, compared with maps and lists of rows.

use super::operators::{aggregate, input};
use crate::row;
use crate::support::pipeline::{Row, for_seeds, texts};
use arrow::array::{ArrayRef, AsArray, Int64Array, RecordBatch, StringArray, UInt64Array, new_null_array};
use arrow::compute::{cast, take_arrays};
use arrow::datatypes::{DataType, Int64Type};
use highwater::operator::{Operator, Output};
use highwater::time::Watermark;
use highwater_operator::aggregate::updating::UpdatingAggregate;
use highwater_operator::aggregate::windowed::{Aggregate, Feed};
use highwater_plan::expr::{Accumulators, Groups};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

const WINDOWS: &str = "FROM tumble(t, ts, INTERVAL '1' HOUR) GROUP BY window_start";

fn row_with(n: Option<i64>) -> Row {
    Row { word: n.map(|n| format!("word {n}")), n, price: None, ratio: n.map(|n| n as f64 / 4.0), ts: 0, tags: None }
}

fn rows_with(numbers: Range<i64>) -> Vec<Row> {
    numbers.map(Some).map(row_with).collect()
}

fn batch_of(columns: &[ArrayRef]) -> RecordBatch {
    RecordBatch::try_from_iter_with_nullable(columns.iter().map(|column| ("column", Arc::clone(column), true))).unwrap()
}

/// A column with few distinct values. Its NULLs hide arbitrary values, and it begins inside its buffers.
fn key_column(rng: &mut StdRng, data_type: &DataType, rows: usize, has_nulls: bool) -> ArrayRef {
    let values = (0..=rows).map(|_| rng.random_range(-3..3)).collect();
    let values = Int64Array::new(values, has_nulls.then(|| (0..=rows).map(|_| rng.random_bool(0.8)).collect()));
    let column: ArrayRef = match data_type {
        DataType::Utf8 | DataType::Utf8View => {
            Arc::new(StringArray::from_iter(values.iter().map(|value| Some("word".repeat((value? + 3) as usize)))))
        }
        _ => Arc::new(values),
    };
    cast(&column, data_type).unwrap().slice(1, rows)
}

#[test]
fn compound_keys_are_numbered_found_and_read_as_by_a_map() {
    use DataType::*;
    const ROWS: usize = 60;
    let all = [Int8, Int16, Int32, Int64, Date32, Utf8, Utf8View, Boolean, Float64, Decimal128(20, 0)];
    for_seeds(2, |rng| {
        let mut schemas: Vec<Vec<DataType>> =
            all.iter().flat_map(|of| [1, 2, 4].map(|width| vec![of.clone(); width])).collect();
        schemas.extend((0..20).map(|n| all.sample(rng, 2 + n % 3).cloned().collect()));
        for types in schemas {
            let mut rounds = [false, false, true, true]
                .map(|has_nulls| Vec::from_iter(types.iter().map(|of| key_column(rng, of, ROWS, has_nulls))));
            // as in a grouping set
            rounds[1][0] = new_null_array(&types[0], ROWS);
            let mut groups = Groups::new(batch_of(&rounds[0]).schema()).unwrap();
            let mut known: Vec<String> = Vec::new();
            let mut numbers = Vec::new();
            for columns in rounds {
                let keys = texts(&batch_of(&columns));
                let positions = |known: &[String]| {
                    Vec::from_iter(
                        keys.iter().map(|key| known.iter().position(|other| other == key).unwrap_or(usize::MAX)),
                    )
                };
                groups.find(&columns, ROWS, &mut numbers).unwrap();
                assert_eq!(numbers, positions(&known), "{types:?}");
                for key in &keys {
                    if !known.contains(key) {
                        known.push(key.clone());
                    }
                }
                groups.intern(&columns, ROWS, &mut numbers).unwrap();
                assert_eq!(numbers, positions(&known), "{types:?}");
                assert_eq!(groups.keys_of(&numbers).unwrap(), columns);
                assert_eq!(
                    groups.keys_of(&[]).unwrap(),
                    take_arrays(&columns, &UInt64Array::from_value(0, 0), None).unwrap()
                );
            }
            assert_eq!(texts(&batch_of(&groups.drain().unwrap())), known);
        }
    });
}

#[test]
fn any_groups_can_be_read_merged_replaced_and_cleared_between_updates() {
    const GROUPS: usize = 6;
    let (spec, _) = aggregate(
        "a BIGINT, b BIGINT, c BIGINT, d BIGINT, e DOUBLE, f BIGINT, g BIGINT, h STRING, i ARRAY<BIGINT>, j STRING, k BIGINT, l BIGINT",
        &format!(
            "SELECT count(*), count(n) FILTER (WHERE n > 0), sum(n), min(n) FILTER (WHERE n > 990), avg(ratio), count(DISTINCT word),
             sum(DISTINCT n), max(word), array_agg(n ORDER BY n NULLS FIRST), max_by(word, n),
             last_value(n ORDER BY n NULLS LAST), first_value(n ORDER BY n NULLS FIRST) IGNORE NULLS {WINDOWS}"
        ),
    );
    let expected = |rows: &Vec<Option<i64>>| {
        let mut sorted = rows.clone();
        sorted.sort_unstable();
        let values: Vec<i64> = rows.iter().flatten().copied().collect();
        let distinct: BTreeSet<i64> = values.iter().copied().collect();
        let sum = (!values.is_empty()).then(|| values.iter().sum::<i64>());
        row!(
            rows.len() as i64,
            values.iter().filter(|n| **n > 0).count() as i64,
            sum,
            distinct.range(991..).next().copied(),
            sum.map(|sum| sum as f64 / 4.0 / values.len() as f64),
            distinct.len() as i64,
            sum.map(|_| distinct.iter().sum::<i64>()),
            distinct.iter().map(|n| format!("word {n}")).max(),
            sorted,
            distinct.last().map(|n| format!("word {n}")),
            distinct.last().copied().filter(|_| values.len() == rows.len()),
            distinct.first().copied()
        )
    };
    for_seeds(2, |rng| {
        let mut accumulators = Accumulators::new(&spec.calls).unwrap();
        let mut groups: BTreeMap<usize, Vec<Option<i64>>> = BTreeMap::new();
        // Enough rows that lists become fragments, and that the table of distinct values is rebuilt.
        for round in 0..60 {
            let count = *[1, 5, 400].choose(rng).unwrap();
            let rows = Vec::from_iter(
                (0..count).map(|_| row_with(rng.random_bool(0.8).then(|| rng.random_range(-1000..1000)))),
            );
            let numbers = Vec::from_iter((0..count).map(|_| rng.random_range(0..GROUPS)));
            accumulators.update(&input(&spec, &rows), &numbers, GROUPS).unwrap();
            numbers.iter().zip(&rows).for_each(|(number, row)| groups.entry(*number).or_default().push(row.n));

            let chosen: Vec<usize> = Vec::from_iter(groups.keys().copied()).sample(rng, 2).copied().collect();
            let found = texts(&batch_of(&accumulators.results_of(&chosen).unwrap()));
            assert_eq!(found, Vec::from_iter(chosen.iter().map(|number| expected(&groups[number]))), "round {round}");
            if rng.random() {
                continue;
            }
            let states = accumulators.states_of(&chosen[..1]).unwrap();
            accumulators.clear(&chosen[..1]).unwrap();
            let moved = groups.remove(&chosen[0]).unwrap();
            let target = rng.random_range(0..GROUPS);
            if rng.random() {
                accumulators.merge(&states, &[target], GROUPS).unwrap();
                groups.entry(target).or_default().extend(moved);
            } else {
                accumulators.replace(&states, &[target], GROUPS).unwrap();
                groups.insert(target, moved);
            }
        }
    });
}

#[test]
fn a_long_epoch_needs_memory_only_for_its_keys_and_retracts_their_last_results() {
    let (spec, step) = aggregate("n BIGINT, c BIGINT", "SELECT n, count(*) FROM t GROUP BY n");
    let mut operator = UpdatingAggregate::new(Arc::clone(&spec), Feed::Rows, &step.schema).unwrap();
    let mut out = Output::default();
    let changes = |out: &mut Output| -> Vec<[i64; 3]> {
        let row = |batch: &RecordBatch, row| {
            [0, 1, 2].map(|column| batch.column(column).as_primitive::<Int64Type>().value(row))
        };
        out.drain().flat_map(|batch| (0..batch.num_rows()).map(move |n| row(&batch, n))).collect()
    };
    // The old keys and the new ones each fill more than one batch of results.
    let rows = input(&spec, &rows_with(0..40_000));
    operator.on_batch(rows.slice(0, 20_000), &mut out).unwrap();
    operator.on_epoch(0, Watermark::NONE, &mut out).unwrap();
    let first = changes(&mut out);
    operator.emit_results(&mut out).unwrap();
    assert!(changes(&mut out) == first);

    let sizes = [(); 3].map(|()| {
        (0..4).for_each(|part| operator.on_batch(rows.slice(part * 10_000, 10_000), &mut out).unwrap());
        operator.state_bytes()
    });
    assert_eq!(sizes[1], sizes[2]);
    operator.on_epoch(1, Watermark::NONE, &mut out).unwrap();
    let updated = (0..20_000).flat_map(|key| [[key, 1, -1], [key, 4, 1]]);
    assert!(changes(&mut out) == Vec::from_iter(updated.chain((20_000..40_000).map(|key| [key, 3, 1]))));
}

#[test]
fn the_deltas_of_a_window_have_each_distinct_value_once() {
    let (spec, step) = aggregate("d BIGINT, c BIGINT", &format!("SELECT count(DISTINCT n), count(*) {WINDOWS}"));
    let mut operator = Aggregate::new(Arc::clone(&spec), Feed::Rows, step.schema);
    let mut out = Output::default();
    operator.track();
    for (epoch, (values, delta)) in (0..).zip([(0..3, "[0,1,2] 3"), (1..5, "[3,4] 4"), (0..5, "[] 5")]) {
        operator.on_batch(input(&spec, &rows_with(values)), &mut out).unwrap();
        operator.on_epoch(epoch, Watermark::NONE, &mut out).unwrap();
        assert_eq!(texts(&operator.delta().unwrap()[0].rows), [format!("0 3600000000 {delta}")]);
    }
    operator.on_epoch(3, Watermark::END, &mut out).unwrap();
    let results: Vec<String> = out.drain().flat_map(|rows| texts(&rows)).collect();
    assert!(matches!(&results[..], [only] if only.ends_with("5 12")), "{results:?}");
}
