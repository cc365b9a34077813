//! Finds known secrets in a text: any twelve consecutive characters of any encoding (*form*) of a secret.
//!
//! Eight bytes of a form make one number, a *gram*. Twelve characters contain five consecutive grams, one of which
//! starts at a multiple of five. So only every fifth offset is checked, first against a bitmap that rules out most
//! grams. The search takes linear time for any text, and is fast where there is no secret.

use std::ops::Range;
use std::sync::LazyLock;

use aho_corasick::AhoCorasick;

use super::decode::{self, Depth};
use super::secret::{
    SECRET_BYTES_MAX, SECRET_BYTES_MIN, SECRETS_BYTES_MAX, SECRETS_MAX, Secret, SecretRefused, forms, public_forms,
};

const GRAM_BYTES: usize = 8;
/// The shortest part of a secret that is redacted by itself. A form that is shorter is redacted only as a whole.
pub(super) const PART_BYTES_MIN: usize = 12;
/// Number of consecutive grams in such a part.
const PART_GRAMS: usize = PART_BYTES_MIN - GRAM_BYTES + 1;
/// Bitmap bits per gram, for a false positive rate of about 3 %.
const BITS_PER_GRAM: usize = 32;

/// The grams of the public parts of secrets, sorted.
static PUBLIC: LazyLock<Vec<u64>> = LazyLock::new(|| {
    let mut grams: Vec<u64> = public_forms()
        .flat_map(|form| [decode::decode_all(&form, Depth::Bare), form])
        .flat_map(|form| form.windows(GRAM_BYTES).filter_map(gram).collect::<Vec<_>>())
        .collect();
    grams.sort_unstable();
    grams
});

/// The values a redactor knows.
#[derive(Clone, Default)]
pub(super) struct KnownSecrets {
    values: Vec<Vec<u8>>,
    /// Sorted and deduplicated.
    grams: Vec<u64>,
    /// One bit for each gram, at the place of its hash. The number of words is zero or a power of two.
    bitmap: Vec<u64>,
    /// Forms that are too short for grams.
    short: Vec<Vec<u8>>,
    short_finder: Option<AhoCorasick>,
}

impl KnownSecrets {
    /// Adds the values of a secret.
    pub(super) fn learn(&mut self, secret: Secret) -> Result<(), SecretRefused> {
        let mut result = Ok(());
        // The first value is the whole secret. It is harmless if a part is rejected as too short, since the whole is
        // known.
        for (n, value) in secret.values.into_iter().enumerate() {
            let result_of_one = self.learn_value(value);
            if n == 0 || result_of_one == Err(SecretRefused::TooMany) {
                result = result.and(result_of_one);
            }
        }
        self.index();
        result
    }

    fn learn_value(&mut self, value: Vec<u8>) -> Result<(), SecretRefused> {
        if value.len() < SECRET_BYTES_MIN {
            return Err(SecretRefused::TooShort);
        }
        if value.len() > SECRET_BYTES_MAX {
            return Err(SecretRefused::TooLong);
        }
        if self.values.contains(&value) {
            return Ok(());
        }
        let bytes: usize = self.values.iter().map(Vec::len).sum();
        if self.values.len() >= SECRETS_MAX || bytes + value.len() > SECRETS_BYTES_MAX {
            return Err(SecretRefused::TooMany);
        }
        for form in forms(&value) {
            let seen = decode::decode_all(&form, Depth::Bare);
            if seen != form {
                self.add_form(&seen);
            }
            if form.contains(&b'\\') {
                // A view drops a backslash that a control character follows, even if the backslash belongs to the value.
                self.add_form(&form.iter().copied().filter(|&byte| byte != b'\\').collect::<Vec<_>>());
            }
            self.add_form(&form);
        }
        self.values.push(value);
        Ok(())
    }

    fn add_form(&mut self, form: &[u8]) {
        match form.len() {
            0..SECRET_BYTES_MIN => {}
            SECRET_BYTES_MIN..PART_BYTES_MIN => self.short.push(form.to_vec()),
            _ => self.grams.extend(form.windows(GRAM_BYTES).filter_map(gram)),
        }
    }

    fn index(&mut self) {
        self.grams.retain(|gram| PUBLIC.binary_search(gram).is_err());
        self.grams.sort_unstable();
        self.grams.dedup();
        let words = (self.grams.len() * BITS_PER_GRAM / 64).next_power_of_two();
        self.bitmap = if self.grams.is_empty() { Vec::new() } else { vec![0; words] };
        for n in 0..self.grams.len() {
            let (word, bit) = bitmap_position(self.grams[n], words);
            self.bitmap[word] |= bit;
        }
        self.short.sort_unstable();
        self.short.dedup();
        // This fails only for sizes far beyond the bounds on secrets.
        self.short_finder = (!self.short.is_empty()).then(|| AhoCorasick::new(&self.short).ok()).flatten();
    }

    pub(super) fn is_empty(&self) -> bool {
        self.grams.is_empty() && self.short.is_empty()
    }

    /// Adds the ranges of known values in a text to `found`. They may overlap, and are not sorted.
    pub(super) fn find(&self, text: &[u8], found: &mut Vec<Range<usize>>) {
        if self.is_empty() {
            return;
        }
        self.find_in(text, |range| found.push(range));
        if decode::needs_decoding(text) {
            decode::windows(text, Depth::Bare, PART_BYTES_MIN - 1, |view| {
                self.find_in(&view.bytes, |range| found.push(view.original(range)));
            });
        }
    }

    fn find_in(&self, text: &[u8], mut found: impl FnMut(Range<usize>)) {
        if let Some(finder) = &self.short_finder {
            finder.find_overlapping_iter(text).for_each(|hit| found(hit.range()));
        }
        let last = text.len().saturating_sub(GRAM_BYTES - 1);
        let (mut at, mut seen) = (0, 0);
        while at < last && !self.grams.is_empty() {
            if !self.has_gram_at(text, at) {
                at += PART_GRAMS;
                continue;
            }
            let start = (seen..at).rev().take_while(|&before| self.has_gram_at(text, before)).last().unwrap_or(at);
            let end = (at + 1..last).find(|&after| !self.has_gram_at(text, after)).unwrap_or(last);
            if end - start >= PART_GRAMS {
                found(start..end + GRAM_BYTES - 1);
            }
            seen = end;
            at = end - end % PART_GRAMS + PART_GRAMS;
        }
    }

    #[inline]
    fn has_gram_at(&self, text: &[u8], at: usize) -> bool {
        let Some(gram) = text.get(at..).and_then(gram) else { return false };
        let (word, bit) = bitmap_position(gram, self.bitmap.len());
        self.bitmap[word] & bit != 0 && self.grams.binary_search(&gram).is_ok()
    }
}

#[inline]
fn gram(bytes: &[u8]) -> Option<u64> {
    bytes.first_chunk().map(|bytes| u64::from_le_bytes(*bytes))
}

/// A gram's word and bit in a bitmap of `words` words, a power of two.
#[inline]
fn bitmap_position(gram: u64, words: usize) -> (usize, u64) {
    let hash = gram.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    // Use the upper half of the product, which depends on all input bits.
    let word = (hash >> 32) as usize & (words - 1);
    (word, 1 << (hash >> 26 & 63))
}
