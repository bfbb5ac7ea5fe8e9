//! The rules of publishing, driven by hand. A piece of work is the number of its checkpoint.

use super::*;
use std::collections::VecDeque;

/// The first epoch of the run.
const FIRST: Epoch = 10;

struct Publisher {
    machine: Machine,
    now: Duration,
    pieces: VecDeque<Epoch>,
}

impl Publisher {
    /// A publisher whose target is open.
    fn opened(rules: Rules) -> Self {
        let machine = Machine::new(Rules { table: Some("out".into()), first_epoch: FIRST, ..rules }, vec![None]);
        let mut publisher = Publisher { machine, now: Duration::ZERO, pieces: VecDeque::new() };
        assert_eq!(publisher.next(), "attempt");
        publisher.succeed(Progress::default());
        publisher
    }

    fn commit_records(&mut self, epoch: Epoch) {
        self.pieces.push_back(epoch);
        self.machine.on_commit(epoch);
    }

    fn pass(&mut self, millis: u64) {
        self.now += Duration::from_millis(millis);
    }

    /// The next action in words.
    fn next(&mut self) -> String {
        match self.machine.next_action(self.now, || self.pieces.pop_front()) {
            Action::Attempt(Job { task, piece, leave_out }) => {
                let words = [
                    Some("attempt".to_owned()),
                    piece.map(|epoch| epoch.to_string()),
                    task.checks_target.then(|| "check".to_owned()),
                    task.end.map(|end| format!("{end:?}")),
                    leave_out.map(|refusal| format!("without {}", count_records(&refusal.records[0].1))),
                ];
                Vec::from_iter(words.into_iter().flatten()).join(" ")
            }
            Action::Pause(pause) => format!("pause {pause:?}"),
            Action::Wait => "wait".into(),
            Action::Finish => "finish".into(),
        }
    }

    fn succeed(&mut self, progress: Progress) {
        self.machine.on_success(progress, self.now);
    }

    fn fail(&mut self, failure: impl Into<Failure>) -> Result<Option<Error>> {
        self.machine.on_failure(failure.into(), self.now)
    }

    /// Lets the attempt meet an outage, waits until it is repeated, and returns the pause in milliseconds.
    fn retry(&mut self) -> u128 {
        assert!(self.fail(Error::unavailable("no answer")).unwrap().is_some());
        let Action::<Epoch>::Pause(pause) = self.machine.next_action(self.now, || None) else { panic!("no pause") };
        self.now += pause;
        assert!(self.next().starts_with("attempt"));
        pause.as_millis()
    }

    fn stop(&mut self) -> Result<()> {
        self.machine.on_stopping(self.now)
    }
}

fn published(epoch: Epoch) -> Progress {
    Progress { delivered: Some(epoch), published: vec![Some(epoch)], ..Progress::default() }
}

fn refusal() -> Failure {
    let records = vec![(0, RefusedRecords { epoch: FIRST, numbers: [3, 4].into() })];
    let error = Error::data("too large").help("raise the limit");
    Failure::Refused(Box::new(Refusal { error, records, table: None, advises_undo: true }))
}

#[test]
fn checkpoints_are_delivered_one_at_a_time_and_also_without_records() {
    let mut publisher = Publisher::opened(Rules::default());
    assert_eq!(publisher.next(), "wait");
    publisher.commit_records(10);
    publisher.commit_records(11);
    publisher.machine.on_commit(12);
    assert_eq!([publisher.next(), publisher.next()], ["attempt 10", "wait"]);
    publisher.succeed(published(10));
    assert_eq!(publisher.next(), "attempt 11");
    publisher.succeed(published(11));
    assert_eq!(publisher.next(), "attempt");
    publisher.succeed(Progress { delivered: Some(12), ..published(11) });
    assert_eq!(publisher.next(), "wait");
    assert_eq!(publisher.machine.published(), [Some(11)]);
}

#[test]
fn a_sink_has_worked_once_its_target_has_taken_a_checkpoint_of_this_run() {
    let mut publisher = Publisher::opened(Rules::default());
    publisher.pieces.push_back(FIRST - 1);
    publisher.commit_records(FIRST);
    assert_eq!(publisher.next(), "attempt 9");
    publisher.succeed(published(FIRST - 1));
    assert!(!publisher.machine.has_worked(), "those were the records of an earlier run");

    assert_eq!(publisher.next(), "attempt 10");
    publisher.retry();
    assert!(!publisher.machine.has_worked());
    publisher.succeed(Progress { delivered: Some(FIRST), remainder: Remainder::OpenFile, ..published(FIRST - 1) });
    assert!(publisher.machine.has_worked(), "the file need not be complete");
}

#[test]
fn pauses_double_up_to_five_seconds_and_begin_anew_after_a_success() {
    let mut publisher = Publisher::opened(Rules::default());
    publisher.commit_records(10);
    publisher.commit_records(11);
    publisher.next();
    assert_eq!([(); 8].map(|()| publisher.retry()), [100, 200, 400, 800, 1600, 3200, 5000, 5000]);
    publisher.succeed(published(10));
    assert_eq!(publisher.next(), "attempt 11", "no repetition has taken this piece");
    assert_eq!(publisher.retry(), 100);
}

#[test]
fn reopening_a_file_does_not_end_an_outage_but_completing_one_does() {
    let mut publisher = Publisher::opened(Rules::default());
    for (epoch, marker, is_retrying) in [(10, 9, false), (11, 9, true), (12, 11, false)] {
        publisher.commit_records(epoch);
        publisher.next();
        publisher.retry();
        publisher.succeed(Progress { delivered: Some(epoch), remainder: Remainder::OpenFile, ..published(marker) });
        assert_eq!(publisher.machine.is_retrying(), is_retrying, "checkpoint {epoch}");
    }
}

