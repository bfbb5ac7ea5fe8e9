//! A journal: numbered records in a store, each created once. All writers agree on their order.
//!
//! An append reads to the end of the journal and creates the record with the next number. If another process has taken
//! that number, the append reads its record and the caller decides again: see [`Journal::append_next`].
//!
//! Old records are deleted in two steps. First the *boundary* is written, which records which numbers may be missing: a
//! record up to the boundary is valid only if the boundary lists it. Then the others are deleted. A process that was
//! suspended may create a deleted number again; that record is below the boundary and is ignored.
//!
//! A record is sealed JSON (see [`seal`](crate::seal)) with its number and a nonce. By the nonce a process recognizes
//! its own record after the store's response to an append was lost.

use crate::seal::{checksum, seal, unseal};
use crate::store::{Created, Store, nonce};
use bytes::Bytes;
use highwater_core::error::{Error, ErrorKind, Result};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The largest record: 64 MiB. In a pipeline's log most of it is bindings.
const RECORD_BYTES_MAX: u64 = 64 << 20;

/// Stored form of a record.
#[derive(Serialize, Deserialize)]
struct Stored<R> {
    number: u64,
    nonce: String,
    record: R,
}

/// The number up to which records may be deleted, and the exceptions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Boundary {
    /// The last number that may be deleted; 0 if none.
    pub number: u64,
    /// The records up to `number` that are still valid, each with the checksum of its bytes.
    pub kept: Vec<(u64, String)>,
}

impl Boundary {
    fn drops(&self, number: u64) -> bool {
        number <= self.number && !self.kept.iter().any(|(kept, _)| *kept == number)
    }
}

/// An append that got no response: its record may be in the journal.
#[derive(Debug)]
struct PendingAppend<R> {
    nonce: String,
    record: R,
}

/// A journal as this process has read it; [`Journal::refresh`] reads newer records.
#[derive(Debug)]
pub struct Journal<R> {
    store: Store,
    records: Vec<(u64, R)>,
    /// Nonce and checksum of each record, in the order of `records`.
    marks: Vec<(String, String)>,
    boundary: Boundary,
    next: u64,
    pending_append: Option<PendingAppend<R>>,
}

impl<R: Clone + PartialEq + Serialize + DeserializeOwned> Journal<R> {
    /// Reads all records that are kept in `store`.
    ///
    /// # Errors
    /// `Corrupt` if one of them is missing or is not what was written.
    pub fn read(store: &Store) -> Result<Self> {
        let mut journal = Journal {
            store: store.clone(),
            records: Vec::new(),
            marks: Vec::new(),
            boundary: Boundary::default(),
            next: 1,
            pending_append: None,
        };
        journal.read_all()?;
        Ok(journal)
    }

    /// The records that are kept, in order, with their numbers.
    pub fn records(&self) -> &[(u64, R)] {
        &self.records
    }

    /// The store that has the records.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Reads the records that other processes have appended.
    pub fn refresh(&mut self) -> Result<()> {
        loop {
            while let Some(bytes) = self.store.get_within(&path(self.next), RECORD_BYTES_MAX)? {
                self.take(self.next, &bytes)?;
            }
            let boundary = read_boundary(&self.store)?;
            if boundary == self.boundary {
                return Ok(());
            }
            if boundary.number < self.next {
                // another process may have swept after a newer `Start` than the last one known here, and dropped that one: read on
                self.prune(boundary);
                continue;
            }
            // this process was suspended, and records that it has not read are deleted
            self.read_all()?;
        }
    }

    /// Creates `record` under the next number, and returns that. `None` if another process has taken the number: its record is known now,
    /// and the caller decides whether its own is still right.
    ///
    /// # Errors
    /// `Unavailable` if the store does not respond: the record may be in the journal nevertheless. [`Journal::settle`]
    /// resolves that.
    pub fn append_next(&mut self, record: R) -> Result<Option<u64>> {
        // the same nonce as before: if the lost request still arrives, it finds its own bytes
        let nonce = match self.pending_append.take() {
            Some(pending) if pending.record == record => pending.nonce,
            _ => nonce()?,
        };
        let number = self.next;
        let stored = Stored { number, nonce: nonce.clone(), record: record.clone() };
        let bytes = seal(&stored)?;
        if bytes.len() as u64 > RECORD_BYTES_MAX {
            return Err(Error::internal(format!("a record of the log would have {} bytes", bytes.len())));
        }
        self.pending_append = Some(PendingAppend { nonce, record });
        if let Created::Existed(existing) = self.store.create(&path(number), bytes.clone())? {
            self.take(number, &existing)?;
            return Ok(None);
        }
        self.pending_append = None;
        // if the boundary is before this number, the next refresh takes care of it
        if read_boundary(&self.store)?.number < number {
            self.take(number, &bytes)?;
            return Ok(Some(number));
        }
        // the number was used and deleted while this process was suspended: the new record does not count
        self.read_all()?;
        Ok(None)
    }

