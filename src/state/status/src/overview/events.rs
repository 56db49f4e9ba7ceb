//! The events of the whole cluster for 30 days.
//!
//! Each node keeps what it has seen itself and what it has learned from others, in memory and in a file (`event_file`).
//! Many nodes see that one has died, so equal observations of several nodes are kept once. Bound: `KIND_MAX` events of each
//! kind, so that a flood of one kind does not push out the others.

use std::collections::BTreeMap;
use std::path::Path;

use koios_cluster::ClusterView;
use koios_cluster::view::events::{ClusterEvent, EventKind};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::event_file::EventFile;

const FILE: &str = "events.jsonl";
/// How long events are kept, milliseconds.
const KEPT_MS: i64 = 30 * 86_400_000;
const KIND_MAX: usize = 4000;
/// Maximum number of events that a node fetches from its peers in one round, and once more from one of them.
pub const TRANSFER_MAX: usize = 10_000;
/// Equal observations of two nodes within this time are one event, milliseconds.
const SAME_MS: i64 = 30_000;
/// Longer texts are cut, characters.
const TEXT_CHARS_MAX: usize = 600;

/// Kind of the results of compaction, and of changes of a leader.
pub const COMPACTION: &str = "compaction";
/// Kind of the changes of the cluster's health.
pub const HEALTH: &str = "health";
/// All kinds.
pub const KINDS: [&str; 7] = [HEALTH, "member", "reach", "ownership", "data", "node", COMPACTION];

/// How much attention an event deserves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum EventLevel {
    /// Everyday work, or a step of a larger change.
    #[default]
    Routine,
    /// A change that an operator wants to know of.
    Notice,
    /// Something went wrong.
    Problem,
}

/// One event.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Event {
    /// Time by the clock of the observer.
    pub at: i64,
    /// The node that has recorded it.
    pub observer: String,
    /// One of `KINDS`.
    pub kind: String,
    /// How much attention it deserves.
    pub level: EventLevel,
    /// The node that it is about; empty for the whole cluster.
    pub node: String,
    /// What happened.
    pub what: String,
    /// The reason or details; may be empty.
    pub why: String,
    /// The compaction group that it is about.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// The term of that group's lease.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub term: Option<u64>,
}

impl Event {
    /// An event of this process's log, as the cluster should remember it. A process sees each node as new, so that counts
    /// only for nodes that started later, and for this one unless `is_restarted`.
    pub fn from_log(logged: &ClusterEvent, view: &ClusterView, is_restarted: bool) -> Option<Self> {
        let details = &logged.details;
        let mut what = details.what.clone();
        if details.kind == EventKind::Member && what.contains(" is new ") {
            let generation = |name: &str| view.members.get(name).map(|m| m.generation);
            if generation(&details.node) < generation(&view.me) {
                return None;
            }
            if details.node == view.me && is_restarted {
                what = what.replace(" is new and ", " started again and is ");
            }
        }
        let says = |words: &[&str]| words.iter().any(|words| what.contains(words));
        let level = match details.kind {
            EventKind::Data => EventLevel::Problem,
            _ if says(&[
                "→ dead",
                " cannot ",
                " could not ",
                " failed",
                " a panic",
                " stopped changing ",
            ]) =>
            {
                EventLevel::Problem
            }
            _ if says(&["→ joining", "→ leaving", " now scrapes ", " sends requests "]) => {
                EventLevel::Routine
            }
            _ => EventLevel::Notice,
        };
        Some(Self {
            at: logged.at_ms,
            observer: view.me.clone(),
            kind: details.kind.as_str().to_owned(),
            level,
            node: details.node.clone(),
            what,
            why: details.why.clone(),
            ..Self::default()
        })
    }

    /// Whether only its observer knows of it, so that it would be lost with that node.
    pub fn is_private(&self) -> bool {
        self.node == self.observer && !["member", "ownership"].contains(&self.kind.as_str())
    }

    pub(super) fn is_failed_compaction(&self) -> bool {
        self.kind == COMPACTION && self.level == EventLevel::Problem
    }

    pub(super) fn is_finished_compaction(&self) -> bool {
        self.kind == COMPACTION && self.level == EventLevel::Routine
    }

    /// What the observations of one change have in common. Nodes may miss a state of a member, so only the new one counts,
    /// which is the last word. A start is one change, whether it is first seen as `starting` or as `joining`.
    fn topic(&self) -> (&str, &str, EventLevel, &str) {
        let text = match self.kind.as_str() {
            "member" if self.what.ends_with(" joining") && self.level == EventLevel::Notice => "starting",
            "member" => self.what.rsplit(' ').next().unwrap_or_default(),
            "reach" => "",
            _ => &self.what,
        };
        (&self.kind, &self.node, self.level, text)
    }

    fn repeats(&self, other: &Self) -> bool {
        if self.observer == other.observer { self == other } else { self.topic() == other.topic() }
    }
}

