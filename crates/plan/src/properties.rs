//! What is known about the output of each step.
//!
//! The [`Properties`] of a step are derived bottom-up, from the step itself and the properties of its inputs. They never depend on its
//! readers, so they hold while the planner adds further steps. [`Steps`] keeps them until a step is modified.

mod changelog;
mod copied_keys;
mod keys;
mod order;
mod recovery;
mod retention;
mod sources;

pub use changelog::Changelog;
pub use keys::{KeyFit, Keys};
pub use order::Order;
pub use recovery::Recovery;
pub use retention::Retention;
pub(crate) use retention::passes_changes_on;
pub use sources::Sources;

use crate::{Step, StepId};
use std::ops::{Deref, DerefMut, Index, IndexMut, RangeFrom};
use std::slice::{self, SliceIndex};
use std::sync::{Arc, OnceLock};

/// The properties of a step's output.
#[derive(Debug, PartialEq, Eq)]
pub struct Properties {
    /// The kinds of changes that it has.
    pub changelog: Changelog,
    /// The columns that identify its rows.
    pub keys: Keys,
    /// When and in which order its rows are emitted.
    pub order: Order,
    /// Whether it is computed again after a restore.
    pub recovery: Recovery,
    /// Whether it grows without bound, and whether rows are forgotten upstream.
    pub retention: Retention,
    /// The tables that it comes from.
    pub sources: Sources,
}

impl Properties {
    /// The properties of step `id`, whose inputs have the properties `inputs`.
    fn derive(steps: &[Step], id: StepId, inputs: &[&Properties]) -> Self {
        let step = &steps[id];
        let keys = Keys::derive(steps, id, inputs);
        Properties {
            changelog: Changelog::derive(step, id, inputs),
            order: Order::derive(step, id, inputs, &keys),
            keys,
            recovery: Recovery::derive(step, inputs),
            retention: Retention::derive(step, id, inputs),
            sources: Sources::derive(step, id, inputs),
        }
    }
}

/// The steps of a plan in topological order, with their properties.
///
/// Properties cannot be stale: borrowing a step mutably discards those of that step and of all later ones.
#[derive(Clone, Default)]
pub struct Steps {
    list: Vec<Step>,
    /// One cell for each step. The filled cells are a prefix.
    properties: Vec<OnceLock<Arc<Properties>>>,
}

impl Steps {
    /// The properties of step `id`, which are derived on first use.
    pub fn properties(&self, id: StepId) -> &Properties {
        let derived = |id: StepId| &**self.properties[id].get().expect("inputs come before the steps that read them");
        let last_derived = self.properties[..=id].iter().rposition(|cell| cell.get().is_some());
        for next in last_derived.map_or(0, |last| last + 1)..=id {
            self.properties[next].get_or_init(|| {
                let inputs: Vec<&Properties> = self.list[next].inputs.iter().map(|input| derived(input.from)).collect();
                Arc::new(Properties::derive(&self.list[..=next], next, &inputs))
            });
        }
        derived(id)
    }

    /// Adds a step after all others.
    pub fn push(&mut self, step: Step) {
        self.list.push(step);
        self.properties.push(OnceLock::new());
    }

    /// Removes the last step.
    pub fn pop(&mut self) -> Option<Step> {
        self.properties.pop();
        self.list.pop()
    }
}

impl From<Vec<Step>> for Steps {
    fn from(list: Vec<Step>) -> Self {
        Steps { properties: vec![OnceLock::new(); list.len()], list }
    }
}

impl<I: SliceIndex<[Step]>> Index<I> for Steps {
    type Output = I::Output;

    fn index(&self, index: I) -> &I::Output {
        &self.list[index]
    }
}

// Every mutable borrow of a step goes through this.
impl IndexMut<RangeFrom<StepId>> for Steps {
    fn index_mut(&mut self, ids: RangeFrom<StepId>) -> &mut [Step] {
        self.properties[ids.clone()].fill_with(OnceLock::new);
        &mut self.list[ids]
    }
}

impl IndexMut<StepId> for Steps {
    fn index_mut(&mut self, id: StepId) -> &mut Step {
        &mut self[id..][0]
    }
}

impl Deref for Steps {
    type Target = [Step];

    fn deref(&self) -> &[Step] {
        &self.list
    }
}

impl DerefMut for Steps {
    fn deref_mut(&mut self) -> &mut [Step] {
        &mut self[0..]
    }
}

impl<'a> IntoIterator for &'a Steps {
    type Item = &'a Step;
    type IntoIter = slice::Iter<'a, Step>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<'a> IntoIterator for &'a mut Steps {
    type Item = &'a mut Step;
    type IntoIter = slice::IterMut<'a, Step>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter_mut()
    }
}
