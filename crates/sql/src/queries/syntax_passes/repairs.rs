//! Repairs: rewrites that depend on what DataFusion's planner makes of a query.

pub(super) mod ambiguous_names;
pub(super) mod array_calls;
pub(crate) mod cast_labels;
pub(super) mod column_names;
pub(crate) mod merged_names;
pub(super) mod outer_names;
pub(super) mod relation_names;
pub(crate) mod row_wildcards;
mod scopes;
pub(super) mod using_joins;
pub(super) mod wildcard_options;
