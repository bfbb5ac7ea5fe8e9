//! Gives the rows of a keyed change stream [positions that survive updates](StablePosition), on their way to `ON CONFLICT DO NOTHING`.
//!
//! The stream has a column of them for each such table, beside the positions of the last updates, which other queries may need.

use super::Planner;
use super::positions::{Carry, Demand};
use super::stream::Stream;
use highwater_connector as connector;
use highwater_core::error::Result;
use highwater_plan::expr::Expr;
use highwater_plan::{Action, Determinants, Position, RetractionMatching, StablePosition, StepId, determinants_of_key};

impl Planner<'_> {
    /// Lets a scan of `name` carry its stable positions instead of the usual ones, if its query keeps the first row of each key.
    pub(super) fn scan_stable_positions(&mut self, name: &str, stream: &mut Stream) {
        let Some(number) = self.window_options.keeps_first_rows_of else { return };
        if self.window_options.carry == Carry::Nothing
            || !matches!(self.steps[stream.base].action, Action::Upsert { .. })
        {
            return;
        }
        let written = self.tables_of_first_rows[number].clone();
        match (stream.rows.index_of(Position::stable_field(&written).name()), stream.positions().as_slice()) {
            (Ok(stable), [usual]) => stream.roles.swap(stable, *usual),
            _ => self.demand(Demand::Stable { read: name.to_owned(), written }),
        }
    }

    /// Lets the steps before `id`, whose rows are written to `table`, compute their stable positions. Warns if an update may lose one.
    pub(super) fn fill_stable_positions(&mut self, id: StepId, table: &connector::Table) -> Result<()> {
        let mut lost_at = None;
        for (id, Determinants { values, inexact_at }) in determinants_of_key(&self.steps, id, &table.primary_key)? {
            let step = &mut self.steps[id];
            let Ok(usual) = step.schema.index_of(Position::field().name()) else { continue };
            match &mut step.action {
                Action::Upsert { stable_positions, .. } => {
                    lost_at = lost_at.or(inexact_at);
                    let Ok(column) = step.schema.index_of(Position::stable_field(&table.name).name()) else { continue };
                    let values = values.unwrap_or_else(|| vec![Expr::column(Position::field().name(), usual)]);
                    // they are also evaluated for rows that a filter would have kept from them
                    let determinants = values.iter().map(Expr::with_null_for_failures).collect::<Result<_>>()?;
                    stable_positions.push(StablePosition { column, determinants });
                }
                Action::MatchRetractions(RetractionMatching::Positions) | Action::Top(_) => lost_at = Some(id),
                Action::Reduce(spec) if spec.needs().is_some() => lost_at = Some(id),
                _ => {}
            }
        }
        if let Some(id) = lost_at {
            self.warnings.push(format!(
                "ON CONFLICT DO NOTHING cannot follow an updated row through step \"{}\", so an update may give a key of table '{}' to \
                 another of its rows. To keep the oldest, choose it by a column that does not change: row_number() OVER (PARTITION BY key \
                 ORDER BY created) = 1",
                self.steps[id].name, table.name
            ));
        }
        Ok(())
    }
}
