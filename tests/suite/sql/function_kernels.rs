//! Functions that take shortcuts, against the libraries that take none.

use arrow::array::timezone::Tz;
use arrow::array::{ArrayRef, AsArray, StringArray, TimestampMicrosecondArray};
use arrow::datatypes::{DataType, Field};
use chrono::DateTime;
use datafusion::common::ScalarValue;
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs};
use highwater_testkit::seed;
use rand::prelude::*;
use std::sync::Arc;

/// Calls the first function with this name.
fn call(name: &str, column: ArrayRef, constants: &[ScalarValue]) -> StringArray {
    let function = highwater_functions::all().into_iter().find(|function| function.name() == name).unwrap();
    let number_rows = column.len();
    let mut args = vec![ColumnarValue::Array(column)];
    args.extend(constants.iter().cloned().map(ColumnarValue::Scalar));
    let field = |kind| Arc::new(Field::new("", kind, true));
    let arg_fields = args.iter().map(|argument| field(argument.data_type())).collect();
    let return_field = field(DataType::Utf8);
    let call = ScalarFunctionArgs { args, arg_fields, number_rows, return_field, config_options: Arc::default() };
    function.invoke_with_args(call).unwrap().into_array(number_rows).unwrap().as_string().clone()
}

#[test]
fn regexp_extract_finds_the_groups_that_the_library_captures() {
    let random = &mut StdRng::seed_from_u64(seed());
    let text = |_| (0..random.random_range(0..12)).map(|_| "aabb=é ".chars().choose(random).unwrap()).collect();
    let texts: Vec<String> = (0..500).map(text).collect();
    let anchored = [
        "a=([ab]+)",
        "a(b*?)=",
        "a(.)(.)",
        "é(a|ab)b",
        r"a\b(.*)$",
        "ab(=)?",
        "a(b)+",
        "(?x)a (b) # note",
        "a(b)|a(=)",
    ];
    for pattern in anchored.into_iter().chain([r"\Ba(b+)", "^a(.)", ".(a+)==", "((a)b*)[=é]", "(a*)", "a(b*)(?:$|=)"])
    {
        let regex = regex::Regex::new(pattern).unwrap();
        for group in 0..regex.captures_len() {
            let column = Arc::new(StringArray::from(texts.clone()));
            let found = call("regexp_extract", column, &[pattern.into(), (group as i64).into()]);
            for (text, found) in texts.iter().zip(&found) {
                let expected = regex.captures(text).and_then(|groups| groups.get(group));
                assert_eq!(found, expected.map(|group| group.as_str()), "group {group} of {pattern} in {text:?}");
            }
        }
    }
}

#[test]
fn a_formatted_time_does_not_depend_on_the_row_before_it() {
    let random = &mut StdRng::seed_from_u64(seed());
    let mut times = Vec::new();
    // the second is the instant at which St. John's set its clocks from 00:01 back to 23:01
    for second in [0, 1_289_097_060] {
        for reach in [2, 2000, 2_000_000, 200_000_000, 8_000_000_000_i64] {
            times.extend((0..40).map(|_| second * 1_000_000 + random.random_range(-reach..reach)));
        }
    }
    let patterns =
        [("yyyy-MM-dd", "%F"), ("d H xxx", "%-d %-H %:z"), ("HH:mm", "%R"), ("ss", "%S"), ("SSS SSSSSS", "%3f %6f")];
    for zone in [None, Some("Asia/Kathmandu"), Some("America/St_Johns")] {
        let rules: Tz = zone.unwrap_or("UTC").parse().unwrap();
        for (pattern, specifiers) in patterns {
            let column = Arc::new(TimestampMicrosecondArray::from(times.clone()).with_timezone_opt(zone));
            for (micros, found) in times.iter().zip(&call("to_char", column, &[pattern.into()])) {
                let time = DateTime::from_timestamp_micros(*micros).unwrap().with_timezone(&rules);
                assert_eq!(found.unwrap(), time.format(specifiers).to_string(), "{pattern} of {time}");
            }
        }
    }
}
