//! Puts the expressions that may have to coerce a VARIANT under the hidden operators of [`variants`](crate::names::values::variants).
//!
//! This happens right before DataFusion plans a query, so that no other pass sees these operators, and only if the query can have a VARIANT.

use crate::names::catalog::Catalog;
use crate::names::probes::hidden_operation;
use crate::names::values::variants::{COERCE, ELEMENTS, SPELLED};
use crate::text::calls::hidden;
use crate::text::dialect::normal;
use crate::text::reads::Reads;
use crate::text::types::arrow_type;
use crate::text::walk::{has_expr, walk, walk_mut};
use arrow::datatypes::Fields;
use datafusion_expr::planner::ContextProvider;
use highwater_core::batch::variant::has_variant;
use sqlparser::ast::{
    AccessExpr, BinaryOperator, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, Ident, Value, Visit,
    VisitMut, VisitorMut,
};
use std::collections::BTreeMap;
use std::ops::ControlFlow;

/// The beginnings of the names of the functions that make variants of other values.
const CONSTRUCTORS: [&str; 10] = [
    "json_array_elements",
    "json_build_",
    "json_each",
    "json_extract",
    "json_of_group",
    "json_strip_nulls",
    "jsonb",
    "parse_json",
    "to_json",
    "try_parse_json",
];

/// Marks the expressions in `tree`, which can read `columns` and the tables of `catalog`.
pub(crate) fn mark_operands<T: Visit + VisitMut>(mut tree: T, columns: &Fields, catalog: &Catalog) -> T {
    let mut reads = Reads(BTreeMap::new());
    let _ = walk(&tree, &mut reads);
    let tables = reads.0.keys().filter_map(|name| catalog.tables.get(name)).map(|table| table.schema.fields());
    let views = reads.0.keys().filter_map(|name| catalog.views.get(name)).map(|view| view.schema.fields());
    if tables.chain(views).chain([columns]).flatten().any(|column| has_variant(column.data_type()))
        || has_expr(&tree, &|expr| makes_variant(expr, catalog))
    {
        let _ = walk_mut(&mut tree, &mut Marker(catalog));
    }
    tree
}

fn name_of(function: &Function) -> String {
    function.name.0.last().and_then(|part| part.as_ident()).map(normal).unwrap_or_default()
}

fn makes_variant(expr: &Expr, catalog: &Catalog) -> bool {
    match expr {
        Expr::BinaryOp { op, .. } => {
            matches!(op, BinaryOperator::Arrow | BinaryOperator::HashArrow | BinaryOperator::HashMinus)
        }
        Expr::Cast { data_type, .. } => arrow_type(data_type).is_ok_and(|to| has_variant(&to)),
        Expr::TypedString(literal) => arrow_type(&literal.data_type).is_ok_and(|to| has_variant(&to)),
        Expr::Function(function) => {
            let name = name_of(function);
            let is_users = catalog.is_user_defined(&name) || catalog.keyed.contains(&name);
            is_users || CONSTRUCTORS.iter().any(|start| hidden(&name).unwrap_or(&name).starts_with(start))
        }
        _ => false,
    }
}

struct Marker<'a>(&'a Catalog);

impl VisitorMut for Marker<'_> {
    type Break = ();

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        match expr {
            Expr::CompoundIdentifier(names) => *expr = with_spelling(std::mem::take(names)),
            Expr::CompoundFieldAccess { root, access_chain } => {
                let Expr::Identifier(first) = root.as_ref() else { return ControlFlow::Continue(()) };
                let mut names = vec![first.clone()];
                while let Some(AccessExpr::Dot(Expr::Identifier(name))) = access_chain.first() {
                    names.push(name.clone());
                    access_chain.remove(0);
                }
                if names.len() > 1 {
                    **root = with_spelling(names);
                }
            }
            Expr::Function(function) => match (name_of(function).as_str(), &mut function.args) {
                ("unnest", FunctionArguments::List(list)) => {
                    if let [FunctionArg::Unnamed(FunctionArgExpr::Expr(array))] = &mut list.args[..] {
                        mark(array, ELEMENTS);
                    }
                }
                (name, _) if matches!(name, "string_agg" | "listagg") || self.0.get_function_meta(name).is_some() => {
                    mark(expr, COERCE)
                }
                _ => {}
            },
            Expr::Between { .. }
            | Expr::Case { .. }
            | Expr::ILike { .. }
            | Expr::InList { .. }
            | Expr::InSubquery { .. }
            | Expr::IsDistinctFrom(..)
            | Expr::IsNotDistinctFrom(..)
            | Expr::Like { .. }
            | Expr::Overlay { .. }
            | Expr::Position { .. }
            | Expr::Substring { .. }
            | Expr::Trim { .. } => mark(expr, COERCE),
            _ => {}
        }
        ControlFlow::Continue(())
    }
}

fn mark(expr: &mut Expr, operator: &str) {
    let null = || Expr::value(Value::Null);
    *expr = hidden_operation(std::mem::replace(expr, null()), operator, null());
}

/// The path of `names`. DataFusion folds them all to lower case, but those that turn out to be keys of a VARIANT must stay as they are.
fn with_spelling(names: Vec<Ident>) -> Expr {
    if names.iter().skip(1).all(|name| name.value == normal(name)) {
        return Expr::CompoundIdentifier(names);
    }
    let spellings = names.iter().map(|name| name.value.as_str()).collect::<Vec<_>>().join("\0");
    hidden_operation(Expr::CompoundIdentifier(names), SPELLED, Expr::value(Value::SingleQuotedString(spellings)))
}
