//! The options that the change streams of all databases have.

use highwater_connector::{OptionSpec, Preset, Takes};

/// `scan.changes`: the kinds of changes that are read.
pub const CHANGES: OptionSpec = OptionSpec::reading(
    "scan.changes",
    Takes::Choice(&["all", "inserts"]),
    Preset::Is("all"),
    "with `inserts` updates and deletions are left out, and rows are never retracted: for tables of events",
);

/// `scan.truncate`: the treatment of TRUNCATE.
pub const TRUNCATE: OptionSpec = OptionSpec::reading(
    "scan.truncate",
    Takes::Choice(&["fail", "ignore"]),
    Preset::Is("fail"),
    "whether a `TRUNCATE` ends the pipeline, or its rows stay in the results",
);

/// `heartbeat.interval`: how often the cursor of an idle table moves.
pub const HEARTBEAT: OptionSpec = OptionSpec::reading(
    "heartbeat.interval",
    Takes::Duration,
    Preset::Is("10 s"),
    "how often the position in the server's log moves on while only other tables change",
);
