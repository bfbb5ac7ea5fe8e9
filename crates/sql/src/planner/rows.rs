//! Work on single rows: filters, projections and unions.

mod expression_errors;
mod float_keys;
mod stages;
mod union;
mod volatile;
