//! `INSERT INTO`: plans the query and casts its columns to those of the table.

use super::Session;
use super::casing::{NameCasing, with_spelling};
use super::tables::unknown_column;
use crate::names::catalog::Catalog;
use crate::names::from::late;
use crate::names::time::time_zone;
use crate::names::values::postgres::casts::assigned;
use crate::names::values::postgres::derived_types::PostgresType;
use crate::names::values::uuids::is_uuid;
use crate::names::values::variant_origins::Origins;
use crate::names::values::{by_type, compile};
use crate::planner::Query;
use crate::queries::row_casts::{cast_row, with_names};
use crate::queries::{columns_of, postgres, project};
use crate::text::dialect::normal;
use crate::text::types::assignable;
use crate::text::{EmitClause, Insert, OnConflict, TrailingClauses};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion_common::{Column, DFSchema, ScalarValue};
use datafusion_expr::logical_plan::LogicalPlan;
use datafusion_expr::planner::ContextProvider;
use datafusion_expr::{Cast, Expr};
use highwater_connector::{self as connector, CONNECTOR, OptionText, Options};
use highwater_core::batch::variant::has_variant;
use highwater_core::error::{Error, Result};
use highwater_format::declared::{has_uuids, with_distinct_names};
use highwater_functions::cast::narrowing::{always_fits, to_decimal};
use highwater_functions::cast::uuids::to_uuid;
use highwater_functions::json::casts::convert_variants;
use highwater_plan::Old;
use highwater_plan::expr::from_datafusion;
use highwater_plan::type_name;
use sqlparser::ast::{self, Distinct, Ident, SelectItem, SetExpr, Spanned};
use sqlparser::tokenizer::{Location, Span};
use std::rc::Rc;
use std::sync::Arc;

