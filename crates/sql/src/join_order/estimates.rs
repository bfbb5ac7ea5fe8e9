//! Estimates the size of a join's input from the sizes of tables, and finds its keys.
//!
//! Nothing is known about values, so each kind of condition has a fixed selectivity. A wrong estimate or key costs time, never results.

use crate::names::tables::{TableRead, table_of_source};
use crate::names::values::fallible::lenient_condition;
use crate::planner::{Needs, Root, RootKind, collect_needs};
use crate::queries::SINGLE_ROW;
use datafusion_common::{DFSchema, JoinType};
use datafusion_expr::logical_plan::{FetchType, Join, LogicalPlan, TableScan};
use datafusion_expr::utils::split_conjunction;
use datafusion_expr::{BinaryExpr, Expr, Operator};
use highwater_plan::Plan;
use std::collections::{BTreeMap, BTreeSet};

/// The least number of rows that is assumed for a table of unknown size.
const UNKNOWN_ROWS: f64 = 1e6;

/// If all joined tables are smaller, their sizes are ignored: either the join is cheap, or the tables have only begun to grow.
const SIGNIFICANT_ROWS: u64 = 1000;

const ROWS_PER_GROUP: f64 = 10.0;
const EQUALITY_SELECTIVITY: f64 = 0.1;

/// The estimated rows of a logical node.
#[derive(Clone)]
pub(super) struct Estimate {
    /// The number of rows if no filter removed any.
    pub unfiltered: f64,
    /// The fraction of them that the filters keep.
    pub selectivity: f64,
    pub key: Key,
    /// True if `unfiltered` is a guessed number of groups.
    pub is_grouped: bool,
}

#[derive(Clone, PartialEq)]
pub(super) enum Key {
    Unknown,
    /// These columns identify a row. There are none if there is only one row.
    Columns(Vec<usize>),
    /// There is a key, but not all of its columns are selected.
    Dropped,
}

impl Estimate {
    fn new(rows: f64, key: Key) -> Self {
        Estimate { unfiltered: rows.max(1.0), selectivity: 1.0, key, is_grouped: false }
    }

    pub fn rows(&self) -> f64 {
        (self.unfiltered * self.selectivity).max(1.0)
    }

    pub fn is_single_row(&self) -> bool {
        self.is_unique(&[])
    }

    pub fn is_unique(&self, columns: &[usize]) -> bool {
        matches!(&self.key, Key::Columns(key) if key.iter().all(|column| columns.contains(column)))
    }

    /// The estimate after each column has moved to its `place`.
    fn select(mut self, place: impl Fn(usize) -> Option<usize>) -> Self {
        if let Key::Columns(key) = self.key {
            self.key = key.into_iter().map(place).collect::<Option<_>>().map_or(Key::Dropped, Key::Columns);
        }
        self
    }
}

/// What is known about the tables and shared views of a pipeline.
pub(super) struct Statistics<'a> {
    plan: &'a Plan,
    views: BTreeMap<&'a str, View<'a>>,
    /// The answers of the sources that have been asked for their sizes.
    sizes: BTreeMap<String, Option<u64>>,
}

struct View<'a> {
    plan: &'a LogicalPlan,
    /// The declared columns that `plan` gives.
    columns: &'a BTreeSet<usize>,
    tables: BTreeSet<String>,
}

