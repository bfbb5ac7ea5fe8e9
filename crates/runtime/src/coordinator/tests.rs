//! Drives the metronome and the committer without a dataflow.

use super::Coordinator;
use super::committer::Committer;
use super::metronome::{Metronome, Next};
use crate::context::local::Local;
use crate::context::testing::plan_of;
use crate::epochs::orders::Order;
use crate::process::io_thread::Offload;
use crate::source::shared::Sources;
use highwater_checkpoint::log::Log;
use highwater_core::error::ErrorKind;
use highwater_core::time::{Epoch, Report, SplitReport, Watermark};
use std::rc::Rc;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

const TICK: Duration = Duration::from_millis(100);

/// A worker 0 whose epochs last one [`TICK`], with a checkpoint after every two. Its store answers after `delay` polls.
fn worker(delay: usize) -> (Local, Rc<Coordinator>) {
    let plan = plan_of(
        "SET 'tick' = '100ms'; SET 'checkpoint_interval' = '200ms';
         CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'datagen');
         CREATE MATERIALIZED VIEW total AS SELECT sum(n) AS n FROM numbers;",
    );
    let coordinator = Coordinator::new(&plan, Rc::new(Sources::new(&plan)), Default::default(), Default::default());
    (Local::for_tests(plan).with_checkpoints(Offload::Inline(Arc::new(move || delay))), Rc::new(coordinator))
}

/// A metronome that has assigned the splits.
fn metronome() -> (Local, Rc<Coordinator>, Metronome) {
    let (local, coordinator) = worker(0);
    let mut metronome = Metronome::new(&local, &coordinator, Waker::noop().clone()).unwrap();
    assert_eq!(turn(&local, &mut metronome, Duration::ZERO, 0), "read at 0");
    (local, coordinator, metronome)
}

/// The orders of a turn `after` some time, when the sinks have finished the epochs before `unfinished`.
fn turn(local: &Local, metronome: &mut Metronome, after: Duration, unfinished: Epoch) -> String {
    local.context.clock.sleep(after);
    metronome.on_turn(Some(unfinished)).unwrap();
    let describe = |(epoch, order): (Epoch, Order)| match order {
        Order::Read { .. } => format!("read at {epoch}"),
        Order::Close { checkpoint: true, .. } => format!("checkpoint {epoch}"),
        Order::Close { .. } => format!("close {epoch}"),
        Order::Stop { .. } => format!("stop at {epoch}"),
        other => format!("{other:?}"),
    };
    let orders = metronome.orders.drain(..).flat_map(|(at, all)| all.into_iter().map(move |(_, order)| (at, order)));
    Vec::from_iter(orders.map(describe)).join(", ")
}

#[test]
fn an_epoch_ends_with_its_tick_or_early_for_a_full_source() {
    let (local, coordinator, mut metronome) = metronome();
    assert_eq!(metronome.on_turn(Some(0)).unwrap(), Next::Rest(TICK));
    assert_eq!(turn(&local, &mut metronome, TICK / 2, 0), "");
    assert_eq!(turn(&local, &mut metronome, TICK / 2, 0), "close 0");

    coordinator.sources.early_tick.request();
    assert_eq!(turn(&local, &mut metronome, TICK / 2, 1), "close 1");
}

#[test]
fn no_epoch_ends_while_too_many_are_in_flight() {
    let (local, _, mut metronome) = metronome();
    let limit = local.plan.settings.inflight_epochs;
    for _ in 0..limit {
        assert_ne!(turn(&local, &mut metronome, TICK, 0), "");
    }
    assert_eq!(turn(&local, &mut metronome, 10 * TICK, 0), "");
    assert_eq!(turn(&local, &mut metronome, Duration::ZERO, 1), format!("close {limit}"));
}

#[test]
fn a_checkpoint_waits_until_the_one_before_is_committed() {
    let (local, coordinator, mut metronome) = metronome();
    let orders = Vec::from_iter((0..5).map(|epoch| turn(&local, &mut metronome, TICK, epoch)));
    assert_eq!(orders, ["close 0", "checkpoint 1", "close 2", "close 3", "close 4"]);
    coordinator.committed.set(Some(1));
    assert_eq!(turn(&local, &mut metronome, TICK, 5), "checkpoint 5");
}

#[test]
fn a_stop_is_ordered_in_the_open_epoch() {
    let (local, _, mut metronome) = metronome();
    assert_eq!(turn(&local, &mut metronome, TICK, 0), "close 0");
    local.control.stop();
    assert_eq!(turn(&local, &mut metronome, TICK, 0), "stop at 1");
}

fn committer(delay: usize) -> (Local, Rc<Coordinator>, Committer) {
    let (local, coordinator) = worker(delay);
    let checkpoints = local.mode.checkpoints_to().unwrap();
    let committer = Committer::new(&local, &coordinator, checkpoints, Rc::default(), Waker::noop().clone()).unwrap();
    (local, coordinator, committer)
}

/// The reports of an epoch that ends with a checkpoint, in which the source has read `rows` up to `position`.
fn checkpoint(position: u64, rows: u64) -> Vec<Report> {
    let splits = vec![SplitReport { split: 0, position, rows, watermark: Watermark::NONE, idle: false }];
    vec![Report { splits, checkpoint: true, ..Report::default() }]
}

fn log(local: &Local) -> Log {
    Log::read(&local.mode.checkpoints_to().unwrap().store).unwrap()
}

#[test]
fn a_checkpoint_counts_as_committed_only_when_the_store_has_answered() {
    let (local, coordinator, mut committer) = committer(1);
    committer.on_epoch(3, checkpoint(7, 7), Vec::new());
    assert_eq!(committer.on_turn().unwrap(), [0; 0]);
    assert_eq!((committer.unfinished(), coordinator.committed.get()), (Some(3), None));

    assert_eq!(committer.on_turn().unwrap(), [3]);
    assert_eq!((committer.unfinished(), coordinator.committed.get()), (None, Some(3)));
    assert_eq!(log(&local).last_epoch(), Some(3));
}

#[test]
fn an_unchanged_checkpoint_is_not_written() {
    let (local, coordinator, mut committer) = committer(0);
    committer.on_epoch(0, checkpoint(7, 7), Vec::new());
    assert_eq!(committer.on_turn().unwrap(), [0]);
    committer.on_epoch(1, checkpoint(7, 0), Vec::new());
    assert_eq!(committer.on_turn().unwrap(), [0; 0]);
    assert_eq!((log(&local).last_epoch(), coordinator.committed.get()), (Some(0), Some(1)));
}

#[test]
fn an_idle_committer_notices_a_newer_generation() {
    let (local, _, mut committer) = committer(0);
    log(&local).start(1, "", "").unwrap();
    assert_eq!(committer.on_turn().unwrap(), [0; 0]);
    local.context.clock.sleep(Duration::from_secs(5));
    assert_eq!(committer.on_turn().unwrap_err().kind(), ErrorKind::Fenced);
}
