//! Requests that commit and fetch the offsets of consumer groups.

use crate::coordinator::Coordinator;
use crate::entry::{Committed, JournalEntry, TopicPartition};
use crate::protocol::{ApiResult, ErrorCode, Request, code};
use crate::server::Server;
use crate::wire::{Reader, WireResult, Writer};
use std::collections::BTreeMap;
use std::time::Instant;

/// Offsets of a request, by topic, in the request's order.
pub struct Offsets(Vec<(String, Vec<(TopicPartition, Committed)>)>);

pub fn read_offsets(input: &mut Reader, has_leader_epoch: bool) -> WireResult<Offsets> {
    let topics = input.list(|input| {
        let topic = input.text()?;
        let offsets = input.list(|input| {
            let (partition, offset) = (input.i32()?, input.i64()?);
            if has_leader_epoch {
                input.i32()?;
            }
            let metadata = input.text_or_null()?.unwrap_or_default();
            Ok((TopicPartition { topic: topic.clone(), partition }, Committed { offset, metadata }))
        })?;
        Ok((topic, offsets))
    })?;
    Ok(Offsets(topics))
}

impl Offsets {
    /// Writes the error codes in `results`, which are in the order of the offsets.
    pub fn write_error_codes(&self, out: &mut Writer, results: &[ApiResult<()>]) {
        let mut results = results.iter();
        out.list(&self.0, |out, (topic, offsets)| {
            out.text(topic);
            out.list(offsets, |out, (place, _)| {
                out.i32(place.partition);
                out.i16(results.next().map_or(0, code));
            });
        });
    }
}

impl Coordinator {
    /// Stores the valid offsets as one journal entry, and returns a result for each offset. If `checked` is an error,
    /// it is the result for all.
    pub fn take_offsets(
        &mut self,
        offsets: &Offsets,
        checked: ApiResult<()>,
        entry: impl FnOnce(Vec<(TopicPartition, Committed)>) -> JournalEntry,
    ) -> Vec<ApiResult<()>> {
        let all = || offsets.0.iter().flat_map(|(_, offsets)| offsets);
        let check = |(place, committed): &(TopicPartition, Committed)| {
            checked.and_then(|()| self.check_offset(place, committed))
        };
        let results: Vec<_> = all().map(check).collect();
        let accepted: Vec<_> =
            all().zip(&results).filter(|(_, result)| result.is_ok()).map(|(offset, _)| offset.clone()).collect();
        if accepted.is_empty() {
            return results;
        }
        let recorded = self.record(entry(accepted));
        results.into_iter().map(|result| result.and(recorded)).collect()
    }
}

impl Server {
    pub fn on_offset_commit(&self, request: &Request, input: &mut Reader, out: &mut Writer) -> WireResult<()> {
        let (group, generation, member) = (input.text()?, input.i32()?, input.text()?);
        if request.version <= 4 {
            input.i64()?; // retention time: offsets are kept for ever
        }
        let offsets = read_offsets(input, request.version >= 6)?;
        let mut coordinator = self.coordinator();
        let checked = match coordinator.groups.get_mut(&group) {
            Some(group) => group.heartbeat(&member, generation, Instant::now()),
            // If a group has no members, only clients that do not claim to be one may commit.
            None if generation < 0 => Ok(()),
            None => Err(ErrorCode::UnknownMemberId),
        };
        let results = coordinator.take_offsets(&offsets, checked, |offsets| JournalEntry::Offsets { group, offsets });
        if request.version >= 3 {
            out.i32(0);
        }
        offsets.write_error_codes(out, &results);
        Ok(())
    }

    pub fn on_offset_fetch(&self, request: &Request, input: &mut Reader, out: &mut Writer) -> WireResult<()> {
        let group = input.text()?;
        let requested = input.list_or_null(|input| {
            let requested = (input.text()?, input.list(Reader::i32)?);
            input.tags()?;
            Ok(requested)
        })?;
        let require_stable = request.version >= 7 && input.bool()?;
        input.tags()?;
        let coordinator = self.coordinator();
        let committed = coordinator.state().offsets.get(&group);
        let requested = requested.unwrap_or_else(|| {
            let mut all: BTreeMap<String, Vec<i32>> = BTreeMap::new();
            for place in committed.into_iter().flat_map(BTreeMap::keys) {
                all.entry(place.topic.clone()).or_default().push(place.partition);
            }
            all.into_iter().collect()
        });
        if request.version >= 3 {
            out.i32(0);
        }
        out.list(&requested, |out, (topic, partitions)| {
            out.text(topic);
            out.list(partitions, |out, partition| {
                let place = TopicPartition { topic: topic.clone(), partition: *partition };
                let is_unstable = require_stable && coordinator.is_unstable(&group, &place);
                let found = committed.and_then(|committed| committed.get(&place)).filter(|_| !is_unstable);
                out.i32(*partition);
                out.i64(found.map_or(-1, |committed| committed.offset));
                if request.version >= 5 {
                    out.i32(-1); // leader epoch
                }
                out.text(found.map_or("", |committed| &committed.metadata));
                out.i16(if is_unstable { ErrorCode::UnstableOffsetCommit as i16 } else { 0 });
                out.tags();
            });
            out.tags();
        });
        if request.version >= 2 {
            out.i16(0);
        }
        out.tags();
        Ok(())
    }
}
