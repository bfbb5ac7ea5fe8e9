//! Record batches, the unit that Kafka's producers send and its logs keep (message format 2).
//!
//! The broker parses a batch's header and compares its checksum. Records stay as they are, compressed or not; only a lookup by time reads
//! them. The broker writes two fields, the base offset and the leader epoch, which the checksum leaves out for that purpose. It creates one
//! kind of batch itself: the marker that ends a transaction.

use crate::protocol::{ApiResult, ErrorCode};
use std::io::{BufReader, Read};

/// Size of a batch's header.
pub const HEADER_BYTES: usize = 61;

/// Size of the fields up to and including the batch's length, which that length does not count.
const BEFORE_LENGTH: usize = 12;
/// Offset of the first byte that the checksum covers.
const CHECKED_FROM: usize = 21;
const FORMAT: u8 = 2;
const COMPRESSION: i16 = 0x07;
const TRANSACTIONAL: i16 = 0x10;
const CONTROL: i16 = 0x20;

/// Fields of a batch's header.
#[derive(Debug, Clone, Copy)]
pub struct Header {
    /// Size of the whole batch, including the header.
    pub bytes: usize,
    pub base_offset: i64,
    /// Number of offsets that the batch takes; at least 1.
    pub offsets: i64,
    pub max_timestamp: i64,
    /// Negative if the producer is not idempotent.
    pub producer_id: i64,
    pub producer_epoch: i16,
    pub base_sequence: i32,
    attributes: i16,
}

impl Header {
    pub fn is_transactional(&self) -> bool {
        self.attributes & TRANSACTIONAL != 0
    }

    pub fn is_control(&self) -> bool {
        self.attributes & CONTROL != 0
    }

    /// The sequence number of the last record; numbers wrap to 0 after `i32::MAX`.
    pub fn last_sequence(&self) -> i32 {
        self.base_sequence.wrapping_add((self.offsets - 1) as i32) & i32::MAX
    }
}

fn field<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    bytes[at..at + N].try_into().expect("the slice has N bytes")
}

/// Splits the first batch from `bytes`, after checking that it is whole and undamaged.
pub fn split_first(bytes: &[u8]) -> ApiResult<(Header, &[u8], &[u8])> {
    if bytes.len() < HEADER_BYTES {
        return Err(ErrorCode::CorruptMessage);
    }
    if bytes[16] != FORMAT {
        return Err(ErrorCode::UnsupportedForMessageFormat);
    }
    let length = usize::try_from(i32::from_be_bytes(field(bytes, 8))).map_err(|_| ErrorCode::CorruptMessage)?;
    let (batch, rest) = bytes.split_at_checked(length + BEFORE_LENGTH).ok_or(ErrorCode::CorruptMessage)?;
    if batch.len() < HEADER_BYTES || crc32c::crc32c(&batch[CHECKED_FROM..]) != u32::from_be_bytes(field(batch, 17)) {
        return Err(ErrorCode::CorruptMessage);
    }
    let offsets = i64::from(i32::from_be_bytes(field(batch, 23))) + 1;
    if offsets < 1 || offsets != i64::from(i32::from_be_bytes(field(batch, 57))) {
        return Err(ErrorCode::InvalidRecord);
    }
    let header = Header {
        bytes: batch.len(),
        base_offset: i64::from_be_bytes(field(batch, 0)),
        offsets,
        max_timestamp: i64::from_be_bytes(field(batch, 35)),
        producer_id: i64::from_be_bytes(field(batch, 43)),
        producer_epoch: i16::from_be_bytes(field(batch, 51)),
        base_sequence: i32::from_be_bytes(field(batch, 53)),
        attributes: i16::from_be_bytes(field(batch, 21)),
    };
    Ok((header, batch, rest))
}

/// Java's clients begin Snappy data with this and two version numbers, and then send it in blocks. Other clients send one bare block.
const SNAPPY_MAGIC: &[u8] = b"\x82SNAPPY\0";
const SNAPPY_HEAD_BYTES: usize = 16;

/// Size limit of a batch's records after decompression.
const DECOMPRESSED_BYTES_MAX: u64 = 1 << 30;

/// Finds the first record of a stored `batch` that is not older than `timestamp`; returns its offset and timestamp.
/// None if there is no such record, or if the records cannot be read.
pub fn first_from(batch: &[u8], timestamp: i64) -> Option<(i64, i64)> {
    let base_offset = i64::from_be_bytes(field(batch, 0));
    let base_timestamp = i64::from_be_bytes(field(batch, 27));
    let mut records = BufReader::new(decompress(batch)?.take(DECOMPRESSED_BYTES_MAX));
    for _ in 0..i32::from_be_bytes(field(batch, 57)) {
        let length = u64::try_from(varint(&mut records)?).ok()?;
        // the attributes, an unused byte, come before the timestamp
        let mut record = records.by_ref().take(length);
        std::io::copy(&mut record.by_ref().take(1), &mut std::io::sink()).ok()?;
        let (later, place) = (varint(&mut record)?, varint(&mut record)?);
        std::io::copy(&mut record, &mut std::io::sink()).ok()?;
        let own = base_timestamp.checked_add(later)?;
        if own >= timestamp {
            return Some((base_offset + place, own));
        }
    }
    None
}

