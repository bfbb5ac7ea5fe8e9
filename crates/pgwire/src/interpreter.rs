//! Evaluates catalog queries, a row at a time.
//!
//! The queries that tools send have correlated subqueries anywhere, functions that return sets, and casts that look names up. The planner
//! of pipelines has none of those, and the catalog is small. So a query is bound to closures here: binding resolves names and types, and
//! the closures give the rows. Both count their time and memory in a [`Context`].

mod aggregate;
mod call;
mod cast;
mod expr;
mod from;
mod functions;
mod operators;
mod query;
mod scope;
mod select;
mod strings;

use crate::catalog::Catalog;
use crate::error::{Result, SqlError, code};
use crate::syntax::too_complex;
use crate::types::{Column, Type};
use crate::value::{Row, Value, bytes_of};
use highwater_pgtext::Zone;
use scope::{Frame, Relation, Scope};
use sqlparser::ast;
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;

/// Limit for the rows that a query holds at a time.
const MEMORY_BYTES_MAX: usize = 128 << 20;

/// Limit for the values of expressions that are evaluated only once. Further ones are evaluated each time.
const CACHED_BYTES_MAX: usize = 16 << 20;

/// Limit for a value, and for the arguments of a call together.
const VALUE_BYTES_MAX: usize = 1 << 20;

/// Limit for the depth of expressions and queries.
const DEPTH_MAX: usize = 500;

/// The inputs of one query, and the resources that it has used.
pub struct Context<'a> {
    catalog: &'a Catalog<'a>,
    parameters: &'a [Value],
    /// Types of the parameters. Binding infers those that are `unknown`.
    parameter_types: RefCell<Vec<Type>>,
    /// Fails when the query has to stop.
    check_interrupts: &'a dyn Fn() -> Result<()>,
    memory_bytes: Cell<usize>,
    cached_bytes: Cell<usize>,
    depth: Cell<usize>,
    patterns: RefCell<HashMap<String, regex::Regex>>,
}

impl<'a> Context<'a> {
    pub fn new(
        catalog: &'a Catalog<'a>,
        parameters: &'a [Value],
        check_interrupts: &'a dyn Fn() -> Result<()>,
    ) -> Self {
        let (parameter_types, memory_bytes, cached_bytes, depth, patterns) = Default::default();
        Context { catalog, parameters, parameter_types, check_interrupts, memory_bytes, cached_bytes, depth, patterns }
    }

    fn zone(&self) -> Zone {
        self.catalog.settings.borrow().zone()
    }

    fn reserve_memory(&self, bytes: usize) -> Result<()> {
        self.memory_bytes.set(self.memory_bytes.get() + bytes);
        if self.memory_bytes.get() > MEMORY_BYTES_MAX {
            return Err(SqlError::limit("bytes of rows in a catalog query", MEMORY_BYTES_MAX)
                .hint("add conditions to its joins"));
        }
        (self.check_interrupts)()
    }

    /// Counts the memory of a row that is kept.
    fn keep(&self, row: Row) -> Result<Row> {
        self.reserve_memory(bytes_of(&row)).map(|()| row)
    }

    /// Binds one level deeper.
    fn nested<T>(&self, bind: impl FnOnce() -> Result<T>) -> Result<T> {
        if self.depth.get() >= DEPTH_MAX {
            return Err(too_complex());
        }
        // about the memory of a bound node
        self.reserve_memory(256)?;
        self.depth.set(self.depth.get() + 1);
        let bound = bind();
        self.depth.set(self.depth.get() - 1);
        bound
    }
}

fn check_size(bytes: usize) -> Result<()> {
    if bytes > VALUE_BYTES_MAX {
        Err(SqlError::limit("bytes in a value of a catalog query", VALUE_BYTES_MAX))
    } else {
        Ok(())
    }
}

fn unsupported(what: impl std::fmt::Display) -> SqlError {
    SqlError::new(code::FEATURE_NOT_SUPPORTED, format!("{what} is not supported in catalog queries"))
}

fn bind(query: &ast::Query, parameters: &[Type], context: &Context) -> Result<Relation> {
    context.parameter_types.replace(parameters.to_vec());
    Ok(Scope::root(context).query(query)?.resolved())
}

/// The columns of `query`. Infers the types of `parameters` that are `unknown`.
pub fn describe(query: &ast::Query, parameters: &mut [Type], context: &Context) -> Result<Vec<Column>> {
    let columns = bind(query, parameters, context)?.columns;
    parameters.copy_from_slice(&context.parameter_types.borrow());
    Ok(columns)
}

/// The columns and the rows of `query`.
pub fn run(query: &ast::Query, parameters: &[Type], context: &Context) -> Result<(Vec<Column>, Vec<Row>)> {
    let relation = bind(query, parameters, context)?;
    let rows = relation.rows(&Frame { context, outer: None, row: &[] })?;
    Ok((relation.columns, Rc::unwrap_or_clone(rows)))
}
