//! The compact forms that columns and derivations have in a manifest, which is written at every checkpoint.

use super::{Derivation, Formula, StateColumn};
use crate::canonical::types;
use arrow::datatypes::DataType;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// `[name, type, nullable, derivation]`, followed by 1 for the second input of a join.
#[derive(Serialize, Deserialize)]
pub(super) struct Column(
    String,
    Value,
    bool,
    Derivation,
    #[serde(default, skip_serializing_if = "Option::is_none")] Option<usize>,
);

impl From<StateColumn> for Column {
    fn from(StateColumn { name, input, data_type, nullable, derivation }: StateColumn) -> Self {
        Column(name, types::encode(&data_type), nullable, derivation, (input > 0).then_some(input))
    }
}

impl From<Column> for StateColumn {
    fn from(Column(name, data_type, nullable, derivation, input): Column) -> Self {
        let data_type = types::decode(&data_type).unwrap_or(DataType::Null);
        StateColumn { name, input: input.unwrap_or_default(), data_type, nullable, derivation }
    }
}

/// `lineage/unguarded/formula/guard/…`, without empty parts at the end.
impl From<Derivation> for String {
    fn from(Derivation { lineage, unguarded, formula }: Derivation) -> Self {
        let Formula { digest, guards } = formula.unwrap_or_default();
        let parts: Vec<String> = [lineage, unguarded.unwrap_or_default(), digest].into_iter().chain(guards).collect();
        parts.join("/").trim_end_matches('/').to_owned()
    }
}

impl From<String> for Derivation {
    fn from(text: String) -> Self {
        let mut parts = text.split('/').map(str::to_owned);
        Derivation {
            lineage: parts.next().unwrap_or_default(),
            unguarded: parts.next().filter(|digest| !digest.is_empty()),
            formula: parts.next().map(|digest| Formula { digest, guards: parts.collect() }),
        }
    }
}
