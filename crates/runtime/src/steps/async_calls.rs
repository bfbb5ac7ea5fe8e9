//! Async I/O operator with ordered output: each batch is evaluated on a background thread, and results are emitted in input order.
//!
//! The worker never waits, so earlier epochs are checkpointed and published meanwhile. Waiting rows belong to their epoch, and sources read
//! [no faster](crate::source::pacing) than they leave.

use super::{Rows, Site, epoch_of};
use crate::epochs::output_port::OutputPort;
use crate::exchange::Packet;
use arrow::compute::concat_batches;
use crossbeam_channel::{Receiver, TryRecvError, bounded};
use highwater_core::batch::{BATCH_ROWS, Batch, from_arrow};
use highwater_core::error::{Error, Result};
use highwater_core::time::Epoch;
use highwater_operator::transform::Transforms;
use highwater_plan::operator::{Operator, Output};
use highwater_plan::{Stage, StepId};
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;
use timely::dataflow::channels::pact::Pipeline;
use timely::dataflow::operators::Capability;
use timely::dataflow::operators::generic::builder_rc::OperatorBuilder;
use timely::scheduling::SyncActivator;

/// The time for the calls of all rows in flight.
pub(crate) const TARGET: Duration = Duration::from_secs(2);

/// Rounds of concurrent calls that are in flight however slow they are, so that one slow call does not leave the others idle.
pub(crate) const ROUNDS_MIN: usize = 4;

/// The cumulative busy time of each of these steps on a worker, for the backpressure on its sources.
pub type BusyTimes = RefCell<BTreeMap<StepId, Duration>>;

/// Limit for the batches that are evaluated at a time. Small ones that wait meanwhile are joined.
const THREADS_MAX: usize = 16;

/// Interval at which the operator looks for a failure of the run while calls are open.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Builds the step at `site`, which runs `stages` over append-only rows with at most `concurrency` open calls.
pub fn async_calls<'scope>(
    input: Rows<'scope>,
    site: Site,
    stages: &[Stage],
    concurrency: usize,
    busy_times: Rc<BusyTimes>,
) -> Rows<'scope> {
    let scope = input.scope();
    let mut builder = OperatorBuilder::new(site.name(), scope);
    let mut batches = builder.new_input(input, Pipeline);
    builder.set_notify_for(0, timely::progress::operate::FrontierInterest::Never);
    let (mut rows, stream) = OutputPort::new(&mut builder);
    let activator = scope.activator_for(builder.operator_info().address);
    let mut calls = Calls {
        stages: stages.to_vec(),
        concurrency,
        wake: scope.worker().sync_activator_for(builder.operator_info().address.to_vec()),
        queued: VecDeque::new(),
        running: VecDeque::new(),
        accounted_until: Duration::ZERO,
        busy_times,
        site: site.clone(),
    };
    builder.build(move |_| {
        let mut check_at = Duration::ZERO;
        move |_| {
            let _busy = site.busy();
            batches.for_each(|message, packet| {
                let Some(batch) = site.attempt(|| site.take_input(packet)) else { return };
                calls.queued.push_back((message.delayed(&epoch_of(&message), 0), batch));
            });
            if site.attempt(|| calls.finish(&mut rows).and_then(|()| calls.start())).is_none() {
                calls.queued.clear();
                calls.running.clear();
            }
            let oldest = calls.running.front().map(|running| *running.capability.time());
            let now = site.local.context.clock.monotonic();
            site.counters.set_next_epoch(oldest, now);
            if oldest.is_some() && now >= check_at {
                check_at = now + CHECK_INTERVAL;
                activator.activate_after(CHECK_INTERVAL);
            }
        }
    });
    stream
}

struct Calls {
    stages: Vec<Stage>,
    concurrency: usize,
    wake: SyncActivator,
    queued: VecDeque<(Capability<Epoch>, Batch)>,
    running: VecDeque<Running>,
    /// The time up to which the step's load is known.
    accounted_until: Duration,
    busy_times: Rc<BusyTimes>,
    site: Site,
}

/// A batch that a thread evaluates.
struct Running {
    capability: Capability<Epoch>,
    rows: usize,
    since: Duration,
    results: Receiver<Result<Output>>,
}

impl Calls {
    /// Hands queued batches to new threads.
    fn start(&mut self) -> Result<()> {
        while self.running.len() < THREADS_MAX
            && let Some((capability, first)) = self.queued.pop_front()
        {
            let (mut rows, mut batches) = (first.num_rows(), vec![first]);
            while let Some((_, next)) = self
                .queued
                .pop_front_if(|(of, next)| of.time() == capability.time() && rows + next.num_rows() <= BATCH_ROWS)
            {
                rows += next.num_rows();
                batches.push(next);
            }
            let batch = concat_batches(&self.site.input, &batches).map_err(from_arrow)?;
            let (mut stages, wake) = (Transforms::new(&self.stages, false), self.wake.clone());
            let (sender, results) = bounded(1);
            let evaluate = move || {
                let mut out = Output::default();
                // a run that has failed takes no results
                let _ = sender.send(stages.on_batch(batch, &mut out).map(|()| out));
                let _ = wake.activate();
            };
            let thread = std::thread::Builder::new().name("calls".into()).spawn(evaluate);
            thread.map_err(|error| Error::unavailable(format!("cannot start a thread for calls: {error}")))?;
            let since = self.site.local.context.clock.monotonic();
            self.running.push_back(Running { capability, rows, since, results });
        }
        Ok(())
    }

    /// Sends the results of the oldest batches, as far as they are there.
    fn finish(&mut self, output: &mut OutputPort<Packet>) -> Result<()> {
        while let Some(Running { capability, rows, since, results }) = self.running.front() {
            let mut out = match results.try_recv() {
                Ok(results) => results?,
                Err(TryRecvError::Empty) => break,
                Err(TryRecvError::Disconnected) => return Err(Error::internal("a thread for calls has panicked")),
            };
            output.send_rows(capability, &mut out, &self.site.counters);
            let now = self.site.local.context.clock.monotonic();
            let waited = now.saturating_sub(std::mem::replace(&mut self.accounted_until, now).max(*since));
            // calls that leave most of the concurrency unused are no load, however long they take
            let share = TARGET.mul_f64(*rows as f64 / (ROUNDS_MIN * self.concurrency) as f64);
            *self.busy_times.borrow_mut().entry(self.site.id).or_default() += waited.min(share);
            self.running.pop_front();
        }
        Ok(())
    }
}
