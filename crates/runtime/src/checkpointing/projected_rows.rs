//! Reads the rows of a step that the restored checkpoint has as a projection of another state (ADR 52).
//!
//! Each worker reads its key groups of that state. The rows enter the step as input before the first epoch, as in a backfill. So they are
//! routed by the step's own key, and stored if this run cannot use the projection.

use crate::context::local::Local;
use crate::epochs::output_port::OutputPort;
use crate::spill::stored_runs::OpenTables;
use crate::state::stored_state::StoredState;
use crate::steps::poller::Poller;
use crate::steps::{Rows, Site};
use arrow::array::{ArrayRef, AsArray, Int64Array, new_null_array};
use arrow::compute::{cast, interleave};
use arrow::datatypes::{DataType, Field, Fields, Int64Type, Schema, SchemaRef};
use highwater_checkpoint::manifest::Projection;
use highwater_core::batch::{BATCH_ROWS, batch_of, from_arrow, with_types};
use highwater_core::error::{Error, Result};
use highwater_core::state::Table;
use highwater_core::state::records::Combine;
use highwater_core::time::Epoch;
use highwater_operator::changes::upsert;
use highwater_plan::StepId;
use highwater_plan::expr::Groups;
use highwater_plan::operator::Output;
use highwater_plan::state::{Kind, StateDescriptor};
use std::ops::Range;
use std::sync::Arc;
use timely::dataflow::Scope;
use timely::dataflow::operators::generic::builder_rc::OperatorBuilder;

/// Limit for the number of rounds over state that has not spilled. Each of them reads all deltas.
const DELTA_ROUNDS_MAX: u64 = 64;

/// The projection from which step `id` is restored.
pub(crate) fn restored_projection(local: &Local, id: StepId) -> Option<&Projection> {
    local.beginning().state_of(&local.plan.steps[id].name)?.projection.as_ref()
}

/// The restored rows of the step at `site`, if they are a projection. They come in rounds, between which later steps can spill.
pub(crate) fn read_projected_rows(scope: Scope<'_, Epoch>, site: Site) -> Option<Rows<'_>> {
    let projection = restored_projection(&site.local, site.id)?.clone();
    let times = site.local.backfill().state_times(site.local.first_epoch());
    let mut reader = Reader { projection, unread: site.local.groups(), open_tables: OpenTables::new() };
    let mut builder = OperatorBuilder::new("projected rows".into(), scope);
    let (mut output, stream) = OutputPort::new(&mut builder);
    let mut poller = Poller::new(scope, builder.operator_info().address);
    builder.build(move |mut capabilities| {
        let mut held = capabilities.pop().map(|capability| capability.delayed(&times.start));
        move |_| {
            let Some(capability) = &held else { return };
            let round = *capability.time();
            if site.local.probe.less_than(&round) && !site.local.control.failed() {
                poller.found();
                return poller.wait();
            }
            let mut out = Output::default();
            let read = site.attempt(|| reader.read_round(&site, &mut out));
            output.send_rows(capability, &mut out, &site.counters);
            if read.is_some() && !reader.unread.is_empty() {
                held = Some(capability.delayed(&(round + 1).min(times.end - 1)));
                poller.poll_now();
            } else {
                held = None;
                reader.open_tables.clear();
            }
        }
    });
    Some(stream)
}

struct Reader {
    projection: Projection,
    /// The key groups that are left.
    unread: Range<usize>,
    open_tables: OpenTables,
}

impl Reader {
    /// Reads as many key groups as the memory budget allows.
    fn read_round(&mut self, Site { local, id, input, .. }: &Site, out: &mut Output) -> Result<()> {
        let Projection { state, columns, count_column } = &self.projection;
        let missing = || Error::corrupt(format!("the checkpoint lacks the state \"{state}\", or columns of it"));
        let checkpoints = local.mode.restores_from().ok_or_else(missing)?;
        let beginning = &checkpoints.beginning;
        let manifest = beginning.backfill.former.as_ref().or(beginning.manifest.as_ref()).ok_or_else(missing)?;
        let origin = manifest.steps.iter().find(|origin| origin.name == *state).ok_or_else(missing)?;
        let columns: Option<Vec<usize>> = match beginning.migrations.get(&local.plan.steps[*id].name) {
            Some(migration) => migration.columns.iter().map(|from| columns.get((*from)?).copied()).collect(),
            None => Some(columns.clone()),
        };
        let stored = StoredState::new(&checkpoints.store, manifest, state);
        let width = local.groups().len().div_ceil(count_rounds(&stored, local));
        let groups = self.unread.start..self.unread.end.min(self.unread.start + width);
        self.unread.start = groups.end;
        let mut rows = NewestRows::new(&origin.descriptor, columns.ok_or_else(missing)?, *count_column, input)?;
        stored.read_next(&groups, Combine::Replace, &mut self.open_tables, &mut |delta| {
            delta.iter().try_for_each(|table| rows.add(table))
        })?;
        rows.emit(out)
    }
}

fn count_rounds(stored: &StoredState, local: &Local) -> usize {
    let workers = local.context.workers as u64;
    let of_runs = local.budget.replay_rounds(stored.spilled_bytes() / workers);
    let of_all = (stored.bytes() / workers).div_ceil(local.budget.replay_bytes()).clamp(1, DELTA_ROUNDS_MAX);
    of_runs.max(of_all) as usize
}

/// The last row of each key in the stored tables of a state.
struct NewestRows<'a> {
    origin: &'a StateDescriptor,
    columns: Vec<usize>,
    count_column: Option<usize>,
    /// The columns of the result, with the weight if it has one.
    schema: &'a SchemaRef,
    keys: Groups,
    /// The selected columns of each table.
    tables: Vec<Vec<ArrayRef>>,
    /// For each key, the table and the row that have its values. None if it is deleted.
    places: Vec<Option<(usize, usize)>>,
}

