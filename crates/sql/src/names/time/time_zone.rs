//! Flink's `table.local-time-zone`: the zone in which an instant (`TIMESTAMP_LTZ`) has a date and a time of day.
//!
//! Rows, watermarks and state stay in UTC. Once types are coerced, a conversion is added wherever an expression goes from an instant to a
//! local time or back. Windows have [rules of their own](bounds).

mod bounds;

use crate::names::from::windows::WindowAssign;
use crate::names::values::simplifier::changed;
use crate::text::types::UTC;
use arrow::array::timezone::Tz;
use arrow::datatypes::{DataType, TimeUnit};
use datafusion_common::config::ConfigOptions;
use datafusion_common::tree_node::Transformed;
use datafusion_common::{Column, DFSchema, Result};
use datafusion_expr::expr::{Between, InSubquery, ScalarFunction};
use datafusion_expr::logical_plan::LogicalPlan;
use datafusion_expr::{BinaryExpr, Cast, Expr, ExprSchemable, Operator, TryCast, binary_expr, cast, lit};
use highwater_core::error::Error;
use highwater_functions::temporal::zones::{from_local, from_unixtime, is_to_local, to_local};
use highwater_functions::zone_named;
use highwater_plan::expr::ScalarFunction as UserFunction;
use highwater_plan::expr::tree::{Tree, rewrite_plan};
use std::sync::Arc;

/// Functions that read the date or the time of day of their argument.
const CALENDAR: [&str; 12] = [
    "year",
    "quarter",
    "month",
    "week",
    "dayofyear",
    "dayofmonth",
    "dayofweek",
    "hour",
    "minute",
    "second",
    "date_part",
    "text_of_value",
];

/// Matches the text of a time that ends with its own offset or zone.
const TEXT_WITH_ZONE: &str = r"^.{11,}[-+A-Za-z]";

/// Matches a pattern of times that reads an offset.
const PATTERN_WITH_ZONE: &str = r"^([^']|'[^']*')*[XZ]";

/// Arrow's name for the zone that Java calls `name`.
pub(crate) fn parse(name: &str) -> Result<String, Error> {
    zone_named(name).map(|zone| zone.to_string()).ok_or_else(|| {
        Error::invalid(format!("'{name}' is not a time zone"))
            .help("write a name such as 'Asia/Shanghai', or an offset such as 'GMT+08:00'")
    })
}

/// The local time zone; None for UTC, which needs no conversions.
pub(crate) fn of(options: &ConfigOptions) -> Option<Tz> {
    options.execution.time_zone.as_ref().map(|zone| zone.as_str()).filter(|zone| *zone != UTC)?.parse().ok()
}

/// True if the windows of `assign` go by local time: there is a zone, and they are over instants.
pub(crate) fn has_local_windows(assign: &WindowAssign, options: &ConfigOptions) -> bool {
    of(options).is_some() && bounds::is_over_instants(assign)
}

/// Adds the conversions to `plan`, whose types must be coerced.
pub(crate) fn localize_times(plan: LogicalPlan, options: &ConfigOptions) -> Result<LogicalPlan> {
    let Some(zone) = of(options) else { return Ok(plan) };
    let outer_bounds = bounds::visible_to_subqueries(&plan)?;
    let localized = rewrite_plan(plan, |node| {
        let bounds = bounds::of_inputs(&node);
        let node = changed(bounds::localize_node(node, zone)?, |expr, schema| {
            Conversions { zone, schema, bounds: &bounds, outer_bounds: &outer_bounds }.root(expr)
        })?;
        Ok(Transformed::yes(node.data))
    });
    localized.map(|localized| localized.data)
}

/// Adds the conversions to an expression over `schema`, whose types must be coerced.
pub(crate) fn localize_value(expr: Expr, schema: &DFSchema, options: &ConfigOptions) -> Result<Expr> {
    let Some(zone) = of(options) else { return Ok(expr) };
    Ok(Conversions { zone, schema, bounds: &[], outer_bounds: &[] }.value(expr)?.data)
}

/// Converts the window bounds among the results of a whole query to local times.
pub(crate) fn localize_results(plan: LogicalPlan, options: &ConfigOptions) -> Result<LogicalPlan> {
    match of(options) {
        Some(zone) => bounds::as_local_times(&plan, zone),
        None => Ok(plan),
    }
}

/// Rewrites the expressions of one node.
struct Conversions<'a> {
    zone: Tz,
    schema: &'a DFSchema,
    /// The window bounds that are in UTC: of the node's inputs, and of the queries around it.
    bounds: &'a [Column],
    outer_bounds: &'a [Column],
}

