//! Chooses the partitions of records.
//!
//! A record with a key goes to the partition that Kafka's Java client would choose, so that topics written by both can be
//! joined by partition.

use arrow::array::BinaryArray;

/// Method of choosing partitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Partitioner {
    /// By the hash of the key. Records without a key go to one partition for each batch, in turn.
    Default,
    /// Each record to the next partition.
    RoundRobin,
    /// All records of a worker to one partition.
    Fixed,
}

/// A partitioner with its state: the partition that is next.
#[derive(Debug)]
pub(crate) struct PartitionAssigner {
    partitioner: Partitioner,
    partitions: usize,
    /// Keys are spread over so many of the first partitions.
    key_partitions: usize,
    turn: usize,
}

impl PartitionAssigner {
    /// Spreads records over `partitions` (at least one), beginning with partition `turn`.
    pub(crate) fn new(partitioner: Partitioner, partitions: usize, turn: usize) -> Self {
        PartitionAssigner { partitioner, partitions, key_partitions: partitions, turn: turn % partitions }
    }

    /// Spreads keys over the first `count` partitions only, if that is given.
    pub(crate) fn with_keys_in(self, count: Option<usize>) -> Self {
        PartitionAssigner { key_partitions: count.unwrap_or(self.partitions), ..self }
    }

    /// Uses new partitions for the records that no key places.
    pub(crate) fn grow_to(&mut self, partitions: usize) {
        self.partitions = self.partitions.max(partitions);
    }

    /// The partition of each of `rows` records, which have these keys, if any.
    pub(crate) fn partitions_of(&mut self, rows: usize, keys: Option<&BinaryArray>) -> Vec<u32> {
        let turn = self.turn;
        match (self.partitioner, keys) {
            (Partitioner::RoundRobin, _) => {
                self.turn = (turn + rows) % self.partitions;
                (turn..turn + rows).map(|row| (row % self.partitions) as u32).collect()
            }
            (Partitioner::Fixed, _) => vec![turn as u32; rows],
            (Partitioner::Default, None) => {
                self.turn = (turn + 1) % self.partitions;
                vec![turn as u32; rows]
            }
            (Partitioner::Default, Some(keys)) => {
                self.turn = (turn + 1) % self.partitions;
                keys.iter().map(|key| key.map_or(turn as u32, |key| partition_of(key, self.key_partitions))).collect()
            }
        }
    }
}

/// The partition of a key, as Kafka's `DefaultPartitioner` chooses it.
pub(crate) fn partition_of(key: &[u8], partitions: usize) -> u32 {
    (murmur2(key) & 0x7fff_ffff) % partitions as u32
}

/// Kafka's murmur2: Austin Appleby's 32-bit hash, seed 0x9747b28c.
fn murmur2(data: &[u8]) -> u32 {
    const M: u32 = 0x5bd1_e995;
    let mut hash = 0x9747_b28c ^ data.len() as u32;
    let (words, tail) = data.as_chunks::<4>();
    for word in words {
        let mut mixed = u32::from_le_bytes(*word).wrapping_mul(M);
        mixed ^= mixed >> 24;
        hash = hash.wrapping_mul(M) ^ mixed.wrapping_mul(M);
    }
    if !tail.is_empty() {
        hash ^= tail.iter().rev().fold(0, |word, &byte| word << 8 | u32::from(byte));
        hash = hash.wrapping_mul(M);
    }
    hash ^= hash >> 13;
    hash = hash.wrapping_mul(M);
    hash ^ hash >> 15
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The vectors of Apache Kafka's `UtilsTest.testMurmur2` (clients/src/test/java/org/apache/kafka/common/utils).
    #[test]
    fn murmur2_matches_kafka() {
        for (text, hash) in [
            ("21", -973_932_308),
            ("foobar", -790_332_482),
            ("a-little-bit-long-string", -985_981_536),
            ("a-little-bit-longer-string", -1_486_304_829),
            ("lkjh234lh9fiuh90y23oiuhsafujhadof229phr9h19h89h8", -58_897_971),
            ("abc", 479_470_107),
        ] {
            assert_eq!(murmur2(text.as_bytes()).cast_signed(), hash, "{text}");
        }
    }

    #[test]
    fn keyless_records_are_sticky_and_round_robin_continues() {
        let keys = BinaryArray::from(vec![Some(b"foobar".as_slice()), None]);
        let mut sticky = PartitionAssigner::new(Partitioner::Default, 3, 4);
        assert_eq!(sticky.partitions_of(2, None), [1, 1]);
        assert_eq!(sticky.partitions_of(2, Some(&keys)), [(-790_332_482_i32 & 0x7fff_ffff) as u32 % 3, 2]);
        assert_eq!(sticky.partitions_of(1, None), [0]);
        let mut round_robin = PartitionAssigner::new(Partitioner::RoundRobin, 3, 1);
        assert_eq!(round_robin.partitions_of(4, None), [1, 2, 0, 1]);
        assert_eq!(round_robin.partitions_of(2, Some(&keys)), [2, 0]);
        let mut fixed = PartitionAssigner::new(Partitioner::Fixed, 3, 5);
        assert_eq!([fixed.partitions_of(2, None), fixed.partitions_of(2, Some(&keys))], [[2, 2], [2, 2]]);
    }
}
