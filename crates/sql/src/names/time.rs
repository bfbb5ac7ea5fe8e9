//! Time in queries: the clock, processing time as event time, and the local time zone.

pub(crate) mod clock;
pub(crate) mod processing_time;
pub(crate) mod time_zone;