#[test]
fn only_outages_and_fencing_are_retried_and_only_until_the_deadline() {
    let outcome = |kind, millis| {
        let mut publisher = Publisher::opened(Rules { deadline: Some(Duration::from_secs(1)), ..Rules::default() });
        publisher.commit_records(10);
        publisher.next();
        publisher.pass(millis);
        publisher.fail(Error::new(kind, "no")).map(drop).map_err(|error| error.to_string())
    };
    let ended = Err("table \"out\": no".to_owned());
    assert_eq!(outcome(ErrorKind::Unavailable, 999), Ok(()));
    assert_eq!(outcome(ErrorKind::Fenced, 999), Ok(()));
    assert_eq!(outcome(ErrorKind::Unavailable, 1000), ended);
    assert_eq!(outcome(ErrorKind::Invalid, 0), ended);
}

#[test]
fn the_target_is_checked_in_its_interval_unless_the_work_has_checked_it() {
    let mut publisher = Publisher::opened(Rules { check_interval: Some(MARKER_CHECK_INTERVAL), ..Rules::default() });
    publisher.pass(9_999);
    assert_eq!(publisher.next(), "wait");
    publisher.pass(1);
    assert_eq!(publisher.next(), "attempt check");
    publisher.succeed(Progress::default());

    let mut attempts = Vec::new();
    for (epoch, has_checked) in [(10, true), (11, true), (12, false), (13, false)] {
        publisher.pass(6_000);
        publisher.commit_records(epoch);
        attempts.push(publisher.next());
        publisher.succeed(Progress { has_checked, ..published(epoch) });
    }
    assert_eq!(attempts, ["attempt 10", "attempt 11", "attempt 12", "attempt 13 check"]);
}

#[test]
fn the_end_follows_the_last_checkpoint_and_only_that_of_the_input_checks_the_target() {
    for (end, last) in [(End::Stopped, "attempt Stopped"), (End::InputEnded, "attempt check InputEnded")] {
        let mut publisher = Publisher::opened(Rules::default());
        publisher.commit_records(10);
        publisher.machine.on_end(end);
        assert_eq!(publisher.next(), "attempt 10");
        publisher.succeed(published(10));
        assert_eq!(publisher.next(), last);
        publisher.succeed(published(10));
        assert_eq!(publisher.next(), "finish");
    }
}

#[test]
fn blocked_records_wait_for_the_next_commit_and_keep_the_run_from_finishing() {
    let left = |remainder| Progress { delivered: Some(10), remainder, ..published(9) };
    let mut publisher = Publisher::opened(Rules::default());
    publisher.commit_records(10);
    publisher.next();
    publisher.succeed(left(Remainder::Blocked));
    assert_eq!(publisher.next(), "wait");

    publisher.machine.on_end(End::Stopped);
    assert_eq!(publisher.next(), "attempt Stopped");
    publisher.succeed(left(Remainder::Blocked));
    assert_eq!(publisher.next(), "pause 200ms");
    publisher.pass(200);
    assert_eq!(publisher.next(), "attempt Stopped");
    publisher.succeed(left(Remainder::Ready));
    assert_eq!(publisher.next(), "attempt Stopped");
    publisher.succeed(published(10));
    assert_eq!(publisher.next(), "finish");
}

#[test]
fn refused_records_end_the_run_with_advice() {
    let mut publisher = Publisher::opened(Rules::default());
    publisher.commit_records(10);
    publisher.next();
    let error = publisher.fail(refusal()).unwrap_err();
    assert_eq!(error.to_string(), "table \"out\": checkpoint 10, 2 records: too large");
    let remedies = Vec::from_iter(error.advice().unwrap().split("; or "));
    assert_eq!(remedies, ["raise the limit", UNDO_ADVICE, SKIP_ADVICE]);
}

#[test]
fn refused_records_are_left_out_at_once_if_that_is_allowed() {
    let mut publisher = Publisher::opened(Rules { skips_refused: true, ..Rules::default() });
    publisher.commit_records(10);
    publisher.next();
    assert!(publisher.fail(refusal()).unwrap().is_none());
    assert_eq!(publisher.next(), "attempt without 2 records");
    assert!(!publisher.machine.is_retrying());
}

#[test]
fn a_stop_waits_a_minute_from_the_last_progress() {
    let mut publisher = Publisher::opened(Rules::default());
    publisher.stop().unwrap();
    publisher.pass(100_000);
    publisher.commit_records(10);
    publisher.next();
    publisher.stop().expect("an idle publisher has not waited");

    publisher.pass(59_000);
    publisher.machine.on_advance();
    publisher.stop().unwrap();
    publisher.pass(59_000);
    publisher.stop().expect("the attempt has advanced");

    publisher.retry();
    publisher.machine.on_advance();
    publisher.pass(900);
    assert!(publisher.stop().unwrap_err().to_string().contains("has stopped with rows"));
}

#[test]
fn a_marker_must_be_between_the_published_and_the_committed_checkpoint() {
    let accepts = |marker| check_history(marker, Some(3)).and(check_not_ahead(marker, Some(5))).is_ok();
    assert_eq!([None, Some(2), Some(3), Some(5), Some(6)].map(accepts), [false, false, true, true, false]);
}
