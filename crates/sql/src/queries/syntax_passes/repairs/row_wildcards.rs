//! `SELECT address.*`, where `address` is a ROW: a column for each of its fields.
//!
//! DataFusion knows `.*` only for tables, and only its planner knows the type of a name at some place in a query. So the query is planned
//! with a probe in that place, a function that ends the planning with the fields of its argument.

use crate::names::error_texts;
use crate::text::calls::{call, hidden};
use crate::text::dialect::normal;
use crate::text::walk::walk_mut;
use arrow::datatypes::{DataType, Fields};
use datafusion_common::{DataFusionError, Result, internal_err, plan_err};
use datafusion_expr::logical_plan::LogicalPlan;
use datafusion_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility};
use highwater_core::batch::variant::is_variant;
use sqlparser::ast::{Expr, Ident, Query, Select, SelectItem, SelectItemQualifiedWildcardKind, VisitorMut};
use std::fmt;
use std::ops::ControlFlow;
use std::sync::Arc;

const PROBE: &str = "fields of";

/// Expands one wildcard of `query`, if `error` is about it and it follows a ROW. False if nothing has changed.
pub(crate) fn expand_row_wildcard(
    query: &mut Query,
    error: &DataFusionError,
    plan: &dyn Fn(Query) -> Result<LogicalPlan>,
) -> bool {
    let Some(qualifier) = error_texts::unknown_qualifier(error) else { return false };
    // the same name may be a table's in another SELECT
    for skip in 0.. {
        let mut probed = query.clone();
        if walk_mut(&mut probed, &mut Replace { qualifier, skip, fields: None }).is_continue() {
            break;
        }
        if let Err(error) = plan(probed)
            && let DataFusionError::External(found) = error.find_root()
            && let Some(Found(fields)) = found.downcast_ref()
        {
            return walk_mut(query, &mut Replace { qualifier, skip, fields: Some(fields) }).is_break();
        }
    }
    false
}

/// Replaces `qualifier.*`, after `skip` others, by `fields`; without them its whole SELECT list by the probe.
struct Replace<'a> {
    qualifier: &'a str,
    skip: usize,
    fields: Option<&'a Fields>,
}

impl VisitorMut for Replace<'_> {
    type Break = ();

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        let found =
            select.projection.iter().enumerate().find_map(|(at, item)| Some((at, path_of(item, self.qualifier)?)));
        let Some((at, path)) = found else { return ControlFlow::Continue(()) };
        if self.skip > 0 {
            self.skip -= 1;
            return ControlFlow::Continue(());
        }
        let span = path[0].span;
        if let Some(fields) = self.fields {
            let names = fields.iter().map(|field| Ident::with_quote_and_span('"', span, field.name()));
            let columns = names.map(|name| Expr::CompoundIdentifier([path.clone(), vec![name]].concat()));
            select.projection.splice(at..=at, columns.map(SelectItem::UnnamedExpr));
        } else {
            let row = if path.len() == 1 { Expr::Identifier(path[0].clone()) } else { Expr::CompoundIdentifier(path) };
            select.projection = vec![SelectItem::UnnamedExpr(call(PROBE, vec![row], span))];
        }
        ControlFlow::Break(())
    }
}

/// The names before `.*`, if `item` is `qualifier.*` without options.
fn path_of(item: &SelectItem, qualifier: &str) -> Option<Vec<Ident>> {
    let SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(name), options) = item else {
        return None;
    };
    let path: Vec<Ident> = name.0.iter().map(|part| part.as_ident().cloned()).collect::<Option<_>>()?;
    (options.to_string().is_empty() && path.iter().map(normal).collect::<Vec<_>>().join(".") == qualifier)
        .then_some(path)
}

/// The probe, if `name` is its name.
pub(crate) fn function(name: &str) -> Option<Arc<ScalarUDF>> {
    (hidden(name) == Some(PROBE)).then(|| Arc::new(Probe(Signature::any(1, Volatility::Immutable)).into()))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Probe(Signature);

impl ScalarUDFImpl for Probe {
    fn name(&self) -> &str {
        PROBE
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        match arguments {
            [row @ DataType::Struct(fields)] if !is_variant(row) => {
                Err(DataFusionError::External(Box::new(Found(fields.clone()))))
            }
            _ => plan_err!("only a ROW has fields"),
        }
    }

    fn invoke_with_args(&self, _: ScalarFunctionArgs) -> Result<ColumnarValue> {
        internal_err!("no plan has a probe")
    }
}

/// The result of the probe.
#[derive(Debug)]
struct Found(Fields);

impl fmt::Display for Found {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "a ROW of {} fields", self.0.len())
    }
}

impl std::error::Error for Found {}
