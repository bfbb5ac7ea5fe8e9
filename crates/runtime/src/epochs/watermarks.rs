//! Computes watermarks from the sources' reports, with the same result on every worker.
//!
//! The watermark of an epoch is the least of the sources that a step depends on. That of a source is the least of its active
//! splits on all workers; without an active split it is the highest that an ended one has reached. A source whose splits are
//! all idle is ignored while another one is active and has not ended, unless that one has only just [woken up](are_waking).
//! The watermark never goes back, and does not pass the [ceiling](crate::source::ceilings) of a source.

use highwater_core::time::{Micros, Report, Watermark};
use std::collections::BTreeMap;

/// Computes the watermark from the reports of some sources.
#[derive(Debug, Clone, Default)]
pub struct Watermarks {
    /// The last report of each source from each worker, by source and worker; `None` before the first.
    shares: BTreeMap<(u32, u32), Option<Report>>,
    /// The sources in `shares` that do not count for the watermark.
    bystanders: Vec<u32>,
    mark: Option<Watermark>,
    lateness: Micros,
    /// True if the last epoch ended with a checkpoint.
    checkpoint: bool,
    /// True if the watermark stays at the highest one of the sources when they have ended.
    stays_finite: bool,
    grace: Micros,
}

impl Watermarks {
    /// For `sources`, each of which is read by `workers` workers. The result is `lateness` behind their watermark.
    pub fn new(sources: &[u32], workers: usize, lateness: Micros) -> Self {
        let shares = sources.iter().flat_map(|&source| (0..workers as u32).map(move |worker| ((source, worker), None)));
        Watermarks { shares: shares.collect(), lateness, ..Watermarks::default() }
    }

    /// If it `stays_finite`, the end of the input takes the watermark to the highest one that a source has reached, and no further. So the
    /// rows that have expired by then do not depend on the size of epochs.
    pub fn staying_finite(self, stays_finite: bool) -> Self {
        Watermarks { stays_finite, ..self }
    }

    /// In an epoch without rows from the splits that hold the watermark back, the result is `grace` microseconds ahead of them.
    pub fn with_grace(self, grace: Micros) -> Self {
        Watermarks { grace, ..self }
    }

    /// The watermark follows only the sources `timed`. The others still tell which epochs end with a checkpoint, and which is the last.
    pub fn timed_by(self, timed: &[u32]) -> Self {
        let sources = self.shares.keys().map(|(source, _)| *source);
        let mut bystanders: Vec<u32> = sources.filter(|source| !timed.contains(source)).collect();
        bystanders.dedup();
        Watermarks { bystanders, ..self }
    }

    /// Begins at `mark`, a result of [`Watermarks::complete`] in an earlier run.
    pub fn from(mut self, mark: Watermark) -> Self {
        self.mark = Some(match mark {
            Watermark::NONE | Watermark::END => mark,
            mark => Watermark::at(mark.micros().saturating_add(self.lateness)),
        });
        self
    }

    /// True if the last complete epoch ended with a checkpoint, or if it is the last one of these sources.
    pub fn checkpoint(&self) -> bool {
        self.checkpoint
    }

    /// The last report of each source from each worker.
    pub fn reports(&self) -> impl Iterator<Item = &Report> {
        self.shares.values().flatten()
    }

    /// The last report of `source` from each worker.
    pub fn reports_of(&self, source: u32) -> impl Iterator<Item = &Report> {
        self.shares.range((source, 0)..=(source, u32::MAX)).filter_map(|(_, report)| report.as_ref())
    }

    /// True if `source` is idle, and the watermark has risen as far as its rows take it.
    pub(crate) fn rests(&self, source: u32) -> bool {
        let shares = self.shares.range((source, 0)..=(source, u32::MAX)).map(|(_, report)| report.as_ref());
        matches!(source_mark(&Vec::from_iter(shares)), SourceMark::Idle(mark) if self.current() >= mark)
    }

    /// The processing time of the last complete epoch: the wall time at which it began.
    pub fn processing_time(&self) -> Micros {
        self.reports().map(|report| report.wall).max().unwrap_or(Micros::MIN)
    }

    /// The highest watermark that a source has reached before its end. It does not depend on the size of epochs.
    pub fn highest_reached(&self) -> Watermark {
        self.reports().map(|report| report.reached).max().unwrap_or_default()
    }

    /// True if no more reports will come.
    pub fn has_ended(&self) -> bool {
        self.shares.values().all(|report| report.as_ref().is_some_and(|report| report.last))
    }