impl<'a> Statistics<'a> {
    pub fn new(roots: &[Root<'a>], plan: &'a Plan) -> Self {
        let mut statistics = Statistics { plan, views: BTreeMap::new(), sizes: BTreeMap::new() };
        for root in roots {
            if let RootKind::View { name, needed } = root.kind {
                let tables = statistics.tables_of(root.plan);
                statistics.views.insert(name, View { plan: root.plan, columns: needed, tables });
            }
        }
        statistics
    }

    /// The tables that `plan` reads, also through shared views.
    pub fn tables_of(&self, plan: &LogicalPlan) -> BTreeSet<String> {
        let mut read = Needs::new();
        collect_needs(plan, &mut read);
        let tables = read.keys().flat_map(|name| match self.views.get(name.as_str()) {
            Some(view) => view.tables.clone(),
            None => BTreeSet::from([table_of_source(name).to_owned()]),
        });
        tables.collect()
    }

    /// An estimator for the inputs of `joins`. Only their tables are asked for their sizes.
    pub fn estimator(&mut self, joins: &LogicalPlan) -> Estimator<'_> {
        let plan = self.plan;
        let ask = |table: &String| {
            let (_, step) = plan.sources().find(|(_, step)| table_of_source(&step.table) == table.as_str())?;
            // a stream that is still empty says nothing about its size
            step.source.estimated_rows().filter(|rows| *rows > 0 || step.source.bounded())
        };
        let tables = self.tables_of(joins).into_iter();
        let sizes: Vec<Option<u64>> = tables.map(|table| *self.sizes.entry(table).or_insert_with_key(ask)).collect();
        let is_tiny = sizes.iter().all(|rows| rows.is_some_and(|rows| rows < SIGNIFICANT_ROWS));
        let largest = sizes.into_iter().flatten().max().unwrap_or_default();
        Estimator { statistics: self, is_tiny, unknown_rows: UNKNOWN_ROWS.max(largest as f64), views: BTreeMap::new() }
    }
}

pub(super) struct Estimator<'a> {
    statistics: &'a Statistics<'a>,
    /// True if no table has [`SIGNIFICANT_ROWS`].
    pub is_tiny: bool,
    unknown_rows: f64,
    /// The shared views that have been estimated. Views that share views are reached on exponentially many paths.
    views: BTreeMap<String, Estimate>,
}

impl Estimator<'_> {
    pub fn estimate(&mut self, plan: &LogicalPlan) -> Estimate {
        let single_row = || Estimate::new(1.0, Key::Columns(Vec::new()));
        match plan {
            LogicalPlan::TableScan(scan) => self.estimate_table(scan).select(|column| match &scan.projection {
                Some(read) => read.iter().position(|other| *other == column),
                None => Some(column),
            }),
            LogicalPlan::Values(values) => Estimate::new(values.values.len() as f64, Key::Unknown),
            LogicalPlan::SubqueryAlias(alias) if alias.alias.table() == SINGLE_ROW => single_row(),
            LogicalPlan::SubqueryAlias(_) | LogicalPlan::Sort(_) | LogicalPlan::Window(_) => {
                self.estimate(plan.inputs()[0])
            }
            LogicalPlan::Projection(projection) => self.estimate(&projection.input).select(|column| {
                projection.expr.iter().position(|value| column_of(value, projection.input.schema()) == Some(column))
            }),
            LogicalPlan::Filter(filter) => {
                let input = self.estimate(&filter.input);
                let is_lookup = input.is_unique(&constant_columns(&filter.predicate, plan.schema()));
                let kept = if is_lookup { 1.0 / input.unfiltered } else { selectivity(&filter.predicate) };
                Estimate { selectivity: input.selectivity * kept, ..input }
            }
            LogicalPlan::Aggregate(aggregate) if aggregate.group_expr.is_empty() => single_row(),
            LogicalPlan::Aggregate(aggregate) => {
                let input = self.estimate(&aggregate.input);
                let key = Key::Columns((0..aggregate.group_expr.len()).collect());
                let groups = Estimate::new(input.unfiltered / ROWS_PER_GROUP, key);
                // a group survives if any of its rows does
                Estimate { selectivity: input.selectivity.sqrt(), is_grouped: true, ..groups }
            }
            LogicalPlan::Limit(limit) if let Ok(FetchType::Literal(Some(rows))) = limit.get_fetch_type() => {
                let input = self.estimate(&limit.input);
                Estimate { selectivity: input.selectivity.min(rows as f64 / input.unfiltered), ..input }
            }
            LogicalPlan::Join(join) => self.estimate_join(join),
            _ => {
                let inputs: Vec<Estimate> = plan.inputs().into_iter().map(|input| self.estimate(input)).collect();
                let all = Estimate::new(inputs.iter().map(|input| input.unfiltered).sum(), Key::Unknown);
                Estimate {
                    selectivity: inputs.iter().map(Estimate::rows).sum::<f64>().max(1.0) / all.unfiltered,
                    ..all
                }
            }
        }
    }

    /// The table or shared view that `scan` reads, with its declared columns.
    fn estimate_table(&mut self, scan: &TableScan) -> Estimate {
        let name = table_of_source(scan.table_name.table());
        let statistics = self.statistics;
        if let Some(TableRead(table)) = scan.source.downcast_ref::<TableRead>() {
            let rows = statistics.sizes.get(name).copied().flatten().filter(|_| !self.is_tiny);
            let key = if table.primary_key.is_empty() { Key::Unknown } else { Key::Columns(table.primary_key.clone()) };
            return Estimate::new(rows.map_or(self.unknown_rows, |rows| rows as f64), key);
        }
        if !self.views.contains_key(name) {
            // a recursion may have the name of its view
            self.views.insert(name.to_owned(), Estimate::new(self.unknown_rows, Key::Unknown));
            if let Some(view) = statistics.views.get(name) {
                let estimate = self.estimate(view.plan).select(|column| view.columns.iter().nth(column).copied());
                self.views.insert(name.to_owned(), estimate);
            }
        }
        self.views[name].clone()
    }

    /// A join within an input. Each row of its larger side is assumed to have one partner before filters.
    fn estimate_join(&mut self, join: &Join) -> Estimate {
        let left = self.estimate(&join.left);
        let right = self.estimate(&join.right);
        let right_keys: Vec<usize> =
            join.on.iter().filter_map(|(_, key)| column_of(key, join.right.schema())).collect();
        let is_equality = right.is_single_row() && !join.on.is_empty();
        let matching = join.filter.as_ref().map_or(1.0, selectivity)
            * if is_equality { EQUALITY_SELECTIVITY } else { right.selectivity };
        let drops_rows = matches!(join.join_type, JoinType::Inner | JoinType::LeftSemi);
        let selectivity = if drops_rows { left.selectivity * matching } else { left.selectivity };
        match join.join_type {
            JoinType::LeftSemi | JoinType::LeftAnti | JoinType::LeftMark => Estimate { selectivity, ..left },
            JoinType::Inner | JoinType::Left if right.is_unique(&right_keys) => Estimate { selectivity, ..left },
            _ => Estimate { selectivity, ..Estimate::new(left.unfiltered.max(right.unfiltered), Key::Unknown) },
        }
    }
}

