//! Patterns in the rows of a key: `MATCH_RECOGNIZE`.

use crate::expr::{AggregateCall, Expr};
use crate::{Route, SortColumn};
use arrow::datatypes::SchemaRef;
use highwater_core::error::{Error, Result};
use highwater_core::time::Micros;
use std::fmt::{self, Write};

/// Limit of variables in a pattern: a set of them is the bits of one number.
pub const VARIABLES_MAX: usize = 64;

/// `MATCH_RECOGNIZE (PARTITION BY … ORDER BY … MEASURES … PATTERN … DEFINE …)`: one output row for each match.
///
/// Columns are indexes into the input. The output has the columns `keys`, then one for each of `measures`. Rows that neither event time nor
/// `order` tells apart are ordered by all their columns, so that the answer is a function of the set of rows.
#[derive(Debug, Clone)]
pub struct Matching {
    /// The columns of PARTITION BY. If empty, all rows are one sequence.
    pub keys: Vec<usize>,
    /// The event-time column, by which rows are ordered first.
    pub time: usize,
    /// The columns of ORDER BY after the event time.
    pub order: Vec<SortColumn>,
    /// The variables of the pattern, in the order in which rows are mapped to them.
    pub pattern: Vec<Variable>,
    /// `WITHIN`: the longest time between the first row of a match and its last, in microseconds. None: any.
    pub within: Option<Micros>,
    /// `AFTER MATCH SKIP`: where the search for the next match resumes.
    pub skip: Skip,
    /// The values of MEASURES. Their current row is the last row of the match.
    pub measures: Navigation,
}

/// A variable of a pattern, with its quantifier.
#[derive(Debug, Clone)]
pub struct Variable {
    /// The variable's name.
    pub name: String,
    /// The least number of rows that a match maps to it.
    pub min: u32,
    /// The largest number of rows that a match maps to it. None: any.
    pub max: Option<u32>,
    /// True if the variable keeps its rows: a row that meets its condition is never mapped to a later variable instead.
    pub greedy: bool,
    /// The condition of DEFINE, as the only one of these values. None: every row meets it.
    pub condition: Option<Navigation>,
}

/// Expressions over a row of a match and other rows of the same match.
#[derive(Debug, Clone)]
pub struct Navigation {
    /// The values that come from other rows of the match.
    pub reads: Vec<Reading>,
    /// The columns of the current row, which are those of the input, then one for each of `reads`.
    pub schema: SchemaRef,
    /// The expressions, over that schema.
    pub values: Vec<Expr>,
}

/// A value from the rows that a match has mapped so far, the current row included.
#[derive(Debug, Clone)]
pub enum Reading {
    /// `FIRST(value, offset)` or `LAST(value, offset)`; NULL if there are not so many rows.
    Row {
        /// Index of the variable whose rows are counted. None: those of all variables.
        variable: Option<usize>,
        /// The end from which rows are counted.
        from: End,
        /// Number of rows that are skipped.
        offset: usize,
        /// The expression, over the input's columns.
        value: Expr,
    },
    /// An aggregate.
    Aggregate {
        /// Index of the variable whose rows are aggregated. None: those of all variables.
        variable: Option<usize>,
        /// The call, over the input's columns.
        call: AggregateCall,
    },
    /// `MATCH_ROWTIME()`: the event time at which the match was certain. That is the time of its last row, unless an earlier row could
    /// still have started a match. Only for measures.
    Rowtime,
}

/// An end of a sequence of rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum End {
    /// The oldest row.
    First,
    /// The newest row.
    Last,
}

/// `AFTER MATCH SKIP …`: the row at which the search for the next match resumes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Skip {
    /// The row after the last one of the match.
    PastLastRow,
    /// The row after the first one of the match.
    ToNextRow,
    /// The first or the last row of the variable with this index.
    To(End, usize),
}

