//! Decides from the content of the bucket what may be done to a block.
//!
//! Anything may happen between reading the bucket and acting, so each decision must be safe when it is applied late.
//! Three rules ensure that. `BlockMeta::supersedes` is an order, so two blocks never supersede each other. A decision
//! key is written once. A deletion removes `meta.json` first and the mark last, so an interrupted one never looks like
//! an upload.

use koios_block::BlockMeta;
use koios_model::BlockId;

use super::decision::BlockVerdict;

/// What a list of the bucket says of a block's files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BlockFiles {
    /// There is a meta.json.
    pub meta: bool,
    /// There are other files than meta.json and marks.
    pub data: bool,
    /// All files exist with the sizes that `meta.json` names.
    pub complete: bool,
    /// It is marked for deletion.
    pub marked: bool,
}

impl BlockFiles {
    /// Whether others may rely on the block.
    pub fn is_complete(self) -> bool {
        self.meta && self.complete && !self.marked
    }

    /// Whether the `meta.json` of a committed block may be written: no file is missing, and no deletion has begun.
    pub fn can_write_meta(self) -> bool {
        !self.meta && self.complete && !self.marked
    }
}

/// What to do with a block that has no `meta.json`, or nothing else.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartialBlockAction {
    /// Leave it unchanged.
    Keep,
    /// Create its decision key with `abort`. If that succeeds, check the block again.
    Abort,
    /// Its meta.json is written from its key.
    Finish,
    /// Delete its files.
    Remove,
}

/// The action for an abandoned upload or an interrupted deletion. The decision key must have been read before the files
/// were listed: files that are missing after the decision never arrive.
pub fn partial_block_action(files: BlockFiles, decision: Option<BlockVerdict>) -> PartialBlockAction {
    if files.meta && files.data || !(files.meta || files.data || files.marked) {
        return PartialBlockAction::Keep;
    }
    match decision {
        // Somebody wrote the meta.json of a block that was deleted meanwhile: an upload writes it last.
        _ if files.meta => PartialBlockAction::Remove,
        _ if files.marked => PartialBlockAction::Remove,
        None => PartialBlockAction::Abort,
        Some(BlockVerdict::Commit) if files.complete => PartialBlockAction::Finish,
        Some(_) => PartialBlockAction::Remove,
    }
}

/// The blocks of `sound` that contain all of `block`: a single one, or all parts of a split one. A block may be marked
/// or deleted only while such blocks exist.
pub fn find_replacement<'a>(
    block: &BlockMeta,
    sound: impl IntoIterator<Item = &'a BlockMeta>,
) -> Option<Vec<BlockId>> {
    let first = block.compaction.sources.first()?;
    let mut parts: Vec<&BlockMeta> = Vec::new();
    for other in sound.into_iter().filter(|o| o.compaction.sources.contains(first)) {
        if other.supersedes(block) {
            return Some(vec![other.ulid]);
        }
        if other.part().is_some() && block.part().is_none() && other.ulid != block.ulid {
            parts.push(other);
        }
    }
    parts.iter().find_map(|one| {
        let (_, count) = one.part()?;
        // As if it were not a part: the rest of the rule is the same.
        let mut whole = (*one).clone();
        whole.thanos.as_mut()?.extensions = None;
        if !whole.supersedes(block) {
            return None;
        }
        let sibling = |n: u64| {
            let alike = |p: &&&BlockMeta| {
                p.part() == Some((n, count))
                    && p.compaction.sources == one.compaction.sources
                    && p.external_labels() == one.external_labels()
                    && p.resolution() == one.resolution()
            };
            parts.iter().find(alike).map(|p| p.ulid)
        };
        // The count is read from the bucket, so it is checked before it is used.
        (count as usize <= parts.len()).then(|| (0..count).map(sibling).collect::<Option<Vec<_>>>())?
    })
}

/// What to do with a block that was marked long enough ago.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MarkedBlockAction {
    /// Delete its files.
    Delete,
    /// No block supersedes it any more: remove the mark, so that it is served again.
    Unmark,
    /// Leave it unchanged: no block supersedes it, and it is incomplete.
    Keep,
}

