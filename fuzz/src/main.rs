//! One target under libFuzzer. `KOIOS_FUZZ_CORPUS` is a directory with the name of the target; `fuzz/run` sets it.

#![no_main]

use std::path::PathBuf;
use std::sync::LazyLock;

use koios_fuzz::{FuzzTarget, TARGETS};

static TARGET: LazyLock<&FuzzTarget> = LazyLock::new(|| {
    let corpus = PathBuf::from(std::env::var_os("KOIOS_FUZZ_CORPUS").expect("KOIOS_FUZZ_CORPUS"));
    let target = TARGETS.iter().find(|t| corpus.ends_with(t.name)).expect("the name of a target");
    for (number, seed) in (target.seeds)().iter().enumerate() {
        std::fs::write(corpus.join(format!("seed-{number}")), seed).expect("the corpus");
    }
    target
});

libfuzzer_sys::fuzz_target!(init: LazyLock::force(&TARGET), |input: &[u8]| {
    (TARGET.run)(input);
});
