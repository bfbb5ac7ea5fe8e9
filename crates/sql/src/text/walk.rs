//! Walks over sqlparser's trees.
//!
//! `Visit::visit` is generic over the visitor, so each visitor would get its own copy of the walk over every kind of node: 2,000 functions
//! and 400 kB. Here visitors are behind a pointer, and share one walk.

use sqlparser::ast::{
    Expr, ObjectName, Query, Select, Statement, TableFactor, ValueWithSpan, Visit, VisitMut, Visitor, VisitorMut,
};
use std::ops::ControlFlow;

/// As `tree.visit(visitor)`.
pub(crate) fn walk<B>(tree: &impl Visit, visitor: &mut dyn Visitor<Break = B>) -> ControlFlow<B> {
    let mut erased = ErasedBreak { visitor, result: ControlFlow::Continue(()) };
    let _ = tree.visit(&mut Dynamic::<dyn Visitor<Break = ()>>(&mut erased));
    erased.result
}

/// As [`walk`], for a visitor that changes the tree.
pub(crate) fn walk_mut<B>(tree: &mut impl VisitMut, visitor: &mut dyn VisitorMut<Break = B>) -> ControlFlow<B> {
    let mut erased = ErasedBreak { visitor, result: ControlFlow::Continue(()) };
    let _ = tree.visit(&mut Dynamic::<dyn VisitorMut<Break = ()>>(&mut erased));
    erased.result
}

struct Dynamic<'a, V: ?Sized>(&'a mut V);

/// Keeps the value that a visitor breaks with, so that the walk does not depend on its type.
struct ErasedBreak<'a, V: ?Sized, B> {
    visitor: &'a mut V,
    result: ControlFlow<B>,
}

macro_rules! forward {
    ($($pre:ident $post:ident $node:ty;)*) => {
        forward!(@ Visitor: $($pre &$node; $post &$node;)*);
        forward!(@ VisitorMut: $($pre &mut $node; $post &mut $node;)*);
    };
    (@ $visitor:ident: $($method:ident $node:ty;)*) => {
        impl $visitor for Dynamic<'_, dyn $visitor<Break = ()> + '_> {
            type Break = ();
            $(fn $method(&mut self, node: $node) -> ControlFlow<()> { self.0.$method(node) })*
        }

        impl<B> $visitor for ErasedBreak<'_, dyn $visitor<Break = B> + '_, B> {
            type Break = ();
            $(fn $method(&mut self, node: $node) -> ControlFlow<()> {
                self.visitor.$method(node).map_break(|value| self.result = ControlFlow::Break(value))
            })*
        }
    };
}

forward! {
    pre_visit_statement post_visit_statement Statement;
    pre_visit_query post_visit_query Query;
    pre_visit_select post_visit_select Select;
    pre_visit_table_factor post_visit_table_factor TableFactor;
    pre_visit_relation post_visit_relation ObjectName;
    pre_visit_expr post_visit_expr Expr;
    pre_visit_value post_visit_value ValueWithSpan;
}

/// True if an expression in `tree` satisfies `is_wanted`.
pub(crate) fn has_expr(tree: &impl Visit, is_wanted: &dyn Fn(&Expr) -> bool) -> bool {
    walk(tree, &mut Search(is_wanted)).is_break()
}

struct Search<'a>(&'a dyn Fn(&Expr) -> bool);

impl Visitor for Search<'_> {
    type Break = ();

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<()> {
        if self.0(expr) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }
}
