//! Operations whose results in PostgreSQL differ from those in a pipeline. The planner calls them in queries of the PostgreSQL port.
//!
//! No text can name these functions. The planner has checked the types of their arguments.

pub mod numbers;
pub mod numeric;
pub mod regexes;
pub mod texts;
pub mod times;
