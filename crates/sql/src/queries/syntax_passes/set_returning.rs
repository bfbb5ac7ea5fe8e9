//! PostgreSQL's set-returning functions, such as `jsonb_array_elements`. They are implemented as functions that return an ARRAY.

use super::synonyms::arguments;
use crate::names::catalog::Catalog;
use crate::text::calls::{cast, is_call, named};
use crate::text::dialect::normal;
use crate::text::lambdas::operation_of;
use crate::text::types::uuids_as_texts;
use crate::text::walk::{has_expr, walk_mut};
use sqlparser::ast::{
    AccessExpr, ArrayElemTypeDef, DataType, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, Ident,
    Select, SelectItem, Spanned, StructBracketKind, StructField, TableAlias, TableAliasColumnDef, VisitorMut,
};
use std::ops::ControlFlow;

const VALUE: &str = "value";
const ORDINALITY: &str = "ordinality";

fn lists_json(function: &str, catalog: &Catalog) -> bool {
    let json = function.strip_prefix("json_").or(function.strip_prefix("jsonb_"));
    matches!(json, Some("object_keys" | "array_elements" | "array_elements_text")) && !catalog.is_user_defined(function)
}

/// True for `regexp_matches`, whose rows are arrays. So an expression that takes an array takes one of its rows.
fn lists_matches(function: &str, catalog: &Catalog) -> bool {
    function == "regexp_matches" && !catalog.is_user_defined(function)
}

/// True for `json_to_recordset`, which [`cast_records`] rewrites.
pub(super) fn lists_records(function: &str, catalog: &Catalog) -> bool {
    matches!(function, "json_to_recordset" | "jsonb_to_recordset") && !catalog.has_function(function)
}

/// The ROWs of `json_to_recordset(…) AS x (name type, …)`, as a cast. None for another call, or if a type is missing.
pub(super) fn cast_records(call: &Function, alias: &TableAlias, catalog: &Catalog) -> Option<Expr> {
    let [document] = arguments(call)?[..] else { return None };
    if !lists_records(&call.name.to_string().to_lowercase(), catalog) || alias.columns.is_empty() {
        return None;
    }
    let field = |column: &TableAliasColumnDef| {
        let declared = column.data_type.as_ref()?;
        // The column is cast to UUID once it has its name.
        let field_type = uuids_as_texts(declared).unwrap_or_else(|| declared.clone());
        Some(StructField { field_name: Some(column.name.clone()), field_type, options: None })
    };
    let row =
        DataType::Struct(alias.columns.iter().map(field).collect::<Option<_>>()?, StructBracketKind::AngleBrackets);
    Some(cast(cast(document.clone(), DataType::JSON), DataType::Array(ArrayElemTypeDef::AngleBracket(Box::new(row)))))
}

/// Makes such a function in the select list return rows, unless the expression around it takes an array.
pub(super) fn unnest_selected(select: &mut Select, catalog: &Catalog) {
    let returns_rows = |function: &str| {
        lists_json(function, catalog) || catalog.has_postgres_values() && function == "generate_series"
    };
    let mut open = Vec::new();
    for item in &mut select.projection {
        if let SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } = item {
            open.push(expr);
        }
    }
    open.iter_mut().for_each(|value| unnest_matches(value, catalog));
    while let Some(value) = open.pop() {
        if is_call(value, &returns_rows) {
            *value = named("unnest", vec![value.clone()], value.span());
            // its argument may be another such call
            open.extend(operands(value).into_iter().flat_map(operands));
        } else if let Some(members) = members_with_column(value, catalog) {
            let span = members.span();
            *members = named("unnest", vec![named("map_entries", vec![members.clone()], span)], span);
        } else if !is_call(value, &takes_array) {
            open.extend(operands(value));
        }
    }
}

/// Makes each call of `regexp_matches` in `value` return rows.
fn unnest_matches(value: &mut Expr, catalog: &Catalog) {
    let mut open = vec![value];
    while let Some(value) = open.pop() {
        if is_call(value, &|function| lists_matches(function, catalog)) {
            *value = named("unnest", vec![value.clone()], value.span());
        } else if let Expr::CompoundFieldAccess { root, .. } = value {
            open.push(root);
        } else {
            open.extend(operands(value));
        }
    }
}

