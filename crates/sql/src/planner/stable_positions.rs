//! Gives the rows of a keyed change stream [positions that survive updates](StablePosition), on their way to `ON CONFLICT DO NOTHING`.
//!
//! The stream has a column of them for each such table, beside the positions of the last updates, which other queries may need.

use super::Planner;
use super::positions::{Carry, Demand};
use super::stream::Stream;
use highwater_connector as connector;
use highwater_core::error::Result;
use highwater_plan::expr::Expr;
use highwater_plan::{Action, Position, RetractionMatching, StablePosition, StepId, determinants_of_key};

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

    /// Lets the steps before `id`, whose rows are written to `table`, compute their stable positions. Warns of those that have none.
    pub(super) fn fill_stable_positions(&mut self, id: StepId, table: &connector::Table) -> Result<()> {
        for (id, values) in determinants_of_key(&self.steps, id, &table.primary_key)? {
            let step = &mut self.steps[id];
            let has_positions = step.schema.index_of(Position::field().name()).is_ok();
            match (&mut step.action, step.schema.index_of(Position::stable_field(&table.name).name())) {
                (Action::Upsert { stable_positions, .. }, Ok(column)) => {
                    // they are also evaluated for rows that a filter would have kept from them
                    let determinants = values.iter().map(Expr::with_null_for_failures).collect::<Result<_>>()?;
                    stable_positions.push(StablePosition { column, determinants });
                }
                (Action::MatchRetractions(RetractionMatching::Positions) | Action::Top(_), _) if has_positions => {
                    self.warnings.push(format!(
                        "step \"{}\" replaces rows by new ones, so ON CONFLICT DO NOTHING then writes the next oldest row of a key to table \
                         '{}'. To keep a row through updates, read a change stream with a PRIMARY KEY, or choose the row by a column that \
                         does not change: row_number() OVER (PARTITION BY key ORDER BY created) = 1",
                        step.name, table.name
                    ));
                }
                _ => {}
            }
        }
        Ok(())
    }
}
