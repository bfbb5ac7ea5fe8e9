//! Work on single rows: filters, projections and unions.

mod expression_errors;
mod float_keys;
mod stages;
mod temporal_filter;
mod union;
mod volatile;
