//! What a rule does with an answer that may lack data.

/// `partial_response_strategy` of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PartialStrategy {
    /// The group names none. It records only what is right, and missing data alone neither ends nor raises an alert.
    #[default]
    Unset,
    /// `abort`: without all data the rule fails, and sends nothing.
    Abort,
    /// `warn`: any answer is used.
    Warn,
}

impl PartialStrategy {
    /// `partial_response` of its queries.
    pub fn partial_response(self) -> Option<bool> {
        (self != Self::Unset).then_some(self == Self::Warn)
    }
}
