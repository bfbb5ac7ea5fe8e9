//! Continues a topic at the offsets of a checkpoint, if it is still the same topic and still has the next record.
//!
//! An offset alone shows neither. The offsets of a topic that was deleted and created again start at zero, so an old offset
//! may be in it and mean another record. Records that retention has deleted would be skipped silently. Both are `Invalid`: a
//! retry does not bring the records back, so a supervisor must not restart the pipeline. A topic that is missing, or a
//! partition that is too short, may be back in a moment. If the gap is accepted, a topic that was made again is read from its
//! beginning, or from the offsets or the time that the table names, which is how a pipeline moves to a mirror. The splits of a
//! deleted topic end if it was matched by a pattern.

use super::{ClusterRequests, KafkaSource, PartitionRange, Start, known_offsets};
use crate::topics::Topics;
use highwater_connector::SplitStart;
use highwater_core::error::{Error, Result};
use rdkafka::Offset;
use std::collections::BTreeMap;
use tracing::warn;

/// A partition to continue: the index of its split, and its next offset.
struct Next {
    split: usize,
    range: PartitionRange,
    offset: i64,
}

/// See [`Source::resume`](highwater_connector::Source::resume).
pub(super) fn resumed(
    source: &KafkaSource,
    mut splits: Vec<SplitStart>,
    accept_gap: bool,
    requests: &ClusterRequests,
) -> Result<Vec<SplitStart>> {
    let mut topics: BTreeMap<String, Vec<Next>> = BTreeMap::new();
    for (split, start) in splits.iter().enumerate() {
        let share = PartitionRange::named(&start.name)?;
        let offset = match start.position {
            Some(position) => {
                i64::try_from(position).map_err(|_| Error::internal("an offset that Kafka cannot have"))?
            }
            None => share.start,
        };
        // a partition that was read to its end needs no check
        if !share.is_past_end(offset) {
            topics.entry(share.topic.clone()).or_default().push(Next { split, range: share, offset });
        }
    }
    let names: Vec<&str> = topics.keys().map(String::as_str).collect();
    let Some(first) = names.first() else { return Ok(splits) };
    let ids = requests.ids(&names).map_err(|error| error.within(format!("topic \"{first}\"")))?;
    for ((topic, nexts), id) in topics.iter().zip(ids) {
        let place = |error: Error| error.within(format!("topic \"{topic}\""));
        let Some(id) = id else {
            if matches!(source.topics, Topics::Named(_)) {
                return Err(place(topic_deleted()));
            }
            warn!(topic, "kafka: the topic is gone; reading continues without it");
            nexts.iter().try_for_each(|next| next.end(&mut splits))?;
            continue;
        };
        if nexts.iter().filter_map(|next| next.range.id.as_ref()).any(|known| *known != id) {
            if !accept_gap && !source.is_mirrored {
                return Err(place(recreated()));
            }
            warn!(topic, "kafka: the topic was replaced, and is read from its beginning");
            start_again(source, topic, nexts, &mut splits, requests).map_err(place)?;
            continue;
        }
        let partitions: Vec<i32> = nexts.iter().map(|next| next.range.partition).collect();
        let offsets = |target| known_offsets(&requests.look_up(topic, &partitions, target)?);
        let (low, high) = (offsets(Offset::Beginning).map_err(place)?, offsets(Offset::End).map_err(place)?);
        for ((next, low), high) in nexts.iter().zip(low).zip(high) {
            let from = next.check(low, high, accept_gap).map_err(|error| error.within(next.range.place()))?;
            if from != next.offset {
                splits[next.split].position = u64::try_from(from).ok();
            }
        }
    }
    Ok(splits)
}

/// Lets the splits of `nexts` read the new `topic`. Those whose partitions it does not have end.
fn start_again(
    source: &KafkaSource,
    topic: &str,
    nexts: &[Next],
    splits: &mut [SplitStart],
    requests: &ClusterRequests,
) -> Result<()> {
    // a group's offsets may be those of the old topic
    let is_named = matches!(source.start, Start::Offsets(_) | Start::Timestamp(_)) && !source.is_mirrored;
    let start = if is_named { &source.start } else { &Start::Earliest };
    let ranges = source.ranges(topic, start, requests)?;
    for next in nexts {
        // the end of a bounded read is an offset of the old topic
        match ranges.iter().find(|range| range.partition == next.range.partition && next.range.end.is_none()) {
            Some(range) => splits[next.split] = SplitStart::whole(range.name()?),
            None => next.end(splits)?,
        }
    }
    Ok(())
}

impl Next {
    /// Lets the split end where it is.
    fn end(&self, splits: &mut [SplitStart]) -> Result<()> {
        splits[self.split].name = PartitionRange { end: Some(self.offset), ..self.range.clone() }.name()?;
        Ok(())
    }

    /// The offset at which to continue, if the partition has the records from `low` up to `high`.
    fn check(&self, low: i64, high: i64, accept_gap: bool) -> Result<i64> {
        let Next { range: share, offset, .. } = self;
        if *offset > high {
            return Err(Error::unavailable(format!("the next record has offset {offset}, but the partition ends at {high}"))
                .help("did a broker lose records? To read the topic again, remove the pipeline's checkpoints or rename the pipeline"));
        }
        if *offset >= low {
            return Ok(*offset);
        }
        let lost = share.end.map_or(low, |end| end.min(low)) - offset;
        if accept_gap {
            warn!(
                topic = share.topic,
                partition = share.partition,
                lost,
                from = low,
                "kafka: records are gone; reading continues after them"
            );
            return Ok(low);
        }
        Err(Error::invalid(format!(
            "{lost} records were deleted before they could be read: the next one has offset {offset}, and the partition begins at {low} now"
        ))
        .help("let the topic keep its records for longer; to continue without these, start with --accept-gap"))
    }
}

/// The error for a topic that was deleted and created again.
pub(super) fn recreated() -> Error {
    Error::invalid("it was deleted and created again: its offsets are not those that were read")
        .help("to start over, pass --reprocess beginning or remove the pipeline's checkpoints; --accept-gap keeps the results, \
               loses any unread records of the old topic, and reads the new one from its beginning (for a mirror, \
               first set the offsets to resume from in 'scan.startup.specific-offsets')")
}

fn topic_deleted() -> Error {
    Error::unavailable("it was read before, and is gone")
        .help("restore it. To continue without its unread records, either create it again and start with --accept-gap or remove it from 'topic' and start with --from-now")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn next(offset: i64, end: Option<i64>) -> Next {
        let share = PartitionRange { topic: "t".into(), partition: 0, start: 0, end, id: None };
        Next { split: 0, range: share, offset }
    }

    #[test]
    fn a_gap_is_counted_or_accepted() {
        let message = |next: Next| next.check(10, 20, false).unwrap_err().to_string();
        assert_eq!(next(10, None).check(10, 20, false).unwrap(), 10);
        assert_eq!(next(20, None).check(10, 20, false).unwrap(), 20);
        assert_eq!(next(3, None).check(10, 20, true).unwrap(), 10);
        assert!(message(next(3, None)).starts_with("7 records were deleted"));
        assert!(message(next(3, Some(5))).starts_with("2 records were deleted"));
        assert!(message(next(21, None)).contains("the partition ends at 20"));
    }
}
