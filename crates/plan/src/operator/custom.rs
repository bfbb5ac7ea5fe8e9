//! Custom operators, which an embedding program provides.
//!
//! SQL calls one as a table function, `FROM TABLE(name(TABLE t PARTITION BY key))`, a graph in a step with `op: operator`. An operator is
//! given all rows of an epoch, then its end with the watermark, and only then the rows of the next epoch.

use super::Operator;
use arrow::datatypes::SchemaRef;
use highwater_core::error::Result;

/// The definition of a custom operator: its name and schema for plans, and a factory for each worker's operator.
///
/// The output for an epoch must depend only on the rows of the epochs so far: not on their order within an epoch, which the network
/// decides, nor on a clock. All rows of a key come to one worker; without a key all rows come to one.
pub trait CustomOperator: Send + Sync {
    /// The name in SQL: lower-case letters, digits and underscores.
    fn name(&self) -> &str;

    /// The output's columns for an input with the columns `input`.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`](highwater_core::error::ErrorKind::Invalid) for columns that it cannot work with; the message points at the call.
    fn schema(&self, input: &SchemaRef) -> Result<SchemaRef>;

    /// True if its operators have no state, or return all of it from [`Operator::delta`] and rebuild it in [`Operator::restore`].
    /// Otherwise a pipeline with checkpoints refuses the operator, because a restart would lose its state. [`Operator::snapshot`] is
    /// optional.
    fn restores(&self) -> bool {
        false
    }

    /// Makes a new operator without state, for one worker. Its output has the columns of [`CustomOperator::schema`].
    fn operator(&self, input: &SchemaRef) -> Result<Box<dyn Operator>>;
}
