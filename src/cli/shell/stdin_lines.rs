//! Reads statements from standard input line by line, so that each runs as soon as it arrives.

use highwater_core::error::{Error, Result};
use highwater_format::text;
use std::collections::VecDeque;
use std::io::{BufRead, Read, stdin};

/// The lines of standard input, with their line breaks.
#[derive(Default)]
pub struct Lines {
    started: bool,
    /// Remaining lines of a text that had to be read as a whole.
    rest: VecDeque<String>,
}

impl Lines {
    fn read(&mut self) -> Result<Option<String>> {
        let unreadable = |error: std::io::Error| Error::unavailable(format!("standard input: {error}"));
        if let Some(line) = self.rest.pop_front() {
            return Ok(Some(line));
        }
        let mut bytes = Vec::new();
        if stdin().lock().read_until(b'\n', &mut bytes).map_err(unreadable)? == 0 {
            return Ok(None);
        }
        let first = !std::mem::replace(&mut self.started, true);
        // in UTF-16 the byte of a line break is not the end of the line: read all of it
        if first && bytes.iter().take(4).any(|byte| matches!(byte, 0 | 0xfe | 0xff)) {
            stdin().lock().read_to_end(&mut bytes).map_err(unreadable)?;
        }
        let text = text::decode(bytes).map_err(|error| error.within("standard input"))?;
        self.rest.extend(text.split_inclusive('\n').map(str::to_owned));
        Ok(Some(self.rest.pop_front().unwrap_or_default()))
    }
}

impl Iterator for Lines {
    type Item = Result<String>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read().transpose()
    }
}