    /// True if the record of an unfinished append may be in the journal.
    pub(crate) fn has_pending_append(&self) -> bool {
        self.pending_append.is_some()
    }

    /// The number of `record` if an earlier append of it succeeded and only the response was lost. Call
    /// [`Journal::refresh`] before.
    pub fn settle(&mut self, record: &R) -> Option<u64> {
        let pending = self.pending_append.as_ref().filter(|pending| pending.record == *record)?;
        let at = self.marks.iter().rposition(|(nonce, _)| *nonce == pending.nonce)?;
        self.pending_append = None;
        Some(self.records[at].0)
    }

    /// Reads the whole log again.
    fn read_all(&mut self) -> Result<()> {
        // a round fails only if a sweep ran meanwhile, and sweeps are as rare as checkpoints
        for _ in 0..100 {
            if self.try_read_all()? {
                return Ok(());
            }
        }
        Err(self.store.about("log", Error::unavailable("the log is being truncated faster than it can be read")))
    }

    /// Returns false if records were swept meanwhile.
    fn try_read_all(&mut self) -> Result<bool> {
        let boundary = read_boundary(&self.store)?;
        self.records.clear();
        self.marks.clear();
        let swept = |log: &Self| Ok::<_, Error>(read_boundary(&log.store)?.number > boundary.number);
        // A stop and a start read the journal several times while the output waits, so the requests overlap.
        let store = self.store.clone();
        let fetch = |number: &u64| store.get_within(&path(*number), RECORD_BYTES_MAX);
        let kept = store.concurrently(&boundary.kept, |(number, _)| fetch(number))?;
        for ((number, sum), bytes) in boundary.kept.iter().zip(kept) {
            match bytes {
                Some(bytes) if checksum(&bytes) == *sum => self.take(*number, &bytes)?,
                Some(_) => {
                    return Err(self.wrong(
                        *number,
                        "the record differs from the one that was retained when the log was truncated",
                    ));
                }
                None if swept(self)? => return Ok(false),
                None => return Err(self.wrong(*number, "it is missing")),
            }
        }
        let mut listed: Vec<u64> = store.list("log")?.iter().filter_map(|entry| number_of(&entry.path)).collect();
        let last = listed.iter().copied().max().unwrap_or(0);
        listed.retain(|number| *number > boundary.number);
        let mut fetched: BTreeMap<u64, Option<Bytes>> =
            listed.iter().copied().zip(store.concurrently(&listed, fetch)?).collect();
        self.next = boundary.number + 1;
        loop {
            let number = self.next;
            match fetched.remove(&number).map_or_else(|| fetch(&number), Ok)? {
                Some(bytes) => self.take(number, &bytes)?,
                // there is always a record after a boundary
                None if number > last && number > boundary.number + u64::from(boundary.number > 0) => break,
                None if swept(self)? => return Ok(false),
                None => return Err(self.wrong(number, "it is missing")),
            }
        }
        self.boundary = boundary;
        Ok(true)
    }

    /// Parses the stored record `number` and adds it to the known ones.
    fn take(&mut self, number: u64, bytes: &Bytes) -> Result<()> {
        let stored: Stored<R> = unseal(bytes).map_err(|error| self.store.about(&path(number), error))?;
        if stored.number != number {
            return Err(self.wrong(number, &format!("it is record {} under another number", stored.number)));
        }
        self.records.push((number, stored.record));
        self.marks.push((stored.nonce, checksum(bytes)));
        self.next = number + 1;
        Ok(())
    }

    fn wrong(&self, number: u64, what: &str) -> Error {
        self.store.about(&path(number), Error::corrupt(what))
    }

    /// The boundary as last read.
    pub fn boundary(&self) -> &Boundary {
        &self.boundary
    }

    /// The records with their checksums, in order.
    pub fn with_checksums(&self) -> impl DoubleEndedIterator<Item = (u64, &R, &str)> {
        self.records.iter().zip(&self.marks).map(|((number, record), (_, sum))| (*number, record, sum.as_str()))
    }

