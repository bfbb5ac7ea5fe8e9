//! Flink's dialect: `SET 'dialect' = 'flink'` gives functions, casts and the order of NULLs the meaning that they have in Flink.

use crate::text::calls::{call, hidden, unnamed};
use crate::text::create_table::{ColumnKind, CreateTable};
use crate::text::dialect::normal;
use crate::text::types::{self, is_ltz};
use crate::text::walk::walk;
use arrow::datatypes::{DataType as ArrowType, FieldRef};
use highwater_format::declared::DeclaredField;
use sqlparser::ast::{
    AccessExpr, BinaryOperator, DataType, Expr, Function, FunctionArguments, Ident, Query, Select, SelectItem, SetExpr,
    Subscript, TableFactor, Value, Visitor,
};
use sqlparser::tokenizer::Span;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

/// The number of fractional-second digits that columns were declared with, by name. `None` for names that were declared with several.
#[derive(Debug, Clone, Default)]
pub(crate) struct Precisions {
    columns: BTreeMap<String, Option<u8>>,
    /// True if an ARRAY, a MAP or a ROW has the precision of the times in it: the least, if they differ.
    pub looks_inside: bool,
}

impl Precisions {
    /// Records the declaration of a column.
    pub fn note(&mut self, column: &str, digits: u8) {
        let known = self.columns.entry(column.to_owned()).or_insert(Some(digits));
        *known = known.filter(|known| *known == digits);
    }

    /// The precisions of the columns of `table`.
    pub fn of_table(table: &CreateTable) -> Self {
        let mut precisions = Precisions { looks_inside: true, ..Precisions::default() };
        for column in &table.columns {
            let digits = match &column.kind {
                ColumnKind::Computed { value, .. } => precisions.of(value),
                ColumnKind::Physical { data_type, .. } | ColumnKind::Metadata { data_type, .. } => {
                    declared_digits(&column.declared, data_type)
                }
            };
            digits.into_iter().for_each(|digits| precisions.note(&normal(&column.name), digits));
        }
        precisions
    }

    /// Adds the columns of `other`.
    pub fn merge(&mut self, other: &Precisions) {
        for (column, digits) in &other.columns {
            let known = self.columns.entry(column.clone()).or_insert(*digits);
            *known = known.filter(|known| Some(*known) == *digits);
        }
    }

    /// The number of fractional-second digits of `time`, if its type in Flink is known.
    pub fn of(&self, time: &Expr) -> Option<u8> {
        let column = |name: &Ident| match normal(name).as_str() {
            "window_start" | "window_end" | "window_time" => Some(3),
            name => self.columns.get(name).copied().flatten(),
        };
        match time {
            Expr::Identifier(name) => column(name),
            // the field of a ROW has the precision of its column
            Expr::CompoundIdentifier(names) if self.looks_inside => names.iter().rev().find_map(column),
            Expr::CompoundIdentifier(names) => names.last().and_then(column),
            Expr::Array(array) if self.looks_inside => array.elem.iter().filter_map(|time| self.of(time)).max(),
            Expr::Tuple(values) | Expr::Struct { values, .. } if self.looks_inside => {
                values.iter().filter_map(|time| self.of(time)).min()
            }
            Expr::CompoundFieldAccess { root, .. } if self.looks_inside => self.of(root),
            Expr::Cast {
                data_type: data_type @ (DataType::Array(_) | DataType::Map(..) | DataType::Struct(..)),
                ..
            } if self.looks_inside => {
                declared_digits(&types::declared("", data_type), &types::arrow_type(data_type).ok()?)
            }
            Expr::Nested(inner) => self.of(inner),
            Expr::TypedString(text) if text.data_type == DataType::Date => None,
            Expr::TypedString(text) => match &text.value.value {
                Value::SingleQuotedString(text) => {
                    Some(text.split_once('.').map_or(0, |(_, digits)| digits.len() as u8))
                }
                _ => None,
            },
            Expr::Cast { data_type: DataType::Timestamp(digits, _), .. } => {
                Some(digits.map_or(6, |digits| digits as u8))
            }
            Expr::Cast { data_type: DataType::Custom(name, digits), .. } if is_ltz(&name.to_string()) => {
                digits.first().map_or(Some(6), |digits| digits.parse().ok())
            }
            Expr::BinaryOp { left, op: BinaryOperator::Plus | BinaryOperator::Minus, right } => {
                self.of(left).or_else(|| self.of(right))
            }
            Expr::Case { conditions, else_result, .. } if self.looks_inside => {
                let results = conditions.iter().map(|when| &when.result).chain(else_result.as_deref());
                results.filter_map(|time| self.of(time)).max()
            }
            Expr::Function(function) => self.of_call(function),
            _ => None,
        }
    }

