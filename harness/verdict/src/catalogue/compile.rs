//! Validates the catalogue and compiles it into the form that the classifier uses.

use std::collections::{BTreeMap, HashMap};

use aho_corasick::AhoCorasick;
use regex::bytes::{Regex, RegexBuilder};

use super::pattern::{self, Pattern};
use super::{ANCHOR_BYTES_MIN, EndsWait, Kind, Meaning, Mode, REGEX_SIZE_MAX, Rule, SIGNS_MAX, Scope, Sign, When};
use crate::error::CatalogueError;

/// The largest `at_least` of a sign. The time of each occurrence is kept until that many have been seen.
const AT_LEAST_MAX: u32 = 1000;

#[derive(Debug)]
pub(crate) struct CompiledSign {
    pub(crate) sign: Sign,
    pub(crate) mode: usize,
    pub(crate) unless: Option<Pattern>,
    pub(crate) unless_thing: Option<Pattern>,
    pub(crate) pattern: Pattern,
    /// Whether the pattern has a group `took`, whose largest value is kept.
    pub(crate) takes_time: bool,
    /// Whether the pattern has a group `address` or `value`.
    pub(crate) names_address: bool,
    pub(crate) recovered_by: Vec<usize>,
}

#[derive(Debug)]
pub(crate) struct CompiledExclude {
    pub(crate) sign: usize,
    pub(crate) when: When,
    pub(crate) within_s: Option<u64>,
    pub(crate) scope: Scope,
    pub(crate) whole: bool,
    pub(crate) until: Vec<usize>,
}

/// A compiled rule; signs by index.
#[derive(Debug)]
pub(crate) struct CompiledRule {
    pub(crate) mode: usize,
    pub(crate) rule: Rule,
    pub(crate) all: Vec<Vec<usize>>,
    pub(crate) none: Vec<CompiledExclude>,
    pub(crate) outnumbered_by: Vec<usize>,
    /// Those of its mode.
    pub(crate) confirmed_by: Vec<usize>,
    pub(crate) voided_by: Vec<usize>,
    /// `unless_recovered_by` and `recovered_by` together.
    pub(crate) recovered_by: Vec<usize>,
}

#[derive(Debug)]
pub(crate) struct Compiled {
    pub(crate) modes: Vec<Mode>,
    pub(crate) signs: Vec<CompiledSign>,
    pub(crate) rules: Vec<CompiledRule>,
    /// For each sign, the rules that refer to it in a group.
    pub(crate) rules_of_sign: Vec<Vec<usize>>,
    /// Finds lines that may match a sign.
    pub(crate) prefilter: Regex,
    /// Finds the candidate signs for such a line.
    pub(crate) anchors: Anchors,
}

impl Compiled {
    /// The index of a shipped sign. It has a prefix if a site defines a sign with the same name.
    pub(crate) fn shipped_sign(&self, name: &str) -> Option<usize> {
        let named = |name: &str| self.signs.iter().position(|sign| sign.sign.name == name);
        named(&format!("harness:{name}")).or_else(|| named(name))
    }
}

/// A searcher for the anchors of all signs, and the signs that have each of them.
#[derive(Debug)]
pub(crate) struct Anchors {
    finder: AhoCorasick,
    signs_of: Vec<Vec<usize>>,
}

impl Anchors {
    pub(super) fn new(signs: &[CompiledSign]) -> Result<Self, CatalogueError> {
        let mut signs_of: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
        for (index, sign) in signs.iter().enumerate() {
            for anchor in &sign.sign.anchors {
                signs_of.entry(anchor).or_default().push(index);
            }
        }
        let finder =
            AhoCorasick::new(signs_of.keys()).map_err(|source| CatalogueError::Anchors { source: Box::new(source) })?;
        Ok(Self { finder, signs_of: signs_of.into_values().collect() })
    }

    /// The signs that have an anchor in the line, in catalogue order. No other sign can match it. A single automaton
    /// for all patterns would need a state for every combination of partial matches, and a varied log reaches very many
    /// of those.
    pub(crate) fn signs_in(&self, line: &[u8]) -> Vec<usize> {
        let found = self.finder.find_overlapping_iter(line);
        let mut signs: Vec<usize> =
            found.flat_map(|at| self.signs_of[at.pattern().as_usize()].iter().copied()).collect();
        signs.sort_unstable();
        signs.dedup();
        signs
    }
}

