//! The requests of transactional producers. [`transactions`](crate::transactions) has their rules.

use crate::entry::{JournalEntry, TopicPartition};
use crate::offsets::read_offsets;
use crate::protocol::{ErrorCode, Request, code};
use crate::server::Server;
use crate::transactions::{add_partitions, begin_epoch, check, end, new_producer_id, start_clock, write_markers};
use crate::wire::{Reader, WireResult, Writer};

impl Server {
    pub fn on_init_producer_id(&self, _: &Request, input: &mut Reader, out: &mut Writer) -> WireResult<()> {
        let transactional_id = input.text_or_null()?;
        let timeout_ms = input.i32()?;
        let mut coordinator = self.coordinator();
        let given = match transactional_id {
            Some(id) => begin_epoch(&mut coordinator, &self.topics, id, timeout_ms),
            None => new_producer_id(&mut coordinator).map(|producer_id| (producer_id, 0)),
        };
        drop(coordinator);
        self.notify_coordinator();
        out.i32(0);
        out.i16(code(&given));
        let (producer_id, epoch) = given.unwrap_or((-1, -1));
        out.i64(producer_id);
        out.i16(epoch);
        Ok(())
    }

    pub fn on_add_partitions_to_txn(&self, _: &Request, input: &mut Reader, out: &mut Writer) -> WireResult<()> {
        let (id, producer_id, epoch) = (input.text()?, input.i64()?, input.i16()?);
        let topics = input.list(|input| Ok((input.text()?, input.list(Reader::i32)?)))?;
        let mut coordinator = self.coordinator();
        let place = |topic: &String, partition: &i32| TopicPartition { topic: topic.clone(), partition: *partition };
        let places =
            topics.iter().flat_map(|(topic, requested)| requested.iter().map(move |each| place(topic, each))).collect();
        let checked = check(&coordinator, &id, producer_id, epoch).map(|_| ());
        let added = checked.and_then(|()| add_partitions(&mut coordinator, &self.topics, &id, places));
        out.i32(0);
        out.list(&topics, |out, (topic, partitions)| {
            out.text(topic);
            out.list(partitions, |out, partition| {
                // All or none: if one partition is unknown, the others are answered with "not attempted".
                let result = match added {
                    Err(ErrorCode::UnknownTopicOrPartition) => {
                        self.topics.partition(topic, *partition).and(Err(ErrorCode::OperationNotAttempted))
                    }
                    result => result,
                };
                out.i32(*partition);
                out.i16(code(&result));
            });
        });
        Ok(())
    }

    pub fn on_add_offsets_to_txn(&self, _: &Request, input: &mut Reader, out: &mut Writer) -> WireResult<()> {
        let (id, producer_id, epoch, group) = (input.text()?, input.i64()?, input.i16()?, input.text()?);
        let mut coordinator = self.coordinator();
        let result = check(&coordinator, &id, producer_id, epoch).map(|_| ()).and_then(|()| {
            coordinator.record(JournalEntry::GroupAdded { transactional_id: id.clone(), group })?;
            start_clock(&mut coordinator, &id);
            Ok(())
        });
        out.i32(0);
        out.i16(code(&result));
        Ok(())
    }

    pub fn on_txn_offset_commit(&self, request: &Request, input: &mut Reader, out: &mut Writer) -> WireResult<()> {
        let (id, group, producer_id, epoch) = (input.text()?, input.text()?, input.i64()?, input.i16()?);
        let offsets = read_offsets(input, request.version >= 2)?;
        let mut coordinator = self.coordinator();
        let checked = match check(&coordinator, &id, producer_id, epoch) {
            Ok(transaction) if !transaction.groups.contains(&group) => Err(ErrorCode::InvalidTransactionState),
            checked => checked.map(|_| ()),
        };
        let results = coordinator.take_offsets(&offsets, checked, |offsets| {
            let (transactional_id, group) = (id.clone(), group.clone());
            JournalEntry::OffsetsPending { transactional_id, group, offsets }
        });
        out.i32(0);
        offsets.write_error_codes(out, &results);
        Ok(())
    }

    pub fn on_end_txn(&self, _: &Request, input: &mut Reader, out: &mut Writer) -> WireResult<()> {
        let (id, producer_id, epoch, commit) = (input.text()?, input.i64()?, input.i16()?, input.bool()?);
        let mut coordinator = self.coordinator();
        let state = check(&coordinator, &id, producer_id, epoch).map(|known| (known.is_open(), known.last_commit));
        let result = match state {
            Err(refused) => Err(refused),
            Ok((true, _)) => end(&mut coordinator, &self.topics, &id, epoch, commit),
            // The request was repeated, because its response was lost or a marker could not be stored.
            Ok((false, Some(last))) if last == commit => write_markers(&self.topics, producer_id, epoch, commit),
            Ok((false, _)) => Err(ErrorCode::InvalidTransactionState),
        };
        drop(coordinator);
        self.notify_coordinator();
        out.i32(0);
        out.i16(code(&result));
        Ok(())
    }
}
