//! The header of one of timely's frames.

use timely::communication::networking::MessageHeader;

/// Six numbers, most significant byte first: channel, source, first target, end of targets, length, sequence number.
pub(super) const HEADER: usize = 48;

/// Timely's own parser wants the whole frame.
pub(super) fn parse_header(bytes: &[u8; HEADER]) -> MessageHeader {
    let (numbers, _) = bytes.as_chunks();
    let [channel, source, target_lower, target_upper, length, seqno] =
        std::array::from_fn(|index| usize::try_from(u64::from_be_bytes(numbers[index])).unwrap_or(usize::MAX));
    MessageHeader { channel, source, target_lower, target_upper, length, seqno }
}
