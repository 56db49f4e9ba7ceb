//! Replays the records of new series.
//!
//! No label set is built. A record has each text once, so each of its label pairs is looked up in the index once.

use koios_model::labels::hash_labels;

use super::replay::WalReplay;
use super::series_table::spread;
use crate::head::index::PairId;
use crate::wal::fields::BadRecord;
use crate::wal::record::SeriesList;

impl WalReplay {
    /// Creates the series of a record that the shard does not have yet.
    pub(super) fn series(&mut self, body: &[u8]) -> Result<(), BadRecord> {
        let (list, shard) = (SeriesList::decode(body)?, &mut self.shard);
        let mut index = shard.view.index.write();
        // By the text of a value: the name with which it last came, and the number of that pair.
        let mut interned: Vec<Option<(u32, PairId)>> = vec![None; list.texts.len()];
        let hashes = list
            .series
            .iter()
            .map(|(_, slot, labels)| hash_labels(list.labels(labels.clone())) ^ spread(*slot));
        let (hashes, mut pairs) = (Vec::from_iter(hashes), Vec::new());
        // These loads overlap. Below, each series would wait for its place in the hash table.
        std::hint::black_box(hashes.iter().filter_map(|hash| shard.table.find(*hash, |_, _| true)).count());
        for ((recorded, slot, labels), hash) in list.series.iter().cloned().zip(hashes) {
            shard.next_id = shard.next_id.max(recorded.saturating_add(1));
            if shard.table.cell_of(recorded).is_some() || !self.part.contains(recorded) {
                continue;
            }
            pairs.clear();
            for &(name, value) in &list.pairs[labels] {
                let known = &mut interned[value as usize];
                known.take_if(|(other, _)| *other != name);
                let intern = || (name, index.intern(list.texts[name as usize], list.texts[value as usize]));
                pairs.push(known.get_or_insert_with(intern).1);
            }
            // The series may have been removed and created again before a checkpoint was written without it.
            let earlier = shard.table.find(hash, |_, hot| {
                let series = &index.series[hot.ordinal as usize];
                series.slot == slot && index.pairs_of(series) == pairs
            });
            // Its new samples may then be older than the removed ones.
            if let Some(cell) = earlier.filter(|cell| shard.table.series(*cell).last_time().is_none()) {
                shard.table.hot[cell].last_t = i64::MIN;
            }
            let cell = earlier.unwrap_or_else(|| {
                // A record out of order gets a new reference.
                let id = if index.series.last().is_none_or(|last| last.id < recorded) {
                    recorded
                } else {
                    shard.next_id
                };
                shard.next_id = shard.next_id.max(id.saturating_add(1));
                let cell = shard.table.restore(id, hash);
                shard.table.register(&mut index, cell, slot, &pairs);
                cell
            });
            if shard.table.hot[cell].id != recorded {
                shard.table.set_ref(recorded, cell);
                self.aliases.push(recorded);
            }
        }
        Ok(())
    }
}
