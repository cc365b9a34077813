//! The time axis of a picture.

use maud::{Markup, html};

use super::svg::{WIDTH, label, px};
use crate::timeline::as_f64;

/// Where the axis begins, to the right of the names.
pub(super) const LEFT: f64 = 120.0;
/// The height of a bar, with the space below it.
pub(super) const LANE: f64 = 20.0;
/// The space that a time on the axis needs.
const LABEL_WIDTH: f64 = 30.0;

/// A part of the run's time, across the width of a picture.
#[derive(Clone, Copy)]
pub(super) struct Scale {
    pub(super) from_ms: u64,
    pub(super) to_ms: u64,
}

impl Scale {
    pub(super) fn x(self, ms: u64) -> f64 {
        let part = as_f64(ms.min(self.to_ms).saturating_sub(self.from_ms));
        LEFT + (WIDTH - LEFT - 10.0) * part / as_f64(self.to_ms.saturating_sub(self.from_ms).max(1))
    }

    pub(super) fn axis(self, bottom: f64) -> Markup {
        const STEPS_S: [u64; 15] = [1, 2, 5, 10, 20, 30, 60, 120, 300, 600, 1800, 3600, 7200, 21_600, 86_400];
        let length = self.to_ms.saturating_sub(self.from_ms);
        let step = STEPS_S.into_iter().map(|s| s * 1000).find(|step| length / step <= 10).unwrap_or(604_800_000);
        let first = self.from_ms.next_multiple_of(step);
        html! {
            @for at in (first..=self.to_ms.min(first + step * 10)).step_by(usize::try_from(step).unwrap_or(usize::MAX)) {
                @let x = self.x(at);
                line .axis x1=(px(x)) x2=(px(x)) y1="18" y2=(px(bottom)) {}
                @if x + LABEL_WIDTH <= WIDTH {
                    (label(x + 2.0, 13.0, "soft", &if step < 60_000 { format!("{} s", at / 1000) } else { format!("{} min", at / 60_000) }))
                }
            }
        }
    }
}
