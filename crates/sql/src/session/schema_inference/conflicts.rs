//! Records the types that 0.3.0 inferred, and warns where a statement had another result with them.

use super::untyped::writes_json;
use super::{format_name, stored};
use crate::names::time::time_zone;
use crate::names::values::other_types::{
    ColumnTypes, Row, are_alternatives, differ_in_zone, local_conversion, overlay, with_texts,
};
use crate::session::Session;
use crate::text::create_table::{ColumnKind, typed};
use crate::text::dialect::normal;
use crate::text::reads::relations_in;
use crate::text::{Insert, Kind};
use arrow::datatypes::{DataType, Field, FieldRef, Fields};
use datafusion_common::tree_node::TreeNodeRecursion;
use datafusion_common::{Column, DFSchema, JoinType};
use datafusion_expr::planner::ContextProvider;
use datafusion_expr::{BinaryExpr, Cast, Expr, ExprSchemable, LogicalPlan, Operator, TryCast};
use highwater_connector::Options;
use highwater_core::batch::variant::{is_variant, retype};
use highwater_plan::expr::tree::Tree;
use sqlparser::tokenizer::Location;
use std::collections::BTreeSet;

const ADVICE: &str = "SET 'schema_inference' = 'auto' to keep this result without the warning, or 'legacy' for that of 0.3.0, \
                      unless a target already has this one";

/// The functions whose text has an offset only if their pattern asks for one.
const FORMATTERS: [&str; 5] = ["date_format", "dayname", "monthname", "strftime", "to_char"];

