//! Second copies of what an undo needs, for a node with its own bucket.
//!
//! Each holder of a sample keeps it when it applies a change, so a kept block begins with as many copies as its block had.
//! It is copied if that had one, when a node or a disk is gone for good, and when this node leaves. Only the samples that
//! the change has removed are sent. Bound: one block at a time.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use koios_block::{Block, BlockMeta};
use koios_cluster::owners;
use koios_ledger::repair::receivers;
use koios_node_storage::StorageError;
use koios_node_storage::removed_blocks::{KeptBlock, KeptForm};
use koios_peer_calls::{CallRefusal, PeerCalls};
use koios_query::coordinator::fragment_plan::block_key;
use koios_runtime::disk::{blocking, remove_dir};

use crate::exchange::REQUEST_TIMEOUT;
use crate::holders::COPIES;
use crate::protocol::CopyEnd;
use crate::receiver::check_files;
use crate::sender::send_block;
use crate::{CopyError, CopyExchange};

const INTERVAL: Duration = Duration::from_secs(1);
const FAILURE_PAUSE: Duration = Duration::from_secs(10);
/// File in the folder of a kept block: the revision of the ledger at which it had a second copy. Empty if it never had.
const COPIED: &str = "copied";
/// Empty file in the folder of one that a peer has sent. It is passed on as it is, so that the copies have a bound.
const RECEIVED: &str = "received";

koios_peer_calls::peer_call! {
    /// Whether a node has a kept block.
    HasCall = Read("has_kept", KeptBlock) -> bool;
    /// A node keeps a block whose files it has received.
    pub(crate) KeepCall = Action("keep_copy", (KeptBlock, CopyEnd)) -> ();
}

impl CopyExchange {
    /// Starts the loop, and answers the peers.
    pub(crate) fn follow_kept(self: &Arc<Self>, calls: &PeerCalls) {
        let removed = self.receiver.storage.removed.clone();
        calls.register_blocking::<HasCall>(move |kept| Ok(removed.has(&kept)));
        let exchange = self.clone();
        calls.register_blocking::<KeepCall>(move |(kept, end)| {
            let kept = exchange.keep_received(kept, &end);
            remove_dir(exchange.receiver.dir(end.block));
            kept.map_err(CallRefusal::failed)
        });
        if self.receiver.local.is_some() {
            self.deletions.setup.tasks.supervise("kept-copies", self.clone(), Self::copy_kept);
        }
    }

    fn keep_received(&self, kept: KeptBlock, end: &CopyEnd) -> Result<(), CopyError> {
        let (dir, removed) = (self.receiver.dir(kept.id), &self.receiver.storage.removed);
        check_files(&dir, &end.files, kept.id)?;
        Block::open(&dir)?.compare_checksums(&mut |_| {})?;
        let revision = self.receiver.storage.ledger.lock().revision();
        removed.keep_as(kept.clone(), |folder| {
            let take = || {
                fs::write(folder.join(RECEIVED), "")?;
                fs::write(folder.join(COPIED), revision.to_string())?;
                fs::rename(&dir, folder.join(kept.id.to_string()))?;
                folder.ancestors().take(2).try_for_each(|dir| fs::File::open(dir)?.sync_all())
            };
            take().map(|()| true).map_err(StorageError::file(folder))
        })?;
        if removed.has(&kept) { Ok(()) } else { Err(CopyError::refused("it has no room")) }
    }

    fn kept_blocks(&self) -> Vec<KeptBlock> {
        let all = self.receiver.storage.removed.on_disk().into_iter();
        all.filter(|(_, form)| *form == KeptForm::Block).map(|(kept, _)| kept).collect()
    }

