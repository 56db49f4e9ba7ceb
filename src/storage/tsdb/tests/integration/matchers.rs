//! Selects and label values are those of a plain list of label sets, by whichever way the index finds them.

use std::collections::BTreeSet;

use koios_chunk::InternedList;
use koios_model::{Labels, MatchType, Matcher, ReplicaSlot};
use koios_tsdb::{HeadView, SampleEntry, SeriesKey};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::common::{batch, new_entry, open};

/// Label names, each with the number of its values. Every value is about as frequent as the missing label.
const NAMES: [(&str, u64); 5] = [("Zone", 2), ("half", 1), ("id", 100_000), ("node", 40), ("pod", 1500)];
const KINDS: [MatchType; 5] =
    [MatchType::Equal, MatchType::Equal, MatchType::NotEqual, MatchType::Regex, MatchType::NotRegex];

fn random(seed: u64, salt: u64, below: u64) -> u64 {
    xxh3_64_with_seed(&seed.to_le_bytes(), salt) % below
}

fn labels(n: u64) -> Labels {
    let label = |((name, values), salt): ((&'static str, u64), u64)| match random(n, salt, values + 1) {
        0 => (name, String::new()),
        value => (name, format!("v{value}")),
    };
    Labels::from_pairs(NAMES.into_iter().zip(0..).map(label)).with("n", &n.to_string())
}

fn matchers(seed: u64) -> Vec<Matcher> {
    let matcher = |at: u64| {
        let pick = |salt: u64, below: usize| random(seed, 10 * at + salt, below as u64) as usize;
        let (name, kind) = (NAMES.get(pick(1, 6)).map_or("absent", |name| name.0), KINDS[pick(2, 5)]);
        let value = match kind {
            MatchType::Equal | MatchType::NotEqual => ["", "v1", "v1", "v2"][pick(3, 4)],
            _ => [".*", ".+", "v1.*", ".*7", "v1|v2", "v1|", "v[1-3]*"][pick(3, 7)],
        };
        Matcher::new(kind, name, value).unwrap()
    };
    (0..random(seed, 0, 4)).map(matcher).collect()
}

fn check(view: &HeadView, all: &[Labels], seed: u64) {
    let matchers = matchers(seed);
    let want = BTreeSet::from_iter(
        all.iter().filter(|labels| matchers.iter().all(|m| m.matches(labels.value(&m.name)))),
    );
    let selected = view.select(&matchers, i64::MIN, i64::MAX).unwrap();
    assert_eq!(BTreeSet::from_iter(selected.iter().map(|series| &series.labels)), want, "{matchers:?}");
    let names = BTreeSet::from_iter(want.iter().flat_map(|labels| labels.iter().map(|(name, _)| name)));
    assert_eq!(view.label_names(&matchers), Vec::from_iter(names), "{matchers:?}");
    for name in ["Zone", "pod", "absent"] {
        let values = BTreeSet::from_iter(want.iter().filter_map(|labels| labels.get(name)));
        assert_eq!(view.label_values(name, &matchers), Vec::from_iter(values), "{name} of {matchers:?}");
    }
}

#[test]
fn the_index_agrees_with_a_list_also_after_series_were_removed() {
    let dir = tempfile::tempdir().unwrap();
    let (mut shard, all) = (open(dir.path()).0, Vec::from_iter((0..6000).map(labels)));
    // The first truncation leaves gaps, the second renumbers the series.
    let time = |n: usize| [10, 20, 20, 20, 30][n % 5];
    let entry = |(n, labels): (usize, &Labels)| SampleEntry {
        series: SeriesKey::New(ReplicaSlot(0), labels.clone()),
        t: time(n),
        v: 1.0.into(),
    };
    shard.append(&batch(all.iter().enumerate().map(entry))).unwrap();
    for before in [0, 15, 25] {
        shard.truncate(before).unwrap();
        let left = Vec::from_iter((0..all.len()).filter(|n| time(*n) >= before).map(|n| all[n].clone()));
        (0..80).for_each(|seed| check(&shard.view(), &left, before as u64 * 1000 + seed));
        for seed in 0..20 {
            let (selectors, mut list) =
                ([0, 100, 200].map(|more| matchers(seed + more)), InternedList::default());
            let state = koios_tsdb::HeadState::of(shard.view());
            state
                .select_into(&selectors.each_ref().map(Vec::as_slice), (0, 30), &mut list, &mut |_| true)
                .unwrap();
            let is_wanted =
                |l: &&Labels| selectors.iter().any(|all| all.iter().all(|m| m.matches(l.value(&m.name))));
            assert!(
                list.into_series().map(|s| s.labels).eq(left.iter().filter(is_wanted).cloned()),
                "{selectors:?}"
            );
        }
    }
}

/// Tenants depend on it: the default one is selected by the absence of a label.
#[test]
fn a_series_that_is_being_removed_shows_no_values_to_other_matchers() {
    let dir = tempfile::tempdir().unwrap();
    let mut shard = open(dir.path()).0;
    let entry = |n: i64| {
        let (owner, t) = if n < 3000 { ("other", 10) } else { ("", 20) };
        let labels = Labels::from_pairs([("owner", owner), ("pod", &format!("{owner}{n}"))]);
        SampleEntry { series: SeriesKey::New(ReplicaSlot(0), labels), t, v: 1.0.into() }
    };
    // Pruning takes several steps, so some of these marks are gone before or after the value that they share.
    let late_mark = |n: i64| SampleEntry {
        series: SeriesKey::New(
            ReplicaSlot(0),
            Labels::from_pairs([("owner", format!("o{n}")), ("pod", "shared".into())]),
        ),
        t: 10,
        v: 1.0.into(),
    };
    shard.append(&batch((0..6000).map(entry).chain((0..2000).map(late_mark)))).unwrap();
    let (view, unowned) = (shard.view(), [Matcher::equal("owner", "")]);
    let want = view.label_values("pod", &unowned);
    assert_eq!(want.len(), 3000);
    shard.begin_truncate(15).unwrap();
    while shard.truncate_step().unwrap().is_none() {
        assert_eq!(view.label_values("pod", &unowned), want);
    }
}

#[test]
fn a_select_ends_with_the_series_that_was_refused() {
    let dir = tempfile::tempdir().unwrap();
    let mut shard = open(dir.path()).0;
    (0..20).for_each(|t| {
        drop(shard.append(&batch((0..700).map(|n| new_entry(n, t * 9000, n as f64)))).unwrap())
    });
    let all = shard.view().select(&[], 0, i64::MAX).unwrap();
    for count in [1, 511, 512, 513, 700] {
        let (mut list, mut seen) = (InternedList::default(), Vec::new());
        let mut add = |chunks: &[koios_chunk::Chunk]| {
            seen.extend_from_slice(chunks);
            seen.len() < count * all[0].chunks.len()
        };
        koios_tsdb::HeadState::of(shard.view())
            .select_into(&[&[]], (0, i64::MAX), &mut list, &mut add)
            .unwrap();
        assert_eq!(list.chunks, seen);
        assert_eq!(Vec::from_iter(list.into_series()), all[..count]);
    }
}
