//! Sums the progress updates of a process's workers before they go to another process.
//!
//! Timely has every worker broadcast its own, so that each of n workers handles n of them for each step of an epoch. An update is a batch of
//! changes to counts. Its protocol allows batches to be delayed and added up, if none is divided or overtaken by a later one of its worker.
//! Most changes cancel in the sum: one worker's messages are those that another has consumed.

use crate::header::{HEADER, parse_header};
use highwater_core::time::Epoch;
use timely::bytes::arc::BytesMut;
use timely::communication::Bytesable;
use timely::communication::networking::MessageHeader;
use timely::progress::broadcast::ProgressMsg;

/// Rewrites the stream of frames to one process: all progress updates of a chunk become one frame, behind the chunk's other frames.
#[derive(Default)]
pub(super) struct ProgressSummer {
    /// The beginning of a header, or of a progress frame, whose rest is in a later chunk.
    partial: Vec<u8>,
    /// Bytes of another frame that are still to be passed on. No frame can be put in between.
    passing: usize,
    /// The sum that has not been written, with the header of its first update.
    sum: Option<(MessageHeader, ProgressMsg<Epoch>)>,
}

impl ProgressSummer {
    /// Appends the bytes to send for `chunk` to `out`. Progress updates are the frames of `channel`. True if a sum was written.
    pub fn rewrite(&mut self, mut chunk: &[u8], channel: Option<usize>, out: &mut Vec<u8>) -> bool {
        // the last chunk ended within a frame, and this one may as well
        let mut is_overdue = self.sum.is_some();
        let mut has_written = false;
        loop {
            let (passed, rest) = chunk.split_at(self.passing.min(chunk.len()));
            out.extend_from_slice(passed);
            self.passing -= passed.len();
            chunk = rest;
            if self.passing == 0 && (std::mem::take(&mut is_overdue) || chunk.is_empty()) {
                has_written |= self.write_sum(out);
            }
            if chunk.is_empty() {
                return has_written;
            }
            if !self.fill(HEADER, &mut chunk) {
                continue;
            }
            let header = parse_header(self.partial.first_chunk().expect("a header was filled in"));
            let is_end = header.length == 0;
            if is_end || Some(header.channel) != channel {
                has_written |= is_end && self.write_sum(out);
                out.append(&mut self.partial);
                self.passing = header.length;
            } else if self.fill(HEADER + header.length, &mut chunk) {
                self.add(header);
            }
        }
    }

    /// Moves bytes from `chunk` to `partial` until that has `length`. False if `chunk` has too few.
    fn fill(&mut self, length: usize, chunk: &mut &[u8]) -> bool {
        let (taken, rest) = chunk.split_at(length.saturating_sub(self.partial.len()).min(chunk.len()));
        self.partial.extend_from_slice(taken);
        *chunk = rest;
        self.partial.len() >= length
    }

    /// Adds the update in `partial` to the sum.
    fn add(&mut self, header: MessageHeader) {
        let mut update = ProgressMsg::<Epoch>::from_bytes(BytesMut::from(self.partial.split_off(HEADER)).freeze());
        self.partial.clear();
        match &mut self.sum {
            Some((_, sum)) => sum.2.extend(update.2.drain()),
            None => self.sum = Some((header, update)),
        }
    }

    fn write_sum(&mut self, out: &mut Vec<u8>) -> bool {
        let Some((header, mut sum)) = self.sum.take() else { return false };
        sum.2.compact();
        MessageHeader { length: sum.length_in_bytes(), ..header }.write_to(out).expect("a vector takes all bytes");
        sum.into_bytes(out);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use timely::progress::{ChangeBatch, Location};

    const PROGRESS: usize = 9;

    fn frame(channel: usize, body: &[u8]) -> Vec<u8> {
        let header =
            MessageHeader { channel, source: 0, target_lower: 2, target_upper: 4, length: body.len(), seqno: 0 };
        let mut bytes = Vec::new();
        header.write_to(&mut bytes).unwrap();
        [&bytes, body].concat()
    }

    fn update(changes: &[(Epoch, i64)]) -> Vec<u8> {
        let mut batch = ChangeBatch::new();
        batch.extend(changes.iter().map(|(epoch, change)| ((Location::new_target(1, 0), *epoch), *change)));
        batch.compact();
        let mut body = Vec::new();
        ProgressMsg::<Epoch>::from((0, 0, batch)).into_bytes(&mut body);
        frame(PROGRESS, &body)
    }

    fn rewritten(stream: &[u8], chunk_length: usize) -> Vec<u8> {
        let mut summer = ProgressSummer::default();
        let mut out = Vec::new();
        for chunk in stream.chunks(chunk_length) {
            summer.rewrite(chunk, Some(PROGRESS), &mut out);
        }
        out
    }

    fn stream() -> Vec<u8> {
        let updates = [update(&[(1, 3), (2, 1)]), update(&[(1, -2)]), update(&[(1, -1), (3, 5)])];
        [&updates[0][..], &frame(4, &[7; 200]), &updates[1], &frame(5, &[8; 16]), &updates[2], &frame(0, &[])].concat()
    }

    #[test]
    fn updates_of_a_chunk_become_one_before_the_end_of_the_stream() {
        let expected = [frame(4, &[7; 200]), frame(5, &[8; 16]), update(&[(2, 1), (3, 5)]), frame(0, &[])].concat();
        assert_eq!(rewritten(&stream(), usize::MAX), expected);
    }

    #[test]
    fn chunks_may_end_anywhere() {
        for chunk_length in 1..stream().len() {
            let once = rewritten(&stream(), chunk_length);
            assert_eq!(rewritten(&once, usize::MAX), rewritten(&stream(), usize::MAX), "chunks of {chunk_length}");
        }
    }

    #[test]
    fn a_sum_waits_for_one_frame_at_most() {
        let stream = [update(&[(1, 1)]), frame(4, &[7; 400]), frame(4, &[7; 400])].concat();
        let expected = [frame(4, &[7; 400]), update(&[(1, 1)]), frame(4, &[7; 400])].concat();
        assert_eq!(rewritten(&stream, 300), expected);
    }
}