/// Validates every pattern. Compilation is deferred until a pattern is first used.
pub(super) fn check_patterns(modes: &[Mode]) -> Result<(), CatalogueError> {
    for (mode, sign) in modes.iter().flat_map(|mode| mode.signs.iter().map(move |sign| (mode, sign))) {
        let patterns = [
            ("pattern", Some(&sign.pattern)),
            ("unless", sign.unless.as_ref()),
            ("unless_thing", sign.unless_thing.as_ref()),
        ];
        for (what, text) in patterns.into_iter().filter_map(|(what, text)| Some((what, text?))) {
            let may_be_empty = pattern::check(text).map_err(|source| CatalogueError::Pattern {
                mode: mode.id.clone(),
                sign: sign.name.clone(),
                what,
                source: Box::new(source),
            })?;
            if what == "pattern" && may_be_empty {
                let why = "its pattern matches every line".to_owned();
                return Err(CatalogueError::Sign { mode: mode.id.clone(), sign: sign.name.clone(), why });
            }
        }
    }
    Ok(())
}

pub(super) fn check_remedies(modes: &[Mode], signs: &HashMap<&str, usize>) -> Result<(), CatalogueError> {
    for (mode, entry) in modes.iter().flat_map(|mode| mode.remedy_if.iter().map(move |entry| (mode, entry))) {
        let mode = mode.id.clone();
        let sign = entry.sign.clone();
        if !signs.contains_key(sign.as_str()) {
            return Err(CatalogueError::UnknownMode { mode, field: "remedy_if", target: sign });
        }
        if let Some(Err(source)) = entry.pattern.as_deref().map(pattern::check) {
            return Err(CatalogueError::Pattern { mode, sign, what: "remedy_if", source: Box::new(source) });
        }
    }
    Ok(())
}

pub(super) fn compile_signs(modes: &[Mode]) -> Result<(Vec<CompiledSign>, HashMap<&str, usize>), CatalogueError> {
    let mut signs: Vec<CompiledSign> = Vec::new();
    let mut index: HashMap<&str, usize> = HashMap::new();
    for (m, mode) in modes.iter().enumerate() {
        for sign in &mode.signs {
            if let Some(&first) = index.get(sign.name.as_str()) {
                return Err(CatalogueError::DuplicateSign {
                    sign: sign.name.clone(),
                    first: modes[signs[first].mode].id.clone(),
                    second: mode.id.clone(),
                });
            }
            let bad = |why: String| CatalogueError::Sign { mode: mode.id.clone(), sign: sign.name.clone(), why };
            if sign.anchors.is_empty() {
                return Err(bad("at least one anchor is required".to_owned()));
            }
            for anchor in &sign.anchors {
                if anchor.len() < ANCHOR_BYTES_MIN {
                    return Err(bad(format!("anchor {anchor:?} is shorter than {ANCHOR_BYTES_MIN} bytes")));
                }
                if anchor.bytes().any(|b| !(b' '..=b'~').contains(&b) || b"\"\\<>&".contains(&b)) {
                    return Err(bad(format!("anchor {anchor:?} contains a character that JSON may escape")));
                }
            }
            if sign.counts.is_some_and(|counts| counts.at_least > AT_LEAST_MAX) {
                return Err(bad(format!("`at_least` must be at most {AT_LEAST_MAX}")));
            }
            if sign.meaning == Meaning::Ending && sign.ending.is_none() {
                return Err(bad("`meaning: ending` needs `ending`".to_owned()));
            }
            let pattern = Pattern::new(&sign.pattern);
            if sign.unless_thing.is_some() && !pattern.has_group("thing") {
                return Err(bad("`unless_thing` needs a group `thing` in the pattern".to_owned()));
            }
            let takes_time = pattern.has_group("took");
            let names_address = pattern.has_group("address") || pattern.has_group("value");
            let unless = sign.unless.as_deref().map(Pattern::new);
            let unless_thing = sign.unless_thing.as_deref().map(Pattern::new);
            index.insert(&sign.name, signs.len());
            let recovered_by = Vec::new();
            signs.push(CompiledSign {
                sign: sign.clone(),
                mode: m,
                unless,
                unless_thing,
                pattern,
                takes_time,
                names_address,
                recovered_by,
            });
        }
    }
    for compiled in &mut signs {
        for name in &compiled.sign.recovered_by {
            let found = index.get(name.as_str()).copied().ok_or_else(|| CatalogueError::Sign {
                mode: modes[compiled.mode].id.clone(),
                sign: compiled.sign.name.clone(),
                why: format!("unknown sign {name:?}"),
            })?;
            compiled.recovered_by.push(found);
        }
    }
    if signs.len() > SIGNS_MAX {
        return Err(CatalogueError::TooMany { count: signs.len(), limit: SIGNS_MAX });
    }
    Ok((signs, index))
}

