//! Catalogue validation errors.

/// An invalid catalogue. The message is written to follow "failed to load the catalogue: ".
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CatalogueError {
    #[error("mode {id} is defined twice")]
    DuplicateMode { id: String },
    /// Two signs share a name; names are global so that rules of other modes can refer to them.
    #[error("sign {sign:?} is defined by both {first} and {second}")]
    DuplicateSign {
        sign: String,
        /// Mode that defined it first.
        first: String,
        /// Mode that defined it again.
        second: String,
    },
    /// A pattern that is not a regular expression.
    #[error("sign {sign:?} of {mode}: {what} is not a valid regular expression: {source}")]
    Pattern {
        mode: String,
        sign: String,
        /// Which field: `pattern`, `unless`, `unless_thing` or `remedy_if`.
        what: &'static str,
        source: Box<regex::Error>,
    },
    /// A sign that cannot be used, such as one without anchors: it would have to be searched in every line.
    #[error("sign {sign:?} of {mode}: {why}")]
    Sign { mode: String, sign: String, why: String },
    /// A rule that refers to something unknown or can never match.
    #[error("rule {rule:?} of {mode}: {why}")]
    Rule { mode: String, rule: String, why: String },
    /// A mode that refers to a mode or sign that no file defines.
    #[error("mode {mode}: {field} refers to {target}, which is not defined")]
    UnknownMode {
        /// The referring mode.
        mode: String,
        /// The field: `explains`, `contributing`, `looks_like`, `possibilities` or `remedy_if`.
        field: &'static str,
        /// The mode's id or the sign's name that is missing.
        target: String,
    },
    /// The prefilter, a single regular expression of all anchors, is too large to compile.
    #[error("failed to compile the combined signs: {source}")]
    Set { source: Box<regex::Error> },
    /// There are too many anchors to build one searcher.
    #[error("failed to compile the combined anchors: {source}")]
    Anchors { source: Box<aho_corasick::BuildError> },
    #[error("too many signs: found {count}, the limit is {limit}")]
    TooMany { count: usize, limit: usize },
}
