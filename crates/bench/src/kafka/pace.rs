//! The rates at which latency is measured.

use crate::Case;

/// A variant of the workload: a rate, and the checkpoints that have to keep up with it.
pub struct Pace {
    /// Label in the results, and the value of [`Case::variant`].
    pub name: &'static str,
    /// Number of records written per second.
    pub per_second: u64,
    /// The setting `checkpoint_interval`.
    pub checkpoint_interval: &'static str,
}

impl Pace {
    /// All variants.
    pub const ALL: &[Pace] = &[
        Pace { name: "latency", per_second: 10_000, checkpoint_interval: "1 s" },
        Pace { name: "latency 100 ms", per_second: 50_000, checkpoint_interval: "100 ms" },
    ];

    /// Default length of a run, in seconds.
    pub const SECONDS: u64 = 10;

    /// The variant of `case`, if it is one of these.
    pub fn of(case: &Case) -> Option<&'static Pace> {
        Pace::ALL.iter().find(|pace| case.variant.as_deref() == Some(pace.name))
    }
}
