//! Simulates thousands of small clusters with faults: the promises P1 to P9 hold, and planted bugs are found.
//!
//! A failing seed is printed with its faults; `KOIOS_SIM_SEED=n` runs that one alone. Seeds 1 to 500 are tried, 1 to
//! 2,000 with `KOIOS_TEST_ALL_CASES=1`. `KOIOS_SIM_SEEDS` sets another number, `KOIOS_SIM_FROM` another first one.

use std::io::Write as _;

use koios_simulator::{
    Bug, Counts, Outcome, asleep_for_five_minutes, killed_after_rolling_restart, killed_during_restart, run,
    with_differences, with_losses, with_new_series, without_a_bucket, without_a_zone,
};

fn number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}={text:?} is not a number")))
}

/// Whether the long sweeps run whole.
fn all_cases() -> bool {
    std::env::var_os("KOIOS_TEST_ALL_CASES").is_some()
}

/// Seeds for each shape of a cluster in the tests of one kind of fault.
fn sweep_seeds() -> u64 {
    if all_cases() { 15 } else { 5 }
}

fn tell(o: &Outcome) -> String {
    let replay = format!("replay: KOIOS_SIM_SEED={} cargo test -p koios-simulator", o.seed);
    format!("seed {}:\n  {}\n{}\n{replay}", o.seed, o.violations.join("\n  "), o.story.join("\n"))
}

/// Runs seeds on two threads. Returns the failed ones and the counts of all.
fn all(seeds: std::ops::Range<u64>) -> (Vec<Outcome>, Counts) {
    let next = std::sync::atomic::AtomicU64::new(seeds.start);
    let work = || {
        let (mut failed, mut counts) = (Vec::new(), Counts::default());
        loop {
            let seed = next.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
            if seed >= seeds.end || failed.len() > 9 {
                return (failed, counts);
            }
            let o = run(seed, Bug::None);
            counts.add(o.counts);
            if !o.violations.is_empty() {
                failed.push(o);
            }
        }
    };
    let (mut failed, counts) = std::thread::scope(|s| {
        let other = s.spawn(work);
        let (mut failed, mut counts) = work();
        let (more, others) = other.join().expect("a thread of seeds");
        failed.extend(more);
        counts.add(others);
        (failed, counts)
    });
    failed.sort_by_key(|o| o.seed);
    (failed, counts)
}

#[test]
fn promises_hold_under_faults() {
    if let Some(seed) = number("KOIOS_SIM_SEED") {
        let o = run(seed, Bug::None);
        println!(
            "{}\ncounts {:?}, {} events, trace {:016x}",
            o.story.join("\n"),
            o.counts,
            o.events,
            o.trace
        );
        assert!(o.violations.is_empty(), "{}", tell(&o));
        return;
    }
    let from = number("KOIOS_SIM_FROM").unwrap_or(1);
    let seeds = number("KOIOS_SIM_SEEDS").unwrap_or(if all_cases() { 2_000 } else { 500 });
    let (failed, counts) = all(from..from + seeds);
    // Not `println!`, whose output is hidden when the test passes.
    let _ = writeln!(std::io::stderr(), "ran {seeds} seeds: {counts:?}");
    let told: Vec<String> = failed.iter().map(tell).collect();
    assert!(failed.is_empty(), "{} seeds failed\n{}", failed.len(), told.join("\n\n"));
    // A simulator that does nothing breaks no promise.
    assert!(
        counts.acked > 100 * seeds && counts.answers > 50 * seeds && counts.blocks > 5 * seeds,
        "{counts:?}"
    );
    let seldom = [counts.gaps, counts.refused, counts.unloads, counts.recovered, counts.copied];
    assert!(seeds < 100 || seldom.iter().all(|n| *n > seeds / 20), "{counts:?}");
    assert!(counts.gaps < counts.answers / 4, "{counts:?}");
}

#[test]
fn promises_hold_without_a_bucket() {
    let (mut all, seeds) = (Counts::default(), number("KOIOS_SIM_SEEDS").unwrap_or(12 * sweep_seeds()));
    for seed in 1..=seeds {
        let o = without_a_bucket(seed);
        assert!(o.violations.is_empty(), "without a bucket\n{}", tell(&o));
        all.add(o.counts);
    }
    assert!(all.acked > 100 * seeds && all.copied > seeds && all.gaps < all.answers / 4, "{all:?}");
}

#[test]
fn what_one_node_alone_has_scraped_or_imported_is_copied_or_reported() {
    let mut all = Counts::default();
    for seed in 1..=number("KOIOS_SIM_SEEDS").unwrap_or(4 * sweep_seeds()) {
        for has_bucket in [false, true] {
            let o = with_differences(seed, has_bucket, Bug::None);
            assert!(o.violations.is_empty(), "bucket {has_bucket}\n{}", tell(&o));
            all.add(o.counts);
        }
    }
    assert!(all.copied > 0 && all.gaps < all.answers / 10, "{all:?}");
}

