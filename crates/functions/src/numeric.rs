//! Functions of numbers.

pub mod decimals;
pub(crate) mod numbers;
