//! Tests of the diagnosis. Each starts from the facts of a healthy pipeline and introduces a fault.

use super::*;
use crate::cluster::record::{Ended, Outcome};
use crate::cluster::state::{Attempt, Pipeline};
use crate::diagnosis::start_times::StartTimes;
use crate::problem::Problem;
use highwater_connector::delay::{Delay, DelayKind};
use highwater_core::error::Error;
use highwater_runtime::metrics::facts::{CheckpointFacts, OpenTransaction, Retry, RowCounts};
use highwater_runtime::metrics::startup::Startup;

/// Noon on 1 May 2024.
const NOON: Micros = 1_714_564_800_000_000;
const SECOND: Micros = 1_000_000;

fn summary(status: Status) -> Summary {
    Summary {
        nodes: Vec::new(),
        standby: false,
        follower: None,
        restart_reason: None,
        rollback: None,
        outdated_outputs: Vec::new(),
        effects: Vec::new(),
        warnings: Vec::new(),
        owner: None,
        name: "words".to_owned(),
        status,
        since: "2024-05-01T11:00:00Z".to_owned(),
        since_ms: 3_600_000,
        version: 1,
        workers: 2,
        autoscale: None,
        scaled: None,
        processes: 1,
        attempt: Some(1),
        node: None,
        error: None,
    }
}

fn step(name: &str, role: Role, inputs: &[usize], release: Release) -> StepFacts {
    let worker = WorkerFacts {
        rows_in: 100,
        rows_out: 100,
        epochs: Some(50),
        epoch_age: 0.1,
        watermark: Some(NOON - SECOND),
        ..WorkerFacts::default()
    };
    let waits_for_watermark = matches!(release, Release::Window { .. });
    StepFacts {
        clause: String::new(),
        relations: Vec::new(),
        name: name.to_owned(),
        role,
        inputs: inputs.to_vec(),
        release,
        waits_for_watermark,
        functions: Vec::new(),
        workers: vec![worker.clone(), worker],
    }
}

fn split(name: &str) -> SplitFacts {
    SplitFacts {
        split: name.to_owned(),
        lag: Some(0),
        watermark: Some(NOON - SECOND),
        silent: 0.1,
        has_read_rows: true,
        caught_up: true,
        ..SplitFacts::default()
    }
}

/// Words of two partitions, filtered, counted in windows of a minute, and written exactly once.
fn healthy() -> Facts {
    let source = Release::Source { table: "words".to_owned(), timed: true, idle_timeout: None, follows_clock: false };
    let windows = Release::Window { size: 60 * SECOND, slide: 60 * SECOND, offset: 0, lateness: 0 };
    let mut facts = Facts {
        processes: 1,
        at: NOON,
        epoch: Some(50),
        checkpoints: vec![CheckpointFacts {
            epoch: 45,
            at: NOON - SECOND,
            duration: 0.1,
            bytes: 9,
            confirmed: NOON - SECOND,
        }],
        steps: vec![
            step("source words", Role::Source, &[], source),
            step("filter", Role::Inner, &[0], Release::AtOnce),
            step("count by word", Role::Inner, &[1], windows),
            step("sink counts", Role::Sink, &[2], Release::AtCheckpoint),
        ],
        splits: vec![split("0"), split("1")],
        ..Facts::default()
    };
    facts.steps[1].workers.iter_mut().for_each(|worker| worker.epochs = None);
    facts
}

/// The causes that follow from the healthy facts after `change`.
fn check(change: impl FnOnce(&mut Facts), expected: &[Reason]) -> Vec<Cause> {
    let mut facts = healthy();
    change(&mut facts);
    let causes =
        why(&summary(Status::Running), Ok(&facts), || unreachable!("a running pipeline does not need the cluster"));
    assert_eq!(causes.iter().map(|cause| cause.cause).collect::<Vec<_>>(), expected, "{causes:#?}");
    causes
}

fn every(step: &mut StepFacts, change: impl FnMut(&mut WorkerFacts)) {
    step.workers.iter_mut().for_each(change);
}

#[test]
fn healthy_pipeline_has_no_causes() {
    check(|_| {}, &[]);
}

