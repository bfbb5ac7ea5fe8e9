//! Lowers `JOIN … FOR SYSTEM_TIME AS OF PROCTIME()` to a step that looks keys up in an external table.

use super::join::condition;
use super::temporal::{equal, unfiltered, without_casts};
use crate::names::from::temporal::{Newest, TemporalJoin};
use crate::names::tables::{ColumnDef, TableDef, TableRead};
use crate::names::values::compile::compile_field_access;
use crate::planner::analytic::rank::place_of;
use crate::planner::requirements::Requirement;
use crate::planner::stream::{Place, Role, Stream};
use crate::planner::windows::assign_windows;
use crate::planner::{Planner, bare, connector_name};
use arrow::datatypes::{Field, FieldRef, Fields, Schema, SchemaRef};
use datafusion_common::DFSchema;
use datafusion_expr::logical_plan::{Extension, LogicalPlan, TableScan};
use datafusion_expr::utils::conjunction;
use datafusion_expr::{BinaryExpr, Expr as Logical, ExprSchemable, Operator, TryCast, when};
use highwater_connector::{self as connector, Lookup};
use highwater_core::error::{Error, Result};
use highwater_plan::expr::{Expr, from_datafusion};
use highwater_plan::{Action, Emit, Input, JoinKind, LookupStep, Old, RetractionMatching, Route, Stage, Transform};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The name of the column with one row that a lookup has found.
const MATCH: &str = "match";

/// An external table, which can only be looked up.
#[derive(Clone)]
pub(in crate::planner) struct LookupTable {
    connector: String,
    lookup: Arc<dyn Lookup>,
    /// See [`LookupStep::is_unique`].
    is_unique: bool,
    /// For each column of the table: its index in a lookup result, if some query needs it.
    columns: Vec<Option<usize>>,
}

/// Adds the names of the tables that `plan` joins `FOR SYSTEM_TIME AS OF PROCTIME()`, each with the columns that all of its joins equate.
pub(crate) fn collect_lookups(plan: &LogicalPlan, tables: &mut BTreeMap<String, BTreeSet<usize>>) {
    if let LogicalPlan::Extension(extension) = plan
        && let Some(join) = extension.node.as_any().downcast_ref::<TemporalJoin>()
        && join.newest == Newest::Lookup
        && let Ok((right, _)) = unfiltered(&join.right)
        && let Some((scan, columns)) = scanned(&right)
    {
        let column =
            |value: &Logical| Some(columns[right.schema().maybe_index_of_column(bare(without_casts(value))?)?]);
        let equated: BTreeSet<usize> = equal(join).0.iter().filter_map(|([_, value], _)| column(value)).collect();
        let known = tables.entry(scan.table_name.table().to_owned()).or_insert_with(|| equated.clone());
        known.retain(|column| equated.contains(column));
    }
    plan.inputs().into_iter().for_each(|input| collect_lookups(input, tables));
}

