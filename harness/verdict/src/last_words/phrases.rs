//! Sets of phrases that the rules for unknown failures look for.

use std::sync::LazyLock;

use crate::catalogue::Pattern;

/// Regular expressions, compiled at their first use.
pub(super) struct Phrases(pub(super) LazyLock<Pattern>);

impl Phrases {
    pub(super) fn is_in(&self, text: &str) -> bool {
        self.0.is_match(text.as_bytes())
    }
}

macro_rules! phrases {
    ($first:literal $(, $more:literal)* $(,)?) => {
        Phrases(std::sync::LazyLock::new(|| $crate::catalogue::Pattern::new(concat!("(?:", $first, $(")|(?:", $more,)* ")"))))
    };
}
pub(super) use phrases;