#[test]
fn pipeline_without_a_process_reports_the_next_action() {
    let causes = why(&summary(Status::Stopped), Err(NoFacts::Absent), Vec::new);
    assert_eq!((causes[0].cause, causes.len()), (Reason::Stopped, 1));
    assert_eq!(causes[0].help.as_deref(), Some("`highwater start words` resumes it"));
    assert_eq!(causes[0].since.as_deref(), Some("2024-05-01T11:00:00Z"));
    assert_eq!(why(&summary(Status::Failed), Err(NoFacts::Absent), Vec::new)[0].cause, Reason::Failed);
    assert_eq!(why(&summary(Status::Running), Err(NoFacts::Absent), Vec::new)[0].cause, Reason::NoAnswer);
}

#[test]
fn the_split_that_holds_the_watermark_is_named() {
    let silent = |facts: &mut Facts| {
        (facts.splits[1].silent, facts.splits[1].watermark) = (40.0, Some(NOON - 40 * SECOND));
    };
    let causes = check(silent, &[Reason::SilentSplit]);
    assert_eq!((causes[0].step, causes[0].split.as_deref()), (Some(0), Some("1")));
    assert_eq!(causes[0].since.as_deref(), Some("2024-05-01T11:59:20.000000Z"));
    assert!(causes[0].help.as_deref().unwrap().contains("'scan.watermark.idle-timeout' = '1 min'"), "{causes:?}");
    let without_rows = |facts: &mut Facts| (facts.splits[0].silent, facts.splits[0].watermark) = (40.0, None);
    assert!(check(without_rows, &[Reason::SilentSplit])[0].text.contains("split 0 of table \"words\""));
    let unreadable = |facts: &mut Facts| {
        silent(facts);
        facts.splits[1].caught_up = false;
    };
    check(unreadable, &[Reason::UnreadableSplit]);
    let left_out = |facts: &mut Facts| {
        silent(facts);
        facts.splits[1].idle = true;
    };
    check(left_out, &[]);
}

#[test]
fn every_step_that_waits_for_the_watermark_has_its_split_named() {
    let temporal_join = |facts: &mut Facts| {
        facts.steps[2].release = Release::AtOnce;
        every(&mut facts.steps[2], |worker| worker.rows_out = 0);
        facts.splits[1].silent = 40.0;
        facts.splits[1].watermark = None;
        facts.splits[1].description = Some("topic \"t\", partition 1".to_owned());
    };
    let causes = check(temporal_join, &[Reason::SilentSplit, Reason::WindowOpen]);
    assert!(causes[0].text.starts_with("topic \"t\", partition 1 of table \"words\" has had no rows"), "{causes:?}");
}

#[test]
fn pipeline_that_has_not_opened_its_sources_does_not_keep_up() {
    check(|facts| (facts.epoch, facts.splits) = (None, Vec::new()), &[Reason::Opening]);
}

#[test]
fn rows_that_nothing_accounts_for_are_not_healthy() {
    let standing = |facts: &mut Facts| every(&mut facts.steps[2], |worker| worker.watermark_age = 61.0);
    assert_eq!(Health::of(&check(standing, &[Reason::Unknown])), Health::Unknown);

    let unread = |facts: &mut Facts| {
        facts.steps[2].waits_for_watermark = false;
        (facts.splits[1].silent, facts.splits[1].caught_up) = (11.0, false);
    };
    assert_eq!(Health::of(&check(unread, &[Reason::UnreadableSplit])), Health::Unhealthy);
    let waits_its_turn = |facts: &mut Facts| {
        unread(facts);
        (facts.splits[0].caught_up, facts.splits[0].lag) = (false, None);
    };
    check(waits_its_turn, &[]);
    let more_files_come = |facts: &mut Facts| {
        waits_its_turn(facts);
        facts.splits[0].has_read_rows = false;
    };
    check(more_files_come, &[Reason::UnreadableSplit]);
    let unlisted = |facts: &mut Facts| {
        facts.steps[0].workers[0].retry = Some(Retry { error: "no answer".to_owned(), since: NOON });
    };
    assert!(check(unlisted, &[Reason::UnreadableSplit])[0].text.ends_with("new files or partitions: no answer"));

    let checkpoint_every = |seconds: f64| {
        move |facts: &mut Facts| {
            (facts.checkpoint_interval, facts.checkpoints[0].confirmed) = (Some(seconds), NOON - 70 * SECOND)
        }
    };
    assert_eq!(Health::of(&check(checkpoint_every(65.0), &[Reason::WaitsForCheckpoint])), Health::Healthy);
    assert_eq!(Health::of(&check(checkpoint_every(30.0), &[Reason::WaitsForCheckpoint])), Health::Unknown);
    let overdue = check(checkpoint_every(10.0), &[Reason::CheckpointOverdue, Reason::WaitsForCheckpoint]);
    assert_eq!(Health::of(&overdue), Health::Unhealthy);
}

