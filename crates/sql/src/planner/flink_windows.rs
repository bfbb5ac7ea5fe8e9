//! Windows in Flink's dialect, which differ at their end boundary.
//!
//! `window_time` is a millisecond before the end, not a microsecond. A row that comes exactly the gap after the last one belongs to its
//! session: so the gap is planned a microsecond longer, and the results have the end without it.

use super::Planner;
use super::stream::{Bound, Pending, Place, ProjectBuilder, Role, Stream};
use crate::names::compile::compile;
use crate::text::settings::Dialect;
use arrow::datatypes::{FieldRef, IntervalMonthDayNano};
use datafusion_common::{Column, DFSchema, ScalarValue, TableReference};
use datafusion_expr::{Expr as Logical, lit};
use highwater_core::error::Result;
use highwater_core::time::Micros;
use highwater_plan::expr::{Expr, from_datafusion};
use std::sync::Arc;

const MILLISECOND: Micros = 1000;

impl Planner<'_> {
    /// `windows` so that sessions include a row that comes exactly the gap after the last one, if they are Flink's.
    pub(super) fn with_last_row(&self, windows: Pending) -> Pending {
        match windows {
            Pending::Sessions { gap, partition } if self.dialect == Dialect::Flink => {
                Pending::Sessions { gap: gap + 1, partition }
            }
            other => other,
        }
    }

    /// Sets the bounds of the newest windows in the rows of `stream` to those of Flink, if it is their dialect.
    pub(super) fn set_window_times(&mut self, stream: &mut Stream, sessions: bool) -> Result<()> {
        let is_read = |row: usize| stream.columns.contains(&Place::Row(row));
        let earlier = |(row, role): (usize, &Role)| match role {
            Role::Window(id, Bound::Time) if *id == self.windows && is_read(row) => {
                Some((row, if sessions { MILLISECOND } else { MILLISECOND - 1 }))
            }
            Role::Window(id, Bound::End) if *id == self.windows && sessions => Some((row, 1)),
            _ => None,
        };
        if self.dialect != Dialect::Flink {
            return Ok(());
        }
        let changed: Vec<(usize, Micros)> = stream.roles.iter().enumerate().filter_map(earlier).collect();
        if sessions {
            // sessions close a microsecond after the end that their results show
            self.steps[stream.base].lateness += 1;
        }
        if changed.is_empty() {
            return Ok(());
        }
        let numbered = stream.rows.fields().iter().enumerate();
        let numbered: Vec<(Option<TableReference>, FieldRef)> =
            numbered.map(|(n, field)| (None, Arc::new(field.as_ref().clone().with_name(format!("c{n}"))))).collect();
        let numbered = DFSchema::new_with_metadata(numbered, Default::default()).map_err(from_datafusion)?;
        let mut builder = ProjectBuilder::default();
        for (row, field) in stream.rows.fields().iter().enumerate() {
            let value = match changed.iter().find(|(column, _)| *column == row) {
                Some((_, by)) => {
                    let by = ScalarValue::IntervalMonthDayNano(Some(IntervalMonthDayNano::new(0, 0, by * 1000)));
                    let value = Logical::Column(Column::from_name(format!("c{row}"))) - lit(by);
                    compile(&value, &numbered, &stream.rows)?
                }
                None => Expr::column(field.name(), row),
            };
            builder.add(value, Arc::clone(field), stream.roles[row]);
        }
        builder.apply(stream);
        Ok(())
    }
}
