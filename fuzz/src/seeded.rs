//! Changes the seeds of each target at random. The inputs come in the same order on every machine.

use koios_model::SystemClock;
use koios_simulator::rng::Rng;

use crate::{FuzzTarget, TARGETS};

const TOTAL_NS: u64 = 60_000_000_000;
/// Limits of numbers as text and as varint, and a character of several bytes.
const PIECES: [&[u8]; 6] = [
    b"9223372036854775807",
    b"e308",
    b"-",
    "日".as_bytes(),
    b"\xff\xff\xff\xff\x0f",
    b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01",
];

fn change(rng: &mut Rng, input: &mut Vec<u8>, other: &[u8]) {
    let mut part = |len: usize| {
        let start = rng.below(len as u64 + 1) as usize;
        start..len.min(start + rng.below(12) as usize)
    };
    let (here, there) = (part(input.len()), part(other.len()));
    let piece = match rng.below(4) {
        0 => &[],
        1 => &other[there],
        2 => rng.pick(&PIECES),
        _ => &[rng.next_number() as u8],
    };
    // Mostly in place, so that lengths in the input stay right.
    let end = if rng.chance(60) { input.len().min(here.start + piece.len()) } else { here.end };
    input.splice(here.start..end, piece.iter().copied());
}

/// Feeds a target for its share of the time. Returns what went wrong.
fn feed(target: &FuzzTarget) -> Vec<String> {
    let (seeds, mut rng, clock) = ((target.seeds)(), Rng::new(1), SystemClock::shared());
    let seeds = Vec::from_iter(seeds.iter().map(Vec::as_slice));
    let refused = seeds.iter().filter(|seed| !(target.run)(seed));
    let mut failures = Vec::from_iter(
        refused.map(|seed| format!("{} refuses its seed {}", target.name, seed.escape_ascii())),
    );
    let end_ns = clock.mono_ns() + TOTAL_NS / TARGETS.len() as u64;
    while clock.mono_ns() < end_ns {
        let (mut input, other) = (rng.pick(&seeds).to_vec(), rng.pick(&seeds));
        (0..=rng.below(3)).for_each(|_| change(&mut rng, &mut input, other));
        if std::panic::catch_unwind(|| (target.run)(&input)).is_err() {
            failures.push(format!("{} panics at {}", target.name, input.escape_ascii()));
            break;
        }
    }
    failures
}

#[test]
fn no_input_makes_a_parser_panic() {
    // Each target has a processor to itself.
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    let mut failures = Vec::new();
    for targets in TARGETS.chunks(processors) {
        std::thread::scope(|scope| {
            let threads = Vec::from_iter(targets.iter().map(|target| scope.spawn(|| feed(target))));
            failures.extend(threads.into_iter().flat_map(|thread| thread.join().unwrap()));
        });
    }
    assert!(
        failures.is_empty(),
        "{}",
        failures.join(
            "
"
        )
    );
}