#[test]
fn losses_are_repaired_or_reported() {
    let mut all = Counts::default();
    let from = number("KOIOS_SIM_FROM").unwrap_or(1);
    let seeds = number("KOIOS_SIM_SEEDS").unwrap_or(if all_cases() { 1_000 } else { 200 });
    let outcomes = (from..from + seeds).map(|seed| with_losses(seed, seed.is_multiple_of(4)));
    let failed = Vec::from_iter(
        outcomes.inspect(|o| all.add(o.counts)).filter(|o| !o.violations.is_empty()).map(|o| tell(&o)),
    );
    assert!(failed.is_empty(), "{} seeds failed\n{}", failed.len(), failed.join("\n\n"));
    assert!(all.copied > seeds && all.gaps > 0 && all.gaps < all.answers / 3, "{all:?}");
}

#[test]
fn data_that_wrongly_counts_as_copied_is_found() {
    for bug in [
        Bug::ImportCountsAsCopied,
        Bug::RetentionOfNode,
        Bug::MissedScrapesUnnoticed,
        Bug::FailedScrapesCount,
    ] {
        let found =
            (1..=50).map(|seed| with_differences(seed, false, bug)).find(|o| !o.violations.is_empty());
        let found = found.unwrap_or_else(|| panic!("{bug:?} was not found"));
        println!("{bug:?}: seed {}: {}", found.seed, found.violations[0]);
        assert!(found.violations[0].contains("lacks its sample"), "{bug:?}\n{}", tell(&found));
    }
}

#[test]
fn a_lost_zone_of_two_nodes_needs_no_warning() {
    for (nodes, cut) in [(4, false), (5, false), (6, false), (5, true), (6, true)] {
        for seed in 1..=sweep_seeds() {
            let o = without_a_zone(seed, nodes, cut);
            assert!(o.violations.is_empty(), "{nodes} nodes, cut {cut}\n{}", tell(&o));
            assert!(o.counts.answers > 50 && o.counts.acked > 100, "{:?}", o.counts);
        }
    }
}

#[test]
fn a_node_sleeps_for_five_minutes() {
    let mut all = Counts::default();
    for (nodes, crash) in [(2, false), (3, false), (3, true), (5, false), (5, true)] {
        for seed in 1..=sweep_seeds() {
            let o = asleep_for_five_minutes(seed, nodes, crash);
            assert!(o.violations.is_empty(), "{nodes} nodes, crash {crash}\n{}", tell(&o));
            all.add(o.counts);
        }
    }
    assert!(all.acked > 5 * sweep_seeds() * 100 && all.gaps > 0, "{all:?}");
}

#[test]
fn a_node_that_is_killed_after_a_rolling_restart_needs_no_warning() {
    for nodes in 3..=5 {
        for seed in 1..=sweep_seeds() {
            let o = killed_after_rolling_restart(seed, nodes, Bug::None);
            assert!(o.violations.is_empty(), "{nodes} nodes\n{}", tell(&o));
            assert!(o.counts.answers > 50 && o.counts.copied > 0, "{:?}", o.counts);
        }
    }
    let without_copies = killed_after_rolling_restart(1, 3, Bug::NoSecondCopies);
    assert!(without_copies.violations.iter().any(|v| v.contains("for nothing")), "{}", tell(&without_copies));
}

#[test]
fn rules_are_evaluated_while_only_the_past_may_be_missing() {
    let mut all = Counts::default();
    for seed in 1..=sweep_seeds() {
        let o = killed_during_restart(seed);
        assert!(o.violations.is_empty(), "{}", tell(&o));
        all.add(o.counts);
    }
    assert!(all.gaps > 10 * sweep_seeds(), "{all:?}");
}

#[test]
fn a_seed_replays_exactly() {
    for seed in 1..12 {
        let (a, b) = (run(seed, Bug::None), run(seed, Bug::None));
        assert_eq!(a, b);
    }
    assert_ne!(run(1, Bug::None).trace, run(2, Bug::None).trace);
}

fn is_found(bug: Bug, promise: &str, within: u64) {
    let found = (1..=within).map(|seed| run(seed, bug)).find(|o| !o.violations.is_empty());
    let found = found.unwrap_or_else(|| panic!("{bug:?} was not found in {within} seeds"));
    println!("{bug:?}: seed {}: {}", found.seed, found.violations[0]);
    assert!(
        found.violations[0].starts_with(promise),
        "{bug:?} was found for another reason\n{}",
        tell(&found)
    );
}

#[test]
fn an_ack_before_the_sync_is_found() {
    is_found(Bug::AckBeforeSync, "P1", 300);
}

#[test]
fn an_early_unload_is_found() {
    is_found(Bug::EarlyUnload, "P7", 50);
}

#[test]
fn a_quorum_per_request_is_found() {
    is_found(Bug::QuorumPerRequest, "P1", 300);
}

#[test]
fn a_refusal_of_partial_answers_is_found() {
    is_found(Bug::NoPartialAnswers, "P8", 300);
}

