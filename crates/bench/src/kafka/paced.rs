//! Latency of an exactly-once copy: the time from the append of a record until a reader of committed records sees it.
//!
//! Writer, pipeline and reader are threads of one process, which share a clock. A record holds its number and the time of its append, and
//! each has to come out once. The first records, which meet a pipeline that is still starting, are not counted.

use super::{PARTITION, Pace, Reader, client, no_answer};
use crate::meter::Preparation;
use crate::task::ProcessResult;
use crate::{Case, Input};
use highwater_core::error::{Error, Result};
use highwater_core::time::{Clock, SystemClock};
use highwater_plan::Plan;
use highwater_runtime::{self as runtime, Workers};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use std::sync::Arc;
use std::time::Duration;

/// Divisor for the warm-up: the first part of the records, which is not counted.
const WARM_UP: u64 = 10;

/// Timeout for the last record.
const LAST_RECORD_TIMEOUT: Duration = Duration::from_secs(60);

/// Time between two checks whether records are due.
const POLL_PAUSE: Duration = Duration::from_millis(1);

/// Runs `plan` beside its writer and its reader. The latency in the result is that of records, not of epochs.
pub fn run(case: &Case, pace: &'static Pace, plan: Plan, preparation: Preparation) -> Result<ProcessResult> {
    let Input::Topic { bootstrap, topic, answers: Some(answers) } = &case.input else {
        return Err(Error::internal("a paced copy reads a topic and writes one"));
    };
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::default());
    let mut reader = Reader::new(bootstrap, answers)?;
    let meter = preparation.done()?;
    let running = runtime::start(plan, Workers::Threads(case.workers), None, Arc::clone(&clock))?;
    let (bootstrap, topic, rows, now) = (bootstrap.clone(), topic.clone(), case.rows, Arc::clone(&clock));
    let writer = std::thread::spawn(move || write(&bootstrap, &topic, rows, pace.per_second, now.as_ref()));
    let mut seen = Seen { taken: vec![None; case.rows as usize], unexpected: None, count: 0 };
    let due = clock.monotonic() + Duration::from_secs(case.rows / pace.per_second) + LAST_RECORD_TIMEOUT;
    let mut read = || {
        while seen.count < case.rows && !running.finished() {
            reader.step(|record| seen.take(record, clock.monotonic()))?;
            if let Some(unexpected) = seen.unexpected.take() {
                return Err(Error::internal(unexpected).within(case.to_string()));
            }
            if clock.monotonic() > due {
                let error = format!("{} of {} records came out", seen.count, case.rows);
                return Err(Error::internal(error).within(case.to_string()));
            }
        }
        Ok(())
    };
    // the run has to end before any error is returned, and that of the writer explains the reader's
    let read = read();
    running.control().stop();
    let (counted, result) = running.wait();
    result?;
    writer.join().map_err(|_| Error::internal("the writer panicked"))??;
    read?;
    let usage = meter.stop()?;
    reader.step(|record| seen.take(record, clock.monotonic()))?;
    match seen.unexpected.take() {
        Some(unexpected) => Err(Error::internal(unexpected).within(case.to_string())),
        None => Ok(ProcessResult {
            epochs: counted.epochs,
            epoch_micros: Some(seen.percentiles()),
            ..ProcessResult::of(usage, None)
        }),
    }
}

/// Appends `rows` records, `per_second` of them each second.
fn write(bootstrap: &str, topic: &str, rows: u64, per_second: u64, clock: &dyn Clock) -> Result<()> {
    // a poll takes one delivery report, and records count against the queue's limit until theirs is taken
    let properties =
        [("linger.ms", "0"), ("delivery.report.only.error", "true"), ("queue.buffering.max.messages", "1000000")];
    let producer: BaseProducer = client(bootstrap, &properties).create().map_err(no_answer)?;
    let begin = clock.monotonic();
    let mut written = 0;
    while written < rows {
        let due = ((clock.monotonic() - begin).as_secs_f64() * per_second as f64) as u64;
        while written < due.min(rows) {
            let record = format!("{written} {}", clock.monotonic().as_micros());
            let send = BaseRecord::<(), [u8]>::to(topic).partition(PARTITION).payload(record.as_bytes());
            producer.send(send).map_err(|(error, _)| no_answer(error))?;
            written += 1;
        }
        producer.poll(Duration::ZERO);
        std::thread::sleep(POLL_PAUSE);
    }
    producer.flush(LAST_RECORD_TIMEOUT).map_err(no_answer)
}

/// Latency of each record in microseconds, by its number.
struct Seen {
    taken: Vec<Option<u32>>,
    /// Description of a record that should not have come out, if there was one.
    unexpected: Option<String>,
    count: u64,
}

impl Seen {
    fn take(&mut self, record: &[u8], now: Duration) {
        let text = String::from_utf8_lossy(record);
        let numbers = text.split_once(' ').and_then(|(number, at)| Some((number.parse().ok()?, at.parse().ok()?)));
        let place = numbers.and_then(|(number, at): (usize, u64)| Some((self.taken.get_mut(number)?, at)));
        match place {
            Some((place @ None, at)) => {
                *place = Some((now.as_micros() as u64).saturating_sub(at) as u32);
                self.count += 1;
            }
            Some(_) => self.unexpected = Some(format!("record '{text}' came out twice")),
            None => self.unexpected = Some(format!("'{text}' was never written")),
        }
    }

    fn percentiles(&self) -> (u32, u32) {
        let first = self.taken.len() / WARM_UP as usize;
        let mut taken: Vec<u32> = self.taken.iter().skip(first).copied().flatten().collect();
        taken.sort_unstable();
        let at = |percent: usize| taken.get(taken.len() * percent / 100).copied().unwrap_or_default();
        (at(50), at(99))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_and_unknown_records_are_detected() {
        let seen = || Seen { taken: vec![None; 3], unexpected: None, count: 0 };
        let mut good = seen();
        ["0 100", "2 100", "1 90"].iter().for_each(|text| good.take(text.as_bytes(), Duration::from_micros(200)));
        assert_eq!((good.count, good.unexpected.as_deref(), good.percentiles()), (3, None, (100, 110)));
        for wrong in ["0 100", "3 100", "nonsense"] {
            let mut bad = seen();
            bad.take(b"0 1", Duration::from_micros(2));
            bad.take(wrong.as_bytes(), Duration::from_micros(200));
            assert!(bad.unexpected.is_some(), "{wrong}");
        }
    }
}
