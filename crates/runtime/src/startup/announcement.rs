//! Sends the [`Beginning`] from worker 0 to all workers, through a small dataflow that precedes the pipeline's.

use crate::context::local::Local;
use highwater_core::error::{Error, Result};
use highwater_core::time::Epoch;
use highwater_start::beginning::Beginning;
use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use timely::container::CapacityContainerBuilder;
use timely::dataflow::channels::pact::Pipeline;
use timely::dataflow::operators::generic::OutputBuilder;
use timely::dataflow::operators::generic::builder_rc::OperatorBuilder;
use timely::dataflow::operators::{Exchange, Operator};
use timely::worker::Worker;

/// Copies of the beginning as JSON, each with the number of the worker that it is sent to.
type Announcements = Vec<(u64, String)>;

/// Calls `begin` on worker 0, and returns its result on all workers. `None` if the run fails.
pub fn agree(
    worker: &mut Worker,
    local: &Local,
    begin: impl FnOnce() -> Result<Beginning> + 'static,
    step: &impl Fn(&mut Worker),
) -> Option<Beginning> {
    let received: Rc<Cell<Option<String>>> = Rc::default();
    let (receiver, control) = (Rc::clone(&received), Arc::clone(&local.control));
    worker.dataflow::<Epoch, _, _>(|scope| {
        let mut builder = OperatorBuilder::new("begin".into(), scope);
        let (output, announcements) = builder.new_output::<Announcements>();
        let mut output: OutputBuilder<Epoch, CapacityContainerBuilder<Announcements>> = OutputBuilder::from(output);
        let (index, peers) = (scope.index(), scope.peers() as u64);
        builder.build(move |mut capabilities| {
            let mut pending = capabilities.pop().filter(|_| index == 0).zip(Some(begin));
            move |_| {
                let Some((now, begin)) = pending.take() else { return };
                let encode =
                    |beginning| serde_json::to_string(&beginning).map_err(|it| Error::internal(it.to_string()));
                let Ok(text) = begin().and_then(encode).map_err(|error| control.fail(error)) else { return };
                let copies = (0..peers).map(|worker| (worker, text.clone()));
                output.activate().session_with_builder(&now).give_iterator(copies);
            }
        });
        announcements.exchange(|(worker, _)| *worker).sink(Pipeline, "hear", move |(input, _)| {
            input.for_each(|_, batch| batch.drain(..).for_each(|(_, text)| receiver.set(Some(text))));
        });
    });

    while !local.control.failed() {
        if let Some(text) = received.take() {
            let unreadable = |error| Error::internal(format!("the start message of worker 0 cannot be read: {error}"));
            return serde_json::from_str(&text).map_err(|error| local.control.fail(unreadable(error))).ok();
        }
        step(worker);
    }
    None
}
