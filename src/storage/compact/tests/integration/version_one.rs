//! Blocks whose index is of version 1, which does not sort its texts, merge like any other.

use crate::common;

use std::collections::BTreeMap;

use common::{Data, id, read};
use koios_block::{Block, crc32c};
use koios_chunk::StoredValue;
use koios_chunk::varint::{put_uvarint, put_varint};
use koios_compact::{MergeOptions, merge_blocks};

fn framed(file: &mut Vec<u8>, content: &[u8]) {
    file.extend((content.len() as u32).to_be_bytes());
    file.extend_from_slice(content);
    file.extend(crc32c(content).to_be_bytes());
}

fn text(out: &mut Vec<u8>, text: &str) {
    put_uvarint(out, text.len() as u64);
    out.extend(text.bytes());
}

/// The index of a block as version 1 has it (Prometheus' `tsdb/docs/format/index.md`): texts in no order, here the last first,
/// and named by position; series unaligned and numbered by position.
fn version_one(block: &Block) -> Vec<u8> {
    let index = block.index();
    let mut file = vec![0xba, 0xaa, 0xd7, 0x00, 1];
    let (mut symbols, mut positions) = (index.symbol_count().to_be_bytes().to_vec(), BTreeMap::new());
    let mut texts: Vec<&str> = index.symbols().map(Result::unwrap).collect();
    texts.reverse();
    for t in texts {
        positions.insert(t, (5 + 4 + symbols.len()) as u64);
        text(&mut symbols, t);
    }
    framed(&mut file, &symbols);
    let series_at = file.len();
    let mut lists: BTreeMap<(String, String), Vec<u32>> = BTreeMap::new();
    for entry in index.select(&[]).unwrap().into_iter().map(|n| index.series(n).unwrap()) {
        let number = file.len() as u32;
        let mut content = vec![entry.labels.len() as u8];
        for (name, value) in &entry.labels {
            put_uvarint(&mut content, positions[name]);
            put_uvarint(&mut content, positions[value]);
            lists.entry((name.to_owned(), value.to_owned())).or_default().push(number);
        }
        lists.entry(Default::default()).or_default().push(number);
        let [chunk] = entry.chunks[..] else { panic!("one chunk a series is all that is written here") };
        content.push(1);
        put_varint(&mut content, chunk.min_time);
        put_uvarint(&mut content, (chunk.max_time - chunk.min_time) as u64);
        put_uvarint(&mut content, chunk.reference);
        put_uvarint(&mut file, content.len() as u64);
        file.extend_from_slice(&content);
        file.extend(crc32c(&content).to_be_bytes());
    }
    let postings = file.len();
    let mut table = (lists.len() as u32).to_be_bytes().to_vec();
    for ((name, value), list) in lists {
        table.push(2);
        text(&mut table, &name);
        text(&mut table, &value);
        put_uvarint(&mut table, file.len() as u64);
        let mut content = (list.len() as u32).to_be_bytes().to_vec();
        list.iter().for_each(|n| content.extend(n.to_be_bytes()));
        framed(&mut file, &content);
    }
    let table_at = file.len();
    framed(&mut file, &table);
    let toc = [5, series_at, postings, table_at, postings, table_at];
    let toc: Vec<u8> = toc.iter().flat_map(|p| (*p as u64).to_be_bytes()).collect();
    file.extend(&toc);
    file.extend(crc32c(&toc).to_be_bytes());
    file
}

#[test]
fn a_block_that_does_not_sort_its_texts_is_merged() {
    let dir = tempfile::tempdir().unwrap();
    let series = |names: &[&str], from: i64| -> Data {
        let samples = |n: i64| (0..9).map(|t| (from + t, StoredValue::Float((t * n) as f64))).collect();
        names.iter().zip(1..).map(|(name, n)| ((*name).to_owned(), samples(n))).collect()
    };
    let old = series(&["b", "c", "up"], 0);
    let new = series(&["a", "c", "d"], 9);
    let first = common::write(dir.path(), 1, (0, 9), &old, 120);
    let index = version_one(&first);
    let path = first.dir().join("index");
    std::fs::remove_file(&path).unwrap();
    std::fs::write(&path, index).unwrap();
    let first = Block::open(first.dir()).unwrap();
    assert!(!first.index().has_numbered_symbols());
    assert_eq!(read(&first), old);
    let second = common::write(dir.path(), 2, (9, 18), &new, 120);
    let made = merge_blocks(&[first, second], &MergeOptions::new(dir.path(), id(3), &|| false)).unwrap();
    assert_eq!(made.len(), 1);
    let merged = Block::open(&dir.path().join(id(3).to_string())).unwrap();
    merged.verify().unwrap();
    let mut want = old;
    for (name, samples) in new {
        want.entry(name).or_default().extend(samples);
    }
    assert_eq!(read(&merged), want);
}
