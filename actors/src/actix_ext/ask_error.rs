//! Converts the mailbox errors of actix into errors that name the actor.

use actix::MailboxError;
use koios_runtime::AskError;

pub(super) fn from_mailbox(actor: &'static str, e: MailboxError) -> AskError {
    match e {
        MailboxError::Closed => AskError::Down { actor },
        MailboxError::Timeout => AskError::TimedOut { actor },
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use actix::{Actor, Context, Handler, Message};

    use super::*;
    use crate::actix_ext::{BoundedMessage, Mailbox};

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
        assert_eq!(late, AskError::TimedOut { actor: "deaf" });
        assert_eq!(from_mailbox("deaf", MailboxError::Closed), AskError::Down { actor: "deaf" });
        assert_eq!(from_mailbox("deaf", MailboxError::Timeout), late);
        let waiting =
            tokio::time::timeout(Duration::from_millis(50), mailbox.ask(Ask, Duration::from_secs(60))).await;
        assert!(waiting.is_err(), "without timeout of its own a caller would wait on");
    }
}