impl Session<'_> {
    /// Records the other types of table `name`, whose columns were inferred from the data that `options` select.
    pub(super) fn note_other_types(&mut self, name: &str, options: &Options, at: Location) {
        // The other formats have the types of their own schemas in all releases.
        let format =
            format_name(options).filter(|format| ["json", "csv", "avro"].iter().any(|own| format.contains(own)));
        let chosen = self.samples.borrow().chosen.get(name).cloned();
        let (Some(format), Some(chosen), false) = (format, chosen, self.infers_as_released()) else { return };
        let own = column_types(stored::decode(&chosen.columns));
        let differing = |others: ColumnTypes| -> ColumnTypes {
            others.into_iter().filter(|(column, other)| own.get(column) != Some(other)).collect()
        };

        if self.given_setting("schema_inference") != Some("lossless") {
            let mut kept = column_types(stored::decode_untyped_as(&chosen.columns, &DataType::Utf8));
            if chosen.after_0_4 {
                kept.values_mut().for_each(|kept| *kept = replace_parts(kept, &without_zone));
            }
            self.catalog.inferred_types.kept.set(name, differing(kept));
        }
        if self.given_setting("schema_inference").is_some() {
            return;
        }

        let type_of_0_3 = |part: &DataType| match part {
            _ if is_variant(part) => Some(DataType::Utf8),
            // Only the difference counts, so the fields of the ROW need not be known.
            DataType::Map(..) if format == "json" => Some(DataType::Struct(Fields::empty())),
            _ => without_zone(part),
        };
        let of_0_3 =
            differing(own.iter().map(|(column, own)| (column.clone(), replace_parts(own, &type_of_0_3))).collect());
        let has_instants = |column: &&String| overlay(&own[*column], &of_0_3[*column], &differ_in_zone) != own[*column];
        let instants: BTreeSet<&str> = of_0_3.keys().filter(has_instants).map(String::as_str).collect();
        if time_zone::of(self.catalog.options()).is_some() && !instants.is_empty() {
            let (place, instants) = (self.text.place(at), quoted(instants));
            self.warnings.push(format!(
                "{place}: the inferred instants in {instants} are read in the local time zone, and 0.3.0 read them in UTC. {ADVICE}"
            ));
        }
        self.catalog.inferred_types.of_0_3.set(name, of_0_3);
    }

    /// Warns where `statement`, which begins at `start` and is planned next, had another result with the types of 0.3.0.
    pub fn warn_of_other_types(&mut self, statement: &Kind, start: Location) {
        let types = &self.catalog.inferred_types;
        let query = match statement {
            Kind::CreateView(view) => &view.query,
            Kind::Insert(insert) => &insert.query,
            _ => return,
        };
        if types.of_0_3.is_empty() {
            return;
        }
        let relations = relations_in(query);
        if relations.iter().all(|relation| types.of_0_3.of_relation(relation).is_empty()) {
            return;
        }
        // The views have had their own warnings.
        let Some(plan) = self.bind_scanning(query, &relations) else { return };

        let mut warnings = Vec::new();
        let _ = plan.apply_with_subqueries(|node| {
            let schema = datafusion_expr::utils::merge_schema(&node.inputs());
            let (of_0_3, kept) = (types.of_0_3.of_inputs(node), types.kept.of_inputs(node));
            for value in node.expressions() {
                warnings.extend(self.conflicts_in(&value, &schema, [&of_0_3, &kept], start));
            }
            warnings.extend(self.early_casts_below(node, start));
            Ok(TreeNodeRecursion::Continue)
        });

        let columns = match statement {
            Kind::Insert(insert) if insert.table.is_some() => self.differing_in_table(insert, &plan),
            Kind::CreateView(view) if !view.materialized => BTreeSet::new(),
            _ => self.differing_results(&plan, self.prints_json),
        };
        if !columns.is_empty() {
            let (place, columns) = (self.text.place(start), quoted(columns));
            warnings.push(format!(
                "{place}: 0.3.0 wrote {columns} with other types, as it inferred no TIMESTAMP_LTZ, MAP or VARIANT. {ADVICE}"
            ));
        }
        self.add_warnings(warnings);
    }

    /// Adds those of `warnings` that are new.
    pub(crate) fn add_warnings(&mut self, warnings: Vec<String>) {
        for warning in warnings {
            if !self.warnings.contains(&warning) {
                self.warnings.push(warning);
            }
        }
    }

    /// A warning for each part of `value` that had another result in 0.3.0 or in 0.4.0. The rows have the types of 0.3.0, and those of
    /// them that are kept.
    pub(crate) fn conflicts_in(
        &self,
        value: &Expr,
        schema: &DFSchema,
        [of_0_3, kept]: [&Row; 2],
        start: Location,
    ) -> Vec<String> {
        let is_instant = |operand: &&Expr| {
            of_0_3.difference(operand).is_some_and(|(own, other)| overlay(&own, &other, &differ_in_zone) != own)
        };
        let mut warnings = Vec::new();
        let _ = value.apply(|part| {
            if let Some(time) = local_conversion(part).filter(is_instant) {
                let (place, column) = self.first_column(time, start);
                warnings.push(if kept.is_converted_to_utc(time) {
                    format!(
                        "{place}: AT TIME ZONE 'UTC' and then another zone gives the local time of {column}, as in 0.3.0. It is inferred \
                         as an instant, so the second AT TIME ZONE is enough. SET 'schema_inference' = 'lossless' to convert it twice, \
                         as 0.4.0 does"
                    )
                } else if of_0_3.is_converted_to_utc(time) {
                    format!(
                        "{place}: AT TIME ZONE 'UTC' and then another zone converts the instant {column} twice, because this pipeline \
                         began with 0.4.0. For the local time, which 0.3.0 gave, write only the second AT TIME ZONE. \
                         That changes the result's type, so give it a new column or target"
                    )
                } else {
                    format!(
                        "{place}: AT TIME ZONE gives the local time of the inferred instant {column}, and 0.3.0 took its time in UTC \
                         for a local one. {ADVICE}"
                    )
                });
            } else if let Some(time) = printed_operands(part, schema).into_iter().find(is_instant) {
                let (place, column) = self.first_column(time, start);
                warnings.push(format!(
                    "{place}: the text of {column} differs from that of 0.3.0, which inferred times without an offset. {ADVICE}"
                ));
            } else if joins_documents(part) && value.column_refs().into_iter().any(|column| is_untyped(kept, column)) {
                let (place, _) = self.first_column(value, start);
                warnings.push(format!(
                    "{place}: || joins two fields as JSON values if the sample had no type for them, and 0.3.0 joined their texts. \
                     For the texts, cast one of them to STRING"
                ));
            }
            Ok(TreeNodeRecursion::Continue)
        });
        warnings
    }

    /// A warning for each untyped field that is cast on a side of `node`, if that is an outer join. A cast of a STRING waits for the join.
    fn early_casts_below(&self, node: &LogicalPlan, start: Location) -> Vec<String> {
        let mut warnings = Vec::new();
        let LogicalPlan::Join(join) = node else { return warnings };
        let padded = match join.join_type {
            JoinType::Left => vec![&join.right],
            JoinType::Right => vec![&join.left],
            JoinType::Full => vec![&join.left, &join.right],
            _ => Vec::new(),
        };
        for side in padded {
            let side = if let LogicalPlan::SubqueryAlias(alias) = side.as_ref() { &alias.input } else { side };
            let LogicalPlan::Projection(projection) = side.as_ref() else { continue };
            let kept = self.catalog.inferred_types.kept.of_inputs(side);
            let is_early_cast = |part: &Expr| {
                Ok(matches!(part, Expr::Cast(Cast { expr, field })
                    if !is_printed(field.data_type()) && kept.difference(expr).is_some_and(|(own, _)| is_variant(&own))))
            };
            for value in projection.expr.iter().filter(|value| value.exists(is_early_cast).unwrap_or(false)) {
                let (place, column) = self.first_column(value, start);
                warnings.push(format!(
                    "{place}: the sample had no type for {column}, so its cast can fail for rows that the join leaves out, which it \
                     did not in 0.3.0. Write TRY_CAST, or declare the column"
                ));
            }
        }
        warnings
    }

    /// The place and the name of the first column that `value` reads.
    fn first_column(&self, value: &Expr, start: Location) -> (String, String) {
        let column = value.column_refs().into_iter().min_by_key(|column| column.spans().first());
        let span = column.and_then(|column| column.spans().first());
        let at = span.map_or(start, |span| Location::new(span.start.line, span.start.column));
        (self.text.place(at), column.map_or("a subquery".to_owned(), |column| format!("{:?}", column.name)))
    }

    /// The columns of `plan` that are printed or served with other types than in 0.3.0.
    fn differing_results<'p>(&self, plan: &'p LogicalPlan, is_json: bool) -> BTreeSet<&'p str> {
        let types = &self.catalog.inferred_types;
        let columns = plan.schema().fields().iter().zip(types.kept.of_plan(plan)).zip(types.of_0_3.of_plan(plan));
        let differing = columns.filter(|((own, kept), old)| differs(&with_texts(own.data_type(), kept), old, is_json));
        differing.map(|((own, _), _)| own.name().as_str()).collect()
    }

    /// The columns of the table of `insert` that its `plan` fills with other values than in 0.3.0.
    fn differing_in_table(&self, insert: &Insert, plan: &LogicalPlan) -> BTreeSet<&str> {
        let name = insert.table.as_ref().map(normal).unwrap_or_default();
        let Some(table) = self.definitions.get(&name) else { return BTreeSet::new() };
        let Ok(written) = table.written() else { return BTreeSet::new() };
        let targets = self.named_columns(insert, &written.schema).unwrap_or_default();
        let given = plan.schema().fields().iter().zip(self.catalog.inferred_types.of_0_3.of_plan(plan));
        let differing = targets.into_iter().zip(given).filter_map(|(target, (own, old))| {
            let target = table.schema.field_with_name(written.schema.field(target).name()).ok()?;
            let becomes_text = *target.data_type() == DataType::Utf8 && differ_in_zone(own.data_type(), &old);
            let has_new_type = self.inferred.contains_key(&name)
                && *own.data_type() != old
                && differs(target.data_type(), &old, writes_json(&table.options, target.name()));
            (becomes_text || has_new_type).then_some(target.name().as_str())
        });
        differing.collect()
    }
}

