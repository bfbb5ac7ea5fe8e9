//! Definitions with their plans, results and error messages. `make quick` runs these.

mod constants;
mod decimals;
mod function_kernels;
mod golden_plans;
mod graph;
mod limits;
mod lowering;
mod mistakes;
mod own_arrays;
mod plans;
mod properties;
mod relations;
mod scenarios;
pub mod slt;
mod untyped_fields;
