//! Durable state of a pipeline: objects in a store, and one log that records which of them are committed.
//!
//! ```text
//! <store>/<pipeline>/log/00000000000000000042.json        the pipeline's log: numbered records, each created once
//! <store>/<pipeline>/gc/00000000000000000030.json         boundary: records up to it may be deleted; the last one counts
//! <store>/<pipeline>/g7/e1042/manifest-<hash>.json        manifest of a checkpoint
//! <store>/<pipeline>/g7/e1042/…                           objects that workers wrote for it; later checkpoints share them
//! <store>/<pipeline>/g8/e0/feed-3.f57.json                epochs for follower 57, which becomes generation 8 if it takes over
//! <store>/<pipeline>/savepoints/<name>/…                  a savepoint: a checkpoint with all of its objects
//! <store>/<pipeline>/reservations/<hash>.json             something that a source keeps outside, such as a replication slot
//! <store>/<pipeline>/gaps/7-<hash>                        a table in which generation 7 has found changes missing
//! <store>/<pipeline>/repairs/<nonce>.json                 a request to repair copies of a mirror
//! <store>/<pipeline>/starts/1043-<hash>.json              the start position of a table that no checkpoint has yet
//! <store>/<pipeline>/worked/<hash>                        the last version of the definition that has worked
//! <store>/<pipeline>/control/…                            requests to a running generation
//! ```
//! The store needs only four operations: create if absent, read, list, delete. So the log is the only thing that two
//! processes can contend for, and its order resolves all races. A checkpoint is committed when its record is in the
//! log. The `Start` record of a newer generation fences the older ones.
//!
//! Stored bytes are not trusted: their size is limited, their checksum is compared before they are parsed, and paths in them cannot leave
//! the pipeline's folder. A damaged or missing object is [`ErrorKind::Corrupt`](highwater_core::error::ErrorKind::Corrupt), with the object's name.

pub mod control;
pub mod decide;
pub mod feed;
pub mod gaps;
pub mod history;
pub mod incarnations;
pub mod journal;
pub mod legacy;
pub mod log;
pub mod manifest;
pub mod markers;
mod matching;
pub mod object;
pub mod old_records;
mod pack;
pub mod pins;
pub mod probation;
pub mod repairs;
pub mod reservations;
pub mod savepoint;
pub mod schemas;
pub mod seal;
pub mod shared_views;
pub mod sink_keys;
pub mod skipped;
pub mod spilled;
pub mod sstable;
pub mod starts;
pub mod store;
pub mod sweep;
pub mod unnamed;
pub mod worked;