/// True if an output shows that its column is `written` and not `old`. JSON has the same objects for a ROW, a MAP and a VARIANT.
fn differs(written: &DataType, old: &DataType, is_json: bool) -> bool {
    overlay(written, old, if is_json { &differ_in_zone } else { &are_alternatives }) != *written
}

/// The operands of `value` that it turns into text or JSON in their default form.
fn printed_operands<'a>(value: &'a Expr, schema: &DFSchema) -> Vec<&'a Expr> {
    match value {
        Expr::Cast(Cast { expr, field }) | Expr::TryCast(TryCast { expr, field }) if is_printed(field.data_type()) => {
            vec![expr]
        }
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::StringConcat, right }) => vec![left, right],
        Expr::ScalarFunction(call)
            if !FORMATTERS.iter().any(|name| call.name().ends_with(name))
                && call.name() != "get_field"
                && value.get_type(schema).is_ok_and(|result| is_printed(&result)) =>
        {
            call.args.iter().collect()
        }
        _ => Vec::new(),
    }
}

/// True for `||` of two variants that are read as they are, from a column, a field or an element.
fn joins_documents(value: &Expr) -> bool {
    fn is_read(operand: &Expr) -> bool {
        match operand {
            Expr::ScalarFunction(call) => call.name() == "get_field" && is_read(&call.args[0]),
            other => matches!(other, Expr::Column(_) | Expr::LambdaVariable(_)),
        }
    }
    matches!(value, Expr::ScalarFunction(call) if call.name() == "json_concat" && call.args.iter().all(is_read))
}