#[test]
fn a_lag_that_keeps_growing_is_not_healthy() {
    let grow =
        |facts: &mut Facts| every(&mut facts.steps[0], |worker| (worker.lag, worker.lag_growth) = (Some(9000), 40.0));
    check(grow, &[Reason::Unknown]);
    let behind_lookup = |facts: &mut Facts| {
        grow(facts);
        facts.steps[1].role = Role::Lookup;
    };
    assert_eq!(check(behind_lookup, &[Reason::SlowLookup])[0].step, Some(1));
}

#[test]
fn a_slow_store_is_named_if_it_delays_checkpoints() {
    let slow = |interval: f64, latency: f64| {
        move |facts: &mut Facts| {
            facts.checkpoint_interval = Some(interval);
            facts.store_latency = Some(latency);
            facts.checkpoints[0].confirmed = NOON - 11 * SECOND;
        }
    };
    let causes = check(slow(10.0, 3.0), &[Reason::StoreUnavailable]);
    assert_eq!((causes[0].detail, causes[0].health), (Some(Detail::SlowStore), Health::Unhealthy));
    assert!(causes[0].text.contains("a small write takes 3s"), "{causes:?}");
    assert_eq!(check(slow(60.0, 3.0), &[Reason::WaitsForCheckpoint])[0].detail, None);
    assert_eq!(check(slow(1.0, 0.5), &[Reason::WaitsForCheckpoint])[0].detail, None);
}

#[test]
fn a_pipeline_that_keeps_restarting_has_its_last_error_named() {
    // Each attempt lives for 20 seconds, and restarts without a pause because it has committed a checkpoint.
    let after = |failures: i64, uptime: Micros| {
        let error = Some(Problem::of(&Error::unavailable("state cannot be written to /var/tmp")));
        let end = Ended {
            how: Outcome::Failed,
            error,
            checkpoint: None,
            restart: true,
            pause_ms: 0,
            restarts: Default::default(),
            is_undone: false,
        };
        let start = |number: i64| NOON - uptime - (failures - number) * 20 * SECOND;
        let attempt = |number: i64| Attempt {
            at: start(number),
            end: (number < failures).then(|| (0, start(number + 1), end.clone())),
            ..Attempt::default()
        };
        let pipeline = Pipeline { attempts: (0..=failures).map(attempt).collect(), ..Pipeline::default() };
        let facts = Facts { ready_since: Some(NOON - uptime), ..healthy() };
        previous_error(&pipeline, (uptime > 0).then_some(&facts), NOON).map(|cause| cause.text)
    };
    let text = "it keeps restarting, and the last of 3 errors in a row was: state cannot be written to /var/tmp";
    assert_eq!(after(3, 0).as_deref(), Some(text));
    assert_eq!(after(3, 19 * SECOND).as_deref(), Some(text));
    assert_eq!([after(1, 0), after(3, 40 * SECOND)], [None, None]);
}

#[test]
fn a_store_that_cannot_be_swept_is_not_healthy() {
    check(|facts| facts.sweep_error = Some(Retry { error: "denied".into(), since: NOON }), &[Reason::CannotSweep]);
}

#[test]
fn backlog_differs_from_old_event_times() {
    let behind = |facts: &mut Facts| {
        (facts.splits[0].watermark, facts.splits[0].lag) = (Some(NOON - 600 * SECOND), Some(7000));
        facts.splits[0].caught_up = false;
    };
    assert!(check(behind, &[Reason::SplitBehind])[0].text.contains("9m 59s behind the others, with 7000 rows"));
    let old = |facts: &mut Facts| {
        facts.splits.iter_mut().for_each(|split| split.watermark = Some(NOON - 86_400 * SECOND));
    };
    assert!(check(old, &[Reason::OldTimes])[0].text.contains("1day old"));
}

