//! Turns the database of an etcd snapshot into that of a new cluster. The database records how far etcd's log has been
//! applied and who the members are, but a new cluster has an empty log and new members. Both are reset in place: the
//! counters are zeroed and the member lists emptied. Everything else stays as etcd wrote it.
//!
//! Sources: bbolt's file format (`page.go`, `bucket.go`, `db.go`), etcd's `etcdctl snapshot restore`.

use std::ops::Range;

const MAGIC: u32 = 0xED0C_DAED;
const PAGE_HEADER: usize = 16;
const ELEMENT: usize = 16;
const BUCKET_HEADER: usize = 16;
const BRANCH: u16 = 0x01;
const LEAF: u16 = 0x02;
const IS_BUCKET: u32 = 0x01;
/// No database of this size has a deeper tree.
const MAX_DEPTH: u32 = 32;

/// A file that is not an etcd database.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("not an etcd database: {0}")]
pub(crate) struct BoltError(&'static str);

struct Database<'a> {
    bytes: &'a mut [u8],
    page_size: usize,
}

/// A bucket, by the offset of the page at which its tree begins.
#[derive(Debug, Clone, Copy)]
struct Bucket {
    root: usize,
}

impl Database<'_> {
    fn number<const N: usize>(&self, at: usize) -> Result<[u8; N], BoltError> {
        let range = at..at.saturating_add(N);
        self.bytes.get(range).and_then(|b| b.try_into().ok()).ok_or(BoltError("unexpected end of file"))
    }

    fn u16(&self, at: usize) -> Result<u16, BoltError> {
        self.number(at).map(u16::from_le_bytes)
    }

    fn u32(&self, at: usize) -> Result<usize, BoltError> {
        self.number(at).map(|b| u32::from_le_bytes(b) as usize)
    }

    fn u64(&self, at: usize) -> Result<usize, BoltError> {
        let number = u64::from_le_bytes(self.number(at)?);
        usize::try_from(number).map_err(|_| BoltError("integer out of range"))
    }

    fn page(&self, id: usize) -> Result<usize, BoltError> {
        id.checked_mul(self.page_size).ok_or(BoltError("page ID out of range"))
    }

    /// Looks up a key in the tree rooted at `page`. Returns the byte range of its value, and whether that is a bucket.
    fn find(&self, page: usize, key: &[u8], depth: u32) -> Result<Option<(Range<usize>, bool)>, BoltError> {
        if depth > MAX_DEPTH {
            return Err(BoltError("cycle in the page tree"));
        }
        let (flags, count) = (self.u16(page + 8)?, usize::from(self.u16(page + 10)?));
        let mut below = None;
        for index in 0..count {
            let element = page + PAGE_HEADER + index * ELEMENT;
            let branch = flags & BRANCH != 0;
            let (position, key_len) = if branch {
                (self.u32(element)?, self.u32(element + 4)?)
            } else {
                (self.u32(element + 4)?, self.u32(element + 8)?)
            };
            let start = element + position;
            let found = self.bytes.get(start..start + key_len).ok_or(BoltError("key out of bounds"))?;
            if branch {
                // The last child whose first key is not greater than the key.
                if found <= key || below.is_none() {
                    below = Some(self.u64(element + 8)?);
                }
            } else if found == key {
                let (value, len) = (start + key_len, self.u32(element + 12)?);
                if value + len > self.bytes.len() {
                    return Err(BoltError("value out of bounds"));
                }
                return Ok(Some((value..value + len, self.u32(element)? & IS_BUCKET as usize != 0)));
            }
        }
        match below {
            Some(child) => self.find(self.page(child)?, key, depth + 1),
            None if flags & (LEAF | BRANCH) == 0 => Err(BoltError("unknown page type")),
            None => Ok(None),
        }
    }

    /// The bucket `name` in the root. A small bucket is stored in the value itself.
    fn bucket(&self, root: Bucket, name: &str) -> Result<Option<Bucket>, BoltError> {
        let Some((value, true)) = self.find(root.root, name.as_bytes(), 0)? else { return Ok(None) };
        let page = match self.u64(value.start)? {
            0 => value.start + BUCKET_HEADER,
            id => self.page(id)?,
        };
        Ok(Some(Bucket { root: page }))
    }

    /// The root bucket of the newest transaction.
    fn root(&self) -> Result<Bucket, BoltError> {
        let mut newest: Option<(usize, usize)> = None;
        for meta in [PAGE_HEADER, self.page_size + PAGE_HEADER] {
            if self.u32(meta)? != MAGIC as usize {
                return Err(BoltError("invalid magic number"));
            }
            let (root, transaction) = (self.u64(meta + 16)?, self.u64(meta + 48)?);
            if newest.is_none_or(|(_, before)| transaction > before) {
                newest = Some((root, transaction));
            }
        }
        let (root, _) = newest.ok_or(BoltError("missing root bucket"))?;
        Ok(Bucket { root: self.page(root)? })
    }
}

