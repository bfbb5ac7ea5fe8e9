//! The data connection as timely sees it: one that never fails.
//!
//! Timely panics on any socket error, and so does everything that waits for its threads. So a [`Link`] reports the
//! error to the [`Watch`] and parks timely's thread forever; the process is about to end. It also parses the frames
//! that it passes on. Timely trusts their headers, so these are checked here; and an end after the last frame is a
//! clean one.

use crate::header::{HEADER, parse_header};
use crate::peers::Watch;
use crate::progress::ProgressSummer;
use crate::shut;
use crate::socket::Socket;
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use timely::communication::allocator::zero_copy::stream::Stream;
use timely::communication::networking::MessageHeader;

/// After a sum of progress updates a link pauses for this long for each of the pipeline's workers, so that the next sum has more of them.
const PAUSE_PER_WORKER: Duration = Duration::from_micros(16);

/// Number of workers up to which progress updates are too few to be worth summing.
const UNSUMMED_WORKERS_MAX: usize = 2;

/// One peer's data connection, handed to timely.
pub(super) struct Link {
    stream: Socket,
    peer: usize,
    frames: Frames,
    watch: Arc<Watch>,
    /// The number of workers of all processes.
    all_workers: usize,
    summer: ProgressSummer,
    /// Buffer for the output of `summer`.
    rewritten: Vec<u8>,
    /// True if a sum of progress updates was sent since the last flush.
    has_sent_progress: bool,
}

impl Link {
    /// `workers` are those of this process: a frame for any other is an error.
    pub(super) fn new(
        stream: Socket,
        peer: usize,
        workers: Range<usize>,
        processes: usize,
        watch: &Arc<Watch>,
    ) -> Self {
        Link {
            stream,
            peer,
            all_workers: workers.len() * processes,
            frames: Frames::new(workers),
            watch: Arc::clone(watch),
            summer: ProgressSummer::default(),
            rewritten: Vec::new(),
            has_sent_progress: false,
        }
    }

    fn lost(&self, what: String) -> ! {
        self.watch.on_data_lost(self.peer, what);
        loop {
            std::thread::park();
        }
    }
}

impl Read for Link {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match (&self.stream).read(buffer) {
                Ok(0) | Err(_) if self.frames.ended => return Ok(0),
                Ok(0) => self.lost("closed the data connection".into()),
                Ok(read) => match self.frames.feed(&buffer[..read]) {
                    Ok(frames) => {
                        self.watch.messages_received.fetch_add(frames, Relaxed);
                        return Ok(read);
                    }
                    Err(violation) => self.lost(format!("sent a frame that makes no sense: {violation}")),
                },
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => self.lost(format!("broke the data connection: {error}")),
            }
        }
    }
}

impl Write for Link {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.watch.has_failed() {
            // the peer must not take the end of this process's data for a clean one
            self.lost("is not written to after a failure".into());
        }
        let mut sent = bytes;
        if self.all_workers > UNSUMMED_WORKERS_MAX {
            self.rewritten.clear();
            let channel = self.watch.progress_channel.get().copied();
            self.has_sent_progress |= self.summer.rewrite(bytes, channel, &mut self.rewritten);
            sent = &self.rewritten;
        }
        if let Err(error) = (&self.stream).write_all(sent) {
            self.lost(format!("broke the data connection: {error}"))
        }
        Ok(bytes.len())
    }

    /// Timely calls this when the workers have nothing more to send.
    fn flush(&mut self) -> io::Result<()> {
        if std::mem::take(&mut self.has_sent_progress) {
            std::thread::sleep(PAUSE_PER_WORKER * self.all_workers as u32);
        }
        Ok(())
    }
}

impl Stream for Link {
    fn try_clone(&self) -> io::Result<Self> {
        let workers = self.frames.workers.clone();
        let processes = self.all_workers / workers.len();
        Ok(Link::new(self.stream.clone(), self.peer, workers, processes, &self.watch))
    }

    fn set_nonblocking(&self, nonblocking: bool) -> io::Result<()> {
        self.stream.tcp().set_nonblocking(nonblocking)
    }

    fn shutdown(&self, how: Shutdown) -> io::Result<()> {
        shut(&self.stream, how);
        Ok(())
    }
}

/// Maximum length of a frame: more than any batch of rows, less than a garbled header asks for.
const LENGTH_MAX: usize = 1 << 30;

/// Follows a stream of timely's frames: `(header, length bytes)*`, then a header of length 0 and nothing more.
#[derive(Debug)]
struct Frames {
    workers: Range<usize>,
    header: [u8; HEADER],
    /// Bytes of `header` that have been received.
    header_len: usize,
    /// Bytes of the current frame that are still missing.
    left: usize,
    /// True after the last header.
    ended: bool,
}

impl Frames {
    fn new(workers: Range<usize>) -> Self {
        Frames { workers, header: [0; HEADER], header_len: 0, left: 0, ended: false }
    }

    /// Parses the next chunk of the stream. Returns the number of message headers that it completes, or the protocol violation.
    fn feed(&mut self, mut bytes: &[u8]) -> Result<u64, String> {
        let mut frames = 0;
        while !bytes.is_empty() {
            if self.ended {
                return Err("data after the end".into());
            }
            let body = self.left.min(bytes.len());
            self.left -= body;
            bytes = &bytes[body..];
            let more = bytes.len().min(HEADER - self.header_len);
            self.header[self.header_len..][..more].copy_from_slice(&bytes[..more]);
            self.header_len += more;
            bytes = &bytes[more..];
            if self.header_len == HEADER {
                self.header_len = 0;
                self.open()?;
                frames += u64::from(!self.ended);
            }
        }
        Ok(frames)
    }

    fn open(&mut self) -> Result<(), String> {
        let MessageHeader { target_lower: first, target_upper: end, length, .. } = parse_header(&self.header);
        if length > LENGTH_MAX {
            return Err(format!("{length} bytes"));
        }
        if length > 0 && (first < self.workers.start || end > self.workers.end) {
            return Err(format!("for workers {first} to {end}, here are {:?}", self.workers));
        }
        self.left = length;
        self.ended = length == 0;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(first: u64, end: u64, length: u64) -> Vec<u8> {
        let header = [7, 0, first, end, length, 1].map(u64::to_be_bytes).concat();
        let body = vec![0; if length > LENGTH_MAX as u64 { 0 } else { length as usize }];
        [header, body].concat()
    }

    #[test]
    fn frames_parse_across_any_chunk_boundaries() {
        let bytes = [frame(2, 3, 100), frame(2, 4, 1), frame(3, 4, 48), frame(0, 0, 0)].concat();
        for chunk in [1, 7, 47, 48, 49, bytes.len()] {
            let (mut frames, mut counted) = (Frames::new(2..4), 0);
            for (at, part) in bytes.chunks(chunk).enumerate() {
                assert!(!frames.ended, "piece {at} of {chunk} bytes");
                counted += frames.feed(part).unwrap();
            }
            assert_eq!((frames.ended, counted), (true, 3));
        }
    }

    #[test]
    fn malformed_frames_are_rejected() {
        let check = |bytes: Vec<u8>, reason: &str| assert_eq!(Frames::new(2..4).feed(&bytes).unwrap_err(), reason);
        check(frame(2, 5, 8), "for workers 2 to 5, here are 2..4");
        check(frame(0, 1, 8), "for workers 0 to 1, here are 2..4");
        check(frame(2, 3, u64::MAX), "18446744073709551615 bytes");
        check([frame(0, 0, 0), frame(2, 3, 8)].concat(), "data after the end");
    }
}