impl Planner<'_> {
    /// Registers `table` for lookups of its `needed` columns. If it needs a key and declares none, it is looked up by the `equated` ones.
    pub fn lookup_table(
        &mut self,
        table: &TableDef,
        definition: &connector::Table,
        needed: &BTreeSet<usize>,
        equated: Option<&BTreeSet<usize>>,
    ) -> Result<()> {
        if table.time.is_some() {
            return Err(Error::invalid("a lookup table cannot have a watermark: a lookup sees its current rows")
                .help("leave WATERMARK out"));
        }
        let mut physical = BTreeSet::new();
        for column in needed {
            match &table.columns[*column] {
                ColumnDef::Physical(index) => drop(physical.insert(*index)),
                ColumnDef::Computed(_) => {
                    let name = table.schema.field(*column).name();
                    return Err(Error::invalid(format!(
                        "column '{name}' is computed, which a lookup table does not support"
                    ))
                    .help("compute it in the query"));
                }
            }
        }
        let physical: Vec<usize> = physical.into_iter().collect();
        let lookup = self.env.connectors.lookup(definition, &physical).or_else(|error| {
            let key = equated.into_iter().flatten().filter_map(|column| match table.columns[*column] {
                ColumnDef::Physical(index) => Some(index),
                ColumnDef::Computed(_) => None,
            });
            let keyed = connector::Table { primary_key: key.collect(), ..definition.clone() };
            if !definition.primary_key.is_empty() || keyed.primary_key.is_empty() {
                return Err(error);
            }
            self.env.connectors.lookup(&keyed, &physical)
        })?;
        let given = lookup.schema();
        let columns = table.schema.fields().iter().map(|field| given.index_of(field.name()).ok()).collect();
        let is_looked_up = |column: &usize| {
            lookup.key().iter().any(|key| given.field(*key).name() == definition.schema.field(*column).name())
        };
        let is_unique = !definition.primary_key.is_empty() && definition.primary_key.iter().all(is_looked_up);
        let outside = LookupTable { connector: connector_name(definition).to_owned(), lookup, is_unique, columns };
        self.tables.lookups.insert(table.name.clone(), outside);
        Ok(())
    }

    /// Refuses to scan a table that can only be looked up.
    pub(in crate::planner) fn refuse_scan(&self, name: &str) -> Result<()> {
        match self.tables.lookups.get(name) {
            None => Ok(()),
            Some(LookupTable { connector, lookup, .. }) => {
                let given = lookup.schema();
                let keys: Vec<String> =
                    lookup.key().iter().map(|key| format!("x.{} = …", given.field(*key).name())).collect();
                Err(Error::invalid(format!("table '{name}' of connector '{connector}' can only be looked up, by key"))
                    .help(format!(
                        "write … JOIN {name} FOR SYSTEM_TIME AS OF PROCTIME() AS x ON {}",
                        keys.join(" AND ")
                    )))
            }
        }
    }

    /// The name of the lookup table that `plan` scans, the table's column for each column of `plan`, and the table.
    fn lookup_scan<'p>(&self, plan: &'p LogicalPlan) -> Option<(&'p str, Vec<usize>, LookupTable)> {
        let (scan, columns) = scanned(plan)?;
        let name = scan.table_name.table();
        Some((name, columns, self.tables.lookups.get(name).cloned()?))
    }

    /// True if `join` looks its keys up in an external table.
    pub(in crate::planner) fn looks_up(&self, join: &TemporalJoin) -> bool {
        join.newest == Newest::Lookup
            && unfiltered(&join.right).is_ok_and(|(right, _)| self.lookup_scan(&right).is_some())
    }

    /// Joins the rows of the left input that meet `keep` with the results of their lookups in the right one.
    pub(super) fn look_up(&mut self, join: &TemporalJoin, keep: Option<Logical>, emit_final: bool) -> Result<Stream> {
        self.query.error_location = join.condition.as_ref().and_then(place_of);
        let (right, kept) = unfiltered(&join.right).map_err(from_datafusion)?;
        let Some((name, columns, outside)) = self.lookup_scan(&right) else {
            if join.retry.is_some() {
                self.warnings.push("the hint LOOKUP retries nothing in a table that is read as a source. To wait for its rows, join it by event time".to_owned());
            }
            return self.join_present(join, keep, emit_final);
        };
        let node = LogicalPlan::Extension(Extension { node: Arc::new(join.clone()) });
        let mut left = self.lower_input(&node, &join.left, emit_final)?;
        if left.emit == Emit::Updating {
            // positions tell apart the rows, and the versions of a row, that are equal in the columns which the query reads
            self.require(Requirement::OrderedInput(node));
        }
        if let Some(keep) = &keep {
            self.filter(&mut left, keep, join.left.schema())?;
        }
        assign_windows(self, &mut left)?;
        self.query.error_location = join.condition.as_ref().and_then(place_of);
        left.compact();
        let mut results = Stream::of_step(left.base, outside.lookup.schema(), Emit::Append);
        let known = |column: &usize| {
            let place = outside.columns[*column].map(Place::Row);
            place.ok_or_else(|| Error::internal(format!("column {column} of {name} is not asked for")))
        };
        results.columns = columns.iter().map(known).collect::<Result<_>>()?;

        let (mut pairs, mut rest) = equal(join);
        if !self.rules.has(Old::DataFusionKeys) {
            let is_key = |([_, column], _): &&([Logical; 2], Logical)| {
                let place = results.column_place(without_casts(column), right.schema());
                outside.lookup.key().iter().any(|key| place == Some(Place::Row(*key)))
            };
            let keys = Vec::from_iter(pairs.iter().filter(is_key).cloned());
            rest.extend(Self::recheck_converted_keys(&keys, join.left.schema(), right.schema(), name)?);
        }
        let mut values = key_values(&mut pairs, &rest, join, &right, &results, name, outside.lookup.key())?;
        rest.extend(pairs.into_iter().map(|(_, part)| part));
        if join.retry.is_some() {
            skip_excluded_rows(&mut values, &rest, join.left.schema())?;
        }
        rest.extend(kept);
        let keys = self.with_keys(&mut left, &values.iter().collect::<Vec<_>>(), join.left.schema())?;
        let streams = [left, results];
        let plans: [&LogicalPlan; 2] = [&join.left, &right];
        let condition = conjunction(rest).map(|rest| condition(&rest, &streams, &plans)).transpose()?;
        let [mut left, results] = streams;
        let mut output = [left.passed_on(), results.row_places()];
        output[0].extend(left.place);
        output[1].truncate(join.right.schema().fields().len());
        self.materialize(&mut left)?;
        let stream = self.lookup_step(
            left,
            LookupStep {
                table: name.to_owned(),
                connector: outside.connector,
                lookup: outside.lookup,
                kind: if join.outer { JoinKind::Left } else { JoinKind::Inner },
                keys,
                output,
                condition,
                is_unique: outside.is_unique,
                retry: join.retry,
            },
        )?;
        self.query.error_location = None;
        Ok(stream)
    }

    /// The key equalities to keep as residual conditions, because the cast to the key's type is lossy: 1.5 and '01' both look up key 1.
    /// Fails if ON casts a key column of table `name` to an integer.
    fn recheck_converted_keys(
        pairs: &[([Logical; 2], Logical)],
        left: &DFSchema,
        right: &DFSchema,
        name: &str,
    ) -> Result<Vec<Logical>> {
        let mut rechecked = Vec::new();
        for ([value, key], equality) in pairs {
            let (Some(column), Ok(compared)) = (bare(without_casts(key)), value.get_type(left)) else { continue };
            let Ok(stored) = without_casts(key).get_type(right) else { continue };
            if stored == compared || [&stored, &compared].iter().all(|kind| kind.is_integer() || kind.is_null()) {
                continue;
            }
            rechecked.push(equality.clone());
            if compared.is_integer() {
                let error = format!(
                    "column '{}' of '{name}' is cast to an integer in ON, but a lookup of 2 would not find 2.25 or '02'",
                    column.name()
                );
                return Err(Error::invalid(error).help(
                    "leave the lookup column as it is, and cast the stream's value, as in code = CAST(n AS STRING)",
                ));
            }
        }
        Ok(rechecked)
    }

    /// Adds a lookup for the rows of `left`. If they carry the place that each was read from, that is the last column of their output.
    fn lookup_step(&mut self, mut left: Stream, mut step: LookupStep) -> Result<Stream> {
        let place = left.place.map(|_| step.output[0].len() - 1);
        let hidden_times = self.add_expiry_columns(&left, &mut step.output[0]);
        let [own, found] = &step.output;
        let mut fields: Vec<FieldRef> = own.iter().map(|row| Arc::clone(&left.rows.fields()[*row])).collect();
        let mut roles: Vec<_> = own.iter().map(|row| left.roles[*row]).collect();
        let given = step.lookup.schema();
        for &row in found {
            let field = given.field(row).clone();
            let nullable = field.is_nullable() || step.kind == JoinKind::Left;
            fields.push(Arc::new(field.with_nullable(nullable)));
            roles.push(Role::None);
        }
        let by: Vec<&str> = step.keys.iter().map(|key| left.rows.field(*key).name().as_str()).collect();
        let called = format!("look up {} by {}", step.table, by.join(", "));
        let rows = Arc::new(Schema::new(fields));
        let input = Input { from: left.base, route: Route::Key(step.keys.clone()) };
        let mut stream = match left.emit {
            Emit::Updating => self.look_up_changes(called, step, input, rows)?,
            emit => Stream::of_step(
                self.step(called, Action::Lookup(step), vec![input], Arc::clone(&rows), emit),
                rows,
                emit,
            ),
        };
        stream.roles = roles;
        stream.hide_positions();
        stream.late = std::mem::take(&mut left.late);
        stream.retention = self.inherited_retention(&left);
        stream.hide(hidden_times);
        stream.place = place;
        stream.hide(place);
        Ok(stream)
    }

    /// Adds a lookup for a changelog, with the output columns `rows`. The matches of each row are kept for its retraction, since the
    /// table may have changed by then.
    fn look_up_changes(&mut self, name: String, mut step: LookupStep, input: Input, rows: SchemaRef) -> Result<Stream> {
        let (own, found) = rows.fields().split_at(step.output[0].len());
        // a struct needs a field
        if found.is_empty() {
            step.output[1].push(0);
        }
        let given = step.lookup.schema();
        let field = |(n, column): (usize, &usize)| {
            Field::new(format!("{} {n}", given.field(*column).name()), given.field(*column).data_type().clone(), true)
        };
        let fields: Fields = step.output[1].iter().enumerate().map(field).collect();
        let element = Field::new_struct(MATCH, fields.clone(), true);
        let with_last = |last: Field| Arc::new(Schema::new([own, &[Arc::new(last)]].concat()));
        let listed = with_last(Field::new_list("matches", element.clone(), false));
        let kept = format!("rows found in {}", step.table);
        let base = self.step(name, Action::Lookup(step), vec![input], Arc::clone(&listed), Emit::Updating);
        let mut stream = Stream::of_step(base, listed, Emit::Updating);
        self.match_retractions(&mut stream, kept, 0..own.len(), RetractionMatching::Lookups);
        // only rows that expire upstream are never retracted; expiring others would drop their deletions
        if self.steps.properties(base).retention.may_forget {
            self.set_forgetting(stream.base, &stream);
        }

        let mut columns: Vec<Expr> = own.iter().enumerate().map(|(n, field)| Expr::column(field.name(), n)).collect();
        for field in &fields[..found.len()] {
            columns.push(compile_field_access(&element, &Expr::column(MATCH, own.len()), field.name())?);
        }
        let stages = vec![
            Stage { transform: Transform::Unnest { column: own.len(), numbered: false }, schema: with_last(element) },
            Stage { transform: Transform::Project(columns), schema: Arc::clone(&rows) },
        ];
        Ok(Stream { stages, ..Stream::of_step(stream.base, rows, Emit::Updating) })
    }
}

