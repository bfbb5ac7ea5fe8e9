//! Names during binding, and rows during evaluation: for each [`Scope`] that a closure was bound in, it runs in a [`Frame`].

mod computed;

pub use computed::{Aggregate, Computed, Fold, SortKey, sorted};

use super::{CACHED_BYTES_MAX, Context, check_size};
use crate::error::{Result, SqlError, code};
use crate::syntax::normal;
use crate::types::{Column, Type};
use crate::value::{Row, Value, bytes_of};
use highwater_core::error::nearest;
use sqlparser::ast::{Ident, TableAlias};
use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;

/// The current row of a query, and those of the queries around it.
#[derive(Clone, Copy)]
pub struct Frame<'a> {
    pub context: &'a Context<'a>,
    pub outer: Option<&'a Frame<'a>>,
    pub row: &'a [Value],
}

impl<'a> Frame<'a> {
    pub fn inner(&'a self, row: &'a [Value]) -> Frame<'a> {
        Frame { context: self.context, outer: Some(self), row }
    }

    pub fn up(&'a self, levels: usize) -> &'a Frame<'a> {
        (0..levels).fold(self, |frame, _| frame.outer.unwrap_or(frame))
    }

    /// The values of `exprs`, which together are no larger than one value may be.
    pub fn values<'e>(&self, exprs: impl IntoIterator<Item = &'e Expr>) -> Result<Row> {
        let mut bytes = 0;
        let value = |expr: &Expr| {
            let value = expr.value(self)?;
            bytes += bytes_of(std::slice::from_ref(&value));
            check_size(bytes).map(|()| value)
        };
        exprs.into_iter().map(value).collect()
    }
}

type Closure<T> = Rc<dyn Fn(&Frame) -> Result<T>>;

/// A bound expression.
#[derive(Clone)]
pub struct Expr {
    pub data_type: Type,
    /// Index of the parameter, if the expression is one.
    pub parameter: Option<usize>,
    evaluate: Closure<Value>,
}

impl Expr {
    pub fn new(data_type: Type, evaluate: impl Fn(&Frame) -> Result<Value> + 'static) -> Expr {
        Expr { data_type, parameter: None, evaluate: Rc::new(evaluate) }
    }

    pub fn constant(data_type: Type, value: Value) -> Expr {
        Expr::new(data_type, move |_| Ok(value.clone()))
    }

    /// Column `index` of the row that is `levels` frames further out.
    pub fn column(data_type: Type, levels: usize, index: usize) -> Expr {
        Expr::new(data_type, move |frame| Ok(frame.up(levels).row.get(index).cloned().into()))
    }

    /// A function of `arguments` that is NULL if one of them is.
    pub fn strict(
        data_type: Type,
        arguments: Vec<Expr>,
        function: impl Fn(&Context, &[Value]) -> Result<Value> + 'static,
    ) -> Expr {
        Expr::new(data_type, move |frame| match frame.values(&arguments)? {
            values if values.iter().any(Value::is_null) => Ok(Value::Null),
            values => function(frame.context, &values),
        })
    }

    pub fn map(self, data_type: Type, function: impl Fn(Value) -> Value + 'static) -> Expr {
        Expr::new(data_type, move |frame| self.value(frame).map(&function))
    }

    /// Memoizes the expression, which must not depend on a row.
    pub fn cached(self) -> Expr {
        let cache = OnceCell::<Value>::new();
        Expr::new(self.data_type, move |frame| {
            if let Some(value) = cache.get() {
                return Ok(value.clone());
            }
            let (value, used) = (self.value(frame)?, &frame.context.cached_bytes);
            used.set(used.get() + bytes_of(std::slice::from_ref(&value)));
            Ok(if used.get() > CACHED_BYTES_MAX { value } else { cache.get_or_init(|| value).clone() })
        })
    }

    pub fn negated_if(self, negated: bool) -> Expr {
        self.map(Type::BOOL, move |value| if value.is_null() { value } else { (value.is_true() != negated).into() })
    }

    pub fn value(&self, frame: &Frame) -> Result<Value> {
        (frame.context.check_interrupts)()?;
        (self.evaluate)(frame)
    }
}

/// A bound query or table.
#[derive(Clone)]
pub struct Relation {
    pub columns: Vec<Column>,
    evaluate: Closure<Rc<Vec<Row>>>,
}

impl Relation {
    pub fn shared(columns: Vec<Column>, evaluate: impl Fn(&Frame) -> Result<Rc<Vec<Row>>> + 'static) -> Relation {
        Relation { columns, evaluate: Rc::new(evaluate) }
    }

    pub fn new(columns: Vec<Column>, evaluate: impl Fn(&Frame) -> Result<Vec<Row>> + 'static) -> Relation {
        Relation::shared(columns, move |frame| evaluate(frame).map(Rc::new))
    }

    pub fn rows(&self, frame: &Frame) -> Result<Rc<Vec<Row>>> {
        (frame.context.check_interrupts)()?;
        (self.evaluate)(frame)
    }

    /// Resolves columns of type `unknown` to `text`.
    pub fn resolved(mut self) -> Relation {
        self.columns.iter_mut().for_each(|column| column.data_type = column.data_type.or_text());
        self
    }

    /// Applies a table alias's column list, as in `AS t (a, b)`.
    pub fn aliased(mut self, alias: Option<&TableAlias>) -> Relation {
        let names = alias.into_iter().flat_map(|alias| &alias.columns);
        self.columns.iter_mut().zip(names).for_each(|(column, alias)| column.name = normal(&alias.name));
        self.resolved()
    }

