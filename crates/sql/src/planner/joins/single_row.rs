//! The cardinality check of a scalar subquery in `WHERE x = (SELECT …)`, which is planned as an equi-join.
//!
//! It is added during lowering: a logical node would change the join strategy, and could turn append-only results into updating ones.

use crate::planner::Planner;
use crate::planner::stream::Stream;
use crate::planner::windows::assign_windows;
use crate::queries::single_values::{OnlyRow, is_only_row};
use arrow::datatypes::{DataType, Field, Schema};
use datafusion_common::DFSchema;
use datafusion_expr::{LogicalPlan, col};
use highwater_core::error::Result;
use highwater_plan::expr::from_datafusion;
use highwater_plan::{EarliestStep, Emit, SortColumn};

const NUMBER: &str = "__row_number";

impl Planner<'_> {
    /// Lowers `subquery`, with steps that fail if it has several rows.
    pub(in crate::planner) fn single_row(&mut self, subquery: &LogicalPlan, emit_final: bool) -> Result<Stream> {
        let stream = self.lower(subquery, emit_final)?;
        let retracts_expired_rows = self.inherited_retention(&stream).is_some() && !self.query.context.append_only;
        if stream.emit != Emit::Updating && !retracts_expired_rows {
            return self.refuse_second_row(stream, subquery.schema());
        }
        let OnlyRow { totals, exists, value } = OnlyRow::of(subquery).map_err(from_datafusion)?;
        let mut row = self.aggregate(stream, &totals, emit_final)?;
        self.filter(&mut row, &exists, &totals.schema)?;
        self.project(&mut row, &[value], &totals.schema, subquery.schema())?;
        Ok(row)
    }

    /// Numbers the append-only rows of `stream`, whose column `schema` has, and fails at the second.
    fn refuse_second_row(&mut self, stream: Stream, schema: &DFSchema) -> Result<Stream> {
        let mut stream = stream.for_deduplication();
        assign_windows(self, &mut stream)?;
        stream.compact();
        self.materialize(&mut stream)?;
        let by_time =
            stream.expiry_columns().pop().map(|column| SortColumn { column, descending: false, nulls_first: false });
        let spec = EarliestStep::new(Vec::new(), Vec::from_iter(by_time), 2);
        let mut numbered = self.deduplicate(stream, "only row of a subquery".to_owned(), spec)?;
        let number = DFSchema::try_from(Schema::new(vec![Field::new(NUMBER, DataType::UInt64, false)]));
        let schema = number.and_then(|number| schema.join(&number)).map_err(from_datafusion)?;
        self.filter(&mut numbered, &is_only_row(col(NUMBER)), &schema)?;
        numbered.columns.pop();
        Ok(numbered)
    }
}
