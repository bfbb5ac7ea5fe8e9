//! Columns that a scope computes from several rows: aggregates, row numbers and sets.

use super::{Expr, Frame};
use crate::error::Result;
use crate::value::{Row, Value};
use std::cmp::Ordering;
use std::collections::BTreeSet;

/// A column that is no function of one row alone.
pub enum Computed {
    Aggregate(Aggregate),
    RowNumber {
        partition: Vec<Expr>,
        order: Vec<SortKey>,
    },
    /// Gives an array, and the row is repeated for each element.
    Set(Expr),
}

pub struct SortKey {
    pub expr: Expr,
    pub descending: bool,
    pub nulls_first: bool,
}

impl SortKey {
    fn compare(&self, a: &Value, b: &Value) -> Ordering {
        let reversed = if a.is_null() || b.is_null() { self.nulls_first } else { self.descending };
        if reversed { b.cmp(a) } else { a.cmp(b) }
    }
}

/// The indexes of `rows` in the order of `keys`.
pub fn sorted(outer: &Frame, rows: &[Row], keys: &[SortKey]) -> Result<Vec<usize>> {
    let values = |row: &Row| outer.context.keep(outer.inner(row).values(keys.iter().map(|key| &key.expr))?);
    let values = rows.iter().map(values).collect::<Result<Vec<_>>>()?;
    let mut order: Vec<_> = (0..rows.len()).collect();
    order.sort_by(|a, b| {
        let mut orderings = keys.iter().zip(values[*a].iter().zip(&values[*b])).map(|(key, (a, b))| key.compare(a, b));
        orderings.find(|ordering| ordering.is_ne()).unwrap_or(Ordering::Equal)
    });
    Ok(order)
}

/// Makes the result of the values of the first argument, and of the separator if there is one.
pub type Fold = fn(Vec<Value>, &str) -> Result<Value>;

/// A bound call of an aggregate.
pub struct Aggregate {
    /// At least one.
    pub arguments: Vec<Expr>,
    pub filter: Expr,
    pub order: Vec<SortKey>,
    pub distinct: bool,
    pub takes_null: bool,
    /// The result for no rows.
    pub empty: Value,
    pub fold: Fold,
}

impl Aggregate {
    /// The result for the rows of one group.
    pub fn value(&self, outer: &Frame, group: &[Row]) -> Result<Value> {
        let (mut inputs, mut seen) = (Vec::new(), BTreeSet::new());
        for index in sorted(outer, group, &self.order)? {
            let frame = outer.inner(&group[index]);
            if self.filter.value(&frame)?.is_true() {
                inputs.push(outer.context.keep(frame.values(&self.arguments)?)?);
            }
        }
        inputs.retain(|input| {
            (self.takes_null || !input[0].is_null()) && (!self.distinct || seen.insert(input[0].clone()))
        });
        match inputs.first() {
            Some(first) => {
                (self.fold)(inputs.iter().map(|input| input[0].clone()).collect(), first.get(1).map_or("", Value::text))
            }
            None => Ok(self.empty.clone()),
        }
    }
}
