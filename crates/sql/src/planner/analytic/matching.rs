//! Lowers `MATCH_RECOGNIZE` to its step.

use crate::names::from::hints::Retention;
use crate::names::from::match_rows::MatchRows;
use crate::planner::Planner;
use crate::planner::order::positions::{Ties, as_position};
use crate::planner::requirements::Carry;
use crate::planner::stream::{Bound, PositionOf, Role, Stream};
use arrow::datatypes::{Field, Fields, Schema};
use datafusion_expr::logical_plan::LogicalPlan;
use highwater_core::error::{Error, Result};
use highwater_core::time::Micros;
use highwater_plan::expr::Expr;
use highwater_plan::{Action, Emit, End, Input, Matching, Navigation, Position, Reading, SortColumn};
use std::sync::Arc;

impl Planner<'_> {
    /// Adds a step that matches a pattern in the rows of each partition.
    pub(in crate::planner) fn matches(&mut self, plan: &LogicalPlan, node: &MatchRows, last: bool) -> Result<Stream> {
        let mut stream = self.lower_input(plan, &node.input, last)?;
        if stream.emit == Emit::Updating {
            return Err(Error::unsupported(format!(
                "MATCH_RECOGNIZE over {} is not supported: it takes append-only rows",
                self.changing(stream.base)
            ))
            .help("give the GROUP BY before it a window, or end the INSERT with EMIT FINAL if the input ends"));
        }
        let ttl = self.longest_ttl(&stream);
        // no match lasts longer than its first row counts
        let spec = &Arc::new(Matching {
            within: node.spec.within.into_iter().chain(ttl).min(),
            ..Matching::clone(&node.spec)
        });
        let columns = node.input.schema().fields();
        let positions = stream.positions().len();
        self.project_with_positions(&mut stream, columns, positions)?;
        let time = columns[spec.time].name();
        if !matches!(stream.roles[spec.time], Role::Time | Role::Window(_, Bound::Time)) {
            return Err(Error::invalid(format!(
                "MATCH_RECOGNIZE needs event time, and no watermark covers column '{time}'"
            ))
            .help("ORDER BY the column that WATERMARK FOR names, as the table or MATCH_ROWTIME() gives it"));
        }
        let keys = self.add_keys(&mut stream, &spec.keys)?;
        let sorted = self.add_keys(&mut stream, &spec.order.iter().map(|sort| sort.column).collect::<Vec<_>>())?;
        self.materialize(&mut stream)?;
        let mut name = format!("match {spec}");
        if !spec.keys.is_empty() {
            let keys: Vec<&str> = spec.keys.iter().map(|key| columns[*key].name().as_str()).collect();
            name.push_str(&format!(" by {}", keys.join(", ")));
        }
        let by_time = SortColumn { column: spec.time, descending: false, nulls_first: false };
        let by_arrival = self.with_ties_broken(plan, &stream, &[by_time], Some(Ties::FirstArrival)).split_off(1);
        // in Flink a match is shorter than WITHIN
        let within = spec.within.map(|within| within - Micros::from(self.follows_flink()));
        let mut matching = Matching { within, keys, ..with_hidden_columns(spec, &stream.rows, columns.len())? };
        matching.order.iter_mut().zip(sorted).for_each(|(sort, column)| sort.column = column);
        matching.order.extend(by_arrival);
        let input = Input { from: stream.base, route: matching.route() };
        let mut fields = node.schema.fields().to_vec();
        let width = fields.len();
        if self.query.context.carry != Carry::Nothing {
            let count = measure_positions(&mut matching, &stream)?;
            fields.resize(width + count, Arc::new(Field::clone(&Position::field()).with_nullable(true)));
        }
        let rows = Arc::new(Schema::new(fields));
        let base = self.step(name, Action::Match(Arc::new(matching)), vec![input], Arc::clone(&rows), Emit::Append);
        let mut matches = Stream::of_step(base, rows, Emit::Append);
        matches.roles[width..].fill(Role::Position(PositionOf::Row));
        matches.hide_positions();
        matches.retention = ttl.map(Retention::For);
        for (n, value) in spec.measures.values.iter().enumerate() {
            // the readings' columns come after those of the input
            let reading = value.as_column().and_then(|column| column.checked_sub(columns.len()));
            if reading.is_some_and(|reading| matches!(spec.measures.reads[reading], Reading::Rowtime)) {
                matches.roles[spec.keys.len() + n] = Role::Time;
            }
        }
        Ok(matches)
    }
}

/// Adds measures with the time and the positions of the last row of a match, then those of its first row. Returns their number.
fn measure_positions(matching: &mut Matching, input: &Stream) -> Result<usize> {
    let positions = input.positions().into_iter().map(|row| Expr::column(input.rows.field(row).name(), row));
    let of_row: Vec<Expr> = [as_position(&input.rows, matching.time)?].into_iter().chain(positions).collect();
    let measures = &mut matching.measures;
    let mut fields = measures.schema.fields().to_vec();
    measures.values.extend(of_row.iter().cloned());
    for value in &of_row {
        measures.reads.push(Reading::Row { variable: None, from: End::First, offset: 0, value: value.clone() });
        measures.values.push(Expr::column(Position::field().name(), fields.len()));
        fields.push(Arc::new(Field::clone(&Position::field()).with_nullable(true)));
    }
    measures.schema = Arc::new(Schema::new(fields));
    Ok(2 * of_row.len())
}

/// `spec` for `rows`, which have hidden columns after the `width` that it knows.
fn with_hidden_columns(spec: &Matching, rows: &Schema, width: usize) -> Result<Matching> {
    let hidden = rows.fields().len() - width;
    let moved = |column: usize, name: &str| Expr::column(name, if column < width { column } else { column + hidden });
    let widen = |navigation: &mut Navigation| -> Result<()> {
        let (own, readings) = navigation.schema.fields().split_at(width);
        let fields: Fields = own.iter().chain(&rows.fields()[width..]).chain(readings).cloned().collect();
        navigation.schema = Arc::new(Schema::new(fields));
        navigation.values =
            navigation.values.iter().map(|value| value.replace_columns(moved)).collect::<Result<_>>()?;
        Ok(())
    };
    let mut spec = spec.clone();
    let conditions = spec.pattern.iter_mut().filter_map(|variable| variable.condition.as_mut());
    conditions.chain([&mut spec.measures]).try_for_each(widen)?;
    Ok(spec)
}
