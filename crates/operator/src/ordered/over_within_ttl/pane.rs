//! A pane holds the rows of one partition in one slice of event time. Its results are computed over the rows in its visible time range.

use highwater_core::time::Micros;
use highwater_plan::OverWithinTtlStep;
use std::ops::{Range, RangeInclusive};

pub(super) struct Row {
    /// The row in Arrow's row format, with the PARTITION BY and ORDER BY columns first.
    pub bytes: Box<[u8]>,
    /// The length of the prefix that it shares with its peers.
    pub peers: usize,
    pub time: Micros,
    pub weight: i64,
}

impl Row {
    pub fn peers(&self) -> &[u8] {
        &self.bytes[..self.peers]
    }
}

/// The rows of one key in one pane.
pub(super) struct Pane {
    pub number: i64,
    /// Sorted and consolidated.
    pub rows: Vec<Row>,
    /// The event-time range over which its results are computed: the span of its rows, widened by the time to live on both sides.
    visible: Range<Micros>,
}

impl Pane {
    pub fn new(number: i64) -> Self {
        Pane { number, rows: Vec::new(), visible: 0..0 }
    }

    pub fn apply(&mut self, changes: Vec<Row>, ttl: Micros) {
        self.rows.reserve_exact(changes.len());
        self.rows.extend(changes);
        self.rows.sort_by(|a, b| a.bytes.cmp(&b.bytes));
        self.rows.dedup_by(|next, kept| {
            let is_equal = next.bytes == kept.bytes;
            kept.weight += if is_equal { next.weight } else { 0 };
            is_equal
        });
        self.rows.retain(|row| row.weight != 0);
        let times = || self.rows.iter().filter(|row| row.weight > 0).map(|row| row.time);
        let span = times().min().zip(times().max());
        self.visible = span.map_or(0..0, |(first, last)| first.saturating_sub(ttl - 1)..last.saturating_add(ttl));
    }

    /// The `panes` of its partition that can overlap its visible range, itself included.
    pub fn neighbours<'a>(&self, panes: &'a [Pane]) -> &'a [Pane] {
        let (first, last) = around(self.number).into_inner();
        &panes[panes.partition_point(|pane| pane.number < first)..panes.partition_point(|pane| pane.number <= last)]
    }

    /// The `rows` in its visible range, repeated by their weights.
    pub fn visible_rows<'a>(&self, rows: &'a [Row]) -> impl Iterator<Item = &'a Row> {
        rows.iter().filter(|row| self.visible.contains(&row.time)).flat_map(|row| (0..row.weight).map(move |_| row))
    }

    /// True if `change` may fall into the frame of one of its rows. Frames end at most `lookahead` rows after the last peer.
    pub fn is_affected_by(&self, change: &Row, panes: &[Pane], lookahead: usize) -> bool {
        let Some(last) = self.rows.last() else { return false };
        let between = self.neighbours(panes).iter().flat_map(|Pane { rows, .. }| {
            let later = &rows[rows.partition_point(|row| row.peers() <= last.peers())..];
            self.visible_rows(later).take_while(|row| row.bytes < change.bytes)
        });
        change.peers() <= last.peers() || between.take(lookahead).count() < lookahead
    }

    pub fn bytes(&self) -> usize {
        self.rows.iter().map(|row| size_of::<Row>() + row.bytes.len()).sum()
    }
}

/// The numbers of the panes within the time to live of pane `number`.
pub(super) fn around(number: i64) -> RangeInclusive<i64> {
    number.saturating_sub(OverWithinTtlStep::PANES)..=number.saturating_add(OverWithinTtlStep::PANES)
}