    /// Moves the boundary, and forgets the records that it drops.
    ///
    /// # Errors
    /// `Fenced` if another process has moved it further.
    pub fn advance(&mut self, boundary: Boundary) -> Result<()> {
        let bytes = seal(&boundary)?;
        let concurrent_sweep =
            || Error::new(ErrorKind::Fenced, "another process is truncating the log at the same time");
        if let Created::Existed(existing) = self.store.create(&boundary_path(boundary.number), bytes)?
            && unseal::<Boundary>(&existing)? != boundary
        {
            return Err(concurrent_sweep());
        }
        if read_boundary(&self.store)? != boundary {
            return Err(concurrent_sweep());
        }
        self.prune(boundary);
        Ok(())
    }

    /// Adds `dropped` records from another place to the known ones. They have no checksums, so the boundary must not be moved afterwards.
    pub(crate) fn add_dropped(&mut self, dropped: BTreeMap<u64, R>) {
        let dropped = dropped.into_iter().map(|record| (record, Default::default()));
        let known = std::mem::take(&mut self.records).into_iter().zip(std::mem::take(&mut self.marks));
        let all = BTreeMap::from_iter(dropped.chain(known).map(|entry| (entry.0.0, entry)));
        (self.records, self.marks) = all.into_values().unzip();
    }

    /// Forgets the records that `boundary` drops.
    fn prune(&mut self, boundary: Boundary) {
        if boundary == self.boundary {
            return;
        }
        let mut marks = std::mem::take(&mut self.marks).into_iter();
        self.records.retain(|(number, _)| {
            let mark = marks.next().expect("each record has a mark");
            let is_retained = !boundary.drops(*number);
            if is_retained {
                self.marks.push(mark);
            }
            is_retained
        });
        self.boundary = boundary;
    }

    /// The paths of the records that the boundary drops, and those of older boundaries.
    pub fn dropped(&self) -> Result<Dropped> {
        let paths = |folder: &str, is_dropped: &dyn Fn(u64) -> bool| -> Result<Vec<String>> {
            let paths = self.store.list(folder)?.into_iter().map(|entry| entry.path);
            Ok(paths.filter(|path| number_of(path).is_some_and(is_dropped)).collect())
        };
        Ok(Dropped {
            records: paths("log", &|number| self.boundary.drops(number))?,
            boundaries: paths("gc", &|number| number < self.boundary.number)?,
        })
    }

    /// Deletes the [dropped](Self::dropped) records and boundaries. Returns the number of records.
    pub fn delete_dropped(&self) -> Result<u64> {
        let Dropped { records, boundaries } = self.dropped()?;
        records.iter().chain(&boundaries).try_for_each(|path| self.store.delete(path))?;
        Ok(records.len() as u64)
    }
}

/// The paths of a journal's objects that no reader needs.
pub struct Dropped {
    /// Records that the boundary drops.
    pub records: Vec<String>,
    /// Earlier boundaries.
    pub boundaries: Vec<String>,
}

/// Reads the boundary that is in force: the greatest.
fn read_boundary(store: &Store) -> Result<Boundary> {
    loop {
        let entries = store.list("gc")?;
        let Some(number) = entries.iter().filter_map(|entry| number_of(&entry.path)).max() else {
            return Ok(Boundary::default());
        };
        let path = boundary_path(number);
        // a boundary is deleted only after a greater one was written
        let Some(bytes) = store.get_within(&path, RECORD_BYTES_MAX)? else { continue };
        let boundary: Boundary = unseal(&bytes).map_err(|error| store.about(&path, error))?;
        let ordered = boundary.kept.windows(2).all(|two| two[0].0 < two[1].0);
        if boundary.number != number || !ordered || boundary.kept.last().is_some_and(|(kept, _)| *kept > number) {
            return Err(
                store.about(&path, Error::corrupt("the truncation boundary does not match its position in the log"))
            );
        }
        return Ok(boundary);
    }
}

/// Path of record `number`.
fn path(number: u64) -> String {
    format!("log/{number:020}.json")
}

/// Path of boundary `number`.
fn boundary_path(number: u64) -> String {
    format!("gc/{number:020}.json")
}

/// Parses the number from a path made by [`path`] or [`boundary_path`].
fn number_of(path: &str) -> Option<u64> {
    let digits = path.rsplit('/').next()?.strip_suffix(".json")?;
    let number = digits.parse().ok().filter(|_| digits.len() == 20);
    // no log grows that long, and the bound keeps later additions from overflowing
    number.filter(|number| (1..u64::MAX / 2).contains(number))
}