    /// True if the `next` reports, which need not be all of their epoch, leave no source that is not read to its end.
    pub fn end_with(&self, next: &[Report]) -> bool {
        self.shares.iter().all(|(share, last)| {
            last.iter().chain(next).any(|report| report.ended && (report.source, report.worker) == *share)
        })
    }

    /// Adds the reports of a complete epoch, and returns the watermark at its end.
    pub fn complete(&mut self, reports: impl IntoIterator<Item = Report>) -> Watermark {
        self.checkpoint = false;
        for report in reports {
            self.checkpoint |= report.checkpoint;
            if let Some(share) = self.shares.get_mut(&(report.source, report.worker)) {
                *share = Some(report);
            }
        }
        self.checkpoint |= self.has_ended();
        let mut sources: BTreeMap<u32, Vec<Option<&Report>>> = BTreeMap::new();
        for (&(source, _), report) in self.shares.iter().filter(|((source, _), _)| !self.bystanders.contains(source)) {
            sources.entry(source).or_default().push(report.as_ref());
        }
        let marks: Vec<SourceMark> = sources.values().map(|shares| source_mark(shares)).collect();
        let moving = |of: &SourceMark| matches!(of, SourceMark::Active(mark) if *mark != Watermark::END);
        // a source that has ended holds nothing back, but must not let one that is only idle count as ended
        let any_active = marks.iter().any(moving);
        let counts = marks.iter().filter_map(|of| match of {
            SourceMark::Active(mark) => Some(*mark),
            SourceMark::Idle(mark) => (!any_active).then_some(*mark),
        });
        let reports = sources.values().flatten().flatten().copied();
        let may_follow = marks.iter().any(|of| matches!(of, SourceMark::Idle(_)))
            || reports
                .clone()
                .flat_map(|report| &report.splits)
                .any(|split| split.idle && split.watermark != Watermark::END);
        let now = match counts.min().unwrap_or(Watermark::END) {
            _ if may_follow && are_waking(reports) => Watermark::NONE,
            Watermark::END if self.stays_finite => self.highest_reached(),
            now => now,
        };
        let ceilings = sources.values().zip(&marks).filter_map(|(shares, mark)| {
            let ceiling = shares.iter().flatten().find_map(|report| report.ceiling)?;
            Some(if any_active && matches!(mark, SourceMark::Idle(_)) { ceiling.others } else { ceiling.own })
        });
        let mut now = ceilings.fold(now, Watermark::min);
        let mut splits = sources.values().flatten().flatten().flat_map(|report| &report.splits);
        if self.grace > 0
            && now != Watermark::NONE
            && now != Watermark::END
            && splits.all(|split| split.rows == 0 || split.watermark > now)
        {
            now = Watermark::at(now.micros().saturating_add(self.grace));
        }
        let mark = self.mark.map_or(now, |before| before.max(now));
        self.mark = Some(mark);
        self.current()
    }

    /// The watermark at the end of the last complete epoch.
    pub fn current(&self) -> Watermark {
        match self.mark.unwrap_or(Watermark::NONE) {
            mark @ (Watermark::NONE | Watermark::END) => mark,
            mark => Watermark::at(mark.micros().saturating_sub(self.lateness)),
        }
    }
}

/// The watermark of one source.
pub(crate) enum SourceMark {
    /// The watermark of a source that holds other sources back; the end if it has ended.
    Active(Watermark),
    /// All splits are idle: the watermark to use if no other source is active.
    Idle(Watermark),
}

/// The watermark that follows from the last report of each worker, regardless of the source's ceiling.
pub(crate) fn source_mark(shares: &[Option<&Report>]) -> SourceMark {
    let Some(reports) = shares.iter().copied().collect::<Option<Vec<&Report>>>() else {
        return SourceMark::Active(Watermark::NONE);
    };
    if let Some(mark) = reports.iter().filter_map(|report| least_active(report)).min() {
        return SourceMark::Active(mark);
    }
    let splits = || reports.iter().flat_map(|report| &report.splits);
    if splits().all(|split| split.watermark == Watermark::END) && reports.iter().all(|report| report.ended) {
        return SourceMark::Active(Watermark::END);
    }
    let reached = reports.iter().map(|report| report.reached).max().unwrap_or_default();
    // a source that gets new splits is idle only when the last one has been at its end for the idle timeout
    let is_between_splits = reports.iter().any(|report| report.grows) && splits().any(|split| !split.idle);
    let timed_out = splits().any(|split| split.idle) || reports.iter().all(|report| report.waits);
    if is_between_splits || !timed_out {
        return SourceMark::Active(reached);
    }
    let open = reports.iter().filter(|report| !report.ended);
    SourceMark::Idle(open.map(|report| report.when_all_idle).fold(reached, Watermark::max))
}