#[test]
fn no_split_is_reported_without_input() {
    let quiet = |facts: &mut Facts| facts.splits.iter_mut().for_each(|split| split.silent = 30.0);
    let causes = check(quiet, &[Reason::NoRows]);
    assert!(causes[0].help.as_deref().unwrap().contains("wall_clock"), "{causes:?}");
    check(|facts| facts.splits.iter_mut().for_each(|split| (split.silent, split.ended) = (30.0, true)), &[]);
}

#[test]
fn windows_that_close_by_the_clock_are_not_said_to_wait_for_rows() {
    let quiet = |facts: &mut Facts| {
        facts.splits.iter_mut().for_each(|split| split.silent = 30.0);
        facts.steps[0].release =
            Release::Source { table: "words".to_owned(), timed: true, idle_timeout: Some(60.0), follows_clock: true };
    };
    let causes = check(quiet, &[Reason::NoRows]);
    assert!(!causes[0].text.contains("windows"), "{causes:?}");
    assert_eq!(causes[0].help.as_deref(), Some("look at the producers of its tables"));
}

#[test]
fn step_behind_its_inputs_is_reported_as_slow() {
    let late = |facts: &mut Facts, step: usize| {
        for step in &mut facts.steps[step..] {
            every(step, |worker| (worker.epochs, worker.epoch_age) = (Some(47), 12.0));
        }
    };
    let sink = |facts: &mut Facts| late(facts, 3);
    assert_eq!(check(sink, &[Reason::SlowSink])[0].step, Some(3));
    let count = |facts: &mut Facts| {
        late(facts, 2);
        every(&mut facts.steps[2], |worker| worker.share = 0.9);
    };
    assert_eq!(check(count, &[Reason::SlowStep])[0].step, Some(2));
    // the filter does not track epochs, but is busy
    let filter = |facts: &mut Facts| {
        late(facts, 2);
        every(&mut facts.steps[1], |worker| worker.share = 0.9);
    };
    assert_eq!(check(filter, &[Reason::SlowStep])[0].step, Some(1));
    // an async function keeps no worker busy
    for share in [0.9, 0.0] {
        let function = |facts: &mut Facts| {
            late(facts, 2);
            facts.steps[1].functions = vec!["score".into()];
            every(&mut facts.steps[1], |worker| worker.share = share);
        };
        assert!(check(function, &[Reason::SlowStep])[0].text.starts_with("function score() cannot keep up"));
    }
    let hot = |facts: &mut Facts| {
        late(facts, 2);
        facts.steps[2].workers[1].share = 0.9;
    };
    assert!(check(hot, &[Reason::SlowWorker])[0].text.contains("worker 1 alone"));
    let lookup = |facts: &mut Facts| {
        facts.steps[1].role = Role::Lookup;
        every(&mut facts.steps[1], |worker| worker.rows_out = 0);
        facts.steps[2..].iter_mut().for_each(|step| every(step, |worker| (worker.rows_in, worker.rows_out) = (0, 0)));
        late(facts, 1);
    };
    assert_eq!(check(lookup, &[Reason::SlowLookup])[0].step, Some(1));
}

/// The cause for a step with a Python function, whose workers have these `shares` of busy time and read so many `splits`.
fn cause_of_load(id: usize, shares: &[f64], splits: &[usize], expected: Reason) -> String {
    let change = |facts: &mut Facts| {
        facts.steps.iter_mut().for_each(|step| step.workers.resize(shares.len(), step.workers[0].clone()));
        facts.steps[id].functions = vec!["score".into()];
        facts.steps[id].workers.iter_mut().zip(shares).for_each(|(worker, share)| worker.share = *share);
        let workers = splits.iter().enumerate().flat_map(|(worker, count)| vec![worker; *count]);
        facts.splits = workers.map(|worker| SplitFacts { worker, ..split("0") }).collect();
    };
    let cause = check(change, &[expected]).remove(0);
    format!("{}: {}", cause.text, cause.help.unwrap())
}

