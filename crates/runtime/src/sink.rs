//! The sink operator: it writes one worker's shard of one sink.
//!
//! Its output carries no rows, only progress: an epoch leaves it when all its rows are written and acknowledged. This is what
//! the probe sees and what the sources' budget counts.
//!
//! If the reader of the output goes away (`highwater run … | head`), that is no failure but a request to stop: other sinks
//! complete their output.

pub(crate) mod exactly_once;
pub(crate) mod groups;
pub(crate) mod markers;
pub(crate) mod publisher;
pub(crate) mod refused_rows;
mod row_check;
mod shard;
mod shared_commits;
pub(crate) mod shared_shards;
mod skipped;
pub(crate) mod staging;
pub(crate) mod tap;
pub(crate) mod unpublished;

use crate::context::local::Local;
use crate::exchange::Packet;
use crate::steps::poller::Poller;
use crate::steps::{Rows, Site};
use arrow::datatypes::Schema;
use highwater_connector::{Changes, Shard};
use highwater_core::batch::Batch;
use highwater_core::error::{Error, Result};
use highwater_core::time::Epoch;
use highwater_operator::transform::insertions;
use highwater_plan::{Action, Emit, Plan, SinkStep, StepId};
use publisher::driver::leaves_rest_to_next_run;
use publisher::machine::StopTimer;
use row_check::explain_refusal;
use std::sync::Arc;
use timely::dataflow::Stream;
use timely::dataflow::channels::pact::ParallelizationContract;
use timely::dataflow::operators::generic::builder_rc::OperatorBuilder;

/// A stream of progress, without rows.
pub type ProgressStream<'scope> = Stream<'scope, Epoch, Packet>;

/// Builds the operator for a sink step that reads step `from`.
pub fn sink<'scope>(
    input: Rows<'scope>,
    route: impl ParallelizationContract<Epoch, Packet>,
    step: &SinkStep,
    from: StepId,
    site: Site,
) -> ProgressStream<'scope> {
    let scope = input.scope();
    let plan = &site.local.plan;
    let name = plan.steps[site.id].name.clone();
    let writes = !step.sink.single() || scope.index() == 0;
    let (number, count) = if step.sink.single() { (0, 1) } else { (scope.index(), scope.peers()) };
    let target = Arc::clone(&step.sink);
    let table = step.table.clone();
    let mut unopened = writes.then_some(move |local: &Local| {
        let opened = target.open(number, count, &local.context);
        let mut shard = opened.map_err(|error| local.control.fail(error.within_sink(&table))).ok()?;
        if local.beginning().skip_refused {
            shard.skip_refused(skipped::on_skip(local, site.id, format!("table \"{table}\", shard {number}")));
        }
        Some(shard)
    });
    // Opening a shard may fence the primary's, or truncate its file.
    let mut open_when_live = move |local: &Local| unopened.take_if(|_| !local.is_following())?(local);
    let mut shard: Option<Box<dyn Shard>> = open_when_live(&site.local);
    let only_insertions =
        takes_insertions_only(plan, from, step) && !site.local.backfill().corrected.contains_key(&site.id);
    let schema = Arc::clone(&plan.steps[site.id].schema);
    let given = Arc::clone(&plan.steps[from].schema);
    let table = step.table.clone();
    let mut builder = OperatorBuilder::new(name, scope);
    let mut batches = builder.new_input(input, route);
    let (_, done) = builder.new_output::<Packet>();
    let mut poller = Poller::new(scope, builder.operator_info().address);
    site.finished_until(site.local.first_epoch());
    builder.build(move |capabilities| {
        // held at the first epoch whose rows are not all acknowledged
        let mut held = capabilities.into_iter().next();
        let mut stop_timer = StopTimer::default();
        move |frontiers| {
            let Some(capability) = held.as_mut() else { return };
            let _busy = site.busy();
            shard = shard.take().or_else(|| open_when_live(&site.local));
            let fail = |error: Error| match closed_by_reader(&error) {
                true => site.local.control.stop(),
                false => site.fail(error.within_sink(&table)),
            };
            batches.for_each(|_, packet| {
                if site.local.control.failed() {
                    return;
                }
                let mut write = || -> Result<()> {
                    let mut rows = packet.take(&site.input)?;
                    let Some(shard) = shard.as_mut() else { return Ok(()) };
                    if only_insertions {
                        rows = insertions(&rows, &given)?;
                    }
                    let explain = |error| explain_refusal(error, &rows, &site.local.plan, site.id, &site.local.context);
                    refuse_null(&rows, &schema).map_err(explain)?;
                    site.counters.count_input(rows.num_rows());
                    site.counters.newest_rows.add(&rows, site.local.context.clock.wall());
                    site.counters.account().add(rows.num_rows(), site.local.context.clock.wall());
                    shard.write(rows.clone()).map_err(explain)?;
                    site.counters.wrote(shard.take_bytes());
                    Ok(())
                };
                if let Err(error) = write() {
                    shard = None;
                    fail(error);
                }
            });
            if site.local.control.failed() {
                held = None;
                return;
            }
            let next = frontiers[0].frontier().first().copied();
            if next.is_some_and(|next| next <= *capability.time()) {
                return;
            }
            // flushed even without new rows: the shard may have older ones that are due by now
            let flushed = shard.as_mut().map_or(Ok(true), |shard| {
                let flushed = shard.flush();
                let bytes = shard.take_bytes();
                site.counters.wrote(bytes);
                // a shard that makes progress only when it is polled must not be polled less and less often
                if bytes > 0 {
                    poller.found();
                }
                flushed
            });
            match flushed {
                Ok(true) => {
                    site.counters.account().on_flush();
                    site.counters.set_retry(None, 0);
                    stop_timer.reset();
                    poller.found();
                }
                Ok(false) => {
                    let error = shard.as_ref().and_then(|shard| shard.retried_error());
                    site.counters.set_retry(error, site.local.context.clock.wall());
                    if leaves_rest_to_next_run(&site.local) {
                        stop_timer.check(site.local.context.clock.monotonic()).unwrap_or_else(fail);
                    }
                    return poller.wait();
                }
                Err(error) => {
                    shard = None;
                    fail(error);
                    if site.local.control.failed() {
                        held = None;
                        return;
                    }
                }
            }
            match next {
                Some(next) => {
                    capability.downgrade(&next);
                    site.finished_until(next);
                }
                None => {
                    if let Err(error) = finish(shard.take(), &site) {
                        fail(error);
                    }
                    held = None;
                }
            }
        }
    });
    done
}

