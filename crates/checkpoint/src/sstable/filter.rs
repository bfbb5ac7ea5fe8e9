//! A split-block Bloom filter of tokens.
//!
//! Tokens are hashes already. A token's place in the filter's range chooses its block, so sorted tokens walk through the filter in order,
//! and its lowest 40 bits choose one bit in each of the block's 8 words.

use highwater_core::state::records::{Token, TokenRange};

/// Gives about 1 false positive in 400. Each one costs a read from the disk.
const BITS_PER_TOKEN: usize = 14;

/// Size of a block.
pub const BLOCK_BYTES: usize = 32;

/// The filter of one SSTable.
pub struct Filter {
    /// The blocks, as they are stored: words in little-endian order.
    pub bytes: Vec<u8>,
    first: Token,
    /// Blocks for each token of the range, as a fraction of 2^64.
    scale: u128,
}

impl Filter {
    /// The filter of `tokens`, which lie in `range`. There must be at least one.
    pub fn of(tokens: &[Token], range: TokenRange) -> Self {
        let blocks = (tokens.len() * BITS_PER_TOKEN).div_ceil(8 * BLOCK_BYTES);
        let mut filter = Filter::from_bytes(vec![0; blocks * BLOCK_BYTES], range);
        for &token in tokens {
            let start = filter.block_start(token);
            let (words, _) = filter.bytes[start..start + BLOCK_BYTES].as_chunks_mut();
            for (n, word) in words.iter_mut().enumerate() {
                *word = (u32::from_le_bytes(*word) | bit(token, n)).to_le_bytes();
            }
        }
        filter
    }

    /// A stored filter, of at least one block.
    pub fn from_bytes(bytes: Vec<u8>, range: TokenRange) -> Self {
        let scale = (((bytes.len() / BLOCK_BYTES) as u128) << 64) / (u128::from(range.last - range.first) + 1);
        Filter { bytes, first: range.first, scale }
    }

    /// False if `token`, which must lie in the filter's range, is certainly not in it.
    pub fn may_contain(&self, token: Token) -> bool {
        let start = self.block_start(token);
        let (words, _) = self.bytes[start..start + BLOCK_BYTES].as_chunks();
        let missing = |n: usize| bit(token, n) & !u32::from_le_bytes(words[n]);
        // three words reject 9 of 10 absent tokens, with one branch that is easy to predict
        (missing(0) | missing(1) | missing(2)) == 0 && (3..words.len()).all(|n| missing(n) == 0)
    }

    fn block_start(&self, token: Token) -> usize {
        ((u128::from(token - self.first) * self.scale) >> 64) as usize * BLOCK_BYTES
    }
}

/// The bit of `token` in word `n` of its block.
fn bit(token: Token, n: usize) -> u32 {
    1 << ((token >> (5 * n)) & 31)
}