#[test]
fn a_function_does_not_hide_a_hot_key() {
    assert!(cause_of_load(2, &[0.1, 0.95], &[1, 1], Reason::SlowWorker).starts_with("worker 1 alone is busy"));
    let two_keys = [0.95, 0.1, 0.1, 0.9, 0.1, 0.1, 0.1, 0.1];
    assert!(cause_of_load(2, &two_keys, &[1; 8], Reason::SlowWorker).starts_with("only 2 of 8 workers are busy"));
}

#[test]
fn splits_that_do_not_divide_among_the_workers_are_told_from_a_hot_one() {
    let uneven = cause_of_load(1, &[1.0, 0.45, 0.45], &[2, 1, 1], Reason::SlowStep);
    assert!(uneven.contains("it reads 2 of the 4 splits") && uneven.ends_with("with 4 workers in all"), "{uneven}");
    let too_few = cause_of_load(1, &[1.0, 1.0, 0.0], &[1, 1, 0], Reason::SlowWorker);
    assert!(too_few.contains("has 2 splits") && too_few.ends_with("more partitions"), "{too_few}");
    assert!(cause_of_load(1, &[1.0, 0.1, 0.1], &[2, 1, 1], Reason::SlowWorker).starts_with("worker 0 alone is busy"));
    assert!(cause_of_load(1, &[1.0; 3], &[2, 1, 1], Reason::SlowStep).starts_with("function score() cannot keep up"));
}

#[test]
fn dropped_and_buffered_rows_are_reported() {
    let filtered = |facts: &mut Facts| {
        every(&mut facts.steps[1], |worker| worker.rows_out = 0);
        facts.steps[2..].iter_mut().for_each(|step| every(step, |worker| (worker.rows_in, worker.rows_out) = (0, 0)));
    };
    assert_eq!(check(filtered, &[Reason::NothingPasses])[0].text, "none of 200 rows has passed filter");
    let not_yet = |facts: &mut Facts| {
        filtered(facts);
        facts.steps[1].workers[0].in_first_batch = true;
    };
    check(not_yet, &[]);
    let unchanged_table = |facts: &mut Facts| {
        filtered(facts);
        facts.steps[1].name = "newest rows of orders".into();
    };
    check(unchanged_table, &[]);
    let partial = |facts: &mut Facts| {
        filtered(facts);
        facts.steps[1].name = "count by word, partial".into();
    };
    check(partial, &[]);
    let just_restored = |facts: &mut Facts| {
        filtered(facts);
        facts.ready_since = Some(NOON - SECOND);
    };
    check(just_restored, &[]);
    let written_anyway = |facts: &mut Facts| {
        filtered(facts);
        every(facts.steps.last_mut().unwrap(), |worker| worker.rows_in = 5);
    };
    check(written_anyway, &[]);
    let late =
        |facts: &mut Facts| every(&mut facts.steps[2], |worker| worker.recent = RowCounts { all: 9, dropped: 5 });
    check(late, &[Reason::LateRows]);
    check(|facts| every(&mut facts.steps[2], |worker| worker.late_rows = 90), &[]);
    let bad = |facts: &mut Facts| facts.steps[0].workers[0].recent = RowCounts { all: 19, dropped: 15 };
    assert_eq!(check(bad, &[Reason::BadRecords])[0].text, "15 of the last 19 records of table \"words\" were bad");
    let open = |facts: &mut Facts| every(&mut facts.steps[2], |worker| worker.rows_out = 0);
    let causes = check(open, &[Reason::WindowOpen]);
    assert!(causes[0].text.ends_with("reaches 2024-05-01T12:00:00.000000Z"), "{causes:?}");
    let at_end = |facts: &mut Facts| {
        facts.steps[2].release = Release::AtEnd;
        every(&mut facts.steps[2], |worker| worker.rows_out = 0);
    };
    check(at_end, &[Reason::WaitsForEnd]);
    check(|facts| facts.checkpoints[0].confirmed = NOON - 90 * SECOND, &[Reason::WaitsForCheckpoint]);
    let refused = |facts: &mut Facts| {
        facts.steps[3].workers[0].retry = Some(Retry { error: "no right to write".to_owned(), since: NOON - SECOND });
    };
    assert!(check(refused, &[Reason::CannotPublish])[0].text.ends_with("no right to write"));
}

