//! Why an actor did not respond, with an error code of this project.

/// A request to an actor that got no response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AskError {
    /// The mailbox is full.
    #[error("{actor} is overloaded: {bound} messages are waiting. Try again later")]
    Overloaded {
        /// Actor name.
        actor: &'static str,
        /// Bound of the mailbox.
        bound: usize,
    },
    /// The actor is not running; its supervisor restarts it.
    #[error("{actor} is restarting")]
    Down {
        /// Actor name.
        actor: &'static str,
    },
    /// The timeout passed.
    #[error("{actor} did not respond in time")]
    TimedOut {
        /// Actor name.
        actor: &'static str,
    },
}
