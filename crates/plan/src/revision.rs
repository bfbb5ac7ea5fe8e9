//! Revisions of the planner: a pipeline goes on with the plan that its state was made for.

/// The rules by which a definition becomes steps. A correction that changes the form of some step's state belongs to a new revision.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Revision {
    /// The plans of the releases 7cd9b95 and f470350.
    First,
    /// Rows have their order of arrival, every time to live has its effect, and columns are inferred by their format's reader.
    Second,
    /// An interval join is one step, which searches by time; floating-point keys are normalised; divisions wait for joins.
    #[default]
    Third,
}

impl Revision {
    /// Its number, from 1.
    pub fn number(self) -> u32 {
        self as u32 + 1
    }

    /// True for [`Revision::First`].
    pub fn is_first(self) -> bool {
        self == Revision::First
    }
}
