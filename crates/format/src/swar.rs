//! Kernels for short strings, which handle several bytes in one word (SWAR, SIMD within a register). A call of `memchr` or `memcpy`
//! would not pay for them, and a loop over their bytes would mispredict where they end.

/// The highest bit of each byte of `chunk` that equals `byte`.
#[inline(always)]
pub fn equal_bytes(chunk: u64, byte: u8) -> u64 {
    const LOW: u64 = 0x7f7f_7f7f_7f7f_7f7f;
    let different = chunk ^ u64::from_ne_bytes([byte; 8]);
    // No carry leaves a byte: its low bits are 7, and so are those of LOW.
    !(((different & LOW) + LOW) | different | LOW)
}

/// The digit 0 in each byte.
pub(crate) const ZEROS: u64 = u64::from_ne_bytes([b'0'; 8]);

/// The eight decimal digits of `number`, which is below 10^8, as values from 0 to 9. The lowest byte has the first digit.
#[inline(always)]
pub(crate) fn split_digits(number: u32) -> u64 {
    // Each step divides all lanes at once, by a multiplication that is exact in their range.
    let fours = u64::from(number / 10_000) | (u64::from(number % 10_000) << 32);
    let hundreds = ((fours * 10_486) >> 20) & 0x7f_0000_007f;
    let pairs = hundreds | ((fours - hundreds * 100) << 16);
    let tens = ((pairs * 103) >> 10) & 0x000f_000f_000f_000f;
    tens | ((pairs - tens * 10) << 8)
}

/// Parses the lowest `length` bytes of `chunk`, from 1 to 8, as a decimal number. None if one is not a digit.
#[inline(always)]
pub(crate) fn parse_digits(chunk: u64, length: usize) -> Option<u64> {
    let digits = (chunk ^ ZEROS) << (64 - 8 * length);
    // adding 0x76 sets the highest bit of a byte above 9
    if (digits.wrapping_add(0x7676_7676_7676_7676) | digits) & 0x8080_8080_8080_8080 != 0 {
        return None;
    }
    let pairs = (digits.wrapping_mul((10 << 8) + 1) >> 8) & 0x00ff_00ff_00ff_00ff;
    let fours = (pairs.wrapping_mul((100 << 16) + 1) >> 16) & 0xffff_0000_ffff;
    Some(fours.wrapping_mul((10_000 << 32) + 1) >> 32)
}

/// Appends the first `length` bytes of `chunk`. Copying all of it takes neither a call nor a branch on the length.
#[inline(always)]
pub(crate) fn append_chunk<const N: usize>(out: &mut Vec<u8>, chunk: &[u8; N], length: usize) {
    let end = out.len() + length;
    out.extend_from_slice(chunk);
    out.truncate(end);
}

/// The capacity that [`append_prefix`] may use beyond the bytes that it appends.
pub const SPARE_BYTES: usize = 64;

/// Appends `bytes[..length]`. This is fastest if `bytes` go on after that.
#[inline(always)]
pub fn append_prefix(out: &mut Vec<u8>, bytes: &[u8], length: usize) {
    match (bytes.first_chunk::<16>(), bytes.first_chunk::<SPARE_BYTES>()) {
        (Some(chunk), _) if length <= chunk.len() => append_chunk(out, chunk, length),
        (_, Some(chunk)) if length <= chunk.len() => append_chunk(out, chunk, length),
        _ => out.extend_from_slice(&bytes[..length]),
    }
}
