//! Checks that names which were replaced by standard terms are not used again.
//!
//! Each concept has one name in the project, so an old name would be a second one for the same thing. Test modules are
//! not checked, because there these words can be ordinary English.

use super::tidy::{report, sources};

const FILES: &str = "asking belonging carrying claiming cleaning deleting doorbell dressing fate federating front gossiping joining \
    leasing lying mailroom making marking merging moving moving_in outer passing picture publishing pushing querying \
    reach reading relief remembered resuming retaining roll scales served shelf shipping sole speaking spilling \
    stopping told unheeded wanted warden watching";

const TYPES: &str = "Account Around Bare Beat Begun Behind Beings Belief Belongs Beside Called Chained Concerned Copies Course Did \
    Doors Dress Duel Ending Ends Faces Fate Fed Feed Flare Foundation Freight Front Given Gone Gossiping Grip \
    Growing Halt Heard Held Helped Home Hot How Intake Joined Judge Keep Keeper Leash Leaving Left Lens Letter \
    Looker Looking Lying Mailroom Maker Matter Moved Moving Neighbour News Noted Outer Outlet Passage Picked Picture \
    Reach Relief Remembered Rival Road Roll Roster Said Sayings Scales Seal Seen Settled Shelf Shipped Sides Sight \
    Speaker Spot Standing Taken Tell Told Touched Turn Walk Want Wanted Warden Warmth Watched Way Weak Weather Why \
    Words Wrong";

const FUNCTIONS: &str = "beside_me bring broken_off bury_one by_hearsay dress dressed fight give_back have have_chunk have_entry hear \
    heard judge judged lay lay_out leave less let_go lies look meet meet_all owe pay pretend relieve remind say \
    say_at_once seat seize speak stand_beside standing standings sum_up taker teller told turn_keys unheard weigh \
    yes yields_to";

const WORDS: &str =
    "beings dress fate flare freight hearsay keeper leash mailroom sayings shelf speakers warden warmth";

fn has(list: &str, name: &str) -> bool {
    list.split(' ').any(|old| old == name)
}

/// The identifier that a line declares after one of the keywords.
fn declared<'a>(line: &'a str, keywords: &[&str]) -> Option<&'a str> {
    let mut words = line.split(|c: char| !(c.is_alphanumeric() || c == '_')).filter(|w| !w.is_empty());
    let modifiers = ["pub", "crate", "super", "async", "const", "unsafe"];
    let keyword = words.by_ref().find(|w| !modifiers.contains(w))?;
    keywords.contains(&keyword).then(|| words.next()).flatten()
}

/// Old names in a source file, each with its line number.
fn old_names(path: &str, text: &str) -> Vec<String> {
    let mut found = Vec::new();
    for part in path.trim_end_matches(".rs").split('/') {
        if has(FILES, part) {
            found.push(format!("{path}: {part} is an old name of a file"));
        }
    }
    let product = text.lines().enumerate().take_while(|(_, l)| l.trim() != "#[cfg(test)]");
    for (number, line) in product {
        let mut old =
            |what: &str, name: &str| found.push(format!("{path}:{}: {name} is an old {what}", number + 1));
        if let Some(name) =
            declared(line, &["struct", "enum", "trait", "type", "union"]).filter(|n| has(TYPES, n))
        {
            old("name of a type", name);
        }
        if let Some(name) = declared(line, &["fn"]).filter(|n| has(FUNCTIONS, n)) {
            old("name of a function", name);
        }
        for word in line.split(|c: char| !c.is_alphanumeric()) {
            if has(WORDS, &word.to_lowercase()) {
                old("word", word);
            }
        }
    }
    found
}

#[test]
fn old_names_stay_away() {
    let product = |path: &str| {
        let is_test = path.contains("/tests/") || path.ends_with("/tests.rs");
        (path.starts_with("src/") || path.starts_with("actors/")) && path.contains("/src/") && !is_test
    };
    report(sources().iter().filter(|(p, _)| product(p)).flat_map(|(p, text)| old_names(p, text)).collect());
}

#[test]
fn an_old_name_that_comes_back_is_found() {
    let text = "pub struct Lens {\n    async fn told(&self) {}\n}\n// The warden starts it again.\n#[cfg(test)]\nstruct Seen;\n";
    let found = old_names("src/query/src/shelf.rs", text);
    assert_eq!(found.len(), 4, "{found:?}");
    assert_eq!(old_names("src/query/src/block_pool.rs", "pub struct BlockPool;\nfn take() {}\n"), [""; 0]);
}