/// True if `sink` gets only the insertions of step `from`'s changelog, without their weights.
pub(crate) fn takes_insertions_only(plan: &Plan, from: StepId, sink: &SinkStep) -> bool {
    let settled = matches!(plan.steps[from].action, Action::NetChanges(_));
    plan.steps[from].emit == Emit::Updating
        && match sink.sink.changes() {
            Changes::Upsert => true,
            Changes::Keyed => !settled,
            Changes::AppendOnly | Changes::All | Changes::Paired => false,
        }
}

/// Completes the output of `shard`.
fn finish(shard: Option<Box<dyn Shard>>, site: &Site) -> Result<()> {
    let Some(mut shard) = shard else { return Ok(()) };
    let finished = shard.finish();
    site.counters.wrote(shard.take_bytes());
    finished
}

/// True if the reader of the output has gone.
fn closed_by_reader(error: &Error) -> bool {
    let cause = std::error::Error::source(error).and_then(|cause| cause.downcast_ref::<std::io::Error>());
    cause.is_some_and(|cause| cause.kind() == std::io::ErrorKind::BrokenPipe)
}

/// Fails if a NOT NULL column has a NULL. The rows are checked because readers of the table rely on NOT NULL,
/// regardless of the plan.
pub(crate) fn refuse_null(rows: &Batch, schema: &Schema) -> Result<()> {
    let broken = schema
        .fields()
        .iter()
        .zip(rows.columns())
        .find(|(field, column)| !field.is_nullable() && column.null_count() > 0);
    match broken {
        Some((field, _)) => Err(Error::data(format!("column \"{}\" is NOT NULL, but a row has NULL in it", field.name()))
            .help("give the column a value with coalesce(…), leave such rows out with WHERE … IS NOT NULL, or drop NOT NULL from the table")),
        None => Ok(()),
    }
}
