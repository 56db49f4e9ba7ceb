//! Computes the `BlockFiles` of a block from the list of its objects.
//!
//! A block is complete when all files that its `meta.json` names are listed with the right size. Old versions of Thanos
//! name no files; their blocks need an index and a first segment.

use std::collections::BTreeMap;

use koios_block::BlockMeta;
use koios_block::meta::META_FILE;
use koios_model::BlockId;

use super::cleanup::BlockFiles;

/// Suffix of the file names of marks.
const MARK: &str = "-mark.json";
/// The mark of a block that will be deleted.
const DELETION: &str = "deletion-mark.json";
const INDEX: &str = "index";
const FIRST_SEGMENT: &str = "chunks/000001";

/// Objects of one block.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BlockObjects {
    /// Sizes by name below the block's folder.
    sizes: BTreeMap<String, u64>,
    /// When the last of them was written, milliseconds by the store's clock.
    pub newest_ms: i64,
}

impl BlockObjects {
    /// Whether there is an object of this name.
    pub fn has(&self, name: &str) -> bool {
        self.sizes.contains_key(name)
    }

    /// The names of the objects.
    pub fn names(&self) -> impl Iterator<Item = &String> {
        self.sizes.keys()
    }

    /// Bytes of an object, 0 when there is none.
    pub fn bytes(&self, name: &str) -> u64 {
        self.sizes.get(name).copied().unwrap_or(0)
    }

    /// Compares the objects with `meta`, which is the block's own or the one in its decision key.
    pub fn check_files(&self, meta: Option<&BlockMeta>) -> BlockFiles {
        BlockFiles {
            meta: self.has(META_FILE),
            data: self.sizes.keys().any(|name| name != META_FILE && !name.ends_with(MARK)),
            complete: meta.is_some_and(|m| self.has_all_files(m)),
            marked: self.has(DELETION),
        }
    }

    fn has_all_files(&self, meta: &BlockMeta) -> bool {
        let files = meta.thanos.as_ref().map_or(&[][..], |t| &t.files);
        let mut data = files.iter().filter(|f| f.rel_path != META_FILE).peekable();
        if data.peek().is_none() {
            return [INDEX, FIRST_SEGMENT].iter().all(|name| self.sizes.get(*name).is_some_and(|n| *n > 0));
        }
        data.all(|f| self.sizes.get(&f.rel_path) == Some(&f.size_bytes))
    }
}

/// Groups listed objects (path, bytes, last change in milliseconds) by block. Other objects are ignored.
pub fn group_by_block(
    objects: impl IntoIterator<Item = (String, u64, i64)>,
) -> BTreeMap<BlockId, BlockObjects> {
    let mut blocks: BTreeMap<BlockId, BlockObjects> = BTreeMap::new();
    for (path, bytes, modified_ms) in objects {
        let Some((id, name)) = path.split_once('/') else { continue };
        let Ok(id) = id.parse() else { continue };
        let listed = blocks.entry(id).or_default();
        listed.newest_ms =
            if listed.sizes.is_empty() { modified_ms } else { listed.newest_ms.max(modified_ms) };
        listed.sizes.insert(name.to_owned(), bytes);
    }
    blocks
}

#[cfg(test)]
mod tests {
    use super::*;

    fn meta(files: &str) -> BlockMeta {
        let text = format!(
            r#"{{"ulid":"01M81QHP9VF6A7YYX6M33ADK4B","minTime":0,"maxTime":1,"version":1,
                "thanos":{{"labels":{{"a":"b"}},"files":[{files}]}}}}"#
        );
        BlockMeta::parse(text.as_bytes()).unwrap()
    }

    #[test]
    fn a_block_is_whole_when_all_that_it_names_is_there() {
        let id = BlockId::from_parts(1, 1);
        let listed = |objects: &[(&str, u64)]| {
            let all =
                objects.iter().enumerate().map(|(n, (name, b))| (format!("{id}/{name}"), *b, -(n as i64)));
            group_by_block(all).remove(&id).unwrap_or_default()
        };
        let named = meta(
            r#"{"rel_path":"chunks/000001","size_bytes":5},{"rel_path":"index","size_bytes":9},{"rel_path":"meta.json"}"#,
        );
        let unnamed = meta("");
        let all =
            listed(&[("chunks/000001", 5), ("index", 9), ("meta.json", 3), ("no-compact-mark.json", 1)]);
        assert_eq!(all.newest_ms, 0);
        let sound = BlockFiles { meta: true, data: true, complete: true, marked: false };
        assert_eq!((all.check_files(Some(&named)), all.check_files(Some(&unnamed))), (sound, sound));
        assert_eq!(all.check_files(None), BlockFiles { complete: false, ..sound });
        let short = listed(&[("chunks/000001", 4), ("index", 9), ("meta.json", 3)]);
        assert!(!short.check_files(Some(&named)).complete && short.check_files(Some(&unnamed)).complete);
        assert!(!listed(&[("index", 9), ("chunks/000002", 5)]).check_files(Some(&unnamed)).complete);
        let marked = listed(&[("deletion-mark.json", 1)]).check_files(Some(&named));
        assert_eq!(marked, BlockFiles { marked: true, ..BlockFiles::default() });
        assert_eq!(listed(&[]).check_files(Some(&named)), BlockFiles::default());
    }

    #[test]
    fn what_is_no_block_is_passed_over() {
        let found = group_by_block([
            ("_koios/bucket-id".into(), 1, 1),
            ("notes".into(), 1, 1),
            ("debug/metas/x".into(), 1, 1),
        ]);
        assert!(found.is_empty());
    }
}