impl Matching {
    /// Distribution of the input's rows over the workers.
    pub fn route(&self) -> Route {
        Route::by_key(self.keys.clone())
    }

    /// Refuses patterns whose matches would have no end, no rows, or no row to resume from.
    pub fn check(&self) -> Result<()> {
        if self.pattern.len() > VARIABLES_MAX {
            let wrong = format!("the pattern has {} variables; the limit is {VARIABLES_MAX}", self.pattern.len());
            return Err(Error::invalid(wrong));
        }
        if let Some(of) = self.pattern.iter().find(|of| of.max.is_some_and(|max| max == 0 || max < of.min)) {
            let wrong = format!("the quantifier of variable {} allows no rows", of.name);
            return Err(Error::invalid(wrong).help("write the smaller number first, and a larger one above 0: {1,3}"));
        }
        if self.pattern.iter().all(|variable| variable.min == 0) {
            return Err(Error::invalid("the pattern allows an empty match")
                .help("give one variable at least one row, such as A+ instead of A*"));
        }
        // all variables after it are optional
        let end = self.pattern.iter().rposition(|variable| variable.min > 0).unwrap_or(0);
        if let Some(Variable { name, .. }) = self.pattern[end..].iter().find(|variable| variable.greedy) {
            let wrong = format!(
                "variable {name} is greedy and may be the last one, so a match would end only with a row that is not {name}"
            );
            return Err(Error::invalid(wrong).help(format!(
                "add a variable for that row, as in PATTERN (… {name}+ X) DEFINE X AS NOT (…), or make the quantifier reluctant: {name}+?"
            )));
        }
        match self.skip {
            Skip::To(End::First, 0) if self.pattern[0].min > 0 => {
                let wrong = format!("SKIP TO FIRST {} would find the same match for ever", self.pattern[0].name);
                Err(Error::invalid(wrong).help("skip to a later variable, or write AFTER MATCH SKIP TO NEXT ROW"))
            }
            _ => Ok(()),
        }
    }
}

/// Prints the pattern as SQL: `A B{1,3}? C+`. With `{:#}` everything that decides the answer, in several lines.
impl fmt::Display for Matching {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !f.alternate() {
            for (n, variable) in self.pattern.iter().enumerate() {
                write!(f, "{}{variable}", if n > 0 { " " } else { "" })?;
            }
            return Ok(());
        }
        let Matching { keys, time, order, pattern, within, skip, measures } = self;
        writeln!(f, "by {keys:?} in order of {time} {order:?} within {within:?} {skip:?}")?;
        for variable in pattern {
            writeln!(f, "variable {variable} greedy {}", variable.greedy)?;
            variable.condition.iter().try_for_each(|condition| write!(f, "{condition}"))?;
        }
        write!(f, "measures\n{measures}")
    }
}

impl fmt::Display for Variable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)?;
        match (self.min, self.max) {
            (1, Some(1)) => return Ok(()),
            (0, Some(1)) => return f.write_char('?'),
            (0, None) => f.write_char('*')?,
            (1, None) => f.write_char('+')?,
            (min, None) => write!(f, "{{{min},}}")?,
            (min, Some(max)) if min == max => return write!(f, "{{{min}}}"),
            (min, Some(max)) => write!(f, "{{{min},{max}}}")?,
        }
        f.write_str(if self.greedy { "" } else { "?" })
    }
}

/// Prints all that decides the values.
impl fmt::Display for Navigation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for reading in &self.reads {
            match reading {
                Reading::Row { variable, from, offset, value } => {
                    writeln!(f, "  read {from:?} {offset} of {variable:?} {value:#}")?;
                }
                Reading::Aggregate { variable, call } => writeln!(f, "  read {call:#} of {variable:?}")?,
                Reading::Rowtime => writeln!(f, "  read the time")?,
            }
        }
        self.values.iter().try_for_each(|value| writeln!(f, "  value {value:#}"))
    }
}
