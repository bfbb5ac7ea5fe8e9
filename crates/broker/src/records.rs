//! Requests that write and read records: Produce, Fetch, ListOffsets.

use crate::log::Log;
use crate::protocol::{ApiResult, ErrorCode, Request, code};
use crate::server::Server;
use crate::wire::{Reader, WireResult, Writer};
use crate::{batch, unpoisoned};
use std::time::{Duration, Instant};

/// Size limit of a response, whatever the reader asks for. One batch always fits.
const FETCH_BYTES_MAX: usize = 16 << 20;
const FETCH_WAIT_MS_MAX: i32 = 60_000;
const READ_COMMITTED: i8 = 1;
/// The timestamp by which ListOffsets asks for the first offset. Other negative ones ask for the end.
const EARLIEST: i64 = -2;

/// A partition that a Fetch asks for.
struct FetchPartition {
    partition: i32,
    from: i64,
    bytes_max: usize,
}

impl Server {
    /// Stores batches. Returns false if the producer expects no response.
    pub fn on_produce(&self, request: &Request, input: &mut Reader, out: &mut Writer) -> WireResult<bool> {
        input.text_or_null()?; // transactional id: logs check the producer id instead
        let acks = input.i16()?;
        input.i32()?; // timeout for replicas: there are none
        let topics = input.list(|input| {
            let topic = input.text()?;
            Ok((topic, input.list(|input| Ok((input.i32()?, input.bytes()?)))?))
        })?;
        out.list(&topics, |out, (topic, partitions)| {
            out.text(topic);
            out.list(partitions, |out, (partition, batches)| {
                let stored = self.store(topic, *partition, batches);
                out.i32(*partition);
                out.i16(code(&stored));
                let (offset, log_start) = stored.unwrap_or((-1, -1));
                out.i64(offset);
                out.i64(-1); // append time: records keep the producer's timestamp
                if request.version >= 5 {
                    out.i64(log_start);
                }
                if request.version >= 8 {
                    out.i32(0);
                    out.text_or_null(None);
                }
            });
        });
        self.topics.settle();
        out.i32(0);
        Ok(acks != 0)
    }

    /// Appends batches to a partition. Returns the offset of the first one and the start of the log.
    fn store(&self, topic: &str, partition: i32, batches: &[u8]) -> ApiResult<(i64, i64)> {
        let log = self.topics.partition(topic, partition)?;
        let mut first = Err(ErrorCode::CorruptMessage);
        let mut rest = batches;
        while !rest.is_empty() {
            let (header, batch, after) = batch::split_first(rest)?;
            if header.is_control() {
                return Err(ErrorCode::InvalidRecord); // only the broker writes markers
            }
            if header.bytes > self.config.batch_bytes_max() {
                return Err(ErrorCode::MessageTooLarge);
            }
            let offset = self.topics.append(&log, &header, batch)?;
            first = first.or(Ok(offset));
            rest = after;
        }
        let start = unpoisoned(log.lock()).start();
        first.map(|offset| (offset, start))
    }

    pub fn on_fetch(&self, request: &Request, input: &mut Reader, out: &mut Writer) -> WireResult<()> {
        let version = request.version;
        input.i32()?; // replica id: only consumers fetch
        let (wait_ms, bytes_min, bytes_max) = (input.i32()?, input.i32()?, input.i32()?);
        let committed_only = input.i8()? == READ_COMMITTED;
        if version >= 7 {
            input.i64()?; // session id and epoch: there are no incremental fetches
        }
        let topics = input.list(|input| {
            let topic = input.text()?;
            let wanted = input.list(|input| {
                let partition = input.i32()?;
                if version >= 9 {
                    input.i32()?; // leader epoch
                }
                let from = input.i64()?;
                if version >= 5 {
                    input.i64()?; // log start offset, sent by replicas only
                }
                Ok(FetchPartition { partition, from, bytes_max: input.i32()?.max(0) as usize })
            })?;
            Ok((topic, wanted))
        })?;

        let bytes_min = bytes_min.max(0) as usize;
        let deadline = Instant::now() + Duration::from_millis(wait_ms.clamp(0, FETCH_WAIT_MS_MAX) as u64);
        self.topics.notifier.wait_until(deadline, || {
            let mut bytes = 0;
            let all = topics.iter().flat_map(|(topic, wanted)| wanted.iter().map(move |wanted| (topic, wanted)));
            for (topic, wanted) in all {
                match self.available(topic, wanted, committed_only, bytes_min - bytes) {
                    Ok(more) => bytes += more.min(bytes_min - bytes),
                    Err(_) => return true, // an error is answered at once
                }
            }
            bytes >= bytes_min || topics.is_empty() || self.is_stopping()
        });

        out.i32(0);
        if version >= 7 {
            out.i16(0);
            out.i32(0); // no session
        }
        let mut left = FETCH_BYTES_MAX.min(bytes_max.max(0) as usize);
        let mut is_empty = true;
        out.list(&topics, |out, (topic, wanted)| {
            out.text(topic);
            out.list(wanted, |out, wanted| {
                // The first batch is returned even if it is larger than allowed: otherwise the reader could never get past it.
                let bytes_limit = if left > 0 || is_empty { Some(left.min(wanted.bytes_max)) } else { None };
                let given = self.write_partition(version, topic, wanted, committed_only, bytes_limit, out);
                left = left.saturating_sub(given);
                is_empty &= given == 0;
            });
        });
        Ok(())
    }

