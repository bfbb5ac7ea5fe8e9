//! Steps that run the user's code: external functions, keyed functions and custom operators.

mod custom;
pub(super) mod external;
