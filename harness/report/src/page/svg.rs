//! Helpers for the pictures (SVG) of a page.

use maud::{Markup, html};

/// Width of a picture in SVG units. The page scales it.
pub const WIDTH: f64 = 1000.0;
/// The maximum width of a letter, used to fit texts.
pub const LETTER: f64 = 7.0;

/// A length as the value of an SVG attribute.
pub fn px(length: f64) -> String {
    format!("{length:.1}")
}

/// A count as a length.
#[expect(clippy::cast_precision_loss, reason = "counts of things in a picture")]
pub const fn f(count: usize) -> f64 {
    count as f64
}

/// A text label at a position.
pub fn label(x: f64, y: f64, class: &str, text: &str) -> Markup {
    html! { text x=(px(x)) y=(px(y)) class=(class) { (text) } }
}

/// Truncates a text to fit `width`; `None` if not even three letters fit.
pub fn fitting(text: &str, width: f64) -> Option<String> {
    let count = text.chars().count();
    if f(count) * LETTER <= width {
        return Some(text.to_owned());
    }
    let length = (3..count).rev().find(|length| f(length + 1) * LETTER <= width)?;
    Some(text.chars().take(length).chain(['…']).collect())
}

/// An SVG picture of this height. `description` is its text for screen readers.
pub fn picture(height: f64, description: &str, inside: &Markup) -> Markup {
    html! {
        div .wide tabindex="0" role="group" aria-label=(description) {
            svg xmlns="http://www.w3.org/2000/svg" viewBox=(format!("0 0 {WIDTH} {height:.0}")) role="img" aria-label=(description) { (inside) }
        }
    }
}
