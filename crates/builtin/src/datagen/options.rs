//! The options of `datagen`.

use highwater_connector::{OptionSpec, Preset, Takes};

pub(super) const ROWS: OptionSpec = OptionSpec::reading(
    "number-of-rows",
    ANY,
    Preset::None("no end"),
    "the number of rows, which makes the table bounded",
);
pub(super) const RATE: OptionSpec = OptionSpec::reading(
    "rows-per-second",
    Takes::Whole(1, u64::MAX as i128),
    Preset::None("as fast as possible"),
    "the number of rows per second, across all splits",
);
pub(crate) const SEED: OptionSpec = OptionSpec::reading("seed", ANY, Preset::Is("0"), "the random seed");
pub(crate) const SPLITS: OptionSpec = OptionSpec::reading(
    "splits",
    Takes::Whole(1, 1024),
    Preset::Is("4"),
    "the number of splits, which can be read in parallel",
);
pub(super) const KIND: OptionSpec = OptionSpec::reading(
    "fields.*.kind",
    Takes::Choice(&["random", "sequence", "words", "time"]),
    Preset::None("`time` for timestamps, else `random`"),
    "the generator for column `*`",
);
pub(super) const MIN: OptionSpec = OptionSpec::reading(
    "fields.*.min",
    Takes::Real,
    Preset::None("the least of an integer's type, else 0"),
    "the minimum of `random` numbers",
);
pub(super) const MAX: OptionSpec = OptionSpec::reading(
    "fields.*.max",
    Takes::Real,
    Preset::None("the greatest of an integer's type, else 1"),
    "the maximum of `random` numbers",
);
// Lengths are limited so that a batch of values stays far below 2 GiB.
pub(super) const LENGTH: OptionSpec = OptionSpec::reading(
    "fields.*.length",
    Takes::Whole(0, 1 << 16),
    Preset::Is("100"),
    "the length of a `random` STRING or BYTES value, or the number of elements of an ARRAY or MAP (3 by default)",
);
pub(super) const START: OptionSpec = OptionSpec::reading(
    "fields.*.start",
    Takes::Form("a number or a moment"),
    Preset::None("0 for numbers, the clock for timestamps"),
    "the first value of a `sequence` or `time` column: a number, or a timestamp such as `2026-01-01T00:00:00Z`",
);
pub(super) const END: OptionSpec = OptionSpec::reading(
    "fields.*.end",
    Takes::Whole(i64::MIN as i128, i64::MAX as i128),
    Preset::None("no end"),
    "the last value of a `sequence`, which makes the table bounded",
);
pub(super) const WORDS: OptionSpec = OptionSpec::reading(
    "fields.*.words",
    Takes::Whole(0, 1 << 13),
    Preset::Is("8"),
    "the number of `words` in each row",
);
pub(super) const VOCABULARY: OptionSpec = OptionSpec::reading(
    "fields.*.vocabulary",
    Takes::Whole(1, 1 << 24),
    Preset::Is("10000"),
    "the number of distinct `words`",
);
pub(super) const DISTRIBUTION: OptionSpec = OptionSpec::reading(
    "fields.*.distribution",
    Takes::Choice(&["uniform", "normal", "exponential", "zipf"]),
    Preset::None("`zipf` for `words`, else `uniform`"),
    "the distribution of `random` numbers and `words`; `exponential` starts at `min`, and `zipf` gives integers from `min` (1 by default), the smallest most often",
);
pub(super) const MEAN: OptionSpec = OptionSpec::reading(
    "fields.*.mean",
    Takes::Real,
    Preset::None("0, for `exponential` 1; of `words` the middle ones"),
    "the mean of a `normal` or `exponential` distribution",
);
pub(super) const DEVIATION: OptionSpec = OptionSpec::reading(
    "fields.*.deviation",
    Takes::Real,
    Preset::None("1; of `words` an eighth"),
    "the standard deviation of a `normal` distribution",
);
pub(super) const EXPONENT: OptionSpec =
    OptionSpec::reading("fields.*.exponent", Takes::Real, Preset::Is("1"), "the exponent of a `zipf` distribution");
pub(super) const NULL_RATE: OptionSpec = OptionSpec::reading(
    "fields.*.null-rate",
    Takes::Real,
    Preset::Is("0"),
    "the fraction of rows in which the column is NULL",
);
pub(super) const STEP: OptionSpec = OptionSpec::reading(
    "fields.*.step",
    Takes::Duration,
    Preset::Is("1ms"),
    "the interval between consecutive rows, for a `time` column with a start",
);
pub(super) const DISORDER: OptionSpec = OptionSpec::reading(
    "fields.*.disorder",
    Takes::Duration,
    Preset::Is("0s"),
    "the maximum amount by which a `time` value is moved back, to simulate out-of-order events",
);

const ANY: Takes = Takes::Whole(0, u64::MAX as i128);

/// The options of a single column.
pub(super) fn field_options() -> impl Iterator<Item = &'static OptionSpec> {
    OPTIONS.iter().copied().filter(|spec| spec.name.starts_with("fields.*."))
}

/// The options of the connector.
pub const OPTIONS: &[&OptionSpec] = &[
    &ROWS,
    &RATE,
    &SEED,
    &SPLITS,
    &KIND,
    &MIN,
    &MAX,
    &LENGTH,
    &START,
    &END,
    &WORDS,
    &VOCABULARY,
    &DISTRIBUTION,
    &MEAN,
    &DEVIATION,
    &EXPONENT,
    &NULL_RATE,
    &STEP,
    &DISORDER,
];