    /// The content of `COPIED`, which is written when the block is first seen.
    fn copied_at(&self, kept: &KeptBlock) -> Option<u64> {
        let storage = &self.receiver.storage;
        let folder = storage.removed.folder(kept);
        if let Ok(text) = fs::read_to_string(folder.join(COPIED)) {
            return text.parse().ok();
        }
        let meta = BlockMeta::read(&folder.join(kept.id.to_string())).ok()?;
        let (unreplicated, revision) = {
            let ledger = storage.ledger.lock();
            (ledger.unreplicated().node, ledger.revision())
        };
        let revision =
            (!unreplicated.iter().any(|range| meta.overlaps(range.from, range.until))).then_some(revision);
        let _ = fs::write(folder.join(COPIED), revision.map(|number| number.to_string()).unwrap_or_default());
        revision
    }

    async fn copy_kept(self: Arc<Self>) {
        let (storage, mut copied) = (&self.receiver.storage, BTreeMap::new());
        let scratch = storage.dir.join("kept-copies");
        loop {
            koios_runtime::next_tick(INTERVAL).await;
            let (revision, mut known, mut failure) =
                (storage.ledger.lock().revision(), BTreeMap::new(), None);
            for kept in self.kept_blocks() {
                let mut at = copied.remove(&kept).unwrap_or_else(|| blocking(|| self.copied_at(&kept)));
                if at != Some(revision) && failure.is_none() && !receivers(&self.gossip.view()).is_empty() {
                    failure = self.send_kept(&kept, 1, &scratch).await.err();
                    if failure.is_none() {
                        at = Some(revision);
                        let path = storage.removed.folder(&kept).join(COPIED);
                        // Without the file it is copied again after a restart.
                        let _ = blocking(|| fs::write(path, revision.to_string()));
                    }
                }
                known.insert(kept, at);
            }
            copied = known;
            storage.removed.copy_failure.set(failure.as_ref().map(ToString::to_string));
            if failure.is_some() {
                tokio::time::sleep(FAILURE_PAUSE).await;
            }
        }
    }

    /// Leaves nothing that an undo needs on this node alone. With `to_peers`, a node with its own bucket does that too.
    ///
    /// # Errors
    /// Why the bucket or the other nodes have not taken a block.
    pub async fn hand_over_kept(&self, to_peers: bool) -> Result<(), CopyError> {
        let storage = &self.receiver.storage;
        storage.removed.upload().await?;
        for kept in self.kept_blocks().iter().filter(|_| to_peers) {
            self.send_kept(kept, COPIES.into(), &storage.dir.join("leaving-kept-copies")).await?;
        }
        Ok(())
    }

    /// Gives the removed samples of a kept block to `count` other nodes, or to all that take them.
    async fn send_kept(&self, kept: &KeptBlock, count: usize, scratch: &Path) -> Result<(), CopyError> {
        let storage = &self.receiver.storage;
        let folder = storage.removed.folder(kept);
        let dir = if folder.join(RECEIVED).exists() {
            Some(folder.join(kept.id.to_string()))
        } else {
            self.deletions.removed_samples(kept, &kept.change, scratch).await.map_err(CopyError::storage)?
        };
        let Some(dir) = dir else { return Ok(()) };
        let copy = KeptBlock { id: BlockMeta::read(&dir)?.ulid, ..kept.clone() };
        let view = self.gossip.view();
        let nodes = receivers(&view);
        let mut nodes = owners(&nodes, block_key(copy.id), nodes.len());
        nodes.sort_by_key(|node| view.local_member().is_some_and(|me| me.record.zone == node.record.zone));
        let (mut holders, mut refusal) = (0, CopyError::refused("no other node accepts copies"));
        for node in nodes {
            let send = async {
                if self.peers.call::<HasCall>(&node, &copy, REQUEST_TIMEOUT).await? {
                    return Ok(());
                }
                send_block(
                    &dir,
                    copy.id,
                    &self.target(&node, Some(copy.clone())),
                    &*storage.clock,
                    &self.stats,
                )
                .await
            };
            match send.await {
                Ok(()) => holders += 1,
                Err(why) => refusal = CopyError::step(format!("{} did not accept them", node.name), why),
            }
            if holders == count {
                break;
            }
        }
        remove_dir(scratch);
        if holders > 0 { Ok(()) } else { Err(refusal) }
    }
}
