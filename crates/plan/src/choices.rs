//! The planner's choices that state depends on.
//!
//! They are both an input and a result of planning. Each checkpoint stores them, and the next start plans with them, so that it arrives
//! at the steps that the state was made for.

use crate::Rules;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// What decides a plan besides its definition. The default is that of a pipeline without state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Choices {
    /// The rules of the queries that `queries` does not name.
    pub rules: Rules,
    /// The rules of queries, by the name of the table or materialized view that they write.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub queries: BTreeMap<String, Rules>,
    /// The tables and views that have old rules. Planning adds those that a query with old rules uses.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub relations: BTreeMap<String, Rules>,
    /// The tables that are planned as unbounded, even if they have become bounded since.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub unbounded: BTreeSet<String>,
    /// The orders of joins. Planning adds those of new joins, and drops those of joins that are gone.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub join_orders: Vec<JoinOrder>,
    /// True if one of them was chosen since the last checkpoint, so that it may depend on the present sizes of tables.
    #[serde(skip)]
    pub has_new_join_orders: bool,
    /// True if the stored choices could not be read. Such a plan may only resume a checkpoint of the same plan.
    #[serde(skip)]
    pub is_guess: bool,
}

/// The order of adjacent joins. The first three fields serve to find these joins again after an edit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinOrder {
    /// The name of their view, or of the table that their query writes.
    pub query: String,
    /// For each input, the names of the tables that it reads. The list is sorted.
    pub inputs: Vec<String>,
    /// A digest of the filters on the inputs, which tells joins of the same tables apart.
    pub filters: String,
    /// The left and the right side of each join, as bit sets over `inputs`. The list is sorted.
    pub joins: Vec<[u64; 2]>,
}

impl Choices {
    /// These choices with the current rules for all queries, tables and views.
    pub fn with_current_rules(&self) -> Choices {
        Choices { rules: Rules::default(), queries: BTreeMap::new(), relations: BTreeMap::new(), ..self.clone() }
    }

    /// The rules of the queries that write the table or materialized view `name`.
    pub fn of_query(&self, name: &str) -> Rules {
        self.queries.get(name).copied().unwrap_or(self.rules)
    }

    /// The rules by which the table or view `name` is declared and read.
    pub fn of_relation(&self, name: &str) -> Rules {
        let of_others = if self.queries.is_empty() { self.rules } else { Rules::default() };
        self.relations.get(name).copied().unwrap_or(of_others)
    }

    /// The old rules in the pipeline, or else the current ones. A pipeline was begun by one release, so its old rules are all the same.
    pub fn oldest(&self) -> Rules {
        let mut named = self.queries.values().chain(self.relations.values()).copied();
        named.find(|rules| rules.is_old()).unwrap_or(self.rules)
    }
}