/// The values of the left side by which table `name` is looked up, one for each column of its `key`. Takes them out of `pairs`, which the
/// condition of `join` equates, or finds a constant in the `rest` of it. `results` has the columns of `right`.
fn key_values(
    pairs: &mut Vec<([Logical; 2], Logical)>,
    rest: &[Logical],
    join: &TemporalJoin,
    right: &LogicalPlan,
    results: &Stream,
    name: &str,
    key: &[usize],
) -> Result<Vec<Logical>> {
    let mut values = Vec::new();
    for &key in key {
        let is_key =
            |expr: &Logical| results.column_place(without_casts(expr), right.schema()) == Some(Place::Row(key));
        let constant = |part: &Logical| {
            let Logical::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right }) = part else { return None };
            // DataFusion's simplifier canonicalises `literal = column` to `column = literal`
            (is_key(left) && right.as_literal().is_some()).then(|| right.as_ref().clone())
        };
        let paired = pairs.extract_if(.., |([_, expr], _)| is_key(expr)).next().map(|([value, _], _)| value);
        let Some(value) = paired.or_else(|| rest.iter().find_map(constant)) else {
            let key = results.rows.field(key).name();
            return Err(Error::invalid(format!(
                "the join condition has no equality on '{key}', a lookup key of '{name}'"
            ))
            .help(format!("write ON … = {key}; other conditions may follow")));
        };
        let wanted = results.rows.field(key).data_type();
        let own = value.get_type(join.left.schema()).map_err(from_datafusion)?;
        // a value that does not fit the key's type is NULL, and finds nothing
        values.push(match own == *wanted {
            true => value,
            false => Logical::TryCast(TryCast::new(Box::new(value), wanted.clone())),
        });
    }
    Ok(values)
}