/// The call in `(json_each(…)).key` or `(json_each(…)).value`. These name a column of its rows, and not a key of the MAP that it returns.
fn members_with_column<'a>(value: &'a mut Expr, catalog: &Catalog) -> Option<&'a mut Expr> {
    let Expr::CompoundFieldAccess { root, access_chain } = value else { return None };
    let Expr::Nested(call) = root.as_mut() else { return None };
    let AccessExpr::Dot(Expr::Identifier(column)) = access_chain.first()? else { return None };
    let lists_members = |function: &str| {
        matches!(function, "json_each" | "json_each_text" | "jsonb_each" | "jsonb_each_text")
            && !catalog.is_user_defined(function)
    };
    (matches!(normal(column).as_str(), "key" | VALUE) && is_call(call, &lists_members)).then_some(call.as_mut())
}

fn takes_array(function: &str) -> bool {
    matches!(function, "unnest" | "cardinality" | "element" | "empty")
        || ["array", "list_", "map"].iter().any(|prefix| function.starts_with(prefix))
        || operation_of(function).is_some()
}

fn operands(value: &mut Expr) -> Vec<&mut Expr> {
    match value {
        Expr::Cast { expr, .. }
        | Expr::ILike { expr, .. }
        | Expr::InList { expr, .. }
        | Expr::IsNotNull(expr)
        | Expr::IsNull(expr)
        | Expr::Like { expr, .. }
        | Expr::Nested(expr)
        | Expr::Substring { expr, .. }
        | Expr::Trim { expr, .. }
        | Expr::UnaryOp { expr, .. } => vec![expr.as_mut()],
        Expr::BinaryOp { left, right, .. } => vec![left.as_mut(), right.as_mut()],
        Expr::Function(Function { args: FunctionArguments::List(list), .. }) => {
            let values = list.args.iter_mut().filter_map(|argument| match argument {
                FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) => Some(value),
                _ => None,
            });
            values.collect()
        }
        _ => Vec::new(),
    }
}

/// Completes the `alias` of a `call` in the FROM of `select`. In PostgreSQL an element of `json_array_elements(…) AS e` is both `e` and `e.value`.
pub(super) fn name_columns(
    call: &Function,
    is_numbered: bool,
    alias: &mut Option<TableAlias>,
    select: &mut Select,
    catalog: &Catalog,
) {
    let function = call.name.to_string().to_lowercase();
    if !lists_json(&function, catalog) && !lists_matches(&function, catalog) {
        return;
    }
    let alias = alias.get_or_insert_with(|| TableAlias {
        explicit: true,
        name: Ident::new(&function),
        columns: Vec::new(),
        at: None,
    });
    let table = normal(&alias.name);
    // beside `e.key`, `e.value` is a member of the element
    let is_member = |expr: &Expr| name_after(&table, expr).is_some_and(|name| name != VALUE && name != ORDINALITY);
    if !alias.columns.is_empty() || !function.contains("elements") || has_expr(&*select, &is_member) {
        return;
    }
    if has_expr(&*select, &|expr| matches!(expr, Expr::Identifier(name) if normal(name) == table)) {
        let _ = walk_mut(select, &mut ValueAsAlias(&table));
    } else {
        let names = [VALUE].into_iter().chain(is_numbered.then_some(ORDINALITY));
        alias.columns = names.map(TableAliasColumnDef::from_name).collect();
    }
}

/// The second name of a path that begins with `table`.
fn name_after(table: &str, path: &Expr) -> Option<String> {
    let Expr::CompoundIdentifier(names) = path else { return None };
    names.get(1).filter(|_| normal(&names[0]) == table).map(normal)
}

/// Rewrites `e.value` to `e.e`, for the table with this alias.
struct ValueAsAlias<'a>(&'a str);

impl VisitorMut for ValueAsAlias<'_> {
    type Break = ();

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        for item in &mut select.projection {
            if let SelectItem::UnnamedExpr(path @ Expr::CompoundIdentifier(names)) = &*item
                && name_after(self.0, path).is_some_and(|name| name == VALUE)
            {
                *item = SelectItem::ExprWithAlias { expr: path.clone(), alias: names[names.len() - 1].clone() };
            }
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        if name_after(self.0, expr).is_some_and(|name| name == VALUE)
            && let Expr::CompoundIdentifier(names) = expr
        {
            names[1] = names[0].clone();
        }
        ControlFlow::Continue(())
    }
}