/// The column of `schema` that `value` copies or casts.
pub(super) fn column_of(value: &Expr, schema: &DFSchema) -> Option<usize> {
    match value {
        Expr::Column(column) => schema.maybe_index_of_column(column),
        Expr::Alias(alias) => column_of(&alias.expr, schema),
        Expr::Cast(cast) => column_of(&cast.expr, schema),
        _ => None,
    }
}

/// The columns that `condition` equates with constants.
fn constant_columns(condition: &Expr, schema: &DFSchema) -> Vec<usize> {
    let columns = split_conjunction(condition).into_iter().filter_map(|part| match part {
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right }) if !right.any_column_refs() => {
            column_of(left, schema)
        }
        _ => None,
    });
    columns.collect()
}

/// The fraction of rows for which `condition` is assumed to hold.
pub(super) fn selectivity(condition: &Expr) -> f64 {
    let unless = |negated: bool, fraction: f64| if negated { 1.0 - fraction } else { fraction };
    match condition {
        Expr::BinaryExpr(BinaryExpr { left, op, right }) => match op {
            Operator::And => selectivity(left) * selectivity(right),
            Operator::Or => 1.0 - (1.0 - selectivity(left)) * (1.0 - selectivity(right)),
            Operator::Eq | Operator::IsNotDistinctFrom => EQUALITY_SELECTIVITY,
            Operator::NotEq | Operator::IsDistinctFrom => 1.0 - EQUALITY_SELECTIVITY,
            _ => 0.3,
        },
        Expr::InList(list) => unless(list.negated, (list.list.len() as f64 * EQUALITY_SELECTIVITY).min(0.5)),
        Expr::Like(like) => unless(like.negated, EQUALITY_SELECTIVITY),
        Expr::IsNull(_) => EQUALITY_SELECTIVITY,
        Expr::IsNotNull(_) => 1.0 - EQUALITY_SELECTIVITY,
        Expr::Not(inner) => 1.0 - selectivity(inner),
        Expr::Literal(..) => 1.0,
        other => lenient_condition(other).map_or(0.5, selectivity),
    }
}
