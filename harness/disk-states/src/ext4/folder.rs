//! The entries in a block of a folder. The blocks of a folder's hash tree look as if they had none.

use crate::le;

const HEADER_BYTES: usize = 8;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Child {
    pub(crate) name: Box<str>,
    pub(crate) inode: u32,
}

pub(crate) fn children(block: &[u8]) -> Vec<Child> {
    let mut children = Vec::new();
    let mut rest = block;
    while let Some(entry) = rest.get(..le(rest, 4, 2) as usize).filter(|entry| entry.len() >= HEADER_BYTES) {
        let inode = le(entry, 0, 4) as u32;
        let name = entry[HEADER_BYTES..].get(..usize::from(entry[6])).unwrap_or_default();
        if inode != 0 && !matches!(name, b"" | b"." | b"..") && !name.contains(&b'/') {
            children.push(Child { name: text_of(name), inode });
        }
        rest = &rest[entry.len()..];
    }
    children
}

/// Names that are not UTF-8 are escaped, so that they stay apart.
fn text_of(name: &[u8]) -> Box<str> {
    str::from_utf8(name).map_or_else(|_| name.escape_ascii().to_string().into(), Into::into)
}
