//! The arithmetic of windows: which pane a time lies in, and which windows cover a pane.
//!
//! A pane is the largest range of event time that no window boundary cuts.

use crate::{WindowShape, Windows};
use highwater_core::time::Micros;

/// A stretch of event time, `[start, end)`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Span {
    /// The first microsecond after it. This field comes first because windows close in the order of their ends.
    pub end: Micros,
    /// The first microsecond in it.
    pub start: Micros,
}

impl Span {
    /// All of event time: the only window of an aggregation without windows.
    pub const ALL: Span = Span { end: Micros::MAX, start: Micros::MIN };
}

impl Windows {
    /// The pane that `time` lies in.
    #[inline]
    pub fn pane_of(&self, time: Micros) -> Span {
        let length = self.pane();
        let start = self.grid(time, length);
        Span { start, end: start.saturating_add(length) }
    }

    /// The windows that cover `pane`, in the order of their ends.
    #[inline]
    pub fn covering(&self, pane: Span) -> impl DoubleEndedIterator<Item = Span> + use<> {
        let Windows { shape, size, slide, .. } = *self;
        // the latest start of a window at or before the pane
        let (last, count) = match shape {
            WindowShape::Hop => {
                let last = self.grid(pane.start, slide);
                // a window [s, s + size) covers the pane if s <= pane.start < s + size
                (last, (size - (pane.start - last) + slide - 1).div_euclid(slide).max(0))
            }
            WindowShape::Cumulate => {
                let last = self.grid(pane.start, size);
                (last, (size - (pane.start - last)).div_euclid(slide))
            }
        };
        (0..count).rev().map(move |back| match shape {
            WindowShape::Hop => {
                let start = last.saturating_sub(back * slide);
                Span { start, end: start.saturating_add(size) }
            }
            WindowShape::Cumulate => Span { start: last, end: last.saturating_add(size - back * slide) },
        })
    }

    /// The window that ends last among those that `time` lies in.
    #[inline]
    pub fn last_of(&self, time: Micros) -> Span {
        let start = match self.shape {
            WindowShape::Hop => self.grid(time, self.slide),
            WindowShape::Cumulate => self.grid(time, self.size),
        };
        Span { start, end: start.saturating_add(self.size) }
    }

    /// The latest of `offset`, `offset + every`, `offset + 2 * every` … that is not after `time`.
    #[inline]
    fn grid(&self, time: Micros, every: Micros) -> Micros {
        let periods = time.saturating_sub(self.offset).div_euclid(every);
        periods.saturating_mul(every).saturating_add(self.offset)
    }

    /// The length of a pane, in microseconds.
    #[inline]
    pub fn pane(&self) -> Micros {
        let (mut a, mut b) = (self.size, self.slide);
        while b != 0 {
            (a, b) = (b, a % b);
        }
        a
    }
}