/// Decompresses the records of `batch`.
fn decompress(batch: &[u8]) -> Option<Box<dyn Read + '_>> {
    let records = &batch[HEADER_BYTES..];
    Some(match i16::from_be_bytes(field(batch, 21)) & COMPRESSION {
        0 => Box::new(records),
        1 => Box::new(flate2::read::GzDecoder::new(records)),
        2 => Box::new(std::io::Cursor::new(without_snappy(records)?)),
        3 => Box::new(lz4_flex::frame::FrameDecoder::new(records)),
        4 => Box::new(zstd::Decoder::new(records).ok()?),
        _ => return None,
    })
}

fn without_snappy(records: &[u8]) -> Option<Vec<u8>> {
    let block = |bytes: &[u8]| {
        let length = snap::raw::decompress_len(bytes).ok()?;
        if length as u64 > DECOMPRESSED_BYTES_MAX {
            return None;
        }
        snap::raw::Decoder::new().decompress_vec(bytes).ok()
    };
    if !records.starts_with(SNAPPY_MAGIC) {
        return block(records);
    }
    let (mut rest, mut whole) = (records.get(SNAPPY_HEAD_BYTES..)?, Vec::new());
    while let Some((length, after)) = rest.split_first_chunk() {
        let (packed, after) = after.split_at_checked(usize::try_from(i32::from_be_bytes(*length)).ok()?)?;
        whole.extend(block(packed)?);
        rest = after;
    }
    Some(whole)
}

/// Reads a variable-size integer in zigzag encoding.
fn varint(bytes: &mut impl Read) -> Option<i64> {
    let mut value = 0_u64;
    for shift in (0..70).step_by(7) {
        let mut byte = [0];
        bytes.read_exact(&mut byte).ok()?;
        value |= u64::from(byte[0] & 0x7f).checked_shl(shift)?;
        if byte[0] < 0x80 {
            return Some((value >> 1).cast_signed() ^ -(value & 1).cast_signed());
        }
    }
    None
}

/// Copies `batch` and sets its base offset.
pub fn with_base_offset(batch: &[u8], base_offset: i64) -> Box<[u8]> {
    let mut stored: Box<[u8]> = batch.into();
    stored[..8].copy_from_slice(&base_offset.to_be_bytes());
    stored[12..16].fill(0);
    stored
}

/// True if a control batch marks an abort. A log remembers only these markers.
pub fn is_abort(batch: &[u8]) -> bool {
    // The header is followed by length, attributes, two deltas and the key's length, one byte each; then by the marker's version and type.
    batch.get(HEADER_BYTES + 7..HEADER_BYTES + 9) == Some(&[0, 0])
}

/// Builds the marker that ends a producer's transaction in one partition.
pub fn marker(producer_id: i64, producer_epoch: i16, commit: bool, timestamp: i64) -> Vec<u8> {
    let version_and_type = [0, 0, 0, u8::from(commit)];
    let coordinator_epoch = [0; 4];
    // Lengths are in zigzag encoding: 8 means 4 bytes, 12 means 6 bytes.
    let record = [&[0, 0, 0, 8][..], &version_and_type, &[12, 0, 0], &coordinator_epoch, &[0]].concat();
    let checked = [
        &(TRANSACTIONAL | CONTROL).to_be_bytes()[..],
        &0i32.to_be_bytes(), // the last offset's delta
        &timestamp.to_be_bytes(),
        &timestamp.to_be_bytes(),
        &producer_id.to_be_bytes(),
        &producer_epoch.to_be_bytes(),
        &(-1i32).to_be_bytes(), // markers have no sequence
        &1i32.to_be_bytes(),
        &[(record.len() as u8) << 1],
        &record,
    ]
    .concat();
    let length = (CHECKED_FROM - BEFORE_LENGTH + checked.len()) as i32;
    [&[0; 8][..], &length.to_be_bytes(), &[0; 4], &[FORMAT], &crc32c::crc32c(&checked).to_be_bytes(), &checked].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marker_batch_records_commit_or_abort() {
        for commit in [false, true] {
            let bytes = marker(7, 3, commit, 1_000);
            let (header, batch, rest) = split_first(&bytes).expect("a whole batch");
            assert!(header.is_control() && header.is_transactional() && rest.is_empty());
            assert_eq!((header.producer_id, header.producer_epoch, header.offsets), (7, 3, 1));
            assert_eq!(is_abort(batch), !commit);
        }
    }

    #[test]
    fn truncated_or_corrupt_batch_is_rejected() {
        let whole = marker(7, 3, true, 1_000);
        for length in 0..whole.len() {
            assert!(split_first(&whole[..length]).is_err(), "cut at {length}");
        }
        for at in (8..12).chain(16..whole.len()) {
            let mut changed = whole.clone();
            changed[at] ^= 0x80;
            assert!(split_first(&changed).is_err(), "changed at {at}");
        }
    }
}
