//! The dates and times that a schema stores as integers, and the names that Kafka Connect and Debezium have for them and for decimals.

use arrow::datatypes::TimeUnit;

/// The name of Kafka Connect's logical type of decimals.
pub(crate) const DECIMAL: &str = "org.apache.kafka.connect.data.Decimal";

/// The time that an integer stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Meaning {
    Date,
    Time(TimeUnit),
    Timestamp(TimeUnit),
}

impl Meaning {
    /// The meaning of the logical type `name`, such as `io.debezium.time.MicroTime`.
    pub(crate) fn of_connect_name(name: &str) -> Option<Meaning> {
        use TimeUnit::{Microsecond, Millisecond, Nanosecond};
        Some(match connect_time_name(name)? {
            "Date" => Meaning::Date,
            "Time" => Meaning::Time(Millisecond),
            "MicroTime" => Meaning::Time(Microsecond),
            "NanoTime" => Meaning::Time(Nanosecond),
            "Timestamp" => Meaning::Timestamp(Millisecond),
            "MicroTimestamp" => Meaning::Timestamp(Microsecond),
            "NanoTimestamp" => Meaning::Timestamp(Nanosecond),
            _ => return None,
        })
    }

    /// The type in SQL, without a precision.
    pub(crate) fn sql_name(self) -> &'static str {
        match self {
            Meaning::Date => "DATE",
            Meaning::Time(_) => "TIME",
            Meaning::Timestamp(_) => "TIMESTAMP",
        }
    }
}

/// The logical type `name` without its package, if it is one of dates or times. Some of these are stored as text.
pub(crate) fn connect_time_name(name: &str) -> Option<&str> {
    let connect = name.strip_prefix("org.apache.kafka.connect.data.").filter(|name| *name != "Decimal");
    name.strip_prefix("io.debezium.time.").or(connect)
}
