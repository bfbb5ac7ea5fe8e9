//! Reads partitions again, up to the offsets of a checkpoint.

use super::{KafkaSource, PartitionRange};
use crate::limits::compacts;
use crate::settings::settings_of;
use highwater_connector::{Context, Polled, Source, Split, SplitStart};
use highwater_core::error::Result;
use std::collections::BTreeSet;

/// See [`Source::is_compacted`]. A topic whose settings this user may not read counts as not compacted.
pub(super) fn is_compacted(source: &KafkaSource, splits: &[SplitStart], context: &Context) -> Result<bool> {
    let topics = splits.iter().map(|start| PartitionRange::named(&start.name).map(|range| range.topic));
    for topic in topics.collect::<Result<BTreeSet<_>>>()? {
        if settings_of(&topic, &source.connection, context)?.as_ref().is_some_and(compacts) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// See [`Source::reopen`].
pub(super) fn reopen(
    source: &KafkaSource,
    splits: &[SplitStart],
    ends: &[u64],
    context: &Context,
) -> Result<Vec<Box<dyn Split>>> {
    let with_end = |(start, end): (&SplitStart, &u64)| {
        let range = PartitionRange { end: i64::try_from(*end).ok(), ..PartitionRange::named(&start.name)? };
        Ok(SplitStart { name: range.name()?, position: start.position })
    };
    let opened = source.open(&splits.iter().zip(ends).map(with_end).collect::<Result<Vec<_>>>()?, context)?;
    Ok(opened.into_iter().zip(ends).map(|(split, end)| Box::new(UpTo { split, end: *end }) as Box<dyn Split>).collect())
}

/// A partition whose position stays at its end. Over markers and compacted records it would leap beyond that, with no row from there.
struct UpTo {
    split: Box<dyn Split>,
    end: u64,
}

impl Split for UpTo {
    fn wrapped(&self) -> Option<&dyn Split> {
        Some(self.split.as_ref())
    }

    fn wrapped_mut(&mut self) -> Option<&mut dyn Split> {
        Some(self.split.as_mut())
    }

    fn poll(&mut self, rows_max: usize) -> Result<Polled> {
        self.split.poll(rows_max)
    }

    fn position(&self) -> u64 {
        self.split.position().min(self.end)
    }

    fn place(&self, row: usize) -> String {
        self.split.place(row)
    }
}
