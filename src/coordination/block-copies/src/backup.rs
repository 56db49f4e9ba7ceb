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
use koios_cluster::Member;
use koios_ledger::block_text;
use koios_model::{BlockId, METRIC_NAME, Matcher};
use koios_node_storage::StorageError;
use koios_peer_calls::{Binary, CallRefusal, PeerCalls};
use koios_query::coordinator::metadata::MetadataRequest;
use koios_query::request::missing_range::Remedy;
use koios_query::request::query_options::QueryOptions;
use koios_store::block_import::backup_list::{
    BackupList, HeldBlock, PIECE_BYTES, RestoreTarget, is_block_file,
};
use koios_store::installations::BlockOwner;
use serde::{Deserialize, Serialize};

use crate::exchange::VERIFY_TIMEOUT;
use crate::protocol::{CopyEnd, CopyFile, CopyOffer, CopyPart, CopyState, CopyTarget, file_sizes};
use crate::{CopyError, CopyExchange};

const FOLDER: &str = "backup";
/// No series has this name, but every holder of data has to be asked to know that.
const UNUSED_NAME: &str = "koios_backup_check";
/// Before all samples, and far enough from the end of the type for sums, milliseconds.
const BEGINNING_MS: i64 = i64::MIN / 4;
/// A node that has just stopped counts as away some seconds later, so the list is made again.
const ATTEMPTS: u32 = 4;
const ATTEMPT_PAUSE: Duration = Duration::from_secs(2);
const PIECE_TIMEOUT: Duration = Duration::from_secs(120);