#[test]
fn samples_that_stay_with_one_copy_are_found() {
    is_found(Bug::NoArchive, "P9", 300);
}

#[test]
fn new_series_are_seen_at_once() {
    let (mut all, seeds) = (Counts::default(), 12 * sweep_seeds());
    for seed in 1..=seeds {
        let o = with_new_series(seed, Bug::None);
        assert!(o.violations.is_empty(), "{}", tell(&o));
        all.add(o.counts);
    }
    assert!(all.answers > 10 * seeds, "{all:?}");
}

/// A WAL segment whose response was lost; disks that are lost before peers hear the end of an unreplicated range;
/// requests that reach a new process with an empty disk; two new nodes that are cut off before they hear of the others.
#[test]
fn rare_seeds_hold() {
    for outcome in
        [4283, 7234, 7244, 19268, 26715, 39706, 41472, 44431, 48775, 53623, 82851, 85953, 89634, 95868]
            .map(|seed| run(seed, Bug::None))
    {
        assert!(outcome.violations.is_empty(), "{}", tell(&outcome));
    }
}

/// Every shared document: its merge, and its driver under faults.
mod shared_documents {
    use koios_documents::Pace;
    use koios_metric_usage::UsageRecord;
    use koios_placement::DeletionLog;
    use koios_placement::loopback_claims::LoopbackClaims;
    use koios_rules::stored_rules::StoredRules;
    use koios_simulator::documents::{Changing, START_MS, run};
    use koios_simulator::rng::Rng;
    use koios_versions::Registers;
    use serde_json::json;

    fn check_merge<D: Changing>() {
        for seed in 0..500 {
            let mut rng = Rng::new(seed);
            let [a, b, c] = [(); 3].map(|()| {
                let mut copy = D::default();
                for _ in 0..rng.below(6) {
                    copy.merge(copy.change(&mut rng, START_MS), START_MS);
                }
                copy
            });
            let merged = |first: &D, second: &D| {
                let mut all = first.clone();
                let has_changed = all.merge(second.shared(), START_MS);
                assert_eq!(
                    has_changed,
                    all.shared() != first.shared(),
                    "{} {seed}: what it reports",
                    D::REPORT
                );
                assert_eq!(
                    has_changed,
                    all.summary() != first.summary(),
                    "{} {seed}: the summary",
                    D::REPORT
                );
                all
            };
            for (law, left, right) in [
                ("commutative", merged(&a, &b), merged(&b, &a)),
                ("associative", merged(&merged(&a, &b), &c), merged(&a, &merged(&b, &c))),
                ("idempotent", merged(&a, &a), a.clone()),
            ] {
                assert_eq!(json!(left.shared()), json!(right.shared()), "{} {seed}: not {law}", D::REPORT);
            }
        }
    }

    #[test]
    fn every_merge_is_commutative_associative_and_idempotent() {
        check_merge::<StoredRules>();
        check_merge::<DeletionLog>();
        check_merge::<LoopbackClaims>();
        check_merge::<Registers>();
        check_merge::<UsageRecord>();
    }

    fn check_driver<D: Changing>(pace: Pace, seeds: u64) {
        let seeds = if super::all_cases() { 10 * seeds } else { seeds };
        let changes = |seed| run::<D>(seed, pace).unwrap_or_else(|why| panic!("{} {seed}: {why}", D::REPORT));
        assert!((0..seeds).map(changes).sum::<usize>() as u64 > 10 * seeds, "{} hardly changes", D::REPORT);
    }

    #[test]
    fn nodes_disks_and_the_bucket_agree_and_keep_what_was_committed() {
        check_driver::<StoredRules>(Pace::Prompt, 60);
        check_driver::<DeletionLog>(Pace::Prompt, 100);
        check_driver::<LoopbackClaims>(Pace::Prompt, 60);
        check_driver::<Registers>(Pace::Prompt, 60);
        check_driver::<UsageRecord>(Pace::Slow, 20);
    }
}

/// A failing seed is printed with what has happened; `KOIOS_SIM_FROM` and `KOIOS_SIM_SEEDS` choose others.
#[test]
fn changes_of_jobs_store_no_target_twice_and_leave_none_out() {
    let first = number("KOIOS_SIM_FROM").unwrap_or(1);
    let seeds = first..first + number("KOIOS_SIM_SEEDS").unwrap_or(if all_cases() { 1_000 } else { 200 });
    let results = Vec::from_iter(seeds.map(|seed| (seed, koios_simulator::job_changes::run(seed))));
    let failed =
        Vec::from_iter(results.iter().filter_map(|(seed, result)| Some((seed, result.as_ref().err()?))));
    let causes = Vec::from_iter(failed.iter().map(|(seed, story)| (seed, story.lines().last())));
    assert!(failed.is_empty(), "{}\n{} seeds fail: {causes:#?}", failed[0].1, failed.len());
    assert!(results.iter().all(|(_, scrapes)| scrapes.as_ref().is_ok_and(|scrapes| *scrapes > 50)));
}
