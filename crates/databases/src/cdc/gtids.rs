//! MySQL's global transaction identifiers, which are the same on all servers that have a transaction.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;

/// The UUID of the server on which transactions were first committed, and their tag, which is mostly empty.
type Origin = (u128, String);

/// Identifies a transaction.
#[derive(Debug, Clone)]
pub struct Gtid {
    origin: Origin,
    number: u64,
}

impl Gtid {
    pub fn new(uuid: [u8; 16], tag: &str, number: u64) -> Self {
        Gtid { origin: (u128::from_be_bytes(uuid), tag.to_owned()), number }
    }
}

/// A set of transactions: for each origin ascending ranges of numbers, which do not touch each other.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GtidSet(BTreeMap<Origin, Vec<Range<u64>>>);

impl GtidSet {
    /// Reads a set as the server writes it: `UUID:1-5:7:tag:1-3,UUID:1`.
    pub fn parse(text: &str) -> Option<Self> {
        let mut set = GtidSet::default();
        for of_server in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
            let mut parts = of_server.split(':');
            let mut origin = (u128::from_str_radix(&parts.next()?.replace('-', ""), 16).ok()?, String::new());
            for part in parts {
                if part.starts_with(|first: char| first.is_ascii_digit()) {
                    let (first, last) = part.split_once('-').unwrap_or((part, part));
                    set.add(&origin, first.parse().ok()?..last.parse::<u64>().ok()?.checked_add(1)?);
                } else {
                    part.clone_into(&mut origin.1);
                }
            }
        }
        Some(set)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn contains(&self, gtid: &Gtid) -> bool {
        let Some(ranges) = self.0.get(&gtid.origin) else { return false };
        let found = ranges.get(ranges.partition_point(|range| range.end <= gtid.number));
        found.is_some_and(|range| range.contains(&gtid.number))
    }

    pub fn insert(&mut self, gtid: &Gtid) {
        self.add(&gtid.origin, gtid.number..gtid.number.saturating_add(1));
    }

    /// Adds the transactions of `other`.
    pub fn extend(&mut self, other: &GtidSet) {
        other.ranges().for_each(|(origin, range)| self.add(origin, range));
    }

    /// The transactions that `other` lacks.
    pub fn without(&self, other: &GtidSet) -> GtidSet {
        let mut rest = GtidSet::default();
        for (origin, mut range) in self.ranges() {
            for hole in other.0.get(origin).into_iter().flatten() {
                rest.add(origin, range.start..hole.start.min(range.end));
                range.start = range.start.max(hole.end);
            }
            rest.add(origin, range);
        }
        rest
    }

    fn ranges(&self) -> impl Iterator<Item = (&Origin, Range<u64>)> {
        self.0.iter().flat_map(|(origin, ranges)| ranges.iter().map(move |range| (origin, range.clone())))
    }

    fn add(&mut self, origin: &Origin, new: Range<u64>) {
        if new.is_empty() {
            return;
        }
        let ranges = self.0.entry(origin.clone()).or_default();
        let touched = ranges.partition_point(|range| range.end < new.start)
            ..ranges.partition_point(|range| range.start <= new.end);
        let merged =
            ranges[touched.clone()].iter().fold(new, |all, one| all.start.min(one.start)..all.end.max(one.end));
        ranges.splice(touched, [merged]);
    }
}

/// A form that the server takes, without spaces.
impl fmt::Display for GtidSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, ((uuid, tag), ranges)) in self.0.iter().enumerate() {
            let (comma, hex) = (if number == 0 { "" } else { "," }, format!("{uuid:032x}"));
            write!(f, "{comma}{}-{}-{}-{}-{}", &hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..])?;
            if !tag.is_empty() {
                write!(f, ":{tag}")?;
            }
            for range in ranges {
                write!(f, ":{}", range.start)?;
                if range.end - range.start > 1 {
                    write!(f, "-{}", range.end - 1)?;
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: &str = "0a11fa47-71ca-11e1-9e33-c80aa9429562";
    const B: &str = "3e11fa47-71ca-11e1-9e33-c80aa9429562";

    #[test]
    fn the_servers_text_is_read_and_written() {
        let set = GtidSet::parse(&format!("{B}:4-9:1-3:11,\n{A}:5:daily:1-2")).unwrap();
        assert_eq!(set.to_string(), format!("{A}:5,{A}:daily:1-2,{B}:1-9:11"));
        assert_eq!(GtidSet::parse(&set.to_string()), Some(set));
        assert!(GtidSet::parse("").unwrap().is_empty());
        assert_eq!(GtidSet::parse(&format!("{A}:1-x")), None);
    }

    #[test]
    fn all_small_sets_behave_as_their_bits_do() {
        let gtid = |number: u64| Gtid::new([1; 16], "", number);
        let set_of = |bits: u32| {
            let mut set = GtidSet::default();
            [3, 0, 6, 1, 5, 2, 4].iter().filter(|bit| bits >> **bit & 1 == 1).for_each(|bit| set.insert(&gtid(*bit)));
            set
        };
        for (one, other) in (0..128).flat_map(|one| (0..128).map(move |other| (one, other))) {
            let mut set = set_of(one);
            assert!((0..8).all(|bit| set.contains(&gtid(bit)) == (one >> bit & 1 == 1)));
            assert_eq!(set.without(&set_of(other)), set_of(one & !other));
            set.extend(&set_of(other));
            assert_eq!(set, set_of(one | other));
        }
    }
}