impl Conversions<'_> {
    /// Rewrites a whole expression. A bound that is only passed on, or used as a key, stays in UTC.
    fn root(&self, expr: Expr) -> Result<Transformed<Expr>> {
        match expr {
            Expr::Column(_) => Ok(Transformed::no(expr)),
            Expr::Alias(_) | Expr::GroupingSet(_) => expr.map_children(|inner| self.root(inner)),
            Expr::WindowFunction(mut call) => {
                let args = std::mem::take(&mut call.params.args).into_iter();
                call.params.args =
                    args.map(|arg| if self.is_bound(&arg) { to_local(arg, self.zone) } else { arg }).collect();
                Ok(Transformed::yes(Expr::WindowFunction(call).map_children(|inner| self.root(inner))?.data))
            }
            other => self.value(other),
        }
    }

    fn value(&self, expr: Expr) -> Result<Transformed<Expr>> {
        if self.is_bound(&expr) {
            return Ok(Transformed::yes(to_local(expr, self.zone)));
        }
        if is_to_local(&expr) || self.is_right_in_utc(&expr) {
            return Ok(Transformed::no(expr));
        }
        let mut expr = expr.map_children(|inner| self.value(inner))?.data;
        if let Expr::ScalarSubquery(subquery) | Expr::InSubquery(InSubquery { subquery, .. }) = &mut expr {
            subquery.subquery = Arc::new(bounds::as_local_times(&subquery.subquery, self.zone)?);
        }
        Ok(Transformed::yes(match expr {
            Expr::ScalarFunction(call) if !call.func.inner().is::<UserFunction>() => self.call(call),
            other => self.cast(other)?,
        }))
    }

    fn cast(&self, mut whole: Expr) -> Result<Expr> {
        let (Expr::Cast(Cast { expr, field }) | Expr::TryCast(TryCast { expr, field })) = &mut whole else {
            return Ok(whole);
        };
        let is_local = |of: &DataType| !is_instant(of) && (of.is_temporal() || of.is_string());
        let (from, to) = (expr.get_type(self.schema)?, field.data_type());
        if is_instant(&from) && is_local(to) {
            **expr = cast(to_local(std::mem::take(expr), self.zone), DataType::Timestamp(TimeUnit::Microsecond, None));
        } else if is_local(&from) && is_instant(to) {
            let has_zone = if from.is_string() { matches(expr, TEXT_WITH_ZONE) } else { lit(false) };
            return Ok(from_local(whole, self.zone, has_zone));
        }
        Ok(whole)
    }

    fn call(&self, ScalarFunction { func, args }: ScalarFunction) -> Expr {
        let has_instants = |arg: &Expr| arg.get_type(self.schema).is_ok_and(|of| contains_instants(&of));
        let with = |convert: &dyn Fn(Expr) -> Expr| {
            func.call(args.iter().cloned().map(|arg| if has_instants(&arg) { convert(arg) } else { arg }).collect())
        };
        let over_local_times = || with(&|instant| to_local(instant, self.zone));
        let instants = args.iter().filter(|arg| has_instants(arg)).count();
        match func.name() {
            "from_unixtime" => from_unixtime(args, self.zone),
            "unix_timestamp" => {
                let has_zone = args.get(1).map_or(lit(false), |pattern| matches(pattern, PATTERN_WITH_ZONE));
                from_local(func.call(args), self.zone, has_zone)
            }
            // a pattern may ask for the offset, which these functions take from the type
            "date_format" | "to_char" => with(&|instant| {
                cast(instant, DataType::Timestamp(TimeUnit::Microsecond, Some(self.zone.to_string().into())))
            }),
            "floor_time" | "ceil_time" | "date_trunc" if instants == 1 => {
                from_local(over_local_times(), self.zone, lit(false))
            }
            "timestampdiff" if instants == 1 => over_local_times(),
            // days begin at local midnight, but an hour that the clocks skip is not counted
            "date_diff" if instants == 1 || !is_unit_of_clock(&args[0]) => over_local_times(),
            name if CALENDAR.contains(&name) => over_local_times(),
            _ => func.call(args),
        }
    }

    fn is_bound(&self, expr: &Expr) -> bool {
        match expr {
            Expr::Column(column) => self.bounds.contains(column),
            Expr::OuterReferenceColumn(_, column) => self.outer_bounds.contains(column),
            _ => false,
        }
    }

    /// True for a bound that is cast to an instant, and for comparisons among bounds and instants: joins are recognised by these.
    fn is_right_in_utc(&self, expr: &Expr) -> bool {
        match expr {
            Expr::Cast(cast) => is_instant(cast.field.data_type()) && self.is_utc(&cast.expr),
            Expr::BinaryExpr(BinaryExpr { left, right, .. }) => self.is_utc(left) && self.is_utc(right),
            Expr::Between(Between { expr, low, high, .. }) => [expr, low, high].iter().all(|side| self.is_utc(side)),
            _ => false,
        }
    }

    /// True for a column in UTC, perhaps moved by a constant.
    fn is_utc(&self, expr: &Expr) -> bool {
        match expr {
            Expr::Column(_) | Expr::OuterReferenceColumn(..) => {
                self.is_bound(expr) || expr.get_type(self.schema).is_ok_and(|of| is_instant(&of))
            }
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::Plus | Operator::Minus, right }) => {
                matches!(**right, Expr::Literal(..)) && self.is_utc(left)
            }
            Expr::Cast(_) => self.is_right_in_utc(expr),
            _ => false,
        }
    }
}

fn matches(text: &Expr, regex: &str) -> Expr {
    binary_expr(cast(text.clone(), DataType::Utf8), Operator::RegexMatch, lit(regex)).is_true()
}

fn is_instant(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Timestamp(_, Some(_)))
}

fn contains_instants(data_type: &DataType) -> bool {
    match data_type {
        DataType::List(element) | DataType::Map(element, _) => contains_instants(element.data_type()),
        DataType::Struct(fields) => fields.iter().any(|field| contains_instants(field.data_type())),
        other => is_instant(other),
    }
}

/// True for the name of a unit that is shorter than a day.
fn is_unit_of_clock(unit: &Expr) -> bool {
    let name = unit.as_literal().map(ToString::to_string).unwrap_or_default();
    ["HOUR", "MINUTE", "SECOND"].iter().any(|end| name.ends_with(end))
}