/// Clears the applied log position and the members in the database in `bytes`.
pub(crate) fn forget_cluster(bytes: &mut [u8]) -> Result<(), BoltError> {
    let mut database = Database { bytes, page_size: 0 };
    database.page_size = database.u32(PAGE_HEADER + 8)?;
    if !(512..=1 << 16).contains(&database.page_size) {
        return Err(BoltError("invalid page size"));
    }
    let root = database.root()?;
    let meta = database.bucket(root, "meta")?.ok_or(BoltError("missing bucket \"meta\""))?;
    let applied = database.find(meta.root, b"consistent_index", 0)?;
    let (applied, _) = applied.ok_or(BoltError("missing key \"consistent_index\""))?;
    database.bytes[applied].fill(0);
    // Since etcd 3.5.
    if let Some((term, _)) = database.find(meta.root, b"term", 0)? {
        database.bytes[term].fill(0);
    }
    for name in ["members", "members_removed"] {
        let Some(bucket) = database.bucket(root, name)? else { continue };
        if database.u16(bucket.root + 8)? & LEAF == 0 {
            return Err(BoltError("too many members"));
        }
        database.bytes[bucket.root + 10..bucket.root + 12].fill(0);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A page of `size` bytes with leaf elements.
    fn leaf(size: usize, elements: &[(&str, Vec<u8>, u32)]) -> Vec<u8> {
        let mut page = vec![0; PAGE_HEADER];
        page[8..10].copy_from_slice(&LEAF.to_le_bytes());
        page[10..12].copy_from_slice(&u16::try_from(elements.len()).unwrap().to_le_bytes());
        let mut data: Vec<u8> = Vec::new();
        for (index, (key, value, flags)) in elements.iter().enumerate() {
            let position = (elements.len() - index) * ELEMENT + data.len();
            for number in [*flags as usize, position, key.len(), value.len()] {
                page.extend(u32::try_from(number).unwrap().to_le_bytes());
            }
            data.extend(key.as_bytes());
            data.extend(value);
        }
        page.extend(data);
        page.resize(page.len().max(size), 0);
        page
    }

    fn meta(root: u64, transaction: u64) -> Vec<u8> {
        let mut page = vec![0; 512];
        page[16..20].copy_from_slice(&MAGIC.to_le_bytes());
        page[24..28].copy_from_slice(&512_u32.to_le_bytes());
        page[32..40].copy_from_slice(&root.to_le_bytes());
        page[64..72].copy_from_slice(&transaction.to_le_bytes());
        page
    }

    #[test]
    fn a_snapshots_index_and_members_are_forgotten_and_nothing_else() {
        let inline = |elements: &[(&str, Vec<u8>, u32)]| [vec![0; BUCKET_HEADER], leaf(0, elements)].concat();
        let index = vec![7, 1, 0, 0, 0, 0, 0, 0];
        let in_meta = inline(&[("a", vec![5], 0), ("consistent_index", index.clone(), 0), ("term", vec![9; 8], 0)]);
        let own_page = [3_u64.to_le_bytes(), [0; 8]].concat();
        let root = leaf(512, &[("members", own_page, IS_BUCKET), ("meta", in_meta, IS_BUCKET)]);
        let members = leaf(512, &[("8e9e", b"{}".to_vec(), 0)]);
        let before = [meta(2, 8), meta(9, 7), root, members].concat();
        let mut after = before.clone();
        forget_cluster(&mut after).unwrap();
        let changed: usize = before.iter().zip(&after).filter(|(a, b)| a != b).count();
        assert_eq!(changed, 2 + 8 + 1, "two bytes of the index, the term, the number of members");
        assert_eq!(after[512 * 3 + 10], 0);
        assert!(!after.windows(index.len()).any(|w| w == index));
    }

    #[test]
    fn invalid_databases_are_rejected() {
        let mut circle = [meta(2, 1), meta(2, 1), vec![0; 512]].concat();
        circle[1032..1034].copy_from_slice(&BRANCH.to_le_bytes());
        circle[1034] = 1;
        circle[1048] = 2;
        for mut bytes in [vec![], vec![0; 4096], b"x".repeat(2048), [meta(2, 1), meta(2, 1)].concat(), circle] {
            assert!(forget_cluster(&mut bytes).is_err());
        }
    }
}
