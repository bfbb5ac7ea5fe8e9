//! Finds where in event time the splits begin that wait for their turn, where splits are read one after the other.
//!
//! A split without a watermark holds back that of its source, so the rows of a whole backlog would wait in state for the last file. Such a
//! split cannot give rows before its turn. A second reader of it looks at its first row instead.

use super::row_builder::RowBuilder;
use highwater_connector::{Context, Polled, Source, Split, SplitStart};
use highwater_core::error::Result;
use highwater_core::time::{Micros, Watermark};
use highwater_plan::Position;
use std::collections::VecDeque;
use std::sync::Arc;

/// The splits of a source that have not been looked at, each with its number.
pub struct Previews {
    source: Arc<dyn Source>,
    waiting: VecDeque<(u32, SplitStart)>,
    /// The second reader of the first one, while its first row is on the way.
    open: Option<Box<dyn Split>>,
}

impl Previews {
    pub fn new(source: Arc<dyn Source>) -> Self {
        Previews { source, waiting: VecDeque::new(), open: None }
    }

    pub fn push(&mut self, split: u32, start: SplitStart) {
        self.waiting.push_back((split, start));
    }

    /// Forgets the splits up to `split`, whose turn has come.
    pub fn skip_through(&mut self, split: u32) {
        while self.waiting.pop_front_if(|(waiting, _)| *waiting <= split).is_some() {
            self.open = None;
        }
    }

    /// The next split, with a watermark before all its rows; `None` if none is left, or if its first row has not arrived yet.
    pub fn next(&mut self, builder: &RowBuilder, wall: Micros, context: &Context) -> Option<(u32, Watermark)> {
        let (split, start) = self.waiting.front()?.clone();
        // an error is reported when the split is read; until then it holds the watermark, as an empty one does
        let mark = self.first_mark(start, builder, wall, context).unwrap_or(Some(Watermark::NONE))?;
        self.skip_through(split);
        Some((split, mark))
    }

    fn first_mark(
        &mut self,
        start: SplitStart,
        builder: &RowBuilder,
        wall: Micros,
        context: &Context,
    ) -> Result<Option<Watermark>> {
        if self.open.is_none() {
            self.open = self.source.open(&[start], context)?.pop();
        }
        let Some(split) = &mut self.open else { return Ok(Some(Watermark::NONE)) };
        let first = match split.poll(1)? {
            Polled::Pending if !split.caught_up() => return Ok(None),
            Polled::Rows { rows, .. } if rows.num_rows() > 0 => rows.slice(0, 1),
            _ => return Ok(Some(Watermark::NONE)),
        };
        let first =
            builder.rows(first, split.as_ref(), Position::new(0, 0, 0), Watermark::NONE, wall, &mut Vec::new())?.rows;
        // without a delay the row's own watermark would make it late
        let before = |mark: Watermark| Watermark::at(mark.micros().saturating_sub(1));
        Ok(Some(builder.watermark(&first)?.map_or(Watermark::NONE, before)))
    }
}