/// True if `report` has a split that is not idle. In a source that gets new splits, those that have ended become idle, too.
pub fn is_active(report: &Report) -> bool {
    !report.ended
        && report.splits.iter().any(|split| !split.idle && (report.grows || split.watermark != Watermark::END))
}

/// True if all active `reports` have just woken up from an idle time. Input that comes in bursts wakes its splits one after the other, so
/// the watermark waits for those that are still idle. Steady input on any split ends that wait.
pub fn are_waking<'a>(mut reports: impl Iterator<Item = &'a Report> + Clone) -> bool {
    reports.clone().any(|report| report.waking) && reports.all(|report| report.waking || !is_active(report))
}

/// The least watermark of the splits in `report` that have not ended and are not idle.
pub fn least_active(report: &Report) -> Option<Watermark> {
    let active = report.splits.iter().filter(|split| !split.idle && split.watermark != Watermark::END);
    let floor = report.floor.unwrap_or_default();
    active.map(|split| if split.watermark.is_none() { floor } else { split.watermark }).min()
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_core::time::SplitReport;

    fn report(worker: u32, splits: &[(i64, bool)], ended: bool) -> Report {
        let split = |(split, &(mark, idle)): (usize, &(i64, bool))| SplitReport {
            split: split as u32,
            position: 0,
            rows: 0,
            watermark: if mark == i64::MAX { Watermark::END } else { Watermark::at(mark) },
            idle,
        };
        let splits = splits.iter().enumerate().map(split).collect();
        let when_all_idle = Watermark::NONE;
        Report {
            reset: None,
            cursors: Vec::new(),
            source: 7,
            worker,
            splits,
            reached: Watermark::NONE,
            floor: None,
            grows: false,
            waits: false,
            waking: false,
            ceiling: None,
            loading: false,
            when_all_idle,
            wall: 0,
            checkpoint: false,
            ended,
            last: ended,
        }
    }

    #[test]
    fn watermark_is_the_monotonic_minimum_of_active_splits() {
        let mut marks = Watermarks::new(&[7], 2, 0);
        assert_eq!(
            marks.complete([report(0, &[(5, false), (9, false)], false)]),
            Watermark::NONE,
            "worker 1 has not spoken"
        );
        assert_eq!(marks.complete([report(1, &[(7, false)], false)]), Watermark::at(5));
        assert_eq!(marks.complete([report(0, &[(5, true), (9, false)], false)]), Watermark::at(7));
        assert_eq!(
            marks.complete([report(0, &[(6, false), (9, false)], false)]),
            Watermark::at(7),
            "a split woke up behind"
        );
    }

    #[test]
    fn watermark_holds_when_all_idle_and_ends_with_all_splits() {
        let mut marks = Watermarks::new(&[7], 2, 0);
        marks.complete([report(0, &[(5, false)], false), report(1, &[], true)]);
        assert_eq!(marks.complete([report(0, &[(5, true)], false)]), Watermark::at(5));
        assert_eq!(marks.complete([report(0, &[(i64::MAX, false)], true)]), Watermark::END);
    }

    #[test]
    fn idle_source_does_not_hold_back_active_sources() {
        let of = |source: u32, splits: &[(i64, bool)], ended: bool| Report { source, ..report(0, splits, ended) };
        let mut marks = Watermarks::new(&[1, 2], 1, 0);
        assert_eq!(marks.complete([of(1, &[(5, false)], false), of(2, &[(3, false)], false)]), Watermark::at(3));
        assert_eq!(marks.complete([of(1, &[(9, false)], false), of(2, &[(3, true)], false)]), Watermark::at(9));
        assert_eq!(marks.complete([of(2, &[(4, false)], false)]), Watermark::at(9), "it has woken up behind");
        assert_eq!(marks.complete([of(1, &[(12, true)], false), of(2, &[(4, true)], false)]), Watermark::at(9));
        assert_eq!(marks.complete([of(1, &[(12, false)], false)]), Watermark::at(12));
        // an idle source does not end because the other one has ended
        assert_eq!(marks.complete([of(1, &[(i64::MAX, false)], true)]), Watermark::at(12));
        assert_eq!(marks.complete([of(2, &[(20, false)], false)]), Watermark::at(20));
        assert_eq!(marks.complete([of(2, &[(i64::MAX, false)], true)]), Watermark::END);
    }

    #[test]
    fn a_source_without_rows_holds_until_it_is_idle() {
        let of = |source: u32, splits: &[(i64, bool)]| Report { source, ..report(0, splits, false) };
        let mut marks = Watermarks::new(&[1, 2], 1, 0);
        assert_eq!(marks.complete([of(1, &[(5, false)]), of(2, &[(i64::MIN, false)])]), Watermark::NONE);
        assert_eq!(marks.complete([of(2, &[(i64::MIN, true)])]), Watermark::at(5));
        // all existing splits are read, and more may be discovered
        let mut marks = Watermarks::new(&[1, 2], 1, 0);
        assert_eq!(marks.complete([of(1, &[(5, false)]), of(2, &[(i64::MAX, false)])]), Watermark::NONE);
        assert_eq!(marks.complete([of(2, &[(i64::MAX, true)])]), Watermark::at(5));
        // there is no split yet
        let mut marks = Watermarks::new(&[1, 2], 1, 0);
        assert_eq!(marks.complete([of(1, &[(5, false)]), of(2, &[])]), Watermark::NONE);
        assert_eq!(marks.complete([Report { waits: true, ..of(2, &[]) }]), Watermark::at(5));
        assert_eq!(marks.complete([of(1, &[(9, false)]), of(2, &[(7, false)])]), Watermark::at(7));
    }

    /// A report of a source that looks for new splits.
    fn growing(worker: u32, splits: &[(i64, bool)], reached: i64) -> Report {
        Report { grows: true, reached: Watermark::at(reached), ..report(worker, splits, false) }
    }

    #[test]
    fn ended_splits_count_once_no_split_is_active() {
        let mut marks = Watermarks::new(&[7], 2, 0);
        let (ended, none) = ((i64::MAX, false), (i64::MIN, false));
        assert_eq!(marks.complete([growing(0, &[ended], 9), growing(1, &[none], i64::MIN)]), Watermark::NONE);
        assert_eq!(marks.complete([growing(1, &[(3, false)], i64::MIN)]), Watermark::at(3));
        assert_eq!(marks.complete([growing(1, &[ended], 4)]), Watermark::at(9));
        // splits overlap, so that one is always waiting for its first rows
        let floor = Some(Watermark::at(12));
        assert_eq!(marks.complete([Report { floor, ..growing(0, &[ended, ended, none], 20) }]), Watermark::at(12));
    }

    #[test]
    fn source_is_not_idle_between_its_splits() {
        let topic = |mark| Report { source: 8, ..report(0, &[(mark, false)], false) };
        let files = |last_is_idle| Report {
            when_all_idle: Watermark::at(40),
            ..growing(0, &[(i64::MAX, true), (i64::MAX, last_is_idle)], 5)
        };
        let mut marks = Watermarks::new(&[7, 8], 1, 0);
        assert_eq!(marks.complete([files(false), topic(50)]), Watermark::at(5));
        assert_eq!(marks.complete([files(true), topic(60)]), Watermark::at(60));
    }

    #[test]
    fn idle_splits_hold_the_watermark_while_all_others_are_waking() {
        let of = |source: u32, mark: i64, idle: bool| Report { source, ..report(0, &[(mark, idle)], false) };
        let waking = |source: u32, mark: i64| Report { waking: true, ..of(source, mark, false) };
        let mut marks = Watermarks::new(&[1, 2], 1, 0);
        marks.complete([of(1, 5, false), of(2, 5, false)]);
        assert_eq!(marks.complete([of(1, 5, true), of(2, 5, true)]), Watermark::at(5));
        assert_eq!(marks.complete([waking(1, 20)]), Watermark::at(5));
        assert_eq!(marks.complete([waking(2, 15)]), Watermark::at(15), "none is left to wait for");
        assert_eq!(marks.complete([waking(1, 30), of(2, 15, true)]), Watermark::at(15));
        assert_eq!(marks.complete([of(1, 30, false)]), Watermark::at(30));

        let mut marks = Watermarks::new(&[1, 2, 3], 1, 0);
        assert_eq!(marks.complete([of(1, 9, false), waking(2, 8), of(3, 1, true)]), Watermark::at(8));
    }

    #[test]
    fn lateness_delays_the_watermark_until_the_end() {
        let mut marks = Watermarks::new(&[7], 1, 10);
        assert_eq!(marks.complete([report(0, &[(5, false)], false)]), Watermark::at(-5));
        assert_eq!(marks.complete([report(0, &[(30, false)], false)]), Watermark::at(20));
        assert_eq!(marks.complete([report(0, &[(i64::MAX, false)], true)]), Watermark::END);
    }

    #[test]
    fn when_all_are_idle_the_mark_may_follow_the_wall_clock() {
        let mut marks = Watermarks::new(&[7], 1, 0);
        marks.complete([report(0, &[(5, false)], false)]);
        let idle = Report { when_all_idle: Watermark::at(40), ..report(0, &[(5, true)], false) };
        assert_eq!(marks.complete([idle]), Watermark::at(40));
    }
}