fn is_untyped(kept: &Row, column: &Column) -> bool {
    kept.difference(&Expr::Column(column.clone())).is_some_and(|(own, other)| with_texts(&own, &other) != own)
}

fn is_printed(data_type: &DataType) -> bool {
    data_type.is_string() || is_variant(data_type)
}

/// The types of `fields` by the names that plans use.
fn column_types(fields: Option<Vec<Field>>) -> ColumnTypes {
    let columns = typed::columns_of(&fields.unwrap_or_default(), true).unwrap_or_default();
    let typed = columns.into_iter().filter_map(|column| match column.kind {
        ColumnKind::Physical { data_type, .. } => Some((normal(&column.name), data_type)),
        _ => None,
    });
    typed.collect()
}

fn without_zone(data_type: &DataType) -> Option<DataType> {
    let DataType::Timestamp(unit, Some(_)) = data_type else { return None };
    Some(DataType::Timestamp(*unit, None))
}

/// `data_type` with the `replacement` of each part that has one.
fn replace_parts(data_type: &DataType, replacement: &dyn Fn(&DataType) -> Option<DataType>) -> DataType {
    let part = |field: &FieldRef| retype(field, &replace_parts(field.data_type(), replacement));
    replacement(data_type).unwrap_or_else(|| match data_type {
        DataType::Struct(fields) => DataType::Struct(fields.iter().map(part).collect()),
        DataType::List(element) => DataType::List(part(element)),
        DataType::Map(entries, is_sorted) => DataType::Map(part(entries), *is_sorted),
        other => other.clone(),
    })
}

/// The first few `columns`, for a warning.
fn quoted(columns: BTreeSet<&str>) -> String {
    const SHOWN_MAX: usize = 5;
    let shown = Vec::from_iter(columns.iter().take(SHOWN_MAX).map(|column| format!("{column:?}"))).join(", ");
    if columns.len() > SHOWN_MAX { format!("{shown} and {} more", columns.len() - SHOWN_MAX) } else { shown }
}
