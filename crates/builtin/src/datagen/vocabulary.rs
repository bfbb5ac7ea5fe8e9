//! Made-up words for generated text.

use super::draw::Ranks;

/// Distinct words and their probabilities.
#[derive(Debug)]
pub(super) struct Vocabulary {
    text: Vec<u8>,
    /// Start of each word in `text`, and the end of the last one.
    starts: Vec<u32>,
    ranks: Ranks,
}

impl Vocabulary {
    pub fn new(ranks: Ranks) -> Self {
        let (mut text, mut starts) = (Vec::new(), Vec::with_capacity(ranks.count() + 1));
        for rank in 0..ranks.count() {
            starts.push(text.len() as u32);
            write_word(rank, &mut text);
        }
        starts.push(text.len() as u32);
        Vocabulary { text, starts, ranks }
    }

    pub fn pick(&self, draw: u64) -> &[u8] {
        let word = self.ranks.pick(draw);
        &self.text[self.starts[word] as usize..self.starts[word + 1] as usize]
    }
}

/// Appends the word for `rank`: its digits in base 70, each written as a syllable.
pub(super) fn write_word(rank: usize, text: &mut Vec<u8>) {
    const FIRST: &[u8; 14] = b"tnsrhldcmfpgwb";
    const SECOND: &[u8; 5] = b"eaoiu";
    let mut rest = rank;
    loop {
        let syllable = rest % (FIRST.len() * SECOND.len());
        text.extend_from_slice(&[FIRST[syllable / SECOND.len()], SECOND[syllable % SECOND.len()]]);
        rest /= FIRST.len() * SECOND.len();
        if rest == 0 {
            return;
        }
    }
}
