//! The planner's choices that state depends on.
//!
//! They are both an input and a result of planning. Each checkpoint stores them, and the next start plans with them, so that it arrives
//! at the steps that the state was made for.

use crate::{Fallback, Rules};
use highwater_connector::catalog::KnownTable;
use highwater_connector::table_status::TableStatus;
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
    /// The older meanings that queries and columns keep beside their rules. None if a checkpoint has not recorded them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fallbacks: Option<BTreeSet<Fallback>>,
    /// The tables that are planned as unbounded, even if they have become bounded since.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub unbounded: BTreeSet<String>,
    /// The orders of joins. Planning adds those of new joins, and drops those of joins that are gone.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub join_orders: Vec<JoinOrder>,
    /// True if one of them was chosen since the last checkpoint, so that it may depend on the present sizes of tables.
    #[serde(skip)]
    pub has_new_join_orders: bool,
    /// A digest of the definition, if it has mirrors. If the same text has an error later, a migration is the cause.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mirror_definition: Option<String>,
    /// The tables that mirrors have given a target, each after its mirror's name. They keep it if a later table would get the same one.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub mirrored_tables: BTreeSet<String>,
    /// True if mirrors get no tables, and the queries over these are left out. Such a plan needs no catalog, and must not run.
    #[serde(skip)]
    pub omits_mirrored_tables: bool,
    /// The copies that their targets have refused, by their [digests](crate::mirrors::digest_of). Their tables are set aside.
    #[serde(skip)]
    pub refused_copies: BTreeMap<String, TableStatus>,
    /// The definitions that the store has of mirrored topics and of tables that have grown, by name. Planning adds those of new topics.
    #[serde(skip)]
    pub known_tables: BTreeMap<String, KnownTable>,
    /// The tables that a checkpoint has read without storing their columns. They get none that 0.4.0 would not have inferred.
    #[serde(skip)]
    pub released_tables: BTreeSet<String>,
    /// The columns that were inferred for tables, by name. Planning adds those of new tables, and drops those of tables that are gone.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub columns: BTreeMap<String, InferredColumns>,
    /// True if some of them were inferred since the last checkpoint, so that they depend on the present data.
    #[serde(skip)]
    pub has_new_columns: bool,
    /// The name that each renamed source table had first. A new table that takes such a name has an entry, too, which sets it apart.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub first_names: BTreeMap<String, String>,
    /// True if the very same definition has worked last. A plan that differs from the checkpoint then follows its tables, or a new release.
    #[serde(skip)]
    pub is_unedited: bool,
    /// True if expressions and ties have the results that 0.5.0 gave them. A start makes such a plan to see whether an upgrade corrects any.
    #[serde(skip)]
    pub has_former_values: bool,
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

/// The columns that a table got from its data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InferredColumns {
    /// A digest of the options and settings that select the data. If it changes, the columns are inferred again.
    pub input: String,
    /// For each column, the nodes of its type in preorder. A flat list has no limit of nesting in JSON.
    pub columns: Vec<Vec<TypeNode>>,
    /// False if 0.4.0 inferred them. The state of such a table's queries has that release's meaning of two `AT TIME ZONE` in a row.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub after_0_4: bool,
    /// The options that were inferred with them, such as the id of the reader schema.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub options: BTreeMap<String, String>,
}

/// A column, or a nested part of its type.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TypeNode {
    /// The name as the data spells it.
    pub name: String,
    /// `Struct`, `List`, `Map`, `Variant`, or Arrow's name for a scalar type.
    #[serde(rename = "type")]
    pub kind: String,
    /// The number of fields of a `Struct`, or the precision of a time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<usize>,
    /// True for a NOT NULL column.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub required: bool,
    /// True for a `Variant` that is written as a STRING, except into JSON. 0.4.0 inferred none.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub untyped: bool,
}

impl Choices {
    /// True if planning at another moment could give other choices, because they were made from data and no checkpoint has them.
    pub fn depend_on_data(&self) -> bool {
        self.has_new_join_orders || self.has_new_columns
    }

    /// These choices with the current rules for all queries, tables and views.
    pub fn with_current_rules(&self) -> Choices {
        Choices { rules: Rules::default(), queries: BTreeMap::new(), relations: BTreeMap::new(), ..self.clone() }
    }

    /// True if these choices have `fallback`.
    pub fn has_fallback(&self, fallback: &Fallback) -> bool {
        self.fallbacks.as_ref().is_some_and(|all| all.contains(fallback))
    }

    /// The tables and views that have [`Fallback::TiesByValue`].
    pub fn ties_by_value(&self) -> impl Iterator<Item = &str> {
        self.fallbacks.iter().flatten().filter_map(|fallback| match fallback {
            Fallback::TiesByValue(name) => Some(name.as_str()),
            _ => None,
        })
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