impl Session<'_> {
    /// Plans an INSERT, its columns cast to those of the table. `number` names the table of a SELECT that is printed.
    pub fn insert(&self, insert: Insert, number: usize) -> Result<Query> {
        self.check_clock_of_insert(&insert)?;
        // only a query with errors is optimised twice: by itself, so that all of them are found and located
        let unchecked = self.queries().plan_unchecked(&insert.query, insert.start);
        match unchecked.map(|plan| self.insert_plan(&insert, Ok(plan), number)) {
            Some(Ok(query)) => Ok(query),
            _ => self.insert_plan(&insert, self.queries().plan(&insert.query, insert.start), number),
        }
    }

    fn insert_plan(&self, insert: &Insert, plan: Result<LogicalPlan>, number: usize) -> Result<Query> {
        let start = insert.start;
        let table = insert.table.as_ref().map(|name| self.written_table(name).map(drop)).transpose();
        let plan = match (plan, table) {
            (Ok(plan), Ok(_)) => plan,
            (plan, table) => {
                let wrong = plan.err().into_iter().chain(table.err()).collect();
                return Err(Error::join(wrong).expect("one of them is wrong"));
            }
        };
        let (plan, table) = match &insert.table {
            Some(name) => self.cast_to_table(plan, name, insert)?,
            None => {
                let plan = if self.prints_json { Ok(plan) } else { self.with_untyped_as_text(plan) };
                let plan = plan.and_then(by_type::printable).map_err(from_datafusion)?;
                let mut casing = self.casing.clone();
                casing.note_query(&insert.query);
                let mut table = printed(&plan, number, &casing);
                table.schema = self.with_spellings(&table.schema, &insert.query, &plan);
                (plan, Rc::new(table))
            }
        };
        let plan = time_zone::localize_results(plan, self.catalog.options()).map_err(from_datafusion)?;
        let plan = self.with_lateness(plan, &insert.ending, start)?;
        let plan = match insert.ending.on_conflict {
            // views are inlined, because a shared subplan cannot carry this sink's stable positions
            Some((OnConflict::Nothing, _)) => late::with_own_views(plan).map_err(from_datafusion)?,
            _ => plan,
        };
        let emit = insert.ending.emit.map(|(clause, _)| clause);
        let sorted = self.sorted_at(&insert.query, emit);
        let emit_final = emit == Some(EmitClause::Final) || sorted.is_some();
        let optimize = |plan| {
            let optimized = self.queries().optimize_for(plan, emit_final);
            let keeps_types = insert.table.is_some() && !self.catalog.rules.has(Old::LateRoundedTypes);
            optimized.and_then(|plan| if keeps_types { with_types_of(&plan, &table.schema) } else { Ok(plan) }).map_err(
                |error| self.queries().located(error, &self.queries().with_rewritten_syntax(&insert.query), start),
            )
        };
        let marked = self.apply_emit(plan.clone(), emit)?;
        let (plan, fallback) = if marked.transformed && emit.is_some() && self.prefers_closed_windows(&table.name) {
            (optimize(plan)?, Some(optimize(marked.data)?))
        } else {
            (optimize(marked.data)?, None)
        };
        let table = if insert.table.is_none() { with_coerced_types(&table, &plan) } else { table };
        if let Some((_, at)) = insert.ending.on_conflict.filter(|_| table.primary_key.is_empty()) {
            let error = Error::invalid(format!("ON CONFLICT needs a PRIMARY KEY, and table '{}' has none", table.name));
            return Err(self.text.error_at(error.help("declare one in CREATE TABLE, or leave ON CONFLICT out"), at));
        }
        Ok(Query {
            lateness: insert.ending.lateness.map_or(0, |(lateness, _)| lateness),
            late: insert.ending.late.as_ref().map(|table| self.written_table(table).map(Rc::new)).transpose()?,
            on_conflict: insert.ending.on_conflict.map(|(action, _)| action),
            plan,
            fallback,
            omitted: self.omitted_columns(insert, &table)?,
            table,
            serves: false,
            has_fixed_join_order: self.has_fixed_join_order(&insert.query),
            at: start,
            printed: insert.table.is_none(),
            emit_final,
            sorted,
            emit_on_close: emit == Some(EmitClause::OnWindowClose),
            emit_changes: emit == Some(EmitClause::Changes),
        })
    }

    /// `schema`, which starts with the columns of the `plan` of `query`, with the declared names of their fields as metadata.
    pub fn with_spellings(&self, schema: &Schema, query: &ast::Query, plan: &LogicalPlan) -> SchemaRef {
        let spellings = self.catalog.spellings.for_results();
        let speller = spellings.speller(query, Some(plan));
        let mut fields = schema.fields().to_vec();
        for (index, field) in fields.iter_mut().enumerate().take(plan.schema().fields().len()) {
            *field = with_spelling(field, &speller.column_type(plan, index, field.data_type()));
        }
        Arc::new(Schema::new_with_metadata(fields, schema.metadata().clone()))
    }

    /// The place of an ORDER BY that sorts all results: one without a limit. That of DISTINCT ON does so only for final results.
    fn sorted_at(&self, query: &ast::Query, emit: Option<EmitClause>) -> Option<Location> {
        let is_distinct_on = matches!(&*query.body, SetExpr::Select(s) if matches!(s.distinct, Some(Distinct::On(_))));
        let is_final = emit == Some(EmitClause::Final) && !self.catalog.rules.has(Old::UncorrectedClauses);
        let limited = query.limit_clause.is_some() || query.fetch.is_some() || (is_distinct_on && !is_final);
        let order_by = query.order_by.as_ref().filter(|_| !limited)?;
        Some(self.text.word_before("ORDER", order_by.span().start))
    }

    /// Applies ALLOWED LATENESS and LATE INTO to the plan of a query.
    fn with_lateness(&self, plan: LogicalPlan, ending: &TrailingClauses, start: Location) -> Result<LogicalPlan> {
        let late = ending.late.as_ref().map(|table| ("LATE INTO", table.span.start));
        let Some((clause, at)) = ending.lateness.map(|(_, at)| ("ALLOWED LATENESS", at)).or(late) else {
            return Ok(plan);
        };
        let plan =
            late::with_own_views(plan).map_err(|error| self.text.datafusion_error(error, Span::new(start, start)))?;
        if !late::has_windows(&plan) {
            let error = Error::invalid(format!("{clause} needs windows: nothing here can come too late"));
            return Err(self
                .text
                .error_at(error.help("GROUP BY window_start, window_end over TUMBLE or another window function"), at));
        }
        let Some(name) = &ending.late else { return Ok(plan) };
        let table = self.written_table(name)?;
        late::with_late_rows(plan, &table).map_err(|error| self.text.error_at(error, name.span.start))
    }

    /// The definition of table `name` for writing: without its virtual metadata columns.
    fn written_table(&self, name: &Ident) -> Result<connector::Table> {
        let key = normal(name);
        let written = match self.definitions.get(&key) {
            Some(table) => table.written(),
            None if self.catalog.views.contains_key(&key) => {
                Err(Error::invalid(format!("'{key}' is a view: it cannot be written")))
            }
            None => Err(self.catalog.unknown_table(&key)),
        };
        written.map_err(|error| self.text.error_at(error, name.span.start))
    }

    /// Casts a query's columns to those of the table that it is inserted into.
    fn cast_to_table(
        &self,
        plan: LogicalPlan,
        name: &Ident,
        insert: &Insert,
    ) -> Result<(LogicalPlan, Rc<connector::Table>)> {
        let written = self.written_table(name)?;
        let target = &written.schema;
        let targets = self.named_columns(insert, target)?;
        let schema = self.queries().result_schema(&plan)?;
        let given: Vec<(Column, DataType)> =
            columns_of(&plan).zip(schema.fields().iter().map(|f| f.data_type().clone())).collect();
        if given.len() != targets.len() {
            let error = Error::invalid(format!(
                "the query gives {} column{}, but {} of '{}' are written",
                given.len(),
                if given.len() == 1 { "" } else { "s" },
                targets.len(),
                written.name
            ));
            let names: Vec<&str> = targets.iter().map(|index| target.field(*index).name().as_str()).collect();
            return Err(self.text.error_at(error.help(format!("the columns are {}", names.join(", "))), insert.start));
        }
        let speller = self.catalog.spellings.speller(&insert.query, Some(&plan));
        let mut exprs = Vec::new();
        for (index, field) in target.fields().iter().enumerate() {
            let value = match targets.iter().position(|target| *target == index) {
                Some(position)
                    if field.data_type().is_temporal()
                        && has_only_literals(&insert.query.body, position)
                        && given[position].1.is_string() =>
                {
                    Expr::Cast(Cast::new(Box::new(Expr::Column(given[position].0.clone())), field.data_type().clone()))
                }
                Some(position) => {
                    let (column, data_type) = &given[position];
                    // in a VARIANT the names of fields are data
                    let shows_names = has_variant(field.data_type()) && data_type != field.data_type();
                    let named =
                        if shows_names { speller.column_type(&plan, position, data_type) } else { data_type.clone() };
                    let value = with_names(Expr::Column(column.clone()), data_type, &named).map_err(from_datafusion)?;
                    let is_unchecked = has_uuids(field) && !is_uuid(&value, &[&plan]);
                    let value =
                        cast_to_column(value, &plan, &named, field, &written.name, &self.catalog).map_err(|error| {
                            self.text.error_at(error, item_place(&insert.query, position).unwrap_or(insert.start))
                        })?;
                    if is_unchecked { to_uuid(value) } else { value }
                }
                None if let Some((_, value)) =
                    insert.partition.iter().find(|(name, _)| normal(name) == *field.name()) =>
                {
                    let value = self.queries().value(value, &DFSchema::empty(), value.span().start)?;
                    Expr::Cast(Cast::new(Box::new(value), field.data_type().clone()))
                }
                None if field.is_nullable() => compile::null_of(field.data_type())?,
                None => {
                    let error = Error::invalid(format!(
                        "column '{}' of '{}' is NOT NULL, but the INSERT leaves it out",
                        field.name(),
                        written.name
                    ));
                    return Err(self.text.error_at(error, insert.start));
                }
            };
            exprs.push(value.alias(field.name()));
        }
        let plan = project(plan, exprs)
            .map_err(|error| self.text.datafusion_error(error, Span::new(insert.start, insert.start)))?;
        Ok((plan, Rc::new(written)))
    }

    /// The columns of `table` that neither the column list of `insert` nor its PARTITION names. A key is always written.
    fn omitted_columns(&self, insert: &Insert, table: &connector::Table) -> Result<Vec<usize>> {
        if insert.columns.is_empty() {
            return Ok(Vec::new());
        }
        let named = self.named_columns(insert, &table.schema)?;
        let is_written = |column: usize| {
            let is_partition = |(name, _): &(Ident, _)| normal(name) == *table.schema.field(column).name();
            named.contains(&column) || table.primary_key.contains(&column) || insert.partition.iter().any(is_partition)
        };
        Ok((0..table.schema.fields().len()).filter(|column| !is_written(*column)).collect())
    }

    /// The columns that the query of `insert` fills, by index in the table's schema: those that it names, else all but those of PARTITION.
    pub(super) fn named_columns(&self, insert: &Insert, table: &Schema) -> Result<Vec<usize>> {
        let mut named = Vec::new();
        for column in insert.partition.iter().map(|(column, _)| column).chain(&insert.columns) {
            let error = match table.index_of(&normal(column)) {
                Ok(index) if named.contains(&index) => Error::invalid(format!("column '{column}' is named twice")),
                Ok(index) => {
                    named.push(index);
                    continue;
                }
                Err(_) => unknown_column(&normal(column), table),
            };
            return Err(self.text.error_at(error, column.span.start));
        }
        if insert.columns.is_empty() {
            return Ok((0..table.fields().len()).filter(|index| !named.contains(index)).collect());
        }
        Ok(named.split_off(insert.partition.len()))
    }
}

