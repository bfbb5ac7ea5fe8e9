//! INSERTs that leave columns out. A database keeps the values of those columns, and any other target gets NULL.
//!
//! So if two INSERTs fill different columns of one key, only a database ends up with both results. Even there neither may retract: its
//! deletion would take the columns of the other with it.

use super::keyed::keeps_first_rows;
use crate::names::values::compile::compile;
use crate::planner::stream::{Place, ProjectBuilder, Role, Stream};
use crate::planner::windows::assign_windows;
use crate::planner::{Planner, Query, Target, connector_name};
use arrow::datatypes::Schema;
use datafusion_common::{DFSchema, ScalarValue};
use datafusion_expr::logical_plan::LogicalPlan;
use datafusion_expr::{Expr as Logical, lit};
use highwater_connector::column_lists::{column_list, column_list_field};
use highwater_connector::{self as connector, Changes, SinkInput};
use highwater_core::error::{Error, Result};
use highwater_plan::Emit;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// What one stream writes into its table.
#[derive(Clone, Default)]
pub(crate) struct Filling {
    omitted: Vec<usize>,
    /// The columns of the PRIMARY KEY that are constants.
    constants: BTreeMap<usize, ScalarValue>,
}

impl Filling {
    fn of(query: &Query) -> Self {
        let constant = |column: &usize| {
            let LogicalPlan::Projection(projection) = &query.plan else { return None };
            match projection.expr.get(*column)?.clone().unalias() {
                Logical::Literal(value, _) => Some((*column, value)),
                _ => None,
            }
        };
        let constants = query.table.primary_key.iter().filter_map(constant).collect();
        Filling { omitted: query.omitted.clone(), constants }
    }

    /// A column that `other` fills and this one omits, unless their keys differ in a constant.
    fn erased_column(&self, other: &Filling) -> Option<usize> {
        let differs =
            |(column, value): (&usize, &ScalarValue)| other.constants.get(column).is_some_and(|it| it != value);
        let are_apart = self.constants.iter().any(differs);
        self.omitted.iter().copied().find(|column| !are_apart && !other.omitted.contains(column))
    }
}

impl Target {
    /// Adds the `rows` of an INSERT.
    pub fn add_insert(&mut self, rows: Stream, query: &Query) {
        self.fillings.insert(self.streams.len(), Filling::of(query));
        self.streams.push(rows);
    }
}

impl Planner<'_> {
    /// Returns the [column lists](SinkInput::column_lists) of `target`. If there are several, each of its streams gets a column with its own.
    pub(super) fn plan_column_lists(&mut self, target: &mut Target) -> Result<Vec<String>> {
        if target.fillings.values().all(|filling| filling.omitted.is_empty()) {
            return Ok(Vec::new());
        }
        let Target { table, streams, fillings, on_conflict, .. } = target;
        let fillings =
            Vec::from_iter((0..streams.len()).map(|index| fillings.get(&index).cloned().unwrap_or_default()));
        let list_of = |fillings: &[Filling]| {
            let is_filled = |column| fillings.iter().any(|filling| !filling.omitted.contains(&column));
            column_list((0..table.schema.fields().len()).map(is_filled))
        };
        let lists = Vec::from_iter(fillings.chunks(1).map(list_of));
        // A single list for all streams omits the columns that none of them fills.
        let is_never_filled = |column: &usize| fillings.iter().all(|filling| filling.omitted.contains(column));
        let common = Vec::from_iter(fillings[0].omitted.iter().any(is_never_filled).then(|| list_of(&fillings)));
        let distinct = BTreeSet::from_iter(lists.iter().cloned());
        let updating = streams.iter().any(|stream| stream.emit == Emit::Updating);
        // With ON CONFLICT DO NOTHING or DO ERROR no row replaces another.
        let writes_keys_once = streams.iter().all(|stream| keeps_first_rows(on_conflict.first().copied(), stream));
        if distinct.len() == 1 || writes_keys_once || (updating && table.primary_key.is_empty()) {
            return Ok(common);
        }

        let sink = self.env.sink(table, &SinkInput::new(Arc::clone(&table.schema), updating))?;
        if sink.keeps_omitted_columns() && !updating {
            for (stream, list) in streams.iter_mut().zip(&lists) {
                self.add_column_list(stream, list)?;
            }
            return Ok(Vec::from_iter(distinct));
        }
        let replaces_rows = !table.primary_key.is_empty()
            && matches!(sink.changes(), Changes::Upsert | Changes::Keyed | Changes::Paired);
        let erased = fillings.iter().find_map(|one| fillings.iter().find_map(|other| one.erased_column(other)));
        match erased.filter(|_| replaces_rows) {
            Some(column) => Err(refusal(table, column, sink.keeps_omitted_columns())),
            None => Ok(common),
        }
    }

    fn add_column_list(&mut self, stream: &mut Stream, list: &str) -> Result<()> {
        assign_windows(self, stream)?;
        let mut builder = ProjectBuilder::of_all(stream);
        let value = compile(&lit(list), &DFSchema::empty(), &Schema::empty())?;
        let row = builder.add(value, Arc::new(column_list_field()), Role::None);
        builder.apply(stream);
        stream.columns.push(Place::Row(row));
        Ok(())
    }
}

/// The error for INSERTs of which only some fill `column` of `table`.
fn refusal(table: &connector::Table, column: usize, keeps_omitted_columns: bool) -> Error {
    let reason = if keeps_omitted_columns {
        "one of them is an updating query, whose retractions delete whole rows".to_owned()
    } else {
        format!("connector '{}' replaces whole rows here", connector_name(table))
    };
    let name = table.schema.field(column).name();
    Error::invalid(format!(
        "the INSERTs into '{}' fill different columns of one key and would erase each other's values, such as '{name}': {reason}",
        table.name
    ))
    .help("combine the queries in one INSERT, with a FULL JOIN on the key; if they never write the same key, list all columns in each and select NULL for the others")
}
