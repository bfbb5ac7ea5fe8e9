//! The canonical encoding from which all lineages and state descriptors are computed (ADR 47).
//!
//! A node is the digest of a tag and of its operands. The tags are part of the stored format. Nothing here uses the `Debug` or `Display`
//! text of a plan, the name or number of a step, or the index of a column. Expressions are encoded in `expr/canonical.rs`, because only
//! that folder names DataFusion.

pub(crate) mod literals;
pub(crate) mod types;

use arrow::datatypes::Schema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The digest of `tag` and `operands`, as 16 hex digits.
pub(crate) fn node(tag: &str, operands: impl IntoIterator<Item = impl AsRef<[u8]>>) -> String {
    let mut hasher = blake3::Hasher::new();
    let mut add = |part: &[u8]| _ = hasher.update(&(part.len() as u64).to_le_bytes()).update(part);
    add(tag.as_bytes());
    operands.into_iter().for_each(|operand| add(operand.as_ref()));
    hasher.finalize().to_hex()[..16].to_owned()
}

/// As [`node`], for operands whose order has no meaning.
pub(crate) fn unordered(tag: &str, operands: impl IntoIterator<Item = String>) -> String {
    let mut operands: Vec<String> = operands.into_iter().collect();
    operands.sort_unstable();
    node(tag, operands)
}

/// An optional number or flag as an operand.
pub(crate) fn optional(value: Option<impl ToString>) -> String {
    value.map(|value| value.to_string()).unwrap_or_default()
}

/// How much of an expression is encoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// Everything that decides its values.
    Exact,
    /// As `Exact`, but `TRY_CAST` counts as `CAST`, and `NULLIF` as its first argument.
    Unguarded,
    /// For a [`Formula`]. As `Unguarded`, and without the other details whose change keeps state: the types of operands, parentheses
    /// between operators of equal precedence, and the NULLS clauses of aggregates.
    Formula,
}

/// The columns that an expression can read.
#[derive(Clone, Copy)]
pub(crate) struct Scope<'a> {
    /// The encoding of each column.
    pub columns: &'a [String],
    pub schema: &'a Schema,
}

impl Scope<'_> {
    /// The encoding of column `index`. Some steps read the weight, which follows the columns.
    pub fn column(self, index: usize) -> String {
        self.columns.get(index).map_or("weight", String::as_str).to_owned()
    }

    /// The encoding of a set of columns.
    pub fn key(self, columns: &[usize]) -> String {
        unordered("key", columns.iter().map(|column| self.column(*column)))
    }
}

/// The columns of `schema` as a [`Formula`] refers to them: by their names.
pub(crate) fn named_columns(schema: &Schema) -> Vec<String> {
    schema.fields().iter().map(|field| node("name", [field.name()])).collect()
}

/// Encodes expressions and parameters, and collects the parts that it leaves out.
pub(crate) struct Encoder {
    pub mode: Mode,
    /// False if a user-defined scalar function counts only by its name.
    pub includes_code: bool,
    /// The calls of `TRY_CAST` and `NULLIF` that were left out.
    pub guards: BTreeSet<String>,
    /// All casts with their exact types, which decide the rows that fail.
    pub casts: BTreeSet<String>,
}

impl Encoder {
    pub fn new(mode: Mode) -> Self {
        Encoder { mode, includes_code: true, guards: BTreeSet::new(), casts: BTreeSet::new() }
    }

    /// Runs `encode` for a call whose state outlives a change of the code of user-defined functions.
    pub fn allowing_new_code(&mut self, encode: impl FnOnce(&mut Self) -> String) -> String {
        self.includes_code = self.mode != Mode::Formula;
        let encoded = encode(self);
        self.includes_code = true;
        encoded
    }
}

/// An expression as it is written in one step, over the names of the step's input columns. It stays the same if those columns are computed
/// differently.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Formula {
    /// The digest of the expression without its guards.
    pub digest: String,
    /// A digest of each `TRY_CAST` and `NULLIF` in it.
    pub guards: BTreeSet<String>,
}

impl Formula {
    /// True if this is `other` with further guards.
    pub fn is_guarded_form_of(&self, other: &Formula) -> bool {
        self.digest == other.digest && self.guards != other.guards && self.guards.is_superset(&other.guards)
    }
}
