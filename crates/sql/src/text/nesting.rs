//! Deeply nested syntax: expressions within each other, and chains such as `a OR b OR c …`, which a parser makes as many levels deep.
//!
//! Time and stack of planning grow with the depth of the tree. So chains become balanced trees, the remaining depth is limited, and
//! planning runs with a stack that is large enough for the limit.

use super::dialect::DIALECT;
use super::walk::walk_mut;
use highwater_core::error::Error;
use sqlparser::ast::{
    BinaryOperator, Expr, Query, SetExpr, SetOperator, SetQuantifier, Table, Value, VisitMut, VisitorMut,
};
use sqlparser::parser::{Parser, ParserError};
use std::ops::ControlFlow;

/// Limit of nested expressions and queries.
pub(super) const LEVELS_MAX: usize = 500;

/// Limit of the levels of a computed column whose chains are not balanced.
const COMPUTED_LEVELS_MAX: usize = 4000;

/// Chains with fewer operators are left as they are.
const LONG_CHAIN: usize = 64;

/// The stack of planning, in bytes: enough for [`LEVELS_MAX`] levels in a build without optimisation. Only pages that are touched take
/// memory.
const STACK_BYTES: usize = 256 << 20;

/// Runs `plan` with enough stack for every text that [`parser`] and [`level`] accept.
pub(crate) fn with_stack<T>(plan: impl FnOnce() -> T) -> T {
    const ENOUGH: usize = STACK_BYTES / 2;
    stacker::maybe_grow(ENOUGH, STACK_BYTES, plan)
}

/// A parser of our dialect.
pub(crate) fn parser<'a>() -> Parser<'a> {
    // parentheses count for the parser, but `level` removes them
    Parser::new(&DIALECT).with_recursion_limit(4 * LEVELS_MAX)
}

/// Reads a query and balances its chains.
///
/// # Errors
/// Errors of the parser; [`ParserError::RecursionLimitExceeded`] for more than [`LEVELS_MAX`] levels.
pub(crate) fn parse_query(parser: &mut Parser) -> Result<Box<Query>, ParserError> {
    let mut query = parser.parse_query()?;
    level(query.as_mut())?;
    Ok(query)
}

/// Turns the chains in `tree` into balanced trees.
///
/// # Errors
/// [`ParserError::RecursionLimitExceeded`] if there are more than [`LEVELS_MAX`] levels left.
pub(crate) fn level(tree: &mut impl VisitMut) -> Result<(), ParserError> {
    match walk_mut(tree, &mut Balancer { levels: 0 }) {
        ControlFlow::Break(()) => Err(ParserError::RecursionLimitExceeded),
        ControlFlow::Continue(()) => Ok(()),
    }
}

