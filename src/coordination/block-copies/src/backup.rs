//! The nodes' side of `koios backup` and `koios restore`. The node that is asked speaks for the whole cluster.
//!
//! For a backup, each node first writes its head to blocks in `backup/` below the storage path. The buckets are listed after
//! that, so no sample is missed on its way from a head into a bucket. Nothing holds a listed block back: the client asks
//! again if one has gone. A restored block is received like a copy. Bound: the blocks of one head on each node.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use koios_block::list_blocks;
use koios_ledger::block_text;
use koios_model::BlockId;
use koios_node_storage::StorageError;
use koios_peer_calls::{Binary, CallRefusal, PeerCalls};
use koios_store::block_import::backup_list::{
    BackupList, HeldBlock, PIECE_BYTES, RestoreTarget, is_block_file,
};
use koios_store::installations::BlockOwner;
use serde::{Deserialize, Serialize};

use crate::protocol::{CopyEnd, file_sizes};
use crate::{CopyError, CopyExchange};

const FOLDER: &str = "backup";
const PIECE_TIMEOUT: Duration = Duration::from_secs(120);

koios_peer_calls::peer_call! {
    /// A node deletes the blocks that it has made of its head. With true, it makes new ones.
    HeadCall = Action("backup_head", bool) -> BackupList;
    /// The blocks in a node's bucket.
    BucketCall = Read("backup_bucket", ()) -> BackupList;
    PieceCall = Read("backup_piece", FilePiece) -> Binary;
}

/// Some bytes of a file of a block.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FilePiece {
    /// Id of the block.
    #[serde(with = "block_text")]
    pub block: BlockId,
    /// Path in the directory of the block.
    pub file: String,
    /// Where they begin.
    pub offset: u64,
    /// Their number, at most `PIECE_BYTES`.
    pub length: u64,
}

impl CopyExchange {
    pub(crate) fn register_backup(self: &Arc<Self>, calls: &PeerCalls) {
        let exchange = self.clone();
        calls.register::<HeadCall, _>(move |is_wanted| {
            let exchange = exchange.clone();
            async move { exchange.head_blocks(is_wanted).await.map_err(CallRefusal::failed) }
        });
        let exchange = self.clone();
        calls.register::<BucketCall, _>(move |()| {
            let exchange = exchange.clone();
            async move { exchange.bucket_blocks().await.map_err(CallRefusal::failed) }
        });
        let exchange = self.clone();
        calls.register::<PieceCall, _>(move |piece| {
            let exchange = exchange.clone();
            async move { exchange.read_piece(&piece).await.map(Binary).map_err(CallRefusal::failed) }
        });
    }

    /// The blocks of all nodes, without the stored rules.
    pub async fn list_for_backup(&self, calls: &PeerCalls) -> BackupList {
        let (heads, silent) = self.deletions.ask_nodes::<HeadCall>(calls, &true).await;
        let (buckets, unlisted) = self.deletions.ask_buckets::<BucketCall>(calls, &()).await;
        let external = self.receiver.storage.external.get();
        let external_labels =
            external.iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let mut missing = BTreeSet::from_iter(silent.into_iter().chain(unlisted));
        let mut blocks = Vec::new();
        for part in heads.into_iter().chain(buckets) {
            blocks.extend(part.blocks);
            missing.extend(part.missing);
        }
        BackupList { blocks, external_labels, missing: Vec::from_iter(missing), ..BackupList::default() }
    }

    /// Has all nodes delete what they have written for a backup. One that misses this does it at the next backup.
    pub async fn end_backup(&self, calls: &PeerCalls) {
        self.deletions.ask_nodes::<HeadCall>(calls, &false).await;
    }

    /// Reads from a block of a node.
    ///
    /// # Errors
    /// When the node does not answer, or no longer has the block.
    pub async fn fetch_piece(&self, node: &str, piece: &FilePiece) -> Result<Vec<u8>, CopyError> {
        let view = self.gossip.view();
        if node == view.me {
            return self.read_piece(piece).await;
        }
        let peer =
            view.members.get(node).ok_or_else(|| CopyError::refused(format!("there is no node {node}")))?;
        Ok(self.peers.call::<PieceCall>(peer, piece, PIECE_TIMEOUT).await?.0)
    }

