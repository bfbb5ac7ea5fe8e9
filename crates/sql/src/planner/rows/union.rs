//! `UNION ALL`, and several INSERTs into one table: the rows of all inputs.

use crate::planner::Planner;
use crate::planner::stream::{Bound, Role, Stream};
use arrow::datatypes::{DataType, Field, FieldRef, Fields, Schema, SchemaRef};
use highwater_core::error::Result;
use highwater_plan::{Action, Emit, Input, Old, Route};
use std::collections::BTreeMap;
use std::sync::Arc;

impl Planner<'_> {
    /// The union of `streams`, with the columns of `schema`.
    pub(in crate::planner) fn union(&mut self, mut streams: Vec<Stream>, schema: SchemaRef) -> Result<Stream> {
        let positions = streams.iter().map(|stream| stream.positions().len()).max().unwrap_or(0);
        for stream in &mut streams {
            self.project_with_positions(stream, schema.fields(), positions)?;
            self.materialize(stream)?;
        }
        let hidden = &streams[0].rows.fields()[schema.fields().len()..];
        let schema = Schema::new(schema.fields().iter().chain(hidden).cloned().collect::<Fields>());
        self.collect_union_inputs(&mut streams)?;
        let field =
            |(column, field): (usize, &FieldRef)| any_of(field, streams.iter().map(|stream| stream.rows.field(column)));
        let schema = Arc::new(Schema::new(schema.fields().iter().enumerate().map(field).collect::<Fields>()));
        let emit = match streams.iter().any(|stream| stream.emit == Emit::Updating) {
            true => Emit::Updating,
            false if streams.iter().all(|stream| stream.emit == Emit::Final) => Emit::Final,
            false => Emit::Append,
        };
        let inputs = streams.iter().map(|stream| Input { from: stream.base, route: Route::Forward }).collect();
        // A column that is event time in every input stays event time. Windows stay windows, too, with a new number.
        let mut ids: BTreeMap<Vec<usize>, usize> = BTreeMap::new();
        let mut roles = Vec::new();
        for column in 0..schema.fields().len() {
            let here: Vec<Role> = streams.iter().map(|stream| stream.roles[column]).collect();
            let same: Option<(Bound, Vec<usize>)> =
                here.iter().try_fold((Bound::Start, Vec::new()), |(first, mut all), role| match role {
                    Role::Window(id, bound) if all.is_empty() || *bound == first => {
                        all.push(*id);
                        Some((*bound, all))
                    }
                    _ => None,
                });
            roles.push(match same {
                _ if here.iter().all(|role| *role == Role::Time) => Role::Time,
                _ if matches!(here[0], Role::Position(_)) => here[0],
                _ if here.iter().all(|role| *role == Role::Clock) && !self.rules.has(Old::NoPositions) => Role::Clock,
                Some((bound, all)) if let Some(traits) = self.common_traits(&all) => {
                    Role::Window(*ids.entry(all).or_insert_with(|| self.windows.add(traits)), bound)
                }
                _ => Role::None,
            });
        }
        let late = streams.iter_mut().flat_map(|stream| std::mem::take(&mut stream.late)).collect();
        let retention =
            streams[0].retention.filter(|first| streams.iter().all(|stream| stream.retention == Some(*first)));
        let base = self.step("union".into(), Action::Union, inputs, Arc::clone(&schema), emit);
        let mut stream = Stream::of_step(base, schema, emit);
        stream.roles = roles;
        stream.hide_positions();
        stream.late = late;
        stream.retention = retention;
        Ok(stream)
    }
}

/// The field of a union's column whose inputs have the fields `given`: nullable wherever one of them is, also inside lists and rows.
fn any_of<'a>(field: &Field, given: impl Iterator<Item = &'a Field> + Clone) -> FieldRef {
    let nullable = field.is_nullable() || given.clone().any(Field::is_nullable);
    let same = given.clone().all(|given| given.data_type() == field.data_type());
    let data_type = if same { field.data_type().clone() } else { all_nullable(field.data_type()) };
    Arc::new(field.clone().with_nullable(nullable).with_data_type(data_type))
}

/// `data_type` with all its elements and fields nullable.
fn all_nullable(data_type: &DataType) -> DataType {
    let inner = |field: &FieldRef| {
        Arc::new(field.as_ref().clone().with_nullable(true).with_data_type(all_nullable(field.data_type())))
    };
    match data_type {
        DataType::List(element) => DataType::List(inner(element)),
        DataType::LargeList(element) => DataType::LargeList(inner(element)),
        DataType::FixedSizeList(element, length) => DataType::FixedSizeList(inner(element), *length),
        DataType::Struct(fields) => DataType::Struct(fields.iter().map(inner).collect()),
        other => other.clone(),
    }
}