/// Pre-filters by the `conditions` on the `left` side alone: a row that fails them gets a NULL `key`, and so is not looked up or retried.
fn skip_excluded_rows(key: &mut [Logical], conditions: &[Logical], left: &DFSchema) -> Result<()> {
    let reads_left = |condition: &&Logical| condition.column_refs().iter().all(|column| left.has_column(column));
    if let (Some(guard), Some(value)) = (conjunction(conditions.iter().filter(reads_left).cloned()), key.first_mut()) {
        *value = when(guard, value.clone()).end().map_err(from_datafusion)?;
    }
    Ok(())
}

/// The table that `plan` scans, and the table's column for each column of `plan`. None if it does anything but choose columns.
fn scanned(plan: &LogicalPlan) -> Option<(&TableScan, Vec<usize>)> {
    match plan {
        LogicalPlan::TableScan(scan) => {
            let table = scan.source.downcast_ref::<TableRead>()?;
            let all = || (0..table.0.schema.fields().len()).collect();
            Some((scan, scan.projection.clone().unwrap_or_else(all)))
        }
        LogicalPlan::SubqueryAlias(alias) => scanned(&alias.input),
        LogicalPlan::Projection(projection) => {
            let (scan, columns) = scanned(&projection.input)?;
            let input = projection.input.schema();
            let place = |expr: &Logical| Some(columns[input.maybe_index_of_column(bare(expr)?)?]);
            Some((scan, projection.expr.iter().map(place).collect::<Option<_>>()?))
        }
        _ => None,
    }
}
