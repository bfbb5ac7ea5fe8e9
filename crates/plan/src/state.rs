//! Descriptors of stored state (ADR 47).
//!
//! A checkpoint describes each state by its operator, parameters, key and columns. [`StateDescriptor::fit`] compares the descriptor of a
//! step with a stored one, and says how the stored columns map to the step's.

mod describe;
mod fit;
mod operators;
mod spilling;
mod stored;
pub mod tables;

pub use crate::canonical::Formula;
pub use crate::canonical::types::{as_stored, exact as encode_type, is_widening};
pub use fit::{Differences, Fit, Migration};
pub use operators::{Columns, Declaration, Kind};
pub use spilling::{Access, Timer};

use arrow::datatypes::DataType;
use serde::{Deserialize, Serialize};

/// The description of one step's state. The default marks a state that was stored without one, and has not been paired with a step.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateDescriptor {
    /// The [name](Kind::name) of the operator. It is text, so that the manifest of a later release can still be read.
    pub kind: String,
    /// The [version](Kind::version) of the operator.
    pub version: u32,
    /// The parameters that the state depends on, such as windows, a sort order or a join condition.
    pub parameters: Derivation,
    /// The [lineage of the rows](crate::Trace::rows), without their columns.
    pub rows: String,
    /// A digest of the tables and the kinds of operators upstream. No filter or expression changes it.
    pub origin: String,
    /// True if all inputs retract rows.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub retracts: bool,
    /// The columns by which the state is partitioned, in the order in which they are hashed. A join has those of both inputs.
    pub key: Vec<usize>,
    /// For an aggregate, its keys and then the fields of each call's state. For most other steps, the columns of their inputs.
    pub columns: Vec<StateColumn>,
}

/// A column of a state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "stored::Column", into = "stored::Column")]
pub struct StateColumn {
    /// Its name. All fields of an aggregate's state are named after the call.
    pub name: String,
    /// The input of a join that it belongs to; otherwise 0.
    pub input: usize,
    /// Its type, without the metadata of nested fields.
    pub data_type: DataType,
    /// True if it may hold NULL.
    pub nullable: bool,
    /// How its values are computed.
    pub derivation: Derivation,
}

/// How a column or the parameters of a step are computed, as digests from the strictest to the most tolerant.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct Derivation {
    /// The digest of the whole computation, from the sources on.
    pub lineage: String,
    /// The same without `TRY_CAST` and `NULLIF`. None if there are none.
    pub unguarded: Option<String>,
    /// The part that is written in the step itself. None if the step only copies the column, so that its name stands for it.
    pub formula: Option<Formula>,
}

impl StateDescriptor {
    /// The operator. None if this program does not know it.
    pub fn kind(&self) -> Option<Kind> {
        Kind::named(&self.kind)
    }

    /// True for a state that was stored without a descriptor, and that no step has described.
    pub fn is_unknown(&self) -> bool {
        self.kind.is_empty()
    }
}

impl StateColumn {
    /// The digest of the column's whole computation.
    pub fn lineage(&self) -> &str {
        &self.derivation.lineage
    }
}
