//! Takes the constants out of a read by key, so that one plan serves all keys.
//!
//! The optimizer's decisions depend on constants, so they cannot be exchanged in a finished plan. The plan is made without them instead.

use crate::text::dialect::normal;
use crate::text::place::offset;
use crate::text::reads::Reads;
use crate::text::types::arrow_type;
use crate::text::walk::walk;
use arrow::datatypes::{Schema, SchemaRef};
use highwater_plan::views::KeyConstant;
use sqlparser::ast::{BinaryOperator, CastKind, Expr, Query, SetExpr, TableFactor, Value};
use std::collections::BTreeMap;

/// If `query`, whose text is `sql`, selects from a single one of `views`: replaces each `column = constant` among the conjuncts of its
/// WHERE by `column IS NOT NULL`, and returns the constants.
pub(super) fn extract_keys(query: &mut Query, sql: &str, views: &[(String, SchemaRef)]) -> Option<Vec<KeyConstant>> {
    let mut reads = Reads(BTreeMap::new());
    let _ = walk(&*query, &mut reads);
    let (None, SetExpr::Select(select)) = (&query.with, query.body.as_mut()) else { return None };
    let [from] = select.from.as_slice() else { return None };
    let TableFactor::Table { name, alias, args: None, .. } = &from.relation else { return None };
    let name = normal(name.0.last()?.as_ident()?);
    let (_, schema) = views.iter().find(|(view, _)| *view == name)?;
    let view_reads: usize = views.iter().filter_map(|(view, _)| reads.0.get(view)).sum();
    if view_reads > 1 || !from.joins.is_empty() || alias.as_ref().is_some_and(|alias| !alias.columns.is_empty()) {
        return None;
    }
    let qualifier = alias.as_ref().map_or(name, |alias| normal(&alias.name));
    let mut extraction = Extraction { sql, qualifier, schema, keys: Vec::new() };
    extraction.extract(select.selection.as_mut()?);
    extraction.keys.sort_by_key(|key| key.range.start);
    Some(extraction.keys)
}

struct Extraction<'a> {
    sql: &'a str,
    /// The name of the view in the query.
    qualifier: String,
    schema: &'a Schema,
    keys: Vec<KeyConstant>,
}

impl Extraction<'_> {
    fn extract(&mut self, condition: &mut Expr) {
        match condition {
            Expr::Nested(inner) => self.extract(inner),
            Expr::BinaryOp { left, op: BinaryOperator::And, right } => {
                self.extract(left);
                self.extract(right);
            }
            Expr::BinaryOp { left, op: BinaryOperator::Eq, right } => {
                let find = |column: &Expr, constant: &Expr| Some((self.key(column, constant)?, column.clone()));
                if let Some((key, column)) = find(left, right).or_else(|| find(right, left)) {
                    self.keys.push(key);
                    *condition = Expr::IsNotNull(Box::new(column));
                }
            }
            _ => {}
        }
    }

    fn key(&self, column: &Expr, constant: &Expr) -> Option<KeyConstant> {
        let name = match column {
            Expr::Identifier(name) => name,
            Expr::CompoundIdentifier(parts) if parts.len() == 2 && normal(&parts[0]) == self.qualifier => &parts[1],
            _ => return None,
        };
        let (column, field) = self.schema.column_with_name(&normal(name))?;
        let data_type = field.data_type().clone();
        let (constant, cast_type) = match constant {
            Expr::Cast { kind: CastKind::Cast | CastKind::DoubleColon, expr, data_type: to, format: None, .. } => {
                (expr.as_ref(), Some(arrow_type(to).ok().filter(|to| to.is_integer() && data_type.is_integer())?))
            }
            plain => (plain, None),
        };
        let Expr::Value(constant) = constant else { return None };
        let (text, quote) = match &constant.value {
            Value::Number(digits, false) if data_type.is_integer() => (digits, ""),
            Value::SingleQuotedString(text) if cast_type.is_some() || data_type.is_string() => (text, "'"),
            _ => return None,
        };
        let start = offset(self.sql, constant.span.start);
        let written = self.sql.get(start..offset(self.sql, constant.span.end))?;
        if written != format!("{quote}{text}{quote}") || self.keys.iter().any(|key| key.column == column) {
            return None;
        }
        let start = start + quote.len();
        let written_type = cast_type.unwrap_or_else(|| data_type.clone());
        let key = KeyConstant { range: start..start + text.len(), column, data_type, written_type };
        (key.read(&self.sql[start..])?.1 == text.len()).then_some(key)
    }
}