    /// An expression that makes one value of the rows. Their memory is free afterwards.
    pub fn reduced(self, data_type: Type, reduce: fn(&[Row]) -> Result<Value>) -> Expr {
        Expr::new(data_type, move |frame| {
            let before = frame.context.memory_bytes.get();
            let value = reduce(&self.rows(frame)?)?;
            frame.context.memory_bytes.set(before);
            check_size(bytes_of(std::slice::from_ref(&value))).map(|()| value)
        })
    }
}

/// A column of a FROM clause.
pub struct Binding {
    pub table: Rc<str>,
    pub column: Column,
    /// True if USING has merged it with a column on the left: it is only found by its table's name.
    pub merged: bool,
    /// For the first column of a catalog's table: the table's OID.
    pub table_oid: Option<u32>,
}

/// The names that a part of a query sees.
pub struct Scope<'a> {
    pub context: &'a Context<'a>,
    outer: Option<&'a Scope<'a>>,
    pub bindings: Vec<Binding>,
    /// The queries of a WITH clause, which run in this scope's frame.
    pub ctes: Vec<(String, Relation)>,
    /// The number of leading columns that the expressions bound so far need.
    pub columns_needed: Cell<usize>,
    /// Counts the uses of its columns and queries.
    pub references: Cell<usize>,
    /// Aggregates and the like, whose values follow the columns in a row. None where they are not allowed.
    pub computed: RefCell<Option<Vec<Computed>>>,
}

impl<'a> Scope<'a> {
    pub fn root(context: &'a Context<'a>) -> Scope<'a> {
        let (bindings, ctes, columns_needed, references, computed) = Default::default();
        Scope { context, outer: None, bindings, ctes, columns_needed, references, computed }
    }

    pub fn inner(&'a self) -> Scope<'a> {
        Scope { outer: Some(self), ..Scope::root(self.context) }
    }

    /// This scope and its enclosing scopes, as pairs of nesting distance and scope.
    pub fn levels(&self) -> impl Iterator<Item = (usize, &Scope<'a>)> {
        std::iter::successors(Some(self), |scope| scope.outer).enumerate()
    }

    /// The distance of the scope that has the column `parts`, its index there, and its type.
    pub fn resolve(&self, parts: &[Ident]) -> Result<(usize, usize, Type)> {
        let (name, table) = (parts.last().map(normal).unwrap_or_default(), parts.iter().nth_back(1).map(normal));
        let position = parts.first().map_or(0, |first| first.span.start.column);
        let is_match = |binding: &Binding| {
            binding.column.name == name && table.as_deref().map_or(!binding.merged, |table| *table == *binding.table)
        };
        for (levels, scope) in self.levels() {
            let mut found = scope.bindings.iter().enumerate().filter(|(_, binding)| is_match(binding));
            let Some((index, binding)) = found.next() else { continue };
            if found.next().is_some() {
                return Err(SqlError::new(code::AMBIGUOUS_COLUMN, format!("column reference \"{name}\" is ambiguous"))
                    .at(position));
            }
            scope.columns_needed.set(scope.columns_needed.get().max(index + 1));
            scope.references.update(|count| count + 1);
            return Ok((levels, index, binding.column.data_type));
        }
        let near = nearest(&name, self.bindings.iter().map(|binding| binding.column.name.as_str()))
            .filter(|near| *near != name);
        let table = table.map_or_else(String::new, |table| table + ".");
        let error = SqlError::new(code::UNDEFINED_COLUMN, format!("column \"{table}{name}\" does not exist"));
        Err(SqlError { hint: near.map(|near| format!("did you mean \"{near}\"?")), ..error }.at(position))
    }

    /// The system column `tableoid`, if `parts` name that of a table in this scope. It is NULL where an outer join has found no row.
    pub fn table_oid(&self, parts: &[Ident]) -> Option<Expr> {
        let table = parts.iter().nth_back(1).map(normal);
        parts.last().filter(|name| normal(name) == "tableoid")?;
        let (index, oid) = self.bindings.iter().enumerate().find_map(|(index, binding)| {
            let is_named = table.as_deref().is_none_or(|table| *table == *binding.table);
            binding.table_oid.filter(|_| is_named).map(|oid| (index, oid))
        })?;
        self.columns_needed.set(self.columns_needed.get().max(index + 1));
        self.references.update(|count| count + 1);
        let first = Expr::column(self.bindings[index].column.data_type, 0, index);
        Some(Expr::strict(Type::OID, vec![first], move |_, _| Ok(oid.into())))
    }

    /// Binds an expression, which is evaluated only once if it uses nothing of this scope and those around it.
    pub fn cached_if_constant(&self, bind: impl FnOnce() -> Result<Expr>) -> Result<Expr> {
        let references = || self.levels().map(|(_, scope)| scope.references.get()).sum::<usize>();
        let (before, expr) = (references(), bind()?);
        Ok(if references() == before && expr.parameter.is_none() { expr.cached() } else { expr })
    }

    /// Adds a computed column to the rows of this query.
    pub fn compute(&self, data_type: Type, column: Computed) -> Result<Expr> {
        let mut computed = self.computed.borrow_mut();
        let misplaced = || {
            SqlError::new(
                code::GROUPING_ERROR,
                "aggregates, window functions and set-returning functions are not allowed here",
            )
        };
        let computed = computed.as_mut().ok_or_else(misplaced)?;
        computed.push(column);
        self.references.update(|count| count + 1);
        Ok(Expr::column(data_type, 0, self.bindings.len() + computed.len() - 1))
    }
}

pub fn undefined(name: &str, arguments: &[Expr]) -> SqlError {
    let types: Vec<_> = arguments.iter().map(|argument| argument.data_type.to_string()).collect();
    SqlError::new(code::UNDEFINED_FUNCTION, format!("function {name}({}) does not exist", types.join(", ")))
        .hint("catalog queries have only the functions that SQL tools use")
}