    fn available(
        &self,
        topic: &str,
        wanted: &FetchPartition,
        committed_only: bool,
        bytes_min: usize,
    ) -> ApiResult<usize> {
        let log = self.topics.partition(topic, wanted.partition)?;
        let log = unpoisoned(log.lock());
        check_offset(&log, wanted.from)?;
        Ok(log.available(wanted.from, limit(&log, committed_only), bytes_min))
    }

    /// Writes one partition of a Fetch response, and returns the size of its records. If `bytes_limit` is none, the response is full.
    fn write_partition(
        &self,
        version: i16,
        topic: &str,
        wanted: &FetchPartition,
        committed_only: bool,
        bytes_limit: Option<usize>,
        out: &mut Writer,
    ) -> usize {
        out.i32(wanted.partition);
        let found = self.topics.partition(topic, wanted.partition);
        let guard = found.as_ref().ok().map(|log| unpoisoned(log.lock()));
        let log = guard.as_deref().ok_or(ErrorCode::UnknownTopicOrPartition);
        let readable = log.and_then(|log| check_offset(log, wanted.from).map(|()| log));
        out.i16(code(&readable));
        let (start, stable, end) = log.map_or((-1, -1, -1), |log| (log.start(), log.last_stable_offset(), log.end()));
        out.i64(end);
        out.i64(stable);
        if version >= 5 {
            out.i64(start);
        }
        let slice = match (readable, bytes_limit) {
            (Ok(log), Some(bytes)) => Some((log, log.read(wanted.from, limit(log, committed_only), bytes))),
            _ => None,
        };
        match &slice {
            Some((log, slice)) if committed_only => {
                out.list(log.aborted_in(wanted.from, slice.end), |out, (producer_id, first)| {
                    out.i64(producer_id);
                    out.i64(first);
                });
            }
            _ => out.null_list(),
        }
        if version >= 11 {
            out.i32(-1); // preferred read replica: none
        }
        let batches = slice.map_or_else(Vec::new, |(_, slice)| slice.batches);
        let bytes = batches.iter().map(|batch| batch.len()).sum::<usize>();
        out.i32(bytes as i32);
        batches.into_iter().for_each(|batch| out.raw(batch));
        bytes
    }

    pub fn on_list_offsets(&self, request: &Request, input: &mut Reader, out: &mut Writer) -> WireResult<()> {
        input.i32()?; // replica id
        let committed_only = request.version >= 2 && input.i8()? == READ_COMMITTED;
        let topics = input.list(|input| {
            let topic = input.text()?;
            let requested = input.list(|input| {
                let partition = input.i32()?;
                if request.version >= 4 {
                    input.i32()?; // leader epoch
                }
                Ok((partition, input.i64()?))
            })?;
            Ok((topic, requested))
        })?;
        if request.version >= 2 {
            out.i32(0);
        }
        out.list(&topics, |out, (topic, requested)| {
            out.text(topic);
            out.list(requested, |out, (partition, timestamp)| {
                let found = self.find_offset(topic, *partition, *timestamp, committed_only);
                out.i32(*partition);
                out.i16(code(&found));
                let (offset, timestamp) = found.unwrap_or((-1, -1));
                out.i64(timestamp);
                out.i64(offset);
                if request.version >= 4 {
                    out.i32(0);
                }
            });
        });
        Ok(())
    }

    fn find_offset(&self, topic: &str, partition: i32, timestamp: i64, committed_only: bool) -> ApiResult<(i64, i64)> {
        let log = self.topics.partition(topic, partition)?;
        let log = unpoisoned(log.lock());
        Ok(match timestamp {
            EARLIEST => (log.start(), -1),
            ..0 => (limit(&log, committed_only), -1),
            // a record that the reader may not read yet is not found
            _ => log.find_time(timestamp).filter(|found| found.0 < limit(&log, committed_only)).unwrap_or((-1, -1)),
        })
    }
}

/// The offset at which the reader must stop.
fn limit(log: &Log, committed_only: bool) -> i64 {
    if committed_only { log.last_stable_offset() } else { log.end() }
}

fn check_offset(log: &Log, from: i64) -> ApiResult<()> {
    if (log.start()..=log.end()).contains(&from) { Ok(()) } else { Err(ErrorCode::OffsetOutOfRange) }
}
