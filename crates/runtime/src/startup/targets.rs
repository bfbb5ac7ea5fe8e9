//! Asks the targets of exactly-once sinks for their markers, before a run writes or commits anything (ADR 74).
//!
//! A first start has to hear from all of them, because nothing else would keep it from writing their rows again. Any other start waits only
//! briefly: a target that is down must not hold up the other sinks, and its publisher compares the markers before it writes.

use crate::context::local::Local;
use crate::sink::publisher::ledger::{shard_name, store_root};
use crate::sink::publisher::machine::check_not_ahead;
use highwater_checkpoint::incarnations::start_of;
use highwater_checkpoint::log::Log;
use highwater_checkpoint::markers::record_ahead;
use highwater_checkpoint::store::Store;
use highwater_checkpoint::unnamed::{DEFAULT_NAME, name_from_file};
use highwater_connector::markers::{FoundMarker, MarkerSearch};
use highwater_connector::{Delivery, ShardName};
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_plan::{Plan, SinkStep};
use highwater_start::beginning::Beginning;
use highwater_start::{StartFrom, StartOptions};
use std::sync::Arc;
use std::sync::mpsc::channel;
use std::time::Duration;
use tracing::debug;

/// The time for which a restart waits for all answers together.
const PATIENCE: Duration = Duration::from_secs(2);

const HOW_TO_SHARE: &str =
    "if several pipelines are meant to write this target, set the table's option 'sink.shared' = 'true'";

/// An exactly-once sink, with the name of its first shard.
type NamedSink = (SinkStep, ShardName);

/// True if the start is the first of an unbounded pipeline, and the user has not allowed it to repeat what another store has written.
pub(super) fn must_be_only_copy(plan: &Plan, log: &Log, options: &StartOptions) -> bool {
    log.last_epoch().is_none()
        && !options.write_again
        && !matches!(options.from, StartFrom::Savepoint(_))
        && plan.sources().any(|(_, step)| !step.source.bounded())
}

/// Refuses the start if a target has rows, and markers that the pipeline has written from another store.
pub(super) fn refuse_second_store(
    local: &Local,
    store: &Store,
    log: &Log,
    dry_run: &Beginning,
    options: &StartOptions,
) -> Result<()> {
    let Some((sinks, mut search)) = search_for_others(local, log, dry_run, options) else { return Ok(()) };
    for (sink, own) in sinks {
        let within_table = |error: Error| error.within_sink(&sink.table);
        let found = match find_markers(&sink, own, &mut search) {
            Err(error) if error.kind() == ErrorKind::Unavailable => return Err(within_table(error)),
            // The sink needs the same access, and has better advice about it.
            found => found.unwrap_or_default(),
        };
        let Some(marker) = found.iter().max_by_key(|marker| (marker.store.is_some(), marker.epoch)) else { continue };
        // Markers outlive a table that is emptied for a fresh start.
        if sink.sink.has_rows(&local.context).unwrap_or(true) {
            return Err(within_table(written_from_other_store(marker, &local.plan, store)));
        }
    }
    Ok(())
}

/// The sinks whose targets are not shared, and a search for the markers of other stores in them. None if there are no such sinks.
fn search_for_others(
    local: &Local,
    log: &Log,
    dry_run: &Beginning,
    options: &StartOptions,
) -> Option<(Vec<NamedSink>, MarkerSearch)> {
    let mut sinks = exactly_once_sinks(&local.plan, log, dry_run);
    sinks.retain(|(sink, _)| !sink.is_shared);
    // A definition without a name is called one way by `run`, and another by a server.
    let file = options.starter.as_ref().map(|starter| name_from_file(&starter.definition.file));
    let former_names = Vec::from_iter(file.into_iter().chain([DEFAULT_NAME.to_owned()]));
    let search = MarkerSearch::for_others(sinks.first()?.1.clone(), &former_names, &local.context);
    Some((sinks, search))
}

fn describe_store(marker: &FoundMarker) -> String {
    marker.store.as_ref().map_or("another checkpoint store".to_owned(), |at| format!("the checkpoint store {at}"))
}

fn written_from_other_store(marker: &FoundMarker, plan: &Plan, store: &Store) -> Error {
    let pipeline = &marker.shard.pipeline;
    let (other, to_go_on) = match &marker.store {
        Some(location) if *pipeline == plan.settings.name && *location == store_root(store) => {
            (format!("an earlier checkpoint store at {location}, which is gone"), "restore that store")
        }
        _ => (
            describe_store(marker),
            "use the 'checkpoint_store' and 'pipeline.name' of that pipeline, or a copy of its savepoint with --from-savepoint",
        ),
    };
    Error::invalid(format!(
        "pipeline '{pipeline}' has written its target from {other}, and this start has no checkpoint, so it would write those rows again"
    ))
    .help(format!(
        "to go on, {to_go_on}; to begin anew, empty the targets of all sinks, or delete them; {HOW_TO_SHARE}; or pass --write-again, after which the target has the rows of both"
    ))
}