#[test]
fn own_transaction_of_a_sink_is_not_reported() {
    let open = |facts: &mut Facts| {
        facts.open_transactions.push(OpenTransaction { step: 3, place: "offset 7".to_owned(), since: NOON })
    };
    check(open, &[Reason::OpenTransaction]);
    let own = |facts: &mut Facts| {
        open(facts);
        facts.steps[3].workers[1].publishing.busy_since = Some(NOON - 9 * SECOND);
    };
    check(own, &[Reason::CannotPublish]);
}

#[test]
fn backpressured_splits_are_not_reported() {
    let paused = |facts: &mut Facts| {
        every(&mut facts.steps[3], |worker| (worker.epochs, worker.epoch_age) = (Some(47), 12.0));
        facts.splits.iter_mut().for_each(|split| (split.silent, split.caught_up) = (12.0, false));
    };
    check(paused, &[Reason::SlowSink]);
}

#[test]
fn cause_keeps_the_time_it_was_first_observed() {
    let mut start_times = StartTimes::default();
    let mut observe = |reason, second: Micros| {
        let mut causes = [Cause::new(reason, String::new())];
        start_times.date("words", &mut causes, NOON + second * SECOND);
        causes[0].since.clone().unwrap()[14..19].to_owned()
    };
    let observations = [
        (Reason::OldTimes, 1),
        (Reason::OldTimes, 9),
        (Reason::LateRows, 10),
        (Reason::OldTimes, 11),
        (Reason::OldTimes, 120),
    ];
    assert_eq!(
        observations.map(|(reason, second)| observe(reason, second)),
        ["00:01", "00:01", "00:10", "00:11", "02:00"]
    );
}

#[test]
fn what_ordinary_pipelines_have_now_and_then_is_healthy() {
    let verdict = |change: &dyn Fn(&mut Facts), reasons: &[Reason]| Health::of(&check(change, reasons));
    let delayed =
        |facts: &mut Facts| facts.splits.iter_mut().for_each(|split| split.watermark = Some(NOON - 120 * SECOND));
    assert_eq!(verdict(&delayed, &[Reason::OldTimes]), Health::Healthy);

    let silent = |others: f64, holder: f64| {
        move |facts: &mut Facts| {
            facts.splits[0].silent = others;
            (facts.splits[1].silent, facts.splits[1].watermark) = (holder, Some(NOON - 900 * SECOND));
        }
    };
    assert_eq!(verdict(&silent(0.1, 10.0), &[Reason::SilentSplit]), Health::Healthy);
    assert_eq!(verdict(&silent(0.1, 70.0), &[Reason::SilentSplit]), Health::Unhealthy);
    assert_eq!(verdict(&silent(6.0, 70.0), &[Reason::SilentSplit]), Health::Unhealthy);
    assert_eq!(verdict(&silent(300.0, 400.0), &[Reason::NoRows]), Health::Idle);
    let text = &check(silent(300.0, 400.0), &[Reason::NoRows])[0].text;
    assert!(text.contains("split 1 of table \"words\" has had no rows for 6m 40s, and holds the watermark"), "{text}");
    assert_eq!(verdict(&|facts| facts.splits.clear(), &[Reason::NoRows]), Health::Idle);

    let bad = |refused_rows: u64| {
        move |facts: &mut Facts| {
            let worker = &mut facts.steps[0].workers[0];
            (worker.recent, worker.refused_rows) = (RowCounts { all: 1, dropped: 1 }, refused_rows);
        }
    };
    assert_eq!(verdict(&bad(1), &[]), Health::Healthy);
    assert_eq!(verdict(&bad(500), &[Reason::BadRecords]), Health::Unhealthy);

    let few_late = |facts: &mut Facts| {
        facts.steps[1].name = "count by word, partial".to_owned();
        every(&mut facts.steps[1], |worker| worker.recent.all = 1000);
        every(&mut facts.steps[2], |worker| worker.recent = RowCounts { all: 15, dropped: 20 });
    };
    check(few_late, &[]);
}

#[test]
fn a_join_that_loses_all_rows_of_its_small_table_is_unhealthy() {
    let one_side_late = |facts: &mut Facts| {
        facts.steps[2].inputs.push(0);
        every(&mut facts.steps[2], |worker| {
            (worker.late_rows, worker.rows_out, worker.recent) = (100, 1, RowCounts { all: 900, dropped: 9 });
        });
    };
    assert_eq!(Health::of(&check(one_side_late, &[Reason::LateRows])), Health::Unhealthy);
}