/// As [`level`], for a computed column. Balancing changes its plan, which stored states depend on, so only a huge one is balanced.
pub(super) fn level_if_huge(value: &mut Expr) -> Result<(), ParserError> {
    struct Depth(usize);

    impl VisitorMut for Depth {
        type Break = ();

        fn pre_visit_expr(&mut self, _: &mut Expr) -> ControlFlow<()> {
            self.0 += 1;
            if self.0 > COMPUTED_LEVELS_MAX { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        }

        fn post_visit_expr(&mut self, _: &mut Expr) -> ControlFlow<()> {
            self.0 -= 1;
            ControlFlow::Continue(())
        }
    }

    if walk_mut(value, &mut Depth(0)).is_break() { level(value) } else { Ok(()) }
}

/// The error for a statement with more than [`LEVELS_MAX`] levels.
pub(super) fn too_deep() -> Error {
    Error::invalid("the statement is nested too deeply")
        .help(format!("expressions and queries can have {LEVELS_MAX} levels: move a part into a view"))
}

struct Balancer {
    levels: usize,
}

impl Balancer {
    fn enter(&mut self) -> ControlFlow<()> {
        self.levels += 1;
        if self.levels > LEVELS_MAX { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    fn leave(&mut self) -> ControlFlow<()> {
        self.levels -= 1;
        ControlFlow::Continue(())
    }
}

impl VisitorMut for Balancer {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        if let SetExpr::SetOperation { op: SetOperator::Union, set_quantifier, .. } = query.body.as_ref() {
            let quantifier = *set_quantifier;
            if unions(&query.body, Some(quantifier)) >= LONG_CHAIN {
                let rows = std::mem::replace(query.body.as_mut(), nothing());
                let mut parts = union_operands(rows, quantifier).into_iter();
                *query.body = balanced(parts.len(), &mut parts, &|left, right| SetExpr::SetOperation {
                    op: SetOperator::Union,
                    set_quantifier: quantifier,
                    left: Box::new(left),
                    right: Box::new(right),
                });
            }
        }
        if unions(&query.body, None) > LEVELS_MAX {
            return ControlFlow::Break(());
        }
        self.enter()
    }

    fn post_visit_query(&mut self, _: &mut Query) -> ControlFlow<()> {
        self.leave()
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        while let Expr::Nested(inner) = expr
            && matches!(inner.as_ref(), Expr::Nested(_))
        {
            let inner = std::mem::replace(inner.as_mut(), null());
            *expr = inner;
        }
        if let Expr::BinaryOp { op, .. } = &*expr
            && is_associative(op)
            && operators(expr, op) >= LONG_CHAIN
        {
            let op = op.clone();
            *expr = joined(operands(std::mem::replace(expr, null()), &op), &op);
        }
        self.enter()
    }

    fn post_visit_expr(&mut self, _: &mut Expr) -> ControlFlow<()> {
        self.leave()
    }
}

fn null() -> Expr {
    Expr::Value(Value::Null.into())
}

fn nothing() -> SetExpr {
    SetExpr::Table(Box::new(Table { table_name: None, schema_name: None }))
}

/// True if a chain of `op` can be evaluated in any order, except for the last digits of a DOUBLE.
fn is_associative(op: &BinaryOperator) -> bool {
    use BinaryOperator::{And, Multiply, Or, Plus, StringConcat};
    matches!(op, And | Or | Plus | Multiply | StringConcat)
}

/// The number of operators `op` on one path down from the top of `expr`.
fn operators(expr: &Expr, op: &BinaryOperator) -> usize {
    let (mut expr, mut count) = (expr, 0);
    loop {
        expr = match expr {
            Expr::BinaryOp { left, op: own, right } if own == op => {
                count += 1;
                if joins(left, op) { left } else { right }
            }
            Expr::Nested(inner) if joins(inner, op) => inner,
            _ => return count,
        };
    }
}

/// True if `expr` is a chain of `op`, perhaps in parentheses.
fn joins(expr: &Expr, op: &BinaryOperator) -> bool {
    match expr {
        Expr::BinaryOp { op: own, .. } => own == op,
        Expr::Nested(inner) => joins(inner, op),
        _ => false,
    }
}

/// The operands of a chain of `op`, in order.
fn operands(expr: Expr, op: &BinaryOperator) -> Vec<Expr> {
    let (mut open, mut parts) = (vec![expr], Vec::new());
    while let Some(next) = open.pop() {
        match next {
            Expr::BinaryOp { left, op: own, right } if own == *op => open.extend([*right, *left]),
            Expr::Nested(inner) if joins(&inner, op) => open.push(*inner),
            part => parts.push(part),
        }
    }
    parts
}

/// The number of levels of UNION with this quantifier at the top of `rows`; without a quantifier, of any set operation.
fn unions(rows: &SetExpr, quantifier: Option<SetQuantifier>) -> usize {
    let (mut rows, mut count) = (rows, 0);
    while let SetExpr::SetOperation { op, set_quantifier, left, .. } = rows {
        if quantifier.is_some_and(|quantifier| *op != SetOperator::Union || *set_quantifier != quantifier) {
            break;
        }
        count += 1;
        rows = left;
    }
    count
}

/// The operands of a chain of UNION, in order.
fn union_operands(rows: SetExpr, quantifier: SetQuantifier) -> Vec<SetExpr> {
    let (mut open, mut parts) = (vec![rows], Vec::new());
    while let Some(next) = open.pop() {
        match next {
            SetExpr::SetOperation { op: SetOperator::Union, set_quantifier, left, right }
                if set_quantifier == quantifier =>
            {
                open.extend([*right, *left]);
            }
            part => parts.push(part),
        }
    }
    parts
}

/// Joins `parts` in a balanced tree. There must be at least one.
pub(crate) fn joined(parts: Vec<Expr>, op: &BinaryOperator) -> Expr {
    let mut parts = parts.into_iter();
    balanced(parts.len(), &mut parts, &|left, right| Expr::BinaryOp {
        left: Box::new(left),
        op: op.clone(),
        right: Box::new(right),
    })
}

/// Joins the next `count` of `parts` in a balanced tree.
fn balanced<T>(count: usize, parts: &mut impl Iterator<Item = T>, join: &impl Fn(T, T) -> T) -> T {
    match count {
        0 | 1 => parts.next().expect("a chain has operands"),
        _ => {
            let left = balanced(count.div_ceil(2), parts, join);
            join(left, balanced(count / 2, parts, join))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The text of `sql` after [`level`].
    fn balanced_text(sql: &str) -> Result<String, ParserError> {
        with_stack(|| {
            let mut expr = parser().try_with_sql(sql)?.parse_expr()?;
            level(&mut expr)?;
            Ok(expr.to_string())
        })
    }

    #[test]
    fn a_long_chain_keeps_its_operands_in_order() {
        for op in ["OR", "AND", "+", "||"] {
            let chain = (0..20_000).map(|n| format!("a{n}")).collect::<Vec<_>>().join(&format!(" {op} "));
            assert_eq!(balanced_text(&chain).unwrap(), chain);
            let nested = format!("{}a{}", "(".repeat(300), format!(" {op} b)").repeat(300));
            assert_eq!(balanced_text(&nested).unwrap(), format!("(a{})", format!(" {op} b").repeat(300)));
        }
        let differences = "a - b".to_owned() + &" - c".repeat(300);
        assert_eq!(balanced_text(&differences).unwrap(), differences);
    }

    #[test]
    fn too_many_levels_are_refused() {
        for (before, after) in [("abs(", ")"), ("NOT ", ""), ("1 - (", ")"), ("CASE WHEN a THEN ", " END")] {
            let of = |levels: usize| format!("{}a{}", before.repeat(levels), after.repeat(levels));
            balanced_text(&of(100)).unwrap();
            assert_eq!(balanced_text(&of(5_000)).unwrap_err(), ParserError::RecursionLimitExceeded, "{before}");
        }
        assert_eq!(
            balanced_text(&format!("a{}", " - b".repeat(5_000))).unwrap_err(),
            ParserError::RecursionLimitExceeded
        );
    }
}
