//! The results of queries over random input, compared with oracles.

mod accumulators;
mod arrival;
mod changes;
mod expression_errors;
mod frames;
mod functions;
mod grouping_sets;
mod guards;
mod join_chains;
mod lookups;
mod nexmark;
mod nexmark_batch;
mod operators;
mod oracle;
mod ordered_steps;
mod pipelines;
mod retention;
mod services;
mod sorted_lists;
mod subqueries;
mod temporal;
mod temporal_changes;
mod views;
mod windowed;