#[test]
fn a_restore_is_named_with_its_progress_and_no_step_is_blamed() {
    let text = |startups: &[Startup]| {
        let restoring = |facts: &mut Facts| {
            facts.startups = startups.to_vec();
            facts.steps[3].workers[0].publishing.busy_since = Some(NOON - 9 * SECOND);
            every(&mut facts.steps[2], |worker| (worker.share, worker.rows_out) = (1.0, 0));
        };
        check(restoring, &[Reason::Opening]).remove(0).text
    };
    let rebuilding = Startup::Rebuilding { done: 3, total: 12 };
    assert!(text(&[rebuilding, Startup::Loading { done: 400, total: 1000 }]).contains("checkpoint, 40 % done, 600 B"));
    assert!(text(&[rebuilding, Startup::Rebuilding { done: 0, total: 1 }]).ends_with("round 4 of 12, 25 % done"));
    assert!(text(&[Startup::Opening]).ends_with("opening its tables"));
}

#[test]
fn a_delay_of_the_target_replaces_the_general_wait() {
    for (kind, detail) in
        [(DelayKind::Throttled, Detail::Throttled), (DelayKind::MissingReplicas, Detail::MissingReplicas)]
    {
        let delayed = |facts: &mut Facts| {
            facts.steps[3].workers[1].publishing.busy_since = Some(NOON - 9 * SECOND);
            facts.delays = vec![(3, Delay { kind, detail: "broker 1".into(), advice: "ask".into() }); 2];
        };
        assert_eq!(check(delayed, &[Reason::CannotPublish])[0].detail, Some(detail));
    }
}

#[test]
fn a_lock_replaces_the_general_wait() {
    let locked = |facts: &mut Facts| {
        facts.steps[3].workers[1].publishing.busy_since = Some(NOON - 9 * SECOND);
        facts.locks =
            vec![(3, Delay { kind: DelayKind::Locked, detail: "process 7 holds it".into(), advice: "ask".into() })];
    };
    let cause = check(locked, &[Reason::CannotPublish]).remove(0);
    assert!(cause.text.ends_with("waits for a lock: process 7 holds it"), "{}", cause.text);
}

#[test]
fn splits_that_are_slowed_for_memory_are_not_unreadable() {
    let slowed = |facts: &mut Facts| {
        facts.steps[0].workers[1].is_slowed_for_memory = true;
        facts.splits.iter_mut().for_each(|split| (split.silent, split.caught_up) = (12.0, false));
    };
    assert_eq!(check(slowed, &[Reason::SlowStep])[0].detail, Some(Detail::MemoryPressure));
}

#[test]
fn a_single_dropped_row_is_unhealthy_and_hides_no_other_cause() {
    for (step, reason) in [(0, Reason::BadRecords), (2, Reason::LateRows)] {
        let dropping = |facts: &mut Facts| {
            facts.steps[step].workers[0].dropping = 1;
            every(&mut facts.steps[2], |worker| worker.watermark_age = 61.0);
        };
        assert_eq!(Health::of(&check(dropping, &[reason, Reason::Unknown])), Health::Unhealthy);
    }
}

#[test]
fn a_silent_split_is_unhealthy_once_it_holds_back_a_window() {
    for (behind, health) in [(20, Health::Healthy), (61, Health::Unhealthy)] {
        let silent = |facts: &mut Facts| {
            (facts.splits[1].silent, facts.splits[1].watermark) = (20.0, Some(NOON - behind * SECOND))
        };
        assert_eq!(Health::of(&check(silent, &[Reason::SilentSplit])), health);
    }
}

#[test]
fn processing_time_that_stands_still_is_unhealthy() {
    let causes = check(|facts| facts.held_processing_time = Some(NOON + 3600 * SECOND), &[Reason::WindowOpen]);
    assert_eq!((causes[0].detail, Health::of(&causes)), (Some(Detail::ClockBehind), Health::Unhealthy));
    assert!(causes[0].text.ends_with("2024-05-01T13:00:00.000000Z, because the clock is 1h behind it"), "{causes:?}");
}
