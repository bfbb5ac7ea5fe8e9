//! Gives the rows of a keyed change stream [positions that survive updates](StablePosition), on their way to `ON CONFLICT DO NOTHING`.
//!
//! The source gets one hidden column for each such sink. Other queries still read the position of a row's last update.

use crate::names::values::compile::compile;
use crate::planner::Planner;
use crate::planner::requirements::Carry;
use crate::planner::stream::{PositionOf, ProjectBuilder, Role, Stream};
use datafusion_common::DFSchema;
use datafusion_expr::{cast, ident, lit, when};
use highwater_connector as connector;
use highwater_core::error::{Error, Result};
use highwater_plan::expr::{Expr, from_datafusion};
use highwater_plan::{
    Action, Determinants, Position, RetractionMatching, StablePosition, determinants_of_key, origin_of_ties,
};
use std::sync::Arc;

impl Planner<'_> {
    /// Under `ON CONFLICT DO NOTHING`, projects the sink's stable position into the position column of a scan of `name`.
    pub(in crate::planner) fn scan_stable_positions(&mut self, name: &str, stream: &mut Stream) -> Result<()> {
        let is_keyed = matches!(self.steps[stream.base].action, Action::Upsert { .. });
        let context = self.query.context;
        if !is_keyed || context.keeps_first_rows_of.is_none() || context.carry == Carry::Nothing {
            return Ok(());
        }
        let stable = Position::stable_field(&self.query.name);
        let (Ok(_), &[last_update]) = (stream.rows.index_of(stable.name()), stream.positions().as_slice()) else {
            // a shared view has none, and behind a window's copy of one the clause is refused
            let is_planned = self.requirements.stable_positions(name).any(|sink| sink == self.query.name);
            debug_assert!(is_planned || context.feeds_windows.is_some(), "no stable positions are planned for {name}");
            return Ok(());
        };
        // the stable position is NULL in the rows that were stored before this query was added
        let stable = ident(stable.name());
        let value = when(stable.clone().is_not_null(), stable).otherwise(ident(Position::field().name()));
        let schema = DFSchema::try_from(Arc::clone(&stream.rows)).map_err(from_datafusion)?;
        let mut builder = ProjectBuilder::of_all(stream);
        builder.exprs[last_update] = compile(&value.map_err(from_datafusion)?, &schema, &stream.rows)?;
        // rows of two tables can have equal positions
        let digest = blake3::hash(name.as_bytes());
        let tag = digest.as_bytes()[..8].iter().fold(0_u64, |tag, byte| tag << 8 | u64::from(*byte));
        let tag = compile(&cast(lit(tag), Position::field().data_type().clone()), &schema, &stream.rows)?;
        builder.add(tag, Position::field(), Role::Position(PositionOf::Row));
        builder.apply(stream);
        Ok(())
    }

    /// Lets the steps before `stream`, which is written to `table`, compute their stable positions. Fails if an update may lose one.
    pub(in crate::planner) fn fill_stable_positions(
        &mut self,
        stream: &Stream,
        table: &connector::Table,
    ) -> Result<()> {
        let mut lost_at = stream.positions().is_empty().then(|| self.steps.properties(stream.base).changelog.origin);
        for (id, determinants) in determinants_of_key(&self.steps, stream.base, &table.primary_key)? {
            let step = &mut self.steps[id];
            if step.schema.column_with_name(Position::field().name()).is_none() {
                continue;
            }
            match (&mut step.action, determinants) {
                (Action::Upsert { .. }, Determinants::LostAt(later)) => lost_at = lost_at.or(Some(later)),
                (Action::Upsert { stable_positions, .. }, Determinants::Traced(values)) => {
                    let Ok(column) = step.schema.index_of(Position::stable_field(&table.name).name()) else { continue };
                    // determinants are evaluated upstream of the filters that guard them
                    let determinants = values.iter().map(Expr::with_null_for_failures).collect::<Result<_>>()?;
                    stable_positions.push(StablePosition { column, determinants });
                }
                (Action::MatchRetractions(RetractionMatching::Positions) | Action::Top(_), _) => lost_at = Some(id),
                (Action::Reduce(spec), _) if spec.needs().is_some() => lost_at = Some(id),
                _ => {}
            }
        }
        let Some(id) = lost_at.or_else(|| origin_of_ties(&self.steps, stream.base)) else { return Ok(()) };
        Err(Error::unsupported(format!(
            "ON CONFLICT DO NOTHING is not supported here: after step \"{}\" an updated row looks like a new one, and could lose its key. \
             Updating input must be a changelog with a PRIMARY KEY that is read once through filters and equi-joins, or a GROUP BY over one append-only table",
            self.steps[id].name
        ))
        .help("choose the row by a column that does not change: QUALIFY row_number() OVER (PARTITION BY key ORDER BY created) = 1. \
               If no key has two rows, write DO DEDUPLICATE or DO ERROR"))
    }
}
