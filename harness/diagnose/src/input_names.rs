//! Display names for the inputs of a diagnosis.

use std::collections::HashMap;
use std::fs;
use std::path::{Component, Path};

use crate::tree::printable_name;

/// Returns a display name for each input: the name of a folder, or that of a file with up to two parent folders, which
/// may name a node. Higher folders are unrelated to the log, and are only added to make names unique.
#[must_use]
pub fn names_of(paths: &[&Path]) -> Vec<String> {
    let parts_of = |path: &Path| -> (Vec<String>, usize) {
        let is_folder = path.is_dir();
        let full_path = if is_folder { fs::canonicalize(path).unwrap_or_default() } else { path.to_owned() };
        let normal =
            |part| if let Component::Normal(part) = part { Some(part.to_string_lossy().into_owned()) } else { None };
        (full_path.components().filter_map(normal).collect(), if is_folder { 1 } else { 3 })
    };
    let mut inputs: Vec<(Vec<String>, usize)> = paths.iter().map(|path| parts_of(path)).collect();
    loop {
        let name = |(parts, count): &(Vec<String>, usize)| {
            printable_name(&parts[parts.len().saturating_sub(*count)..].join("/"))
        };
        let names: Vec<String> = inputs.iter().map(name).collect();
        let mut uses: HashMap<&str, usize> = HashMap::new();
        names.iter().for_each(|name| *uses.entry(name).or_default() += 1);
        let mut is_longer = false;
        for ((parts, count), name) in inputs.iter_mut().zip(&names) {
            if uses[name.as_str()] > 1 && *count < parts.len() {
                *count += 1;
                is_longer = true;
            }
        }
        if !is_longer {
            return names;
        }
    }
}