impl<'a> NewestRows<'a> {
    fn new(
        origin: &'a StateDescriptor,
        columns: Vec<usize>,
        count_column: Option<usize>,
        schema: &'a SchemaRef,
    ) -> Result<Self> {
        if columns.iter().chain(&count_column).chain(&origin.key).any(|column| *column >= origin.columns.len()) {
            return Err(Error::corrupt("the manifest projects a column that its state does not have"));
        }
        let field = |column: &usize| Field::new("key", origin.columns[*column].data_type.clone(), true);
        let keys = Groups::new(Arc::new(Schema::new(origin.key.iter().map(field).collect::<Fields>())))?;
        Ok(NewestRows { origin, columns, count_column, schema, keys, tables: Vec::new(), places: Vec::new() })
    }

    fn add(&mut self, table: &Table) -> Result<()> {
        if table.keys.len() != self.origin.key.len() {
            return Err(Error::corrupt(format!(
                "table \"{}\" has a different key than the manifest lists",
                table.name
            )));
        }
        let keys = table.rows.project(&table.keys).map_err(from_arrow)?;
        let keys = with_types(keys.columns(), self.keys.schema())?;
        let mut numbers = Vec::new();
        self.keys.intern(&keys, table.rows.num_rows(), &mut numbers)?;
        self.places.resize(self.keys.len(), None);
        if table.name == upsert::DELETED {
            numbers.into_iter().for_each(|number| self.places[number] = None);
            return Ok(());
        }
        let counts = self.count_column.map(|column| self.read_column(table, column, &DataType::Int64)).transpose()?;
        let mut counts = counts.as_ref().map(|counts| counts.as_primitive::<Int64Type>().iter());
        for (row, number) in numbers.into_iter().enumerate() {
            let is_present = counts.as_mut().is_none_or(|counts| counts.next().flatten() > Some(0));
            self.places[number] = is_present.then_some((self.tables.len(), row));
        }
        let selected = self.columns.iter().zip(self.schema.fields());
        let selected = selected.map(|(column, field)| self.read_column(table, *column, field.data_type()));
        let selected = selected.collect::<Result<_>>()?;
        self.tables.push(selected);
        Ok(())
    }

    fn read_column(&self, Table { name, rows, .. }: &Table, column: usize, to: &DataType) -> Result<ArrayRef> {
        let stored = if self.origin.kind() == Some(Kind::Upsert) {
            // earlier releases left each delta of a table with the columns that were read at its time
            rows.column_by_name(&self.origin.columns[column].name)
        } else {
            let missing = || Error::corrupt(format!("table \"{name}\" has fewer columns than the manifest lists"));
            Some(rows.columns().get(column).ok_or_else(missing)?)
        };
        stored.map_or_else(|| Ok(new_null_array(to, rows.num_rows())), |stored| cast(stored, to).map_err(from_arrow))
    }

    fn emit(self, out: &mut Output) -> Result<()> {
        let places: Vec<(usize, usize)> = self.places.into_iter().flatten().collect();
        for places in places.chunks(BATCH_ROWS) {
            let gather = |column: usize| {
                let arrays = Vec::from_iter(self.tables.iter().map(|table| table[column].as_ref()));
                interleave(&arrays, places).map_err(from_arrow)
            };
            let mut columns = (0..self.columns.len()).map(gather).collect::<Result<Vec<_>>>()?;
            if columns.len() < self.schema.fields().len() {
                columns.push(Arc::new(Int64Array::from_value(1, places.len())));
            }
            out.push(batch_of(Arc::clone(self.schema), columns, places.len())?);
        }
        Ok(())
    }
}