pub(super) fn compile_rules(modes: &[Mode], signs: &HashMap<&str, usize>) -> Result<Vec<CompiledRule>, CatalogueError> {
    let mut rules = Vec::new();
    for (m, mode) in modes.iter().enumerate() {
        for rule in &mode.rules {
            let bad = |why: String| CatalogueError::Rule { mode: mode.id.clone(), rule: rule.name.clone(), why };
            let find =
                |name: &String| signs.get(name.as_str()).copied().ok_or_else(|| bad(format!("unknown sign {name:?}")));
            if mode.kind == Kind::Shared {
                return Err(bad("a mode with `kind: shared` cannot have rules".to_owned()));
            }
            if rule.all.is_empty() || rule.all.iter().any(Vec::is_empty) {
                return Err(bad("a group of signs is empty".to_owned()));
            }
            if rule.ends_wait == EndsWait::AfterAllowance && rule.allowance_s.is_none() {
                return Err(bad("`ends_wait: after-allowance` needs `allowance_s`".to_owned()));
            }
            let all = rule.all.iter().map(|g| g.iter().map(find).collect()).collect::<Result<Vec<Vec<usize>>, _>>()?;
            let none = rule
                .none
                .iter()
                .map(|e| {
                    let when = e.when;
                    let within_s = e.within_s;
                    let scope = e.scope.unwrap_or(rule.scope);
                    let until = e.until.iter().map(find).collect::<Result<Vec<_>, _>>()?;
                    Ok(CompiledExclude { sign: find(&e.sign)?, when, within_s, scope, whole: e.whole, until })
                })
                .collect::<Result<Vec<_>, _>>()?;
            let outnumbered_by = rule.outnumbered_by.iter().map(find).collect::<Result<Vec<_>, _>>()?;
            let voided_by = rule.unless_recovered_by.iter().map(find).collect::<Result<Vec<_>, _>>()?;
            let mut recovered_by = rule.recovered_by.iter().map(find).collect::<Result<Vec<_>, _>>()?;
            recovered_by.extend(&voided_by);
            rules.push(CompiledRule {
                mode: m,
                rule: rule.clone(),
                all,
                none,
                outnumbered_by,
                confirmed_by: mode.confirmed_by.iter().map(find).collect::<Result<_, _>>()?,
                voided_by,
                recovered_by,
            });
        }
    }
    Ok(rules)
}

/// Builds the prefilter: an alternation of plain literals, which the regex engine turns into a multi-substring
/// searcher.
pub(super) fn prefilter(signs: &[CompiledSign]) -> Result<Regex, CatalogueError> {
    let mut anchors: Vec<&str> = signs.iter().flat_map(|s| s.sign.anchors.iter().map(String::as_str)).collect();
    anchors.extend(crate::scan::EXTRA_ANCHORS);
    anchors.extend(crate::scan::STEP_ANCHORS);
    anchors.sort_unstable();
    anchors.dedup();
    // A literal that contains another one is found through the shorter one.
    let all = AhoCorasick::new(&anchors).map_err(|source| CatalogueError::Anchors { source: Box::new(source) })?;
    anchors.retain(|anchor| all.find_overlapping_iter(anchor).all(|found| found.len() == anchor.len()));
    let pattern = anchors.iter().map(|a| regex::escape(a)).collect::<Vec<_>>().join("|");
    RegexBuilder::new(&pattern)
        .unicode(false)
        .size_limit(REGEX_SIZE_MAX)
        .build()
        .map_err(|source| CatalogueError::Set { source: Box::new(source) })
}
