//! Lowers a temporal join whose left side is a changelog (ADR 42).
//!
//! The join forgets a version once the watermark has passed the next one, but a row may be updated or deleted long after. So a step behind
//! it keeps the version of each join key and time for as long as a row has them. Conditions are checked behind that step: an update may
//! make a row pass them.

use crate::names::from::temporal::TemporalJoin;
use crate::names::values::compile::{compile, compile_field_access};
use crate::planner::Planner;
use crate::planner::analytic::over::each_once;
use crate::planner::requirements::Requirement;
use crate::planner::stream::{ProjectBuilder, Role, Stream};
use arrow::datatypes::{DataType, Field, FieldRef, Fields, Metadata, Schema};
use datafusion_common::{DFSchema, JoinType};
use datafusion_expr::logical_plan::builder::build_join_schema;
use datafusion_expr::logical_plan::{LogicalPlan, UserDefinedLogicalNodeCore};
use datafusion_expr::{Expr as Logical, ExprSchemable, ident, lit, when};
use datafusion_functions::core::expr_fn::r#struct;
use highwater_core::error::{Error, Result};
use highwater_plan::expr::{Expr, from_datafusion};
use highwater_plan::{Action, AsOf, Emit, Input, JoinKind, JoinScope, JoinSide, JoinStep, KeptResultsStep, Route};
use std::sync::Arc;

/// Names of columns that no query sees. The time of the version is NULL if there is none.
const VERSION: &str = "version";
const VERSION_TIME: &str = "__version_time";
const IS_MATCH: &str = "__is_match";

