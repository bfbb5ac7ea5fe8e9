//! Seeds, sampling and free ports for the tests of all crates.
//!
//! By default a random test draws the same few seeds in every run, so that a failure is about the change at hand.
//!
//! | variable | effect |
//! |---|---|
//! | `HIGHWATER_SOAK=1` | Tests run at their full depth, with fresh seeds. |
//! | `HIGHWATER_RUNS=n` | The same, and each property is checked with `n` seeds. |
//! | `HIGHWATER_SECONDS=n` | A property that has had the seeds of a soak draws no further ones after `n` seconds. |
//! | `HIGHWATER_SEED=n` | Tests use this seed alone, to repeat a failure. |

mod data_files;
mod ports;
mod sampling;

pub use data_files::assert_all_listed;
pub use ports::reserved_address;
pub use sampling::{depth, is_soak, rotate, seed, seeds};
