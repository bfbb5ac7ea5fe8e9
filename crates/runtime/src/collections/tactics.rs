//! Differential's join and reduce for arrangements with cold rows. Those of the keys that have changed are read together, in order, and
//! given to the usual tactic as further batches.

use super::cold::{Cold, Evictable, Tiered, tokens_of};
use crate::steps::Site;
use differential_dataflow::operators::join::{Fresh, JoinTactic, join_with_tactic};
use differential_dataflow::operators::reduce::{ReduceTactic, reduce_with_tactic};
use differential_dataflow::trace::Span;
use std::cell::RefCell;
use std::rc::Rc;
use timely::Container;
use timely::dataflow::Stream;
use timely::progress::Antichain;

/// Joins two arrangements by `tactic`.
pub fn join<'scope, L: Evictable, R: Evictable<Time = L::Time>, C: Container>(
    left: Tiered<'scope, L>,
    right: Tiered<'scope, R>,
    tactic: impl JoinTactic<L::Time, L, R, C> + 'static,
) -> Stream<'scope, L::Time, C> {
    let tactic = ColdJoin { cold: [Cold::of(&left), Cold::of(&right)], tactic: Rc::new(RefCell::new(tactic)) };
    join_with_tactic(left, right, "join", tactic)
}

/// Reduces `input` by `tactic`. The result is state of the step at `site`; without one it stays in memory.
pub fn reduce<'scope, I: Evictable, O: Evictable<Time = I::Time>>(
    input: Tiered<'scope, I>,
    tactic: impl ReduceTactic<I::Time, I, O> + 'static,
    site: Option<&Site>,
) -> Tiered<'scope, O> {
    let output = Cold::default();
    let tactic = ColdReduce { input: Cold::of(&input), output: output.clone(), tactic: Box::new(tactic) };
    let reduced = reduce_with_tactic(input, "reduce", tactic);
    if let Some(site) = site {
        output.attach(&reduced, site.clone());
    }
    reduced
}

/// The inner tactics are trait objects, so that differential's operators are compiled once for all of them.
struct ColdJoin<T, L, R, C> {
    cold: [Cold; 2],
    tactic: Rc<RefCell<dyn JoinTactic<T, L, R, C>>>,
}

impl<T: Clone + 'static, L: Evictable, R: Evictable, C: 'static> JoinTactic<T, L, R, C> for ColdJoin<T, L, R, C> {
    fn prep(&mut self, left: Vec<L>, right: Vec<R>, fresh: Fresh, meet: T) -> Box<dyn Iterator<Item = C>> {
        let left_is_fresh = matches!(fresh, Fresh::Input0);
        let hot = self.tactic.borrow_mut().prep(left.clone(), right.clone(), fresh, meet.clone());
        let Some(cold) = self.cold[usize::from(left_is_fresh)].snapshot() else { return hot };
        let tactic = Rc::clone(&self.tactic);
        let prep = move |left, right, fresh| tactic.borrow_mut().prep(left, right, fresh, meet.clone());
        if left_is_fresh {
            let batches = cold.batches(tokens_of(&left));
            Box::new(hot.chain(batches.flat_map(move |right| prep(left.clone(), vec![right], Fresh::Input0))))
        } else {
            let batches = cold.batches(tokens_of(&right));
            Box::new(hot.chain(batches.flat_map(move |left| prep(vec![left], right.clone(), Fresh::Input1))))
        }
    }
}

struct ColdReduce<T, I, O> {
    input: Cold,
    output: Cold,
    tactic: Box<dyn ReduceTactic<T, I, O>>,
}

impl<T, I: Evictable, O: Evictable> ReduceTactic<T, I, O> for ColdReduce<T, I, O> {
    fn retire(
        &mut self,
        mut source: Vec<I>,
        mut output: Vec<O>,
        changes: Vec<I>,
        lower: &Antichain<T>,
        upper: &Antichain<T>,
        held: &Antichain<T>,
    ) -> (Option<Span<T, O>>, Antichain<T>) {
        // epochs are totally ordered, so only keys with changes are looked at
        let tokens = std::cell::LazyCell::new(|| tokens_of(&changes));
        source.extend(self.input.snapshot().and_then(|cold| cold.batch(&tokens)));
        output.extend(self.output.snapshot().and_then(|cold| cold.batch(&tokens)));
        drop(tokens);
        self.tactic.retire(source, output, changes, lower, upper, held)
    }
}