/// Which events a user wants to see.
#[derive(Clone, Debug, Default)]
pub struct EventFilter {
    /// These kinds; all if empty.
    pub kinds: Vec<String>,
    /// This level or a higher one.
    pub level: EventLevel,
    /// About this node.
    pub about: Option<String>,
    /// With all of these words, which are in lower case.
    pub words: Vec<String>,
    /// Not after this time.
    pub until: Option<i64>,
    /// Maximum number in a list.
    pub limit: usize,
}

/// The result of a filter.
#[derive(Clone, Debug, Default, Serialize)]
pub struct EventList {
    /// Newest first.
    pub events: Vec<Event>,
    /// Number of all events that match.
    pub total: usize,
}

impl EventFilter {
    pub(super) fn matches(&self, event: &Event) -> bool {
        let has_words = || {
            let text = format!("{} {} {}", event.node, event.what, event.why).to_lowercase();
            self.words.iter().all(|word| text.contains(word))
        };
        event.level >= self.level
            && (self.kinds.is_empty() || self.kinds.contains(&event.kind))
            && self.about.as_ref().is_none_or(|node| *node == event.node)
            && self.until.is_none_or(|until| event.at <= until)
            && (self.words.is_empty() || has_words())
    }

    pub(super) fn list(&self, events: &[Event]) -> EventList {
        let found = Vec::from_iter(events.iter().rev().filter(|event| self.matches(event)));
        EventList { total: found.len(), events: found.into_iter().take(self.limit).cloned().collect() }
    }
}

#[derive(Default)]
struct KeptEvents {
    /// Oldest first.
    events: Vec<Event>,
    /// Those that the file does not have yet.
    unsaved: Vec<Event>,
}

/// See the module documentation.
pub struct EventHistory {
    kept: Mutex<KeptEvents>,
    file: Mutex<EventFile<Event>>,
}

impl EventHistory {
    /// Reads the events of earlier processes from the state directory of the node.
    pub fn open(directory: &Path, now_ms: i64) -> Self {
        let (file, mut events) = EventFile::<Event>::open(directory.join(FILE));
        events.sort_by_key(|event| event.at);
        events.dedup();
        trim(&mut events, now_ms);
        Self { kept: Mutex::new(KeptEvents { events, unsaved: Vec::new() }), file: Mutex::new(file) }
    }

    /// Adds the events that are not known yet.
    pub fn add(&self, events: impl IntoIterator<Item = Event>, now_ms: i64) {
        let kept = &mut *self.kept.lock();
        let before = kept.events.len();
        for mut event in events {
            for text in [&mut event.what, &mut event.why] {
                text.truncate(text.char_indices().nth(TEXT_CHARS_MAX).map_or(text.len(), |(at, _)| at));
            }
            let first = kept.events.partition_point(|other| other.at < event.at.saturating_sub(SAME_MS));
            let mut near =
                kept.events[first..].iter().take_while(|other| other.at.abs_diff(event.at) <= SAME_MS as u64);
            if !near.any(|other| event.repeats(other)) {
                let position = kept.events.partition_point(|other| other.at <= event.at);
                kept.events.insert(position, event.clone());
                kept.unsaved.push(event);
            }
        }
        if kept.events.len() > before || kept.events.first().is_some_and(|first| first.at < now_ms - KEPT_MS)
        {
            trim(&mut kept.events, now_ms);
            trim(&mut kept.unsaved, now_ms);
        }
    }

    /// Computes something from all events, which are in time order.
    pub fn read<T>(&self, compute: impl FnOnce(&[Event]) -> T) -> T {
        compute(&self.kept.lock().events)
    }

    /// The newest `limit` events that pass `wanted`, oldest first.
    pub fn newest(&self, limit: usize, wanted: impl Fn(&Event) -> bool) -> Vec<Event> {
        let mut found = self
            .read(|events| Vec::from_iter(events.iter().rev().filter(|e| wanted(e)).take(limit).cloned()));
        found.reverse();
        found
    }

    /// Whether `save` has something to write.
    pub fn has_unsaved(&self) -> bool {
        !self.kept.lock().unsaved.is_empty()
    }

    /// Writes the new events to the file. It waits for the disk, but readers do not wait for it.
    ///
    /// # Errors
    /// That of the disk. The next call with a new event writes all of them again.
    pub fn save(&self) -> std::io::Result<()> {
        let mut file = self.file.lock();
        let mut kept = self.kept.lock();
        let new = std::mem::take(&mut kept.unsaved);
        let all = file.needs_rewrite(kept.events.len()).then(|| kept.events.clone());
        drop(kept);
        match all {
            Some(all) => file.rewrite(&all),
            None => file.append(&new),
        }
    }
}

/// Removes the events that are too old, and the first ones of each kind that has too many.
fn trim(events: &mut Vec<Event>, now_ms: i64) {
    events.retain(|event| event.at >= now_ms - KEPT_MS);
    // Kinds of later versions share one bound.
    let kind = |event: &Event| KINDS.iter().position(|kind| *kind == event.kind);
    let mut left = BTreeMap::<_, usize>::new();
    events.iter().for_each(|event| *left.entry(kind(event)).or_default() += 1);
    events.retain(|event| {
        let left = left.entry(kind(event)).or_default();
        *left -= 1;
        *left < KIND_MAX
    });
}
