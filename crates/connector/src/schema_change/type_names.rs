//! Compares column types by their names in PostgreSQL and MySQL.

/// The values that a type holds, as far as they can be compared with another's.
#[derive(PartialEq, Eq)]
enum Capacity {
    Integer {
        bits: u32,
        is_signed: bool,
    },
    Decimal {
        whole_digits: i64,
        scale: i64,
    },
    Float {
        bits: u32,
    },
    /// With the rest of the name, such as a character set.
    Text {
        length: i64,
        suffix: String,
    },
    Bytes {
        length: i64,
    },
    Date,
    Timestamp {
        digits: i64,
    },
    Other(String),
}

impl Capacity {
    fn of(name: &str) -> Capacity {
        let name = name.replace("character varying", "varchar").replace(" without time zone", "").replace(", ", ",");
        let name = name.replace("timestamp with time zone", "timestamptz");
        let (head, suffix) = name.split_once(' ').unwrap_or((&name, ""));
        let mut parts = head.split(['(', ',', ')']);
        let base = parts.next().unwrap_or_default();
        let numbers: Vec<i64> = parts.filter_map(|part| part.parse().ok()).collect();
        let length = numbers.first().copied().unwrap_or(i64::MAX);
        let integer = |bits| Capacity::Integer { bits, is_signed: !suffix.contains("unsigned") };
        let text = |length| Capacity::Text { length, suffix: suffix.to_owned() };
        match base {
            _ if name.ends_with("[]") => Capacity::Other(name.clone()),
            "tinyint" => integer(8),
            "smallint" => integer(16),
            "mediumint" => integer(24),
            "int" | "integer" => integer(32),
            "bigint" => integer(64),
            "numeric" | "decimal" if !numbers.is_empty() && suffix.is_empty() => {
                let scale = numbers.get(1).copied().unwrap_or(0);
                Capacity::Decimal { whole_digits: length - scale, scale }
            }
            "real" | "float" if numbers.is_empty() => Capacity::Float { bits: 32 },
            "double" if numbers.is_empty() => Capacity::Float { bits: 64 },
            "varchar" | "longtext" => text(length),
            "text" => text(i64::MAX - 2),
            "mediumtext" => text(i64::MAX - 1),
            "varbinary" | "longblob" => Capacity::Bytes { length },
            "blob" => Capacity::Bytes { length: 1 << 16 },
            "mediumblob" => Capacity::Bytes { length: 1 << 24 },
            "date" => Capacity::Date,
            "datetime" => Capacity::Timestamp { digits: numbers.first().copied().unwrap_or(0) },
            "timestamp" if name == "timestamp" => Capacity::Timestamp { digits: 6 },
            _ => Capacity::Other(name.clone()),
        }
    }
}

/// True if type `new` is known to hold all values of type `old`, and others.
pub fn is_wider(new: &str, old: &str) -> bool {
    use Capacity::*;
    match (Capacity::of(new), Capacity::of(old)) {
        (new, old) if new == old => false,
        (Integer { bits, is_signed }, Integer { bits: old_bits, is_signed: was_signed }) => {
            bits > old_bits && (is_signed || !was_signed)
        }
        (Decimal { whole_digits, scale }, Decimal { whole_digits: old_digits, scale: old_scale }) => {
            whole_digits >= old_digits && scale >= old_scale
        }
        (Float { bits }, Float { bits: old_bits }) => bits > old_bits,
        (Text { length, suffix }, Text { length: old_length, suffix: old_suffix }) => {
            length > old_length && suffix == old_suffix
        }
        (Bytes { length }, Bytes { length: old_length }) => length > old_length,
        (Timestamp { digits }, Timestamp { digits: old_digits }) => digits > old_digits,
        (Timestamp { .. }, Date) => true,
        (Other(new), Other(old)) => {
            old.starts_with("enum(") && new.starts_with(&format!("{},", old.trim_end_matches(')')))
        }
        _ => false,
    }
}

/// True if a column of type `existing` holds all values of type `wanted`, and shows them in the same way.
pub fn can_stand_for(existing: &str, wanted: &str) -> bool {
    match (Capacity::of(existing), Capacity::of(wanted)) {
        (existing, wanted) if existing == wanted => true,
        (Capacity::Integer { .. } | Capacity::Text { .. } | Capacity::Bytes { .. }, _) => is_wider(existing, wanted),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wider_type_holds_all_values_of_the_narrower_one() {
        for (wide, narrow) in [
            ("character varying(50)", "varchar(5)"),
            ("text", "character varying(5000)"),
            ("bigint", "int unsigned"),
            ("numeric(8, 4)", "numeric(6,2)"),
            ("double precision", "real"),
            ("timestamp without time zone", "date"),
            ("enum('a','b')", "enum('a')"),
        ] {
            assert!(is_wider(wide, narrow) && !is_wider(narrow, wide), "{wide}");
        }
        for (one, other) in [("bigint unsigned", "int"), ("numeric(6,4)", "numeric(6,2)"), ("text", "varchar(5)[]")] {
            assert!(!is_wider(one, other) && !is_wider(other, one), "{one}");
        }
    }
}
