//! Functions of numbers.

pub(crate) mod buckets;
pub mod decimals;
pub mod floats;
pub(crate) mod numbers;
pub(crate) mod templates;
pub mod whole;
