//! The node of the logical plan that `MATCH_RECOGNIZE` becomes.

use datafusion_common::{DFSchemaRef, Result, internal_err};
use datafusion_expr::Expr;
use datafusion_expr::logical_plan::{LogicalPlan, UserDefinedLogicalNodeCore};
use highwater_plan::Matching;
use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// The matches of a pattern in the rows of `input`, which has the columns that `spec` reads.
#[derive(Debug, Clone)]
pub(crate) struct MatchRows {
    pub input: Arc<LogicalPlan>,
    pub spec: Arc<Matching>,
    /// The columns of the output: those of PARTITION BY, then the measures.
    pub schema: DFSchemaRef,
}

impl MatchRows {
    /// The input, and a text that describes `spec` completely.
    fn parts(&self) -> (&LogicalPlan, String) {
        (&self.input, format!("{:#}", self.spec))
    }
}

impl PartialEq for MatchRows {
    fn eq(&self, other: &Self) -> bool {
        self.parts() == other.parts() && self.schema == other.schema
    }
}

impl Eq for MatchRows {}

impl Hash for MatchRows {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.parts().hash(state);
    }
}

impl PartialOrd for MatchRows {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        self.input.partial_cmp(&other.input).filter(|order| *order != Ordering::Equal || self == other)
    }
}

impl UserDefinedLogicalNodeCore for MatchRows {
    fn name(&self) -> &str {
        "MatchRows"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        vec![&self.input]
    }

    fn schema(&self) -> &DFSchemaRef {
        &self.schema
    }

    // the columns are bound by their places in the input, all of which are needed
    fn expressions(&self) -> Vec<Expr> {
        Vec::new()
    }

    fn fmt_for_explain(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "MatchRows: {}", self.spec)
    }

    fn with_exprs_and_inputs(&self, _: Vec<Expr>, mut inputs: Vec<LogicalPlan>) -> Result<Self> {
        match inputs.pop() {
            Some(input) => Ok(MatchRows { input: Arc::new(input), ..self.clone() }),
            None => internal_err!("a pattern over nothing"),
        }
    }
}
