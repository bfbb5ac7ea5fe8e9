//! Where rows enter and leave a plan: sources, sinks and materialized views, and the changelogs that they read or write.

mod changelog_calls;
mod changes;
pub(crate) mod column_lists;
pub(crate) mod dead_letters;
pub(crate) mod emit;
mod events;
pub(super) mod keyed;
pub(crate) mod sinks;
pub(super) mod sources;
mod values;
mod view;