/// The action for a marked block. `ordered`: the mark names no replacement, so the retention, an operator or another
/// program wants the samples deleted. `replaced`: `find_replacement` has just found one.
pub fn marked_block_action(files: BlockFiles, ordered: bool, replaced: bool) -> MarkedBlockAction {
    match files {
        BlockFiles { meta: false, .. } | BlockFiles { data: false, .. } => MarkedBlockAction::Delete,
        _ if ordered || replaced => MarkedBlockAction::Delete,
        BlockFiles { complete: true, .. } => MarkedBlockAction::Unmark,
        _ => MarkedBlockAction::Keep,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn meta(id: u64, sources: &[u64], part: Option<(u64, u64)>) -> BlockMeta {
        let sources = sources.iter().map(|n| BlockId::from_parts(*n, 0)).collect();
        let thanos = Some(koios_block::meta::ThanosMeta::new("koios", [("a", "b")]));
        let extras = koios_block::BlockMetaExtras { level: 2, sources, thanos, part, ..Default::default() };
        BlockMeta::new(BlockId::from_parts(id, 0), 0, 1, extras)
    }

    #[test]
    fn all_parts_stand_for_a_block_and_not_fewer() {
        let (a, b) = (meta(1, &[1], None), meta(2, &[2], None));
        let parts: Vec<BlockMeta> = (0..3).map(|n| meta(10 + n, &[1, 2], Some((n, 3)))).collect();
        let ids: Vec<BlockId> = parts.iter().map(|p| p.ulid).collect();
        assert_eq!(find_replacement(&a, &parts), Some(ids.clone()));
        assert_eq!(find_replacement(&b, parts.iter().rev()), Some(ids));
        assert_eq!(find_replacement(&a, &parts[1..]), None);
        assert_eq!(find_replacement(&parts[0], &parts), None, "siblings do not stand for each other");
        assert_eq!(find_replacement(&meta(3, &[3], None), &parts), None);
        let absurd = [meta(10, &[1, 2], Some((0, u64::MAX)))];
        assert_eq!(find_replacement(&a, &absurd), None);
        let one = meta(9, &[1, 2, 3], None);
        assert_eq!(find_replacement(&a, [&parts[0], &one]), Some(vec![one.ulid]));
        assert_eq!(find_replacement(&one, [&a, &one]), None);
    }

    #[test]
    fn an_upload_is_never_taken_for_a_deletion() {
        use PartialBlockAction::{Abort, Finish, Keep, Remove};
        let part = BlockFiles { data: true, ..BlockFiles::default() };
        let whole = BlockFiles { complete: true, ..part };
        let (commit, abort) = (Some(BlockVerdict::Commit), Some(BlockVerdict::Abort));
        let none = BlockFiles::default();
        for (files, decision, action) in [
            (part, None, Abort),
            (whole, None, Abort),
            (whole, commit, Finish),
            (part, commit, Remove),
            (whole, abort, Remove),
            (BlockFiles { marked: true, ..whole }, commit, Remove),
            (BlockFiles { marked: true, ..none }, commit, Remove),
            (BlockFiles { meta: true, ..whole }, abort, Keep),
            (BlockFiles { meta: true, ..none }, commit, Remove),
            (none, commit, Keep),
        ] {
            assert_eq!(partial_block_action(files, decision), action, "{files:?} {decision:?}");
        }
        assert!(whole.can_write_meta() && !part.can_write_meta());
        assert!(!BlockFiles { marked: true, ..whole }.can_write_meta());
    }

    #[test]
    fn what_nothing_stands_for_is_not_deleted() {
        let sound = BlockFiles { meta: true, data: true, complete: true, marked: true };
        for (files, ordered, replaced, action) in [
            (sound, false, true, MarkedBlockAction::Delete),
            (sound, true, false, MarkedBlockAction::Delete),
            (sound, false, false, MarkedBlockAction::Unmark),
            (BlockFiles { complete: false, ..sound }, false, false, MarkedBlockAction::Keep),
            (BlockFiles { meta: false, ..sound }, false, false, MarkedBlockAction::Delete),
            (BlockFiles { data: false, complete: false, ..sound }, false, false, MarkedBlockAction::Delete),
        ] {
            assert_eq!(
                marked_block_action(files, ordered, replaced),
                action,
                "{files:?} {ordered} {replaced}"
            );
        }
    }
}
