//! The interval join of [`Old::IntervalJoinOfCollections`](highwater_plan::Old::IntervalJoinOfCollections).

use crate::names::values::compile::{compile, null_of};
use crate::planner::Planner;
use crate::planner::stream::{Place, ProjectBuilder, Role, Stream};
use arrow::datatypes::{FieldRef, Fields, Schema};
use datafusion_common::DFSchema;
use highwater_core::error::Result;
use highwater_plan::{
    Action, CollectionInputStep, Emit, Input, JoinCondition, JoinKind, JoinSide, JoinStep, PresentEpochs, Route,
    TimeBounds, Ttl,
};
use std::sync::Arc;

impl Planner<'_> {
    /// Adds steps that make all pairs of a key before they filter them. To find the rows without a match, each is
    /// joined once more, in its last epoch, with the rows of the other side.
    pub fn interval_join_of_collections(
        &mut self,
        streams: &[Stream; 2],
        join_spec: &JoinStep,
        distance: TimeBounds,
    ) -> Result<Stream> {
        let kind = join_spec.kind;
        let mut extra_sources: Vec<_> = streams.iter().flat_map(|stream| self.sources_of(stream.base)).collect();
        extra_sources.sort_unstable();
        extra_sources.dedup();
        let behind = self.watermark_lag(streams[0].base).max(self.watermark_lag(streams[1].base));
        let keys = |side: usize| join_spec.sides[side].keys.as_slice();
        let mut enter = |side: usize, ttl: Ttl, presence: PresentEpochs| {
            let input_spec = CollectionInputStep { ttl: Some(ttl), presence, extra_sources: extra_sources.clone() };
            // both sides follow the same watermark
            self.collection_edge_with(&streams[side], keys(side), "a join in intervals", Some((input_spec, behind)))
        };
        let retentions = [0, 1].map(|side| distance.retention(side, kind));
        let kept = [enter(0, retentions[0], PresentEpochs::Through)?, enter(1, retentions[1], PresentEpochs::Through)?];
        let mut anti_join = [None, None];
        for side in (0..2).filter(|side| kind.gives_unmatched(*side)) {
            anti_join[side] = Some(enter(side, distance.end(side, kind), PresentEpochs::Last)?);
        }
        let mut parts = Vec::new();
        if kind != JoinKind::Anti {
            let of_pairs = if kind.gives_pairs() { JoinKind::Inner } else { kind };
            let pairs = JoinStep { kind: of_pairs, ..join_spec.clone() };
            parts.push(self.join_step(streams, pairs, Some((kept.to_vec(), Emit::Append)), |_, _| Role::None));
        }
        for (side, anti_join) in anti_join.into_iter().enumerate() {
            let Some(anti_join) = anti_join else { continue };
            parts.push(self.unmatched_rows(side, streams, join_spec, [anti_join, kept[1 - side].clone()])?);
        }
        let stream = match parts.len() {
            1 => parts.remove(0),
            _ => self.all_of(&parts),
        };
        self.steps[stream.base].lateness = behind.saturating_add(distance.delay(kind));
        Ok(stream)
    }

    /// The rows of `side` that have no match in their last epoch. `edges` give such rows, and the rows of the other side.
    fn unmatched_rows(
        &mut self,
        side: usize,
        streams: &[Stream; 2],
        join_spec: &JoinStep,
        edges: [Input; 2],
    ) -> Result<Stream> {
        let of = [side, 1 - side];
        let condition = join_spec.condition.as_ref().map(|condition| JoinCondition {
            reads: condition.reads.iter().map(|(from, column)| (of[*from], *column)).collect(),
            ..condition.clone()
        });
        let sides = [
            join_spec.sides[side].clone(),
            JoinSide { keys: join_spec.sides[1 - side].keys.clone(), output: Vec::new() },
        ];
        let anti_join = JoinStep { kind: JoinKind::Anti, sides, condition, ..join_spec.clone() };
        let reordered = of.map(|side| streams[side].clone());
        let edges = Some((edges.to_vec(), Emit::Append));
        let mut stream = self.join_step(&reordered, anti_join, edges, |_, _| Role::None);
        if join_spec.kind.gives_pairs() {
            let nothing = (DFSchema::empty(), Schema::empty());
            let mut builder = ProjectBuilder::default();
            for (from, of_side) in join_spec.sides.iter().enumerate() {
                for (place, column) in of_side.output.iter().enumerate() {
                    let field = streams[from].rows.field(*column);
                    if from == side {
                        builder.copy(&stream, place, field.name());
                        continue;
                    }
                    let null = compile(&null_of(field.data_type())?, &nothing.0, &nothing.1)?;
                    builder.add(null, Arc::new(field.clone().with_nullable(true)), Role::None);
                }
            }
            builder.apply(&mut stream);
            stream.columns = (0..stream.rows.fields().len()).map(Place::Row).collect();
            self.materialize(&mut stream)?;
        }
        Ok(stream)
    }

    /// The union of `parts`, which have the same columns.
    fn all_of(&mut self, parts: &[Stream]) -> Stream {
        let nullable = |(place, field): (usize, &FieldRef)| {
            let nullable = parts.iter().any(|part| part.rows.field(place).is_nullable());
            field.as_ref().clone().with_nullable(nullable)
        };
        let fields: Fields = parts[0].rows.fields().iter().enumerate().map(nullable).collect();
        let inputs = parts.iter().map(|part| Input { from: part.base, route: Route::Forward }).collect();
        let rows = Arc::new(Schema::new(fields));
        let base = self.step("union".into(), Action::Union, inputs, Arc::clone(&rows), Emit::Append);
        Stream::of_step(base, rows, Emit::Append)
    }
}
