//! The texts of events, all ASCII: names, addresses, channels and filler.

use super::random::{Stream, Words, below, below_by_upper};
use std::hint::select_unpredictable;
use std::ops::Range;

const FIRST_NAMES: [&str; 11] =
    ["Peter", "Paul", "Luke", "John", "Saul", "Vicky", "Kate", "Julie", "Sarah", "Deiter", "Walter"];
const LAST_NAMES: [&str; 9] = ["Shultz", "Abrams", "Spencer", "White", "Bartels", "Walton", "Smith", "Jones", "Noris"];
const CITIES: [&str; 10] =
    ["Phoenix", "Los Angeles", "San Francisco", "Boise", "Portland", "Bend", "Redmond", "Seattle", "Kent", "Cheyenne"];
const STATES: [&str; 6] = ["AZ", "CA", "ID", "OR", "WA", "WY"];
const HOT_CHANNELS: [&str; 4] = ["Google", "Facebook", "Baidu", "Apple"];

/// Number of channels that are named by a number.
const CHANNELS: u64 = 10_000;

/// Number of random letters from which filler is cut: so few that they stay in a core's own cache.
const FILLER: u64 = 1 << 17;

/// Maximum average size of a row. A fifth more is still shorter than [`FILLER`].
pub const SIZE_MAX: u64 = 1 << 16;

/// Texts by number, stored one after the other.
#[derive(Debug, Default)]
pub struct Dictionary {
    bytes: Vec<u8>,
    ranges: Vec<Range<u32>>,
}

impl Dictionary {
    fn add(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        let start = self.bytes.len() as u32;
        write(&mut self.bytes);
        self.ranges.push(start..self.bytes.len() as u32);
    }

    /// The bytes of all texts.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Where text `number` lies in [`Dictionary::bytes`].
    #[inline(always)]
    pub fn range(&self, number: usize) -> Range<u32> {
        self.ranges[number].clone()
    }
}

/// The names of all channels: the numbered ones, then the hot ones.
pub fn channels() -> Dictionary {
    let mut names = Dictionary::default();
    (0..CHANNELS).for_each(|number| names.add(|text| text.extend_from_slice(format!("channel-{number}").as_bytes())));
    HOT_CHANNELS.iter().for_each(|name| names.add(|text| text.extend_from_slice(name.as_bytes())));
    names
}

/// The address that belongs to each channel. Nine of ten numbered channels have their id in a parameter.
pub fn urls(stream: Stream) -> Dictionary {
    let mut urls = Dictionary::default();
    for channel in 0..CHANNELS + HOT_CHANNELS.len() as u64 {
        let mut words = stream.words(channel);
        urls.add(|text| {
            text.extend_from_slice(b"https://www.nexmark.com/");
            for _ in 0..3 {
                letters(&mut words, 5, b'_', text);
                text.push(b'/');
            }
            text.extend_from_slice(b"item.htm?query=1");
            if channel < CHANNELS && below(words.next(), 10) > 0 {
                let id = (channel as i32).reverse_bits().unsigned_abs();
                text.extend_from_slice(format!("&channel_id={id}").as_bytes());
            }
        });
    }
    urls
}

/// Number of a bid's channel. Every second bid has a hot one.
#[inline(always)]
pub fn channel(word: u64) -> usize {
    let hot = CHANNELS + below_by_upper(word, HOT_CHANNELS.len() as u64);
    let numbered = below_by_upper(word, CHANNELS);
    select_unpredictable(word & 1 == 1, hot, numbered) as usize
}

/// Random lower-case letters, from which filler is cut.
pub fn filler(stream: Stream) -> Vec<u8> {
    let mut words = stream.words(0);
    let mut text = Vec::with_capacity(FILLER as usize);
    while text.len() < FILLER as usize {
        let word = words.next();
        text.extend([0, 16, 32, 48].map(|shift| b'a' + draw_below(word, shift, 26) as u8));
    }
    text
}

/// The part of the filler that brings a row of `size` bytes to `average` bytes on average, with a spread of a fifth.
#[inline(always)]
pub fn filler_range(word: u64, size: u64, average: u64) -> Range<u32> {
    let Some(missing) = average.checked_sub(size) else { return 0..0 };
    let spread = (missing * 2 + 5) / 10;
    let length = missing - spread + below(word, 2 * spread);
    let start = below_by_upper(word, FILLER - length);
    start as u32..(start + length) as u32
}

/// Appends 3 to `longest` - 1 letters, of which one in thirteen is `special`. There are no spaces at the ends.
pub fn letters(words: &mut Words, longest: u64, special: u8, text: &mut Vec<u8>) {
    const SHORTEST: u64 = 3;
    let start = text.len();
    let end = start + (SHORTEST + below(words.next(), longest - SHORTEST)) as usize;
    while text.len() < end {
        let word = words.next();
        for shift in [0, 16, 32, 48].into_iter().take(end - text.len()) {
            let letter = draw_below(word, shift, 13 * 26);
            text.push(if letter < 26 { special } else { b'a' + (letter % 26) as u8 });
        }
    }
    if special == b' ' {
        while text.len() > start && text.last() == Some(&b' ') {
            text.pop();
        }
        let spaces = text[start..].iter().take_while(|byte| **byte == b' ').count();
        text.drain(start..start + spaces);
    }
}

/// A number below `end` from 16 bits of `word`.
#[inline(always)]
fn draw_below(word: u64, shift: u32, end: u64) -> u64 {
    ((word >> shift & 0xFFFF) * end) >> 16
}

fn one_of(words: &mut Words, texts: &[&str], text: &mut Vec<u8>) {
    text.extend_from_slice(texts[below(words.next(), texts.len() as u64) as usize].as_bytes());
}

pub fn person_name(mut words: Words, text: &mut Vec<u8>) {
    one_of(&mut words, &FIRST_NAMES, text);
    text.push(b' ');
    one_of(&mut words, &LAST_NAMES, text);
}

pub fn email(mut words: Words, text: &mut Vec<u8>) {
    letters(&mut words, 7, b' ', text);
    text.push(b'@');
    letters(&mut words, 5, b' ', text);
    text.extend_from_slice(b".com");
}

pub fn credit_card(mut words: Words, text: &mut Vec<u8>) {
    for group in 0..4 {
        if group > 0 {
            text.push(b' ');
        }
        let number = below(words.next(), 10_000);
        text.extend([1000, 100, 10, 1].map(|unit| b'0' + (number / unit % 10) as u8));
    }
}

pub fn city(mut words: Words, text: &mut Vec<u8>) {
    one_of(&mut words, &CITIES, text);
}

pub fn state(mut words: Words, text: &mut Vec<u8>) {
    one_of(&mut words, &STATES, text);
}