/// True if column `position` of `body` is a literal in each row of VALUES. As in PostgreSQL, a string can then stand for a time.
fn has_only_literals(body: &SetExpr, position: usize) -> bool {
    let SetExpr::Values(values) = body else { return false };
    values.rows.iter().all(|row| matches!(row.get(position), Some(ast::Expr::Value(_))))
}

/// Casts `value`, which reads `input` and has type `given`, to column `field` of `table`.
fn cast_to_column(
    value: Expr,
    input: &LogicalPlan,
    given: &DataType,
    field: &Field,
    table: &str,
    catalog: &Catalog,
) -> Result<Expr> {
    let wanted = field.data_type();
    if given == wanted {
        return Ok(value);
    }
    let origins = Origins { inputs: &[input], tables: &catalog.inferred_tables };
    if let Some(text) = by_type::opaque_as_text(&value, given, origins).filter(|_| *wanted == DataType::Utf8) {
        return Ok(text);
    }
    if catalog.casts_as_flink() && wanted.is_decimal() && given.is_numeric() && !always_fits(given, wanted) {
        let zero = ScalarValue::new_zero(wanted).map_err(from_datafusion)?;
        return Ok(to_decimal().call(vec![value, Expr::Literal(zero, None)]));
    }
    // A mean of integers is a DOUBLE here, but is rounded as a decimal.
    let position = value.try_as_col().and_then(|column| input.schema().maybe_index_of_column(column));
    let derived = || postgres::derive_types(input, catalog).ok()?.get(position?).copied();
    let source = || given.is_floating().then(derived).flatten().unwrap_or(PostgresType::of(given));
    let (value, converted) = convert_variants(value, given, wanted, false).map_err(from_datafusion)?;
    if assignable(&converted, wanted) {
        if catalog.has_postgres_values()
            && converted == *given
            && let Some(value) = assigned(&value, input.schema(), wanted, source())
        {
            return Ok(value);
        }
        return cast_row(value, &converted, wanted, catalog).map_err(from_datafusion);
    }
    let (have, want) = (type_name(given), type_name(wanted));
    let error = format!("column '{}' of '{table}' is {want}, but the query gives {have}", field.name());
    Err(Error::invalid(error).help(match converted.is_nested() {
        true => "take a part of it: list[1], row['field']".to_owned(),
        false => format!("write CAST(… AS {want})"),
    }))
}

