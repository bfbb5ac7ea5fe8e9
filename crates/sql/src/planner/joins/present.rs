//! Lowers the processing-time temporal join, `JOIN t FOR SYSTEM_TIME AS OF PROCTIME()`, where `t` is a source table. Each row is joined
//! with the rows that `t` has at the end of the row's epoch; later changes of `t` do not update the result. A bounded `t` is read to its
//! end before the other input.

use super::join::condition;
use super::temporal::equal;
use crate::names::from::temporal::TemporalJoin;
use crate::planner::Planner;
use crate::planner::requirements::Carry;
use crate::planner::stream::{Role, Stream};
use crate::planner::windows::assign_windows;
use arrow::datatypes::{DataType, Field, Schema};
use datafusion_common::{JoinConstraint, JoinType, NullEquality};
use datafusion_expr::Expr as Logical;
use datafusion_expr::logical_plan::{Filter, Join, LogicalPlan};
use datafusion_expr::utils::conjunction;
use highwater_core::error::{Error, Result};
use highwater_plan::expr::from_datafusion;
use highwater_plan::{
    Action, CollectionInputStep, Emit, Input, JoinKind, JoinScope, JoinSide, JoinStep, PresentEpochs, Route,
};
use std::sync::Arc;

impl Planner<'_> {
    /// Joins the rows of the left input that meet `keep` with the present rows of the right one.
    pub(super) fn join_present(
        &mut self,
        join: &TemporalJoin,
        keep: Option<Logical>,
        emit_final: bool,
    ) -> Result<Stream> {
        if self.is_table(&join.right, emit_final) {
            return self.join(&as_regular_join(join, keep)?, emit_final);
        }
        let (on, rest) = keys_and_filter(join);
        let plans: [&LogicalPlan; 2] = [&join.left, &join.right];
        let mut left = self.lower(plans[0], emit_final)?;
        if let Some(keep) = &keep {
            self.filter(&mut left, keep, plans[0].schema())?;
        }
        if left.emit == Emit::Updating {
            let changing = self.changing(left.base);
            let error = format!(
                "FOR SYSTEM_TIME AS OF PROCTIME() needs append-only rows on the left side of the join, not {}",
                changing.trim_end_matches(',')
            );
            return Err(Error::invalid(error).help("leave it out: a JOIN of results that change is kept up to date"));
        }
        let table = |planner: &mut Self| planner.carrying(Carry::Nothing, |planner| planner.lower(plans[1], false));
        let mut streams = [left, self.feeding_windows(None, table)?];
        let mut keys = [Vec::new(), Vec::new()];
        for (side, stream) in streams.iter_mut().enumerate() {
            assign_windows(self, stream)?;
            stream.compact();
            let values: Vec<&Logical> = on.iter().map(|pair| if side == 0 { &pair.0 } else { &pair.1 }).collect();
            keys[side] = self.with_keys(stream, &values, plans[side].schema())?;
        }
        let condition = rest.map(|rest| condition(&rest, &streams, &plans)).transpose()?;
        for stream in &mut streams {
            self.materialize(stream)?;
        }
        let [mut left, mut right] = streams;
        let from = self.pass_on(&mut left, &keys[0]);
        self.keep_whole_table(right.base);
        let held = self.collection_edge(&right, &keys[1], "a join with the present rows of a table")?;
        right.emit = self.steps[held.from].emit;
        let mut outputs = [left.passed_on(), right.row_places()];
        let mark = left.row_places().len();
        outputs[0].push(left.rows.fields().len() - 1);
        let [left_keys, right_keys] = keys;
        let [left_output, right_output] = outputs;
        let sides =
            [JoinSide { keys: left_keys, output: left_output }, JoinSide { keys: right_keys, output: right_output }];
        let kind = if join.outer { JoinKind::Left } else { JoinKind::Inner };
        let join_spec = JoinStep { kind, scope: JoinScope::Always, sides, condition, nulls_equal: false };
        let edges = Some((vec![Input { from, route: Route::Forward }, held], Emit::Append));
        let of_left = |side: usize, role: Role| if side == 0 { role } else { Role::None };
        let mut joined = self.join_step(&[left, right], join_spec, edges, of_left);
        joined.columns.remove(mark);
        Ok(joined)
    }

    /// Adds a step by which the rows of `stream` enter a collection for one epoch. They get a last column, which tells epochs apart.
    fn pass_on(&mut self, stream: &mut Stream, keys: &[usize]) -> usize {
        let mark = Arc::new(Field::new("odd epoch", DataType::Boolean, false));
        let rows = Arc::new(Schema::new(stream.rows.fields().iter().cloned().chain([mark]).collect::<Vec<_>>()));
        let route = Route::by_key(keys.to_vec());
        let name = format!("pass on {}", self.steps[stream.base].name);
        let input = Input { from: stream.base, route };
        let input_spec = CollectionInputStep { presence: PresentEpochs::Own, ..CollectionInputStep::default() };
        let base = self.step(name, Action::CollectionInput(input_spec), vec![input], Arc::clone(&rows), Emit::Updating);
        (stream.base, stream.rows, stream.emit) = (base, rows, Emit::Updating);
        stream.roles.push(Role::None);
        base
    }
}

/// `join` of the left rows that meet `keep`, for a bounded table on the right.
pub(in crate::planner) fn as_regular_join(join: &TemporalJoin, keep: Option<Logical>) -> Result<Join> {
    let mut left = Arc::clone(&join.left);
    if let Some(keep) = keep {
        left = Arc::new(LogicalPlan::Filter(Filter::try_new(keep, left).map_err(from_datafusion)?));
    }
    let (on, rest) = keys_and_filter(join);
    let kind = if join.outer { JoinType::Left } else { JoinType::Inner };
    let nulls = NullEquality::NullEqualsNothing;
    Join::try_new(left, Arc::clone(&join.right), on, rest, kind, JoinConstraint::On, nulls, false)
        .map_err(from_datafusion)
}

fn keys_and_filter(join: &TemporalJoin) -> (Vec<(Logical, Logical)>, Option<Logical>) {
    let (pairs, rest) = equal(join);
    (pairs.into_iter().map(|([left, right], _)| (left, right)).collect(), conjunction(rest))
}