/// Refuses a restart if the pipeline has since gone on from another store, as after a move to a server.
pub(super) fn refuse_abandoned_store(
    local: &Local,
    log: &Log,
    dry_run: &Beginning,
    options: &StartOptions,
) -> Result<()> {
    let Some((sinks, search)) = search_for_others(local, log, dry_run, options) else { return Ok(()) };
    let since = log.incarnation().and_then(start_of)..=Some(local.context.clock.wall());
    let is_later = |(marker, _): &(FoundMarker, String)| since.contains(&start_of(&marker.shard.incarnation));
    let Some((marker, table)) = ask_briefly(sinks, search).into_iter().find(is_later) else { return Ok(()) };
    let error = Error::invalid(format!(
        "pipeline '{}' has gone on writing its target from {}, so a start from the default store would write those rows again",
        marker.shard.pipeline,
        describe_store(&marker)
    ));
    let help = format!(
        "run it there, or use its 'checkpoint_store' and 'pipeline.name'; to begin anew, remove that pipeline with its state, empty the targets and run `highwater state rm FILE --all`; {HOW_TO_SHARE}"
    );
    Err(error.help(help).within_sink(&table))
}

/// Refuses a restart of `generation` if a target has a marker that is ahead of the `log`. For a start from an earlier point, it records
/// that marker, so that the run begins after it.
pub(super) fn compare_markers(
    local: &Local,
    store: &Store,
    log: &mut Log,
    generation: u64,
    dry_run: &Beginning,
    from: &StartFrom,
) -> Result<()> {
    let Some(last) = log.last_epoch() else { return Ok(()) };
    let last = dry_run.manifest.as_ref().map_or(last, |restored| restored.epoch.max(last));
    let mut sinks = exactly_once_sinks(&local.plan, log, dry_run);
    sinks.retain(|(sink, _)| sink.sink.staging().is_some_and(|staging| !staging.repeats()));
    let Some((_, first)) = sinks.first() else { return Ok(()) };
    let search = MarkerSearch::for_own(first.clone(), &local.context);
    let newest = ask_briefly(sinks, search).into_iter().map(|(marker, table)| (marker.epoch, table)).max();
    let Some((marker, table)) = newest.filter(|(marker, _)| *marker > last) else { return Ok(()) };

    // A newer generation would explain the marker, too.
    log.refresh()?;
    log.expect_newest(generation)?;
    record_ahead(store, marker)?;
    if *from != StartFrom::Latest {
        return Ok(());
    }
    check_not_ahead(Some(marker), Some(last)).map_err(|error| error.within_sink(&table))
}

/// The markers that the targets of `sinks` report within [`PATIENCE`], each with its table.
fn ask_briefly(sinks: Vec<NamedSink>, mut search: MarkerSearch) -> Vec<(FoundMarker, String)> {
    let clock = Arc::clone(&search.context.clock);
    let (sender, answers) = channel();
    let ask = move || {
        for (sink, own) in sinks {
            let found = find_markers(&sink, own, &mut search);
            let found = found.inspect_err(|error| debug!(table = sink.table, %error, "cannot read the markers now"));
            let with_table = found.into_iter().flatten().map(|marker| (marker, sink.table.clone()));
            if sender.send(Vec::from_iter(with_table)).is_err() {
                return;
            }
        }
    };
    // The thread is not joined, because a target may take a minute to fail. If it cannot be started, there are no answers.
    let _ = std::thread::Builder::new().name("markers".into()).spawn(ask);
    let deadline = clock.monotonic() + PATIENCE;
    let next_answer = || answers.recv_timeout(deadline.saturating_sub(clock.monotonic())).ok();
    std::iter::from_fn(next_answer).flatten().collect()
}

fn exactly_once_sinks(plan: &Plan, log: &Log, dry_run: &Beginning) -> Vec<NamedSink> {
    let incarnation = log.incarnation().unwrap_or_default();
    let sinks = plan.sinks().filter(|(_, sink)| sink.delivery == Delivery::ExactlyOnce);
    let with_name = sinks.map(|(id, sink)| {
        let target = dry_run.targets.present.get(&plan.steps[id].name);
        (sink.clone(), shard_name(plan, sink, target, incarnation, 0))
    });
    with_name.collect()
}

/// The markers that `search` wants in the target of `sink`, whose first shard is `own`.
fn find_markers(sink: &SinkStep, own: ShardName, search: &mut MarkerSearch) -> Result<Vec<FoundMarker>> {
    search.own = own;
    let mut found = sink.sink.staging().map_or(Ok(Vec::new()), |staging| staging.find_markers(search))?;
    found.retain(|marker| search.wants(&marker.shard));
    Ok(found)
}