    /// What a restore has to know.
    pub fn restore_target(&self) -> RestoreTarget {
        let rewrites = self.deletions.setup.retention.policy.rewrites.get();
        let storage = format!("{}/{}", self.receiver.storage.node, self.gossip.record().born);
        RestoreTarget { storage, rewrites: rewrites.iter().map(|rewrite| rewrite.id.clone()).collect() }
    }

    /// Takes a block of a restore whose files have arrived. No other node is expected to have it.
    ///
    /// # Errors
    /// As `CopyReceiver::end`.
    pub async fn end_restored(&self, end: CopyEnd) -> Result<(), CopyError> {
        let storage = &self.receiver.storage;
        self.receiver.take(end, |_| {}).await?;
        storage.follow_blocks();
        storage.ledger.publish(&self.gossip);
        Ok(())
    }

    fn backup_dir(&self) -> Result<PathBuf, CopyError> {
        let why = "it does not have the admin API. Start it with --web.enable-admin-api";
        self.deletions
            .is_enabled()
            .then(|| self.receiver.storage.dir.join(FOLDER))
            .ok_or(CopyError::refused(why))
    }

    async fn head_blocks(&self, is_wanted: bool) -> Result<BackupList, CopyError> {
        let storage = &self.receiver.storage;
        let dir = self.backup_dir()?;
        let mut list = BackupList::default();
        let _no_cut = self.deletions.pause().await.map_err(CopyError::storage)?;
        koios_runtime::disk::remove_dir(&dir);
        if is_wanted {
            koios_runtime::disk::create_dir(&dir).map_err(StorageError::file(&dir))?;
            storage.copy_head(&dir).await?;
            for block in list_blocks(&dir)? {
                let files = file_sizes(&block.path)?;
                list.blocks.push(HeldBlock { id: block.id.to_string(), node: storage.node.clone(), files });
            }
            if !storage.view().status().former_ranges(i64::MIN, i64::MAX, koios_store::PREFER_RAW).is_empty()
            {
                list.missing.push(format!("node {} has blocks in a former bucket", storage.node));
            }
        }
        Ok(list)
    }

    async fn bucket_blocks(&self) -> Result<BackupList, CopyError> {
        let storage = &self.receiver.storage;
        self.backup_dir()?;
        let view = storage.catalogue.refresh().await?;
        let mut files: BTreeMap<String, BTreeMap<String, u64>> = BTreeMap::new();
        for (path, bytes) in storage.bucket.list("").await? {
            if let Some((id, file)) = path.split_once('/').filter(|(_, file)| is_block_file(file)) {
                files.entry(id.to_owned()).or_default().insert(file.to_owned(), bytes);
            }
        }
        let unreadable = view
            .blocks_without_meta(i64::MIN)
            .map(|(id, _, why)| format!("block {id} cannot be read: {why}"));
        let mut list = BackupList { missing: unreadable.collect(), ..BackupList::default() };
        for meta in view.active_blocks().filter(|meta| storage.own_blocks().owner(meta) != BlockOwner::Other)
        {
            let id = meta.ulid.to_string();
            let files = files.remove(&id).unwrap_or_default();
            list.blocks.push(HeldBlock { id, node: storage.node.clone(), files });
        }
        Ok(list)
    }

    async fn read_piece(&self, piece: &FilePiece) -> Result<Vec<u8>, CopyError> {
        let FilePiece { block, file, offset, length } = piece;
        if !is_block_file(file) || *length > PIECE_BYTES {
            return Err(CopyError::refused(format!(
                "{file:?} is no file of a block, or too much of it is requested"
            )));
        }
        let path = format!("{block}/{file}");
        let of_head = self.backup_dir()?.join(&path);
        if !of_head.exists() {
            let range = *offset..offset.saturating_add(*length);
            return Ok(self.receiver.storage.bucket.get_range(&path, range).await?.into());
        }
        let mut bytes = vec![0; *length as usize];
        let read = koios_runtime::disk::blocking(|| {
            std::fs::File::open(&of_head)?.read_exact_at(&mut bytes, *offset)
        });
        read.map_err(StorageError::file(&of_head))?;
        Ok(bytes)
    }
}