    fn note_alias(&mut self, alias: &Ident, value: &Expr) {
        if let Some(digits) = self.of(value) {
            self.columns.entry(normal(alias)).or_insert(Some(digits));
        }
    }

    /// Records the list of `names` that a view, a query in WITH or a derived table gives to the columns of `query`.
    pub fn note_column_list<'a>(&mut self, names: impl Iterator<Item = &'a Ident>, query: &Query) {
        for (index, name) in names.enumerate() {
            if let Some(digits) = self.of_column(&query.body, index).filter(|_| self.looks_inside) {
                self.columns.entry(normal(name)).or_insert(Some(digits));
            }
        }
    }

    /// The precision of column `index` of `rows`. For a set operation it is the maximum of both sides.
    fn of_column(&self, rows: &SetExpr, index: usize) -> Option<u8> {
        match rows {
            SetExpr::Select(select) => {
                // the width of a wildcard is unknown here, so later items have no known index
                let mut values = select.projection.iter().map_while(|item| match item {
                    SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => Some(expr),
                    _ => None,
                });
                self.of(values.nth(index)?)
            }
            SetExpr::Query(query) => self.of_column(&query.body, index),
            SetExpr::SetOperation { left, right, .. } => self.of_column(left, index).max(self.of_column(right, index)),
            SetExpr::Values(values) => values.rows.iter().filter_map(|row| self.of(row.get(index)?)).max(),
            _ => None,
        }
    }

    fn of_call(&self, function: &Function) -> Option<u8> {
        let name = &function.name.0.last()?.as_ident()?.value;
        let FunctionArguments::List(list) = &function.args else { return None };
        let argument = |place: usize| list.args.get(place).and_then(unnamed);
        let of_arguments = || list.args.iter().filter_map(unnamed).filter_map(|time| self.of(time));
        match hidden(name) {
            Some("time_digits") => match argument(1)? {
                Expr::Value(digits) => digits.to_string().parse().ok(),
                _ => None,
            },
            Some("floor_time" | "ceil_time") => self.of(argument(0)?),
            // a DATE with a time added has all digits
            Some("timestampadd") => self.of(argument(2)?).or(Some(6)),
            Some("item") if self.looks_inside => self.of(argument(0)?),
            Some("map_from_arrays") if self.looks_inside => of_arguments().min(),
            Some(_) => None,
            None => match name.to_lowercase().as_str() {
                "array_agg" | "collect" | "element" | "map" | "row" | "struct" if self.looks_inside => {
                    of_arguments().min()
                }
                "coalesce" | "ifnull" | "greatest" | "least" if self.looks_inside => of_arguments().max(),
                "first" | "last" | "prev" if self.looks_inside => self.of(argument(0)?),
                "match_rowtime" | "match_proctime" if self.looks_inside => Some(3),
                "to_timestamp" | "to_timestamp_ltz" | "proctime" => Some(3),
                "min" | "max" | "first_value" | "last_value" | "lag" | "lead" | "coalesce" | "ifnull" | "nullif" => {
                    self.of(argument(0)?)
                }
                _ => None,
            },
        }
    }
}

/// The precision of a type that is `declared` so, or the least of the times in it.
fn declared_digits(declared: &DeclaredField, data_type: &ArrowType) -> Option<u8> {
    let parts: Vec<&FieldRef> = match data_type {
        ArrowType::List(element) => vec![element],
        ArrowType::Map(entries, _) => return declared_digits(declared, entries.data_type()),
        ArrowType::Struct(fields) => fields.iter().collect(),
        other => return declared.precision.or(types::is_event_time(other).then_some(6)),
    };
    declared.parts.iter().zip(parts).filter_map(|(declared, part)| declared_digits(declared, part.data_type())).min()
}

/// Records the aliases of times, so that a time keeps its precision under another name.
impl Visitor for Precisions {
    type Break = ();

