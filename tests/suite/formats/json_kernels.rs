//! The JSON and CSV writers against Arrow's, and the JSON reader against serde_json and against itself on single records.

use arrow::array::{
    Array, ArrayRef, AsArray, BinaryArray, Decimal128Array, Int64Array, ListArray, MapArray, RecordBatch, StringArray,
    StructArray, TimestampMicrosecondArray,
};
use arrow::buffer::{NullBuffer, OffsetBuffer};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, Int64Type, Schema, TimeUnit};
use arrow::json::writer::LineDelimited;
use chrono::{DateTime, Datelike};
use highwater_format::{Format, csv, encode_unless_deleted, json};
use highwater_testkit::{depth, seeds};
use rand::prelude::*;
use std::sync::Arc;

const ROWS: usize = 60;
const SQL_TIMESTAMP: &str = "%Y-%m-%d %H:%M:%S%.f";

/// A number of up to `digits` digits. All lengths, zeros at the end and runs of nines are likely.
fn number(random: &mut StdRng, digits: u32) -> i128 {
    let length = random.random_range(0..=digits);
    let unit = 10_i128.pow(random.random_range(0..=length));
    let any = random.random_range(0..10_i128.pow(length));
    [any, any, any / unit * unit, unit - 1].choose(random).unwrap() * [1, 1, -1].choose(random).unwrap()
}

/// A column of each scalar type, with this share of NULLs.
fn scalar_columns(random: &mut StdRng, nulls: f64) -> Vec<ArrayRef> {
    use DataType as T;
    let mut numbers = |digits| -> Vec<Option<i128>> {
        (0..ROWS).map(|_| (!random.random_bool(nulls)).then(|| number(random, digits))).collect()
    };
    let mut columns: Vec<ArrayRef> = Vec::new();
    for (digits, precision, scale) in [(10, 10, 2), (18, 18, 18), (18, 38, 0), (18, 20, 9), (38, 38, 4), (9, 30, 25)] {
        columns
            .push(Arc::new(Decimal128Array::from(numbers(digits)).with_precision_and_scale(precision, scale).unwrap()));
    }
    let mut kinds = vec![(2, T::Int8), (4, T::Int16), (9, T::Int32), (20, T::Int64), (19, T::UInt64), (1, T::Boolean)];
    kinds.extend([(9, T::Float32), (19, T::Float64), (7, T::Date32), (9, T::Duration(TimeUnit::Microsecond))]);
    for zone in [None, Some("+00:00"), Some("UTC"), Some("+05:30")] {
        kinds.push((18, T::Timestamp(TimeUnit::Microsecond, zone.map(Arc::from))));
    }
    for (digits, kind) in kinds {
        let clamp = |number: Option<i128>| Some(number?.clamp(i64::MIN.into(), i64::MAX.into()) as i64);
        columns.push(cast(&numbers(digits).into_iter().map(clamp).collect::<Int64Array>(), &kind).unwrap());
    }
    let of_day: Int64Array = numbers(10).into_iter().map(|number| Some(number?.abs() as i64)).collect();
    columns.push(cast(&of_day, &T::Time64(TimeUnit::Microsecond)).unwrap());
    for letters in ["ab /,\u{7f}é𠮷", "ab\"", "ab\\", "ab\u{1f}", "ab\0\n\t"] {
        let mut text = || {
            let text = (0..random.random_range(0..80)).map(|_| letters.chars().choose(random).unwrap());
            Some(text.collect::<String>()).filter(|_| !random.random_bool(nulls))
        };
        columns.push(Arc::new((0..ROWS).map(|_| text()).collect::<StringArray>()));
    }
    columns
}

fn batch(columns: &[ArrayRef]) -> RecordBatch {
    let name = |index: usize| format!("c\"{}", "xyz".repeat(index));
    let named = columns.iter().enumerate().map(|(index, column)| (name(index), Arc::clone(column), true));
    RecordBatch::try_from_iter_with_nullable(named).unwrap()
}

/// `column` inside a ROW, an ARRAY or a MAP.
fn nest(random: &mut StdRng, column: ArrayRef) -> ArrayRef {
    let nulls = Some((0..ROWS).map(|_| random.random_bool(0.8)).collect::<NullBuffer>());
    let offsets = OffsetBuffer::from_lengths((0..ROWS).map(|row| row % 3));
    let field = Arc::new(Field::new("value", column.data_type().clone(), true));
    match random.random_range(0..3) {
        0 => Arc::new(StructArray::new([field].into(), vec![column], nulls)),
        1 => Arc::new(ListArray::new(field, offsets, column, nulls)),
        _ => {
            let keys = Arc::new(StringArray::from_iter_values((0..ROWS).map(|row| row.to_string())));
            let fields = [Arc::new(Field::new("key", DataType::Utf8, false)), field];
            let entries = StructArray::new(fields.into(), vec![keys, column], None);
            let field = Arc::new(Field::new("entries", entries.data_type().clone(), false));
            Arc::new(MapArray::new(field, offsets, entries, nulls, false))
        }
    }
}