koios_peer_calls::peer_call! {
    /// A node deletes the blocks that it has made of its head. With true, it makes new ones.
    HeadCall = Action("backup_head", bool) -> BackupList;
    /// The blocks in a node's bucket.
    BucketCall = Read("backup_bucket", ()) -> BackupList;
    PieceCall = Read("backup_piece", FilePiece) -> Binary;
    /// A node takes a block of a restore whose files it has received.
    RestoredCall = Action("restore_end", CopyEnd) -> ();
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
        let exchange = self.clone();
        calls.register::<RestoredCall, _>(move |end| {
            let exchange = exchange.clone();
            async move { exchange.take_restored(end).await.map_err(CallRefusal::failed) }
        });
    }

    /// The blocks of all nodes, without the stored rules. Nodes that are away count as they do for a query.
    pub async fn list_for_backup(&self, calls: &PeerCalls) -> BackupList {
        let mut attempts = 1;
        loop {
            let (list, has_all_nodes) = self.list_once(calls).await;
            if has_all_nodes || attempts == ATTEMPTS {
                return list;
            }
            attempts += 1;
            tokio::time::sleep(ATTEMPT_PAUSE).await;
        }
    }

    /// Whether a query would ask a node.
    fn is_asked(&self, node: &Member) -> bool {
        let is_ejected = self.checked_peers.reachability().is_ejected(&node.name, node.generation);
        node.name == self.receiver.storage.node || (node.can_answer() && !is_ejected)
    }

    /// Also returns whether the same nodes have answered from the beginning to the end.
    async fn list_once(&self, calls: &PeerCalls) -> (BackupList, bool) {
        let mut missing = self.missed_by_queries().await;
        let (mut nodes, away): (Vec<_>, Vec<_>) =
            self.deletions.storing_nodes().into_iter().partition(|node| self.is_asked(node));
        let changes = self.deletions.intended_changes();
        let (heads, mut silent) = self.deletions.ask::<HeadCall>(nodes.clone(), calls, &true).await;
        nodes.dedup_by(|a, b| a.record.bucket == b.record.bucket);
        let (buckets, unlisted) = self.deletions.ask::<BucketCall>(nodes, calls, &()).await;
        silent.extend(unlisted);
        missing.extend(self.missed_by_queries().await);
        let view = self.gossip.view();
        let returned = away.iter().filter(|m| view.members.get(&m.name).is_some_and(|m| self.is_asked(m)));
        silent.extend(returned.map(|m| format!("the blocks of node {} are left out: it was away", m.name)));
        let has_all_nodes = silent.is_empty();
        missing.extend(silent);

        let external = self.receiver.storage.external.get();
        let external_labels =
            external.iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let mut blocks = Vec::new();
        for part in heads.into_iter().chain(buckets) {
            blocks.extend(part.blocks);
            missing.extend(part.missing);
        }
        let (missing, cluster) = (Vec::from_iter(missing), Some((self.cluster)()));
        (
            BackupList { blocks, external_labels, missing, cluster, changes, ..BackupList::default() },
            has_all_nodes,
        )
    }

    /// Why a query over all time would not be answered. Servers beside the cluster are no part of a backup.
    async fn missed_by_queries(&self) -> BTreeSet<String> {
        let request = MetadataRequest {
            selectors: vec![vec![Matcher::equal(METRIC_NAME, UNUSED_NAME)]],
            mint: BEGINNING_MS,
            maxt: self.receiver.storage.clock.now_ms(),
            partial: Some(true),
            options: QueryOptions { skips_remote_read: true, skips_sites: true, ..QueryOptions::default() },
        };
        let mut gaps = match self.querier.series(&request, 1).await {
            Ok((_, gaps)) => gaps,
            Err(why) => return [format!("a query over all time fails: {why}")].into(),
        };
        gaps.retain(|gap| ![Remedy::CheckEndpoint, Remedy::FollowWarning].contains(&gap.remedy));
        let text = gaps
            .iter()
            .map(|gap| format!("data is missing because {}. To fix it: {}", gap.reason_text(), gap.advice()));
        text.collect()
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
        match self.peer(node)? {
            None => self.read_piece(piece).await,
            Some(peer) => Ok(self.peers.call::<PieceCall>(&peer, piece, PIECE_TIMEOUT).await?.0),
        }
    }

    /// `None` for this node.
    fn peer(&self, node: &str) -> Result<Option<Arc<Member>>, CopyError> {
        let view = self.gossip.view();
        if node == view.me {
            return Ok(None);
        }
        let peer = view.members.get(node).cloned();
        peer.map(Some).ok_or_else(|| CopyError::refused(format!("there is no node {node}")))
    }

    /// What a restore has to know. Its blocks go to this node.
    pub fn restore_target(&self) -> RestoreTarget {
        let rewrites = self.deletions.setup.retention.policy.rewrites.get();
        let node = self.receiver.storage.node.clone();
        RestoreTarget { node, rewrites: rewrites.iter().map(|rewrite| rewrite.id.clone()).collect() }
    }

    /// Asks the `node` of a restore whether it takes a block.
    ///
    /// # Errors
    /// When it does not answer.
    pub async fn offer_restored(&self, node: &str, offer: &CopyOffer) -> Result<CopyState, CopyError> {
        match self.peer(node)? {
            None => Ok(koios_runtime::disk::blocking(|| self.receiver.offer(offer))),
            Some(peer) => self.target(&peer, None).offer(offer).await,
        }
    }

    /// Gives it a part of a file.
    ///
    /// # Errors
    /// As `CopyReceiver::part`.
    pub async fn send_restored(&self, node: &str, start: CopyPart, data: Vec<u8>) -> Result<(), CopyError> {
        let Some(peer) = self.peer(node)? else { return self.receiver.part(start, data).await };
        let file = CopyFile { size: start.offset.saturating_add(data.len() as u64), start };
        let (sender, parts) = tokio::sync::mpsc::channel(1);
        let _ = sender.try_send(data);
        drop(sender);
        self.target(&peer, None).stream(&file, parts).await
    }

    /// Has it verify the block, and put it into its bucket.
    ///
    /// # Errors
    /// As `CopyReceiver::end`.
    pub async fn end_restored(&self, node: &str, end: CopyEnd) -> Result<(), CopyError> {
        match self.peer(node)? {
            None => self.take_restored(end).await,
            Some(peer) => Ok(self.peers.call::<RestoredCall>(&peer, &end, VERIFY_TIMEOUT).await?),
        }
    }

    /// No other node is expected to have the block.
    async fn take_restored(&self, end: CopyEnd) -> Result<(), CopyError> {
        let storage = &self.receiver.storage;
        self.receiver.take(end, |_| {}).await?;
        storage.follow_blocks();
        storage.ledger.publish(&self.gossip);
        Ok(())
    }

    fn backup_dir(&self) -> PathBuf {
        self.receiver.storage.dir.join(FOLDER)
    }

    async fn head_blocks(&self, is_wanted: bool) -> Result<BackupList, CopyError> {
        let storage = &self.receiver.storage;
        let dir = self.backup_dir();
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
        let of_head = self.backup_dir().join(&path);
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