/// Casts the columns of the optimised `plan` back to the types of `table`, in case a function's result has depended on a constant that
/// only the optimiser has found.
fn with_types_of(plan: &LogicalPlan, table: &Schema) -> datafusion_common::Result<LogicalPlan> {
    by_type::map_columns(plan, |index, column| {
        let wanted = table.fields().get(index)?.data_type();
        let differs = plan.schema().field(index).data_type() != wanted;
        differs.then(|| Expr::Cast(Cast::new(Box::new(column.clone()), wanted.clone())))
    })
}

/// The `table` of a printed SELECT with the types of its optimised `plan`. Until types are coerced, a CASE has that of its first branch.
fn with_coerced_types(table: &connector::Table, plan: &LogicalPlan) -> Rc<connector::Table> {
    let retype =
        |(field, given): (&Arc<Field>, &Arc<Field>)| Field::clone(field).with_data_type(given.data_type().clone());
    let fields: Vec<Field> = table.schema.fields().iter().zip(plan.schema().fields()).map(retype).collect();
    let schema = Arc::new(Schema::new_with_metadata(fields, table.schema.metadata().clone()));
    Rc::new(connector::Table { schema, ..table.clone() })
}

/// The name of the table of a SELECT without an INSERT that follows `number` others.
pub(crate) fn printed_name(number: usize) -> String {
    if number == 0 { "print".to_owned() } else { format!("print {}", number + 1) }
}

/// The table of a SELECT without an INSERT: it prints to the terminal.
pub(crate) fn printed(plan: &LogicalPlan, number: usize, casing: &NameCasing) -> connector::Table {
    let name = printed_name(number);
    let fields = plan.schema().fields().iter().enumerate();
    let fields = fields.map(|(position, field)| casing.on_result(position, field).as_ref().clone()).collect();
    let options = Options::new([(CONNECTOR.name.to_owned(), OptionText::from("print"))]);
    connector::Table::new(name, Arc::new(Schema::new(with_distinct_names(fields))), options)
}

/// The place in the text of the expression for the query's column `position`.
pub(crate) fn item_place(query: &ast::Query, position: usize) -> Option<Location> {
    let select = match query.body.as_ref() {
        SetExpr::Select(select) => select,
        SetExpr::Values(values) => return Some(values.rows.first()?.content.get(position)?.span().start),
        _ => return None,
    };
    let is_wildcard = |item: &SelectItem| matches!(item, SelectItem::Wildcard(_) | SelectItem::QualifiedWildcard(..));
    match select.projection.iter().any(is_wildcard) {
        true => None,
        false => select.projection.get(position).map(|item| item.span().start),
    }
}
