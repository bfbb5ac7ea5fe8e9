//! Splits batches by window.
//!
//! A pane is the largest stretch of event time that no window boundary cuts. Rows are aggregated by pane first; each pane's partial result
//! then belongs as a whole to every window that covers it. Tumbling windows are their own panes.

pub use highwater_plan::Span;

use highwater_core::batch::{Batch, take_rows};
use highwater_core::error::Result;
use highwater_core::time::Micros;
use highwater_plan::Windows;
use std::ops::Range;

/// Splits `rows` by the pane in which their `times` lie.
pub fn cut_by_pane(rows: &Batch, times: &[Micros], windows: Windows) -> Result<Vec<(Span, Batch)>> {
    gather(rows, pane_runs(times, windows))
}

/// The runs of consecutive `times` that lie in one pane.
pub fn pane_runs(times: &[Micros], windows: Windows) -> Vec<(Span, Range<usize>)> {
    let mut runs = Vec::new();
    let mut begin = 0;
    while let Some(&time) = times.get(begin) {
        let pane = windows.pane_of(time);
        let length = 1 + times[begin + 1..].iter().take_while(|time| (pane.start..pane.end).contains(time)).count();
        runs.push((pane, begin..begin + length));
        begin += length;
    }
    runs
}

/// Splits `rows` by their windows, whose bounds are in `starts` and `ends`.
pub fn cut_by_span(rows: &Batch, starts: &[Micros], ends: &[Micros]) -> Result<Vec<(Span, Batch)>> {
    let mut runs = Vec::new();
    let mut begin = 0;
    while begin < rows.num_rows() {
        let (start, end) = (starts[begin], ends[begin]);
        let length = starts[begin..].iter().zip(&ends[begin..]).take_while(|bounds| *bounds == (&start, &end)).count();
        runs.push((Span { start, end }, begin..begin + length));
        begin += length;
    }
    gather(rows, runs)
}

/// Makes batches for the runs of each span: slices where runs are long, one copy where rows are scattered.
fn gather(rows: &Batch, mut runs: Vec<(Span, Range<usize>)>) -> Result<Vec<(Span, Batch)>> {
    const SLICE_ROWS_MIN: usize = 256;
    if runs.len() == 1 {
        return Ok(vec![(runs[0].0, rows.clone())]);
    }
    runs.sort_by_key(|(span, range)| (*span, range.start));
    let mut cut = Vec::new();
    for group in runs.chunk_by(|a, b| a.0 == b.0) {
        let total: usize = group.iter().map(|(_, range)| range.len()).sum();
        if total / group.len() >= SLICE_ROWS_MIN || group.len() == 1 {
            cut.extend(group.iter().map(|(span, range)| (*span, rows.slice(range.start, range.len()))));
        } else {
            let indices = group.iter().flat_map(|(_, range)| range.clone()).map(|row| row as u32).collect();
            cut.push((group[0].0, take_rows(rows, indices)?));
        }
    }
    Ok(cut)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pane_is_covered_by_the_windows_that_hold_it() {
        for offset in [0, 1, 3, -5] {
            let hop = Windows::hop(4, 10, offset);
            assert_eq!(hop.pane(), 2);
            let cumulate = Windows::cumulate(3, 12, offset);
            assert_eq!(cumulate.pane(), 3);
            for time in -50..50 {
                let covering = |windows: Windows| {
                    let spans = windows.covering(windows.pane_of(time)).map(|span| (span.start, span.end));
                    spans.collect::<Vec<_>>()
                };
                let holds = |(start, end): &(i64, i64)| (*start..*end).contains(&time);
                let all = (-100..100).map(|n| (n * 4 + offset, n * 4 + offset + 10));
                assert_eq!(covering(hop), all.filter(holds).collect::<Vec<_>>(), "offset {offset}, time {time}");
                let all = (-100..100).flat_map(|n| (1..=4).map(move |k| (n * 12 + offset, n * 12 + offset + 3 * k)));
                let last = |windows: Windows| Some(windows.last_of(time)).map(|span| (span.start, span.end));
                assert_eq!([last(hop), last(cumulate)], [hop, cumulate].map(|w| covering(w).last().copied()));
                assert_eq!(covering(cumulate), all.filter(holds).collect::<Vec<_>>(), "offset {offset}, time {time}");
            }
        }
    }
}