fn lines(format: Format, rows: &RecordBatch) -> String {
    let records = format.encoder(&rows.schema()).unwrap().encode(rows).unwrap();
    records.iter().flat_map(|record| [str::from_utf8(record.unwrap()).unwrap(), "\n"]).collect()
}

fn assert_same_lines(found: &str, expected: &[u8], seed: u64) {
    for (found, expected) in found.lines().zip(str::from_utf8(expected).unwrap().lines()) {
        assert_eq!(found, expected, "seed {seed}");
    }
    assert_eq!(found.len(), expected.len(), "seed {seed}");
}

/// Earlier releases wrote with Arrow, and the bytes of a key decide its partition.
#[test]
fn json_has_the_bytes_that_arrow_writes() {
    for (run, seed) in seeds(depth(6, 300)).enumerate() {
        let random = &mut StdRng::seed_from_u64(seed);
        let mut columns = scalar_columns(random, [0.0, 0.3][run % 2]);
        columns.push(cast(columns.last().unwrap(), &DataType::Binary).unwrap());
        columns.push(arrow::array::new_null_array(&DataType::Null, ROWS));
        for index in 0..2 * columns.len() {
            columns.push(nest(random, Arc::clone(&columns[index])));
        }
        let rows = batch(&columns).slice(run % 3, ROWS - 2);
        for (nulls, iso_timestamps) in [(true, false), (false, true)] {
            let mut arrow = arrow::json::WriterBuilder::new().with_explicit_nulls(nulls);
            if !iso_timestamps {
                arrow = arrow
                    .with_timestamp_format(SQL_TIMESTAMP.into())
                    .with_timestamp_tz_format(format!("{SQL_TIMESTAMP}%:z"));
            }
            let mut arrow = arrow.build::<_, LineDelimited>(Vec::new());
            arrow.write(&rows).unwrap();
            let format = Format::Json(json::Settings { nulls, iso_timestamps, ..Default::default() });
            assert_same_lines(&lines(format, &rows), &arrow.into_inner(), seed);
        }
    }
}

#[test]
fn csv_has_the_bytes_that_arrow_writes() {
    for seed in seeds(depth(4, 300)) {
        let rows = batch(&scalar_columns(&mut StdRng::seed_from_u64(seed), 0.1));
        let arrow = arrow::csv::WriterBuilder::new().with_header(false).with_timestamp_format(SQL_TIMESTAMP.into());
        let mut arrow = arrow.with_timestamp_tz_format(format!("{SQL_TIMESTAMP}%:z")).build(Vec::new());
        arrow.write(&rows).unwrap();
        assert_same_lines(&lines(Format::Csv(csv::Settings::default()), &rows), &arrow.into_inner(), seed);
    }
}

#[test]
fn flinks_timestamps_have_no_zeros_at_the_end() {
    for seed in seeds(depth(1, 100)) {
        let random = &mut StdRng::seed_from_u64(seed);
        let micros: Vec<i64> = (0..2000).map(|_| number(random, 18) as i64).collect();
        let expected = micros.iter().map(|micros| {
            let time = DateTime::from_timestamp_micros(*micros).unwrap();
            let text = format!("{:04}{}", time.year(), time.format("-%m-%d %H:%M:%S%.6f"));
            format!("{{\"at\":\"{}Z\"}}\n", text.trim_end_matches('0').trim_end_matches('.'))
        });
        let column = TimestampMicrosecondArray::from(micros.clone()).with_timezone("+05:30");
        let rows = RecordBatch::try_from_iter([("at", Arc::new(column) as ArrayRef)]).unwrap();
        let format = Format::Json(json::Settings { flink: true, ..Default::default() });
        assert_same_lines(&lines(format, &rows), expected.collect::<String>().as_bytes(), seed);
    }
}

#[test]
fn deletions_become_tombstones_between_the_other_records() {
    let rows = batch(&[Arc::new(StringArray::from(vec![Some("a"), Some("bc"), None, Some("d"), Some("e")]))]);
    let mut encoder = Format::Raw.encoder(&rows.schema()).unwrap();
    let records = encode_unless_deleted(encoder.as_mut(), &rows, |row| row % 3 == 0).unwrap();
    assert_eq!(records, BinaryArray::from_opt_vec(vec![None, Some(b"bc"), None, None, Some(b"e")]));
}