impl Planner<'_> {
    /// `join` without the filters of its left side, and their condition. None if it is lowered as it is.
    pub(in crate::planner) fn with_lifted_filters(
        &self,
        join: &TemporalJoin,
        keep: Option<&Logical>,
    ) -> Result<Option<(TemporalJoin, Option<Logical>)>> {
        if !self.is_required(&Requirement::Unfiltered(join.left.as_ref().clone())) {
            return Ok(None);
        }
        self.lift_from_left(join, keep).map_err(from_datafusion)
    }

    /// Lowers `join` [before the filters](super::lifted_filters) of its left side, of which `keep` is the last. None if there are no such
    /// filters, or if that side is not known to be a changelog.
    pub(super) fn filter_behind_join(
        &mut self,
        join: &TemporalJoin,
        keep: Option<&Logical>,
        emit_final: bool,
    ) -> Result<Option<Stream>> {
        let Some((lifted, passes)) = self.with_lifted_filters(join, keep)? else { return Ok(None) };
        let mut stream = self.temporal(&lifted, None, emit_final)?;
        if let Some(passes) = &passes {
            self.filter(&mut stream, passes, lifted.schema())?;
        }
        let columns = Vec::from_iter(join.schema().columns().into_iter().map(Logical::Column));
        self.project(&mut stream, &columns, lifted.schema(), join.schema())?;
        Ok(Some(stream))
    }

    /// Joins each of the changing rows on the left with its version, or with NULL. The columns are those of both `streams`, then the time of
    /// the version.
    pub(super) fn changes_with_versions(
        &mut self,
        mut streams: [Stream; 2],
        keys: [Vec<usize>; 2],
        as_of: AsOf,
    ) -> Result<Stream> {
        let [left, right] = &mut streams;
        let time = left.rows.field(as_of.times[0]).clone();
        let mut builder = ProjectBuilder::of_all(left);
        builder.add(Expr::column(time.name(), as_of.times[0]), Arc::new(time.with_name("due time")), Role::None);
        builder.apply(left);
        self.materialize(left)?;
        self.materialize(right)?;

        let mut own = left.passed_on();
        let hidden = own.len();
        let mut place_in_output = |row: usize| {
            own.iter().position(|other| *other == row).unwrap_or_else(|| {
                own.push(row);
                own.len() - 1
            })
        };
        let chosen_by: Vec<usize> = keys[0].iter().chain(&as_of.times[..1]).map(|row| place_in_output(*row)).collect();
        let place = left.place.map(place_in_output);
        let hidden = hidden..own.len();
        let version = [right.row_places(), vec![as_of.times[1]]].concat();
        let version_width = version.len();
        let [left_keys, right_keys] = keys;
        let sides = [JoinSide { keys: left_keys, output: own }, JoinSide { keys: right_keys, output: version }];
        let spec = JoinStep {
            kind: JoinKind::Left,
            scope: JoinScope::AsOf(as_of),
            sides,
            condition: None,
            nulls_equal: false,
        };
        let inputs = Vec::from([0, 1].map(|side| Input { from: streams[side].base, route: spec.route(side) }));
        let of_left = |side: usize, role: Role| if side == 0 { role } else { Role::None };
        let mut stream = self.join_step(&streams, spec, Some((inputs, Emit::Updating)), of_left);
        self.set_expiry(stream.base, &streams[1]);
        stream.hide(hidden);
        stream.place = place;
        stream.late = std::mem::take(&mut streams[0].late);

        self.keep_versions(&mut stream, each_once(&chosen_by), version_width)?;
        // only rows that are forgotten upstream are never retracted; forgetting the versions of others would falsify their retractions
        if self.steps.properties(streams[0].base).retention.may_forget {
            self.set_forgetting(stream.base, &streams[0]);
        } else if self.steps.properties(streams[0].base).retention.grows_with.is_some()
            && (self.inherited_retention(&streams[0]).is_some() || self.forgets_after(&streams[0]).is_some())
        {
            self.warnings.push(format!(
                "no time to live bounds step \"{}\": a row may be deleted at any time, and needs its version then. Allow for state as \
                 large as the left side of the join",
                self.steps[stream.base].name
            ));
        }
        Ok(stream)
    }

    /// Replaces the last `width` columns of `stream` by the values that the first present row with the same columns `chosen_by` had.
    fn keep_versions(&mut self, stream: &mut Stream, chosen_by: Vec<usize>, width: usize) -> Result<()> {
        let joined = ProjectBuilder::of_all(stream);
        let first = joined.fields.len() - width;
        let numbered = |(n, field): (usize, &FieldRef)| field.as_ref().clone().with_name(format!("c{n}"));
        let parts = Schema::new(joined.fields[first..].iter().enumerate().map(numbered).collect::<Fields>());
        let packed = r#struct(parts.fields().iter().map(|part| ident(part.name())).collect());
        let scope = DFSchema::try_from(parts.clone()).map_err(from_datafusion)?;
        let version = Field::new(VERSION, packed.get_type(&scope).map_err(from_datafusion)?, true);
        let packed = compile(&packed, &scope, &parts)?.replace_columns(|n, _| joined.exprs[first + n].clone())?;
        let mut builder = ProjectBuilder::default();
        for (row, field) in joined.fields[..first].iter().enumerate() {
            builder.copy(stream, row, field.name());
        }
        builder.add(packed, Arc::new(version.clone()), Role::None);
        builder.apply(stream);
        self.materialize(stream)?;

        let input = Input { from: stream.base, route: Route::Key(chosen_by.clone()) };
        let action = Action::KeptResults(KeptResultsStep { arguments: chosen_by, call: Expr::column(VERSION, first) });
        let kept = Arc::new(version.clone().with_name("kept version"));
        let rows = Arc::new(Schema::new(stream.rows.fields().iter().cloned().chain([kept]).collect::<Fields>()));
        stream.base = self.step("versions of present rows".to_owned(), action, vec![input], rows, Emit::Updating);

        let DataType::Struct(names) = version.data_type().clone() else {
            return Err(Error::internal("a version is no struct"));
        };
        let mut unpacked = joined;
        for (column, part) in unpacked.exprs[first..].iter_mut().zip(&names) {
            *column = compile_field_access(&version, &Expr::column("kept version", first + 1), part.name())?;
        }
        unpacked.apply(stream);
        Ok(())
    }

    /// Turns the results of [`Planner::changes_with_versions`] into those of `join`, whose inputs are `plans`. Only versions that meet
    /// `condition` match.
    pub(super) fn match_kept_versions(
        &mut self,
        stream: &mut Stream,
        join: &TemporalJoin,
        plans: [&LogicalPlan; 2],
        condition: Option<Logical>,
    ) -> Result<()> {
        let both = build_join_schema(plans[0].schema(), plans[1].schema(), &JoinType::Left).map_err(from_datafusion)?;
        let with_column = |field: Field| {
            let added = DFSchema::from_unqualified_fields(vec![field].into(), Metadata::new());
            added.and_then(|added| both.join(&added)).map_err(from_datafusion)
        };
        let time = stream.row_places().pop().ok_or_else(|| Error::internal("a version has no time"))?;
        let schema = with_column(stream.rows.field(time).clone().with_name(VERSION_TIME))?;
        let has_version = ident(VERSION_TIME).is_not_null();
        match condition {
            None if join.outer => {}
            None => self.filter(stream, &has_version, &schema)?,
            Some(condition) if !join.outer => self.filter(stream, &has_version.and(condition), &schema)?,
            Some(condition) => {
                let columns = Vec::from_iter(both.columns().into_iter().map(Logical::Column));
                let is_match = when(has_version.and(condition), lit(true)).end().map_err(from_datafusion)?;
                let marked = with_column(Field::new(IS_MATCH, DataType::Boolean, true))?;
                self.project(stream, &[columns.as_slice(), &[is_match]].concat(), &schema, &marked)?;
                let (own, of_version) = columns.split_at(plans[0].schema().fields().len());
                let if_matched =
                    |column: &Logical| when(ident(IS_MATCH), column.clone()).end().map_err(from_datafusion);
                let padded = of_version.iter().map(if_matched).collect::<Result<Vec<_>>>()?;
                self.project(stream, &[own, &padded].concat(), &marked, &both)?;
            }
        }
        stream.columns.truncate(plans[0].schema().fields().len() + join.right.schema().fields().len());
        Ok(())
    }
}
