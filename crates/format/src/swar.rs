//! SWAR (SIMD within a register): byte search in 64-bit words, for strings too short to amortize a call to `memchr`.

/// The highest bit of each byte of `chunk` that equals `byte`.
#[inline(always)]
pub fn equal_bytes(chunk: u64, byte: u8) -> u64 {
    const LOW: u64 = 0x7f7f_7f7f_7f7f_7f7f;
    let different = chunk ^ u64::from_ne_bytes([byte; 8]);
    // No carry leaves a byte: its low bits are 7, and so are those of LOW.
    !(((different & LOW) + LOW) | different | LOW)
}