#[test]
fn numbers_and_texts_of_all_lengths_are_read_back() {
    for seed in seeds(depth(6, 300)) {
        let random = &mut StdRng::seed_from_u64(seed);
        let mut columns = scalar_columns(random, 0.1);
        columns.retain(|column| !column.data_type().is_temporal());
        let near_1970 = (0..ROWS).map(|_| number(random, 10) as i64);
        columns.push(Arc::new(TimestampMicrosecondArray::from_iter_values(near_1970)));
        for index in 0..2 * columns.len() {
            columns.push(nest(random, Arc::clone(&columns[index])));
        }
        let rows = batch(&columns);
        let format = Format::Json(json::Settings::default());
        let records = format.encoder(&rows.schema()).unwrap().encode(&rows).unwrap();
        let mut decoder = format.decoder(&rows.schema(), &Vec::from_iter(0..columns.len())).unwrap();
        let read = decoder.decode(&records).unwrap();
        assert_same_lines(&lines(format.clone(), &read), lines(format, &rows).as_bytes(), seed);
    }
}

/// An object whose fields may be missing or repeated.
fn object(random: &mut StdRng, depth: usize) -> String {
    let fields = (0..random.random_range(0..4)).map(|_| match random.random_range(0..6) {
        0 | 1 if depth > 0 => format!("\"row\":{}", object(random, depth - 1)),
        2 => "\"row\": null".to_owned(),
        3 => "\"other\":[{\"n\":\"}\"}] ".to_owned(),
        _ => format!("\"n\":{}", number(random, 18)),
    });
    format!("{{{}}}", fields.collect::<Vec<_>>().join(","))
}

fn nested_decoder() -> Box<dyn highwater_format::Decode> {
    let number = Field::new("n", DataType::Int64, true);
    let around = |inner| vec![number.clone(), Field::new_struct("row", inner, true)];
    let schema = Arc::new(Schema::new(around(around(vec![number.clone()]))));
    Format::Json(json::Settings::default()).decoder(&schema, &[0, 1]).unwrap()
}

#[test]
fn a_repeated_row_replaces_all_fields_of_the_first() {
    for seed in seeds(depth(1, 100)) {
        let random = &mut StdRng::seed_from_u64(seed);
        let records: Vec<String> = (0..3000).map(|_| object(random, 2)).collect();
        let mut rows = StructArray::from(nested_decoder().decode(&BinaryArray::from_iter_values(&records)).unwrap());
        for path in ["/n", "/row/n", "/row/row/n"] {
            for (record, found) in records.iter().zip(rows.column(0).as_primitive::<Int64Type>()) {
                let parsed: serde_json::Value = record.parse().unwrap();
                assert_eq!(found, parsed.pointer(path).and_then(|number| number.as_i64()), "{path} of {record}");
            }
            if let Some(inner) = rows.column_by_name("row") {
                rows = inner.as_struct().clone();
            }
        }
    }
}

#[test]
fn the_next_record_does_not_complete_a_truncated_one() {
    let record = r#"{"n":12345,"other":["text"],"row":{"n":6,"row":null}}"#;
    let long = format!("{record:200}");
    for (start, end) in (0..record.len()).map(|length| record.split_at(length)) {
        let alone = nested_decoder().decode(&BinaryArray::from_iter_values([start])).unwrap_err();
        let bad = nested_decoder().decode(&BinaryArray::from_iter_values([record, start, end, &long])).unwrap_err();
        assert_eq!((bad.index, bad.reason), (1, alone.reason), "{start}");
    }
}

/// Runs of equal records stay in lockstep, and a record that is decoded alone has nothing after it.
#[test]
fn a_record_is_read_the_same_alone_and_among_others() {
    for seed in seeds(depth(150, 20_000)) {
        let random = &mut StdRng::seed_from_u64(seed);
        let usual = object(random, 2).replacen("\"n\"", "\"N\"", random.random_range(0..2));
        let mut records = vec![Some(usual.into_bytes()); 40];
        for _ in 0..3 {
            records[random.random_range(0..40)] = random.random_bool(0.8).then(|| object(random, 2).into_bytes());
        }
        if let Some(record) = records.choose_mut(random).unwrap() {
            *record.choose_mut(random).unwrap() = *b"0-.eN \"\\{}[,\xff".choose(random).unwrap();
        }
        let records = BinaryArray::from_iter(records);
        let mut decoder = nested_decoder();
        let together = decoder.decode(&records).map_err(|bad| (bad.index, bad.reason));
        let alone = |index| decoder.decode(&records.slice(index, 1)).map_err(|bad| (index, bad.reason));
        let alone: Result<Vec<_>, _> = (0..records.len()).map(alone).collect();
        let together = together.map(|rows| (0..rows.num_rows()).map(|row| rows.slice(row, 1)).collect::<Vec<_>>());
        assert_eq!(together, alone, "seed {seed}");
    }
}
