//! Catalogue validation errors.

/// An invalid catalogue. The message is written to follow "failed to load the catalogue: ".
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CatalogueError {
    /// Two modes share an id.
    #[error("mode {id} is defined twice")]
    DuplicateMode {
        /// The duplicate id.
        id: String,
    },
    /// Two signs share a name; names are global so that rules of other modes can refer to them.
    #[error("sign {sign:?} is defined by {first} and by {second}")]
    DuplicateSign {
        /// The duplicate name.
        sign: String,
        /// Mode that defined it first.
        first: String,
        /// Mode that defined it again.
        second: String,
    },
    /// A pattern that is not a regular expression.
    #[error("sign {sign:?} of {mode}: {what} is not a regular expression: {source}")]
    Pattern {
        /// Mode the sign belongs to.
        mode: String,
        /// The sign.
        sign: String,
        /// Which field: `pattern`, `unless` or `unless_thing`.
        what: &'static str,
        /// The error of the regex parser.
        source: Box<regex::Error>,
    },
    /// A sign that cannot be used, such as one without anchors: it would have to be searched in every line.
    #[error("sign {sign:?} of {mode}: {why}")]
    Sign {
        /// Mode the sign belongs to.
        mode: String,
        /// The sign.
        sign: String,
        /// What is wrong with it.
        why: String,
    },
    /// A rule that refers to something unknown or can never match.
    #[error("rule {rule:?} of {mode}: {why}")]
    Rule {
        /// Mode the rule belongs to.
        mode: String,
        /// The rule.
        rule: String,
        /// What is wrong with it.
        why: String,
    },
    /// A mode that refers to a mode or sign that no file defines.
    #[error("mode {mode}: {field} names {target}, which no file defines")]
    UnknownMode {
        /// The referring mode.
        mode: String,
        /// The field: `explains`, `contributing`, `looks_like` or `remedy_if`.
        field: &'static str,
        /// The mode's id or the sign's name that is missing.
        target: String,
    },
    /// The prefilter, a single regular expression of all anchors, is too large to compile.
    #[error("the signs do not compile together: {source}")]
    Set {
        /// The error of the regex compiler.
        source: Box<regex::Error>,
    },
    /// There are too many anchors to build one searcher.
    #[error("the anchors of the signs do not compile together: {source}")]
    Anchors {
        /// The error from building the searcher.
        source: Box<aho_corasick::BuildError>,
    },
    /// The catalogue has too many signs.
    #[error("{count} signs are more than the {limit} a catalogue may hold")]
    TooMany {
        /// Signs found.
        count: usize,
        /// Signs allowed.
        limit: usize,
    },
}
