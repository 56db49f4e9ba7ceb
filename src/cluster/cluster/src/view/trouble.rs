//! A node that cannot do its work steps aside: it gives up roles while another node can take them. Pure.
//!
//! Every version follows the roles that a node publishes. The reason is published beside them.

use crate::{ClusterView, Member, NodeRole, NodeRoles, Problem};

/// A trouble counts when it has lasted this long, nanoseconds.
const BEGINS_NS: u64 = 2_000_000_000;
/// It counts until it has been gone for this long, so that work does not move back and forth.
const ENDS_NS: u64 = 15_000_000_000;
/// That time doubles, up to this one, when a trouble is back within this one. The work itself may cause it.
const ENDS_NS_MAX: u64 = 600_000_000_000;

/// What keeps a node from its work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// Its clock is far from those of the others.
    Clock,
    /// Its WAL does not respond.
    Disk,
    /// Gossip arrives, but calls to most peers fail.
    Network,
    /// Queries and merges get no memory.
    Memory,
}

impl Trouble {
    /// All of them.
    pub const ALL: [Self; 4] = [Self::Clock, Self::Disk, Self::Network, Self::Memory];

    /// Its name in gossip and metrics.
    pub fn as_str(self) -> &'static str {
        ["clock", "disk", "network", "memory"][self as usize]
    }

    /// The roles whose work it spoils. Scrapes that cannot be passed on are still stored. Targets that have filled the memory
    /// would fill that of the next node.
    fn roles(self) -> &'static [NodeRole] {
        match self {
            Self::Clock | Self::Disk => &[NodeRole::Scrape, NodeRole::Rules, NodeRole::Compact],
            Self::Network | Self::Memory => &[NodeRole::Rules, NodeRole::Compact],
        }
    }

    /// What `/cluster` says of a node that has it.
    pub fn problem(self, node: &str) -> Problem {
        let (why, advice) = match self {
            Self::Clock => ("its clock is wrong", "synchronize its clock with NTP"),
            Self::Disk => ("its disk hangs", "check its disk"),
            Self::Memory => ("it has no memory left", "give it more memory, or stop what else takes that"),
            Self::Network => {
                ("its calls to most peers fail", "check the firewall and the MTU of its network")
            }
        };
        let cause = format!("{node} leaves its work to other nodes, because {why}");
        Problem::degraded(&cause, &format!("{advice}. It returns by itself"))
    }
}

/// Follows the troubles of this node.
#[derive(Debug, Default)]
pub struct TroubleState {
    counted: Option<Trouble>,
    /// Since when another state is seen, monotonic nanoseconds.
    differs_since_ns: Option<u64>,
    /// When the last trouble stopped counting, and how long the present one must be gone.
    ended_ns: Option<u64>,
    ends_ns: u64,
}

impl TroubleState {
    /// Takes the trouble that is seen now, and returns the one that counts.
    pub fn update(&mut self, seen: Option<Trouble>, now_ns: u64) -> Option<Trouble> {
        let wait_ns = if seen.is_some() { BEGINS_NS } else { self.ends_ns };
        if seen == self.counted {
            self.differs_since_ns = None;
        } else if now_ns - *self.differs_since_ns.get_or_insert(now_ns) >= wait_ns {
            if seen.is_none() {
                self.ended_ns = Some(now_ns);
            } else if self.counted.is_none() {
                let is_back = self.ended_ns.is_some_and(|ended_ns| now_ns - ended_ns < ENDS_NS_MAX);
                self.ends_ns = if is_back { (2 * self.ends_ns).min(ENDS_NS_MAX) } else { ENDS_NS };
            }
            self.counted = seen;
            self.differs_since_ns = None;
        }
        self.counted
    }
}

/// Those of the `given` roles that this node keeps with a trouble: also the ones that no sound node has.
pub fn kept_roles(given: NodeRoles, trouble: Option<Trouble>, view: &ClusterView) -> NodeRoles {
    let takes = |m: &Member, role| m.is_ready() && m.record.trouble.is_none() && m.record.roles.has(role);
    let spoiled = trouble.iter().flat_map(|trouble| trouble.roles()).copied();
    spoiled
        .filter(|role| view.peers().any(|m| takes(m, *role)))
        .fold(given, |roles, role| roles.without(role))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trouble_must_last_and_must_stay_away() {
        let mut state = TroubleState::default();
        let disk = Some(Trouble::Disk);
        let steps =
            [(0, disk), (1, None), (2, disk), (4, disk), (5, None), (19, disk), (20, None), (35, None)];
        let counted = steps.map(|(second, seen)| state.update(seen, second * 1_000_000_000));
        assert_eq!(counted, [None, None, None, disk, disk, disk, disk, None]);
    }

    #[test]
    fn a_trouble_that_comes_with_the_work_moves_it_less_and_less_often() {
        let mut state = TroubleState::default();
        let mut counted = None;
        let mut moves = 0;
        for second in 0..3600 {
            let next = state.update(counted.is_none().then_some(Trouble::Memory), second * 1_000_000_000);
            moves += usize::from(std::mem::replace(&mut counted, next) != next);
        }
        assert!((10..25).contains(&moves), "{moves}");
    }
}
