//! Why an actor did not respond, with an error code of this project.

use actix::MailboxError;
use koios_model::{ErrorCode, HasErrorCode};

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

impl AskError {
    pub(crate) fn from_mailbox(actor: &'static str, e: MailboxError) -> Self {
        match e {
            MailboxError::Closed => AskError::Down { actor },
            MailboxError::Timeout => AskError::TimedOut { actor },
        }
    }
}

impl HasErrorCode for AskError {
    fn code(&self) -> ErrorCode {
        match self {
            AskError::Overloaded { .. } | AskError::Down { .. } => ErrorCode::Unavailable,
            AskError::TimedOut { .. } => ErrorCode::Timeout,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::actix_ext::{BoundedMessage, Mailbox};
    use actix::{Actor, Context, Handler, Message};
    use std::time::Duration;

    struct Deaf;
    impl Actor for Deaf {
        type Context = Context<Self>;
    }
    #[derive(Message)]
    #[rtype(result = "()")]
    struct Ask;
    impl Handler<BoundedMessage<Ask>> for Deaf {
        type Result = actix::ResponseFuture<()>;
        fn handle(&mut self, m: BoundedMessage<Ask>, _: &mut Context<Self>) -> Self::Result {
            Box::pin(async move {
                let _held = m.permit;
                std::future::pending::<()>().await;
            })
        }
    }

    /// The problem in actix: a plain `send` to an actor that never responds waits for ever, and its errors do
    /// not name the actor.
    #[actix::test]
    async fn silence_and_absence_have_names_and_codes() {
        let plain = Deaf.start();
        let mailbox: Mailbox<Deaf> = Mailbox::new("deaf", 2);
        mailbox.set_address(Some(plain.clone()));
        let late = mailbox.ask(Ask, Duration::from_millis(20)).await.unwrap_err();
        assert_eq!((late, late.code()), (AskError::TimedOut { actor: "deaf" }, ErrorCode::Timeout));
        assert_eq!(AskError::from_mailbox("deaf", MailboxError::Closed).code(), ErrorCode::Unavailable);
        assert_eq!(AskError::from_mailbox("deaf", MailboxError::Timeout).code(), ErrorCode::Timeout);
        let waiting =
            tokio::time::timeout(Duration::from_millis(50), mailbox.ask(Ask, Duration::from_secs(60))).await;
        assert!(waiting.is_err(), "without timeout of its own a caller would wait on");
    }
}