    fn pre_visit_query(&mut self, query: &Query) -> ControlFlow<()> {
        for cte in query.with.iter().flat_map(|with| &with.cte_tables).filter(|cte| !cte.alias.columns.is_empty()) {
            // the list may rename aliases of the query
            walk(cte.query.as_ref(), self)?;
            self.note_column_list(cte.alias.columns.iter().map(|column| &column.name), &cte.query);
        }
        ControlFlow::Continue(())
    }

    fn post_visit_table_factor(&mut self, table: &TableFactor) -> ControlFlow<()> {
        match table {
            TableFactor::Derived { subquery, alias: Some(alias), .. } => {
                self.note_column_list(alias.columns.iter().map(|column| &column.name), subquery);
            }
            TableFactor::MatchRecognize { measures, .. } if self.looks_inside => {
                measures.iter().for_each(|measure| self.note_alias(&measure.alias, &measure.expr));
            }
            _ => {}
        }
        if let TableFactor::UNNEST { alias: Some(alias), array_exprs, .. } = table
            && self.looks_inside
            && let Some(digits) = array_exprs.iter().filter_map(|list| self.of(list)).min()
        {
            alias
                .columns
                .iter()
                .for_each(|column| _ = self.columns.entry(normal(&column.name)).or_insert(Some(digits)));
        }
        ControlFlow::Continue(())
    }

    fn post_visit_select(&mut self, select: &Select) -> ControlFlow<()> {
        for item in &select.projection {
            if let SelectItem::ExprWithAlias { expr, alias } = item {
                self.note_alias(alias, expr);
            }
        }
        ControlFlow::Continue(())
    }
}

/// Rewrites `expr`, whose parts are rewritten already, where Flink means something else by it. `span` is its place.
pub(crate) fn rewritten(expr: Expr, precisions: &Precisions, span: Span) -> Expr {
    match expr {
        Expr::Cast { expr: value, data_type, .. } if is_text(&data_type) => {
            let digits = precisions.of(&value);
            let digits = digits.map(|digits| Expr::Value(Value::Number(digits.to_string(), false).with_span(span)));
            let text = call("text_of_value", [*value].into_iter().chain(digits).collect(), span);
            match types::length_of(&data_type) {
                Some((function, length)) => {
                    let length = Expr::Value(Value::Number(length.to_string(), false).with_span(span));
                    call(function, vec![text, length], span)
                }
                None => text,
            }
        }
        // a time of day has whole seconds, unless its type has a precision
        Expr::Cast { kind, expr, data_type: DataType::Time(None, zone), format } => {
            Expr::Cast { kind, expr, data_type: DataType::Time(Some(0), zone), format }
        }
        // an element beyond the end of a list is NULL, and so is that of a key that a map does not have
        Expr::CompoundFieldAccess { root, access_chain }
            if access_chain.iter().any(|access| matches!(access, AccessExpr::Subscript(Subscript::Index { .. }))) =>
        {
            access_chain.into_iter().fold(*root, |of, access| match access {
                AccessExpr::Subscript(Subscript::Index { index }) => call("item", vec![of, index], span),
                access => match of {
                    Expr::CompoundFieldAccess { root, mut access_chain } => {
                        access_chain.push(access);
                        Expr::CompoundFieldAccess { root, access_chain }
                    }
                    of => Expr::CompoundFieldAccess { root: Box::new(of), access_chain: vec![access] },
                },
            })
        }
        other => other,
    }
}

/// Gives a LIKE without ESCAPE an empty one: in Flink a backslash stands for itself.
pub(crate) fn without_default_escape(mut expr: Expr, span: Span) -> Expr {
    if let Expr::Like { pattern, escape_char: escape @ None, .. } = &mut expr
        && !matches!(pattern.as_ref(), Expr::Value(constant) if !constant.to_string().contains('\\'))
    {
        *escape = Some(Box::new(Expr::Value(Value::SingleQuotedString(String::new()).with_span(span))));
    }
    expr
}

fn is_text(data_type: &DataType) -> bool {
    use DataType as T;
    matches!(
        data_type,
        T::String(_)
            | T::Text
            | T::Varchar(_)
            | T::CharVarying(_)
            | T::CharacterVarying(_)
            | T::Nvarchar(_)
            | T::Char(_)
            | T::Character(_)
    )
}
