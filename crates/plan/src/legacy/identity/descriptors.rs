//! Reconstructs the descriptor of a state that was stored with an identity alone.

use super::{Identity, digest};
use crate::canonical::types;
use crate::state::{Derivation, Kind, StateColumn, StateDescriptor};

impl Identity {
    /// The descriptor of the state stored with `identity`, if it was made by the query of this step, which `planned` describes. The step
    /// must [take](Identity::takes) that state, unless both keep the newest rows of the same table.
    pub fn describe_stored(&self, planned: &StateDescriptor, identity: &str) -> StateDescriptor {
        // versions that are raised after 0.3.0 do not apply to what it has stored
        let newest_in_0_3 = planned.kind().map_or(0, Kind::version_before_descriptors);
        let version = planned.version.min(newest_in_0_3.max(1));
        let mut stored = StateDescriptor { version, ..planned.clone() };
        match planned.kind() {
            Some(Kind::Upsert) => return self.describe_table(&stored, identity),
            Some(Kind::CollectionInput) if self.alters_results(identity) => {
                stored.version = if planned.version == 1 { 2 } else { 1 };
            }
            Some(Kind::OverTime) if self.forms.len() > 1 && identity.starts_with(&digest(&self.description)) => {
                stored.version = 1;
            }
            _ => {}
        }
        stored
    }

    /// The newest rows of a table may have other columns and types than the step. Their key is left empty unless it is the step's.
    fn describe_table(&self, planned: &StateDescriptor, identity: &str) -> StateDescriptor {
        let planned_column = |name: &str| planned.columns.iter().find(|column| column.name == name);
        let absent = self.absent(identity);
        let listed: Option<Vec<(String, String)>> =
            identity.splitn(3, '-').nth(2).and_then(|text| serde_json::from_str(text).ok());
        let mut description = self.description.clone();
        let mut columns = Vec::new();
        for (name, stored_type) in listed.iter().flatten() {
            let own = self.columns.iter().position(|own| own.name == *name);
            let data_type = match own {
                Some(own) if self.columns[own].data_type == *stored_type => planned.columns[own].data_type.clone(),
                _ => types::as_stored(&stored_type.parse().unwrap_or(arrow::datatypes::DataType::Null)),
            };
            if let Some(own) = own {
                let [now, then] = [&self.columns[own].data_type, stored_type].map(|text| format!("{name:?} {text}\n"));
                description = description.replace(&now, &then);
            }
            let (nullable, derivation) = match planned_column(name) {
                Some(column) => (column.nullable, column.derivation.clone()),
                None => (true, Derivation::from(digest(name))),
            };
            columns.push(StateColumn { name: name.clone(), input: 0, data_type, nullable, derivation });
        }
        // 0.1.0 did not list the columns, so a search has found those that are absent
        if let (None, Some(absent)) = (&listed, &absent) {
            let present =
                planned.columns.iter().filter(|column| absent.iter().all(|absent| absent.name != column.name));
            columns.extend(present.cloned());
        }
        let has_same_key = absent.is_some() || identity.starts_with(&digest(&description));
        let key = planned.key.iter().filter(|_| has_same_key);
        let key =
            key.filter_map(|key| columns.iter().position(|column| column.name == planned.columns[*key].name)).collect();
        StateDescriptor { key, columns, ..planned.clone() }
    }
}
