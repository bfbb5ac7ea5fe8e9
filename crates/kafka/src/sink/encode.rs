//! Turns rows into records that their topics accept, each with its partition.

use super::destinations::{Destinations, place_of};
use super::watch::TopicWatch;
use crate::limits::{Limits, RecordSummary, encoded_bytes};
use crate::partitioner::{PartitionAssigner, Partitioner};
use crate::record::{Layout, Records, RowWriter};
use crate::staged::{self, RECORD_BYTES};
use arrow::array::{Array, AsArray, BinaryArray};
use arrow::compute::concat_batches;
use arrow::datatypes::DataType;
use highwater_connector::metadata::convert;
use highwater_connector::{Context, Stager};
use highwater_core::batch::{Batch, from_arrow, select_rows};
use highwater_core::error::{Error, Result};
use highwater_format::codecs::Codec;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Encodes the rows of one worker.
pub(super) struct Encoder {
    pub(super) destinations: Arc<Destinations>,
    pub(super) layout: Layout,
    pub(super) partitioner: Partitioner,
    pub(super) shard: usize,
    /// True if the records are staged for a checkpoint, and not sent at once.
    pub(super) is_staging: bool,
    pub(super) context: Context,
    pub(super) by_topic: BTreeMap<String, TopicEncoder>,
}

impl Encoder {
    /// Looks `topic` up, and prepares for its rows.
    pub(super) fn add_topic(&mut self, topic: &str) -> Result<()> {
        let encoder = self.topic_encoder(topic).map_err(|error| error.within(place_of(topic)))?;
        self.by_topic.insert(topic.to_owned(), encoder);
        Ok(())
    }

    fn topic_encoder(&self, topic: &str) -> Result<TopicEncoder> {
        let watch = self.destinations.watch(topic, &self.context)?;
        let opened = self.destinations.open(&watch)?;
        let spread =
            PartitionAssigner::new(self.partitioner, opened.partitions, self.shard).with_keys_in(opened.key_partitions);
        watch.limits().check_table(self.layout.writes_keys())?;
        let writer = self.layout.clone().for_topic(topic).writer()?;
        let codec = Codec::named(self.destinations.producers.compression);
        Ok(TopicEncoder { watch, writer, spread, codec, is_staging: self.is_staging })
    }

    /// Stages `rows` for the topics in their `column`. The records of each topic keep their order.
    fn route(&mut self, rows: &Batch, column: usize) -> Result<Batch> {
        let destinations = Arc::clone(&self.destinations);
        let topics = convert(rows.column(column), &DataType::Utf8)
            .map_err(|bad| Error::data(bad.reason).within("metadata 'topic'"))?;
        let mut rows_of_topics: BTreeMap<&str, Vec<u32>> = BTreeMap::new();
        for (row, topic) in (0..).zip(topics.as_string::<i32>()) {
            let topic = topic.or(destinations.allowed.only());
            let topic =
                topic.ok_or_else(|| Error::data("its topic is NULL").help("name a default topic with coalesce(…)"))?;
            rows_of_topics.entry(topic).or_default().push(row);
        }
        let mut parts = Vec::new();
        for (topic, selected) in rows_of_topics {
            if !self.by_topic.contains_key(topic) {
                destinations.check_name(topic)?;
                self.add_topic(topic)?;
            }
            let encoder = self.by_topic.get_mut(topic).expect("it was added if it was missing");
            parts.push(staged::with_topic(&encoder.stage(&select_rows(rows, selected)?)?, topic)?);
        }
        concat_batches(&staged::schema_with_topics(), &parts).map_err(from_arrow)
    }
}

impl Stager for Encoder {
    fn stage(&mut self, rows: Batch) -> Result<Batch> {
        match self.layout.topic_column() {
            Some(column) => self.route(&rows, column),
            None => self.by_topic.values_mut().next().expect("such a table lists one topic").stage(&rows),
        }
    }
}

/// Encodes the rows for one topic, which has its own partitions, limits and subjects in a registry.
pub(super) struct TopicEncoder {
    watch: Arc<TopicWatch>,
    writer: RowWriter,
    spread: PartitionAssigner,
    codec: Option<Codec>,
    is_staging: bool,
}

impl TopicEncoder {
    fn check(&self, records: &Records) -> Result<()> {
        if self.worst_case_passes(records) {
            return Ok(());
        }
        let limits = self.watch.limits();
        self.watch.check((0..records.count()).map(|row| {
            let bytes = encoded_bytes(records, row);
            RecordSummary {
                bytes,
                is_compressed: self.may_fit_compressed(records, row, bytes, &limits),
                keyed: records.key(row).is_some(),
                timestamp: records.timestamp(row),
            }
        }))
    }

    /// See [`RecordSummary::is_compressed`]. A staged record that the broker refuses blocks its sink, so one that is too large as it is,
    /// with its `bytes`, is compressed here on trial.
    fn may_fit_compressed(&self, records: &Records, row: usize, bytes: usize, limits: &Limits) -> bool {
        let Some(codec) = self.codec else { return false };
        if !self.is_staging || limits.takes_size(bytes) {
            return true;
        }
        let payload = [records.key(row).unwrap_or_default(), records.value(row).unwrap_or_default()].concat();
        let Some(compressed) = codec.compressed_bytes(&payload) else { return false };
        // librdkafka has other implementations of the codecs, whose output may be a little longer.
        limits.takes_size(bytes - payload.len() + compressed + compressed / 32)
    }

    /// True if `records` need not be checked one by one, because the topic would take their longest key with their longest value.
    fn worst_case_passes(&self, records: &Records) -> bool {
        if records.timestamps.is_some() || records.headers.is_some() {
            return false;
        }
        let longest = |parts: &BinaryArray| parts.offsets().lengths().max().unwrap_or(0);
        let worst = RecordSummary {
            bytes: RECORD_BYTES + records.keys.as_ref().map_or(0, longest) + longest(&records.values),
            is_compressed: self.codec.is_some() && !self.is_staging,
            keyed: records.keys.as_ref().is_some_and(|keys| keys.null_count() == 0),
            timestamp: None,
        };
        self.watch.limits().check(worst, self.watch.context.clock.wall()).is_ok()
    }

    fn stage(&mut self, rows: &Batch) -> Result<Batch> {
        let checked = self
            .writer
            .records(rows, self.watch.context.clock.wall())
            .and_then(|records| self.check(&records).map(|()| records));
        let records = checked.map_err(|error| error.within(place_of(&self.watch.topic)))?;
        if let Some(partitions) = self.watch.resized() {
            self.spread.grow_to(partitions);
        }
        let partition_of_row = self.spread.partitions_of(records.count(), records.keys.as_ref());
        staged::batch_of(records, partition_of_row)
    }
}
