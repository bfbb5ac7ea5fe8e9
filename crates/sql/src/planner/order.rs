//! The order of rows, where results depend on it: arrival positions, and the breaking of ties.

pub(super) mod ordered;
pub(super) mod positions;
mod stable_positions;
