//! Waits for sets of futures without waking a thread in vain.
//!
//! `FuturesUnordered`, and with it `buffered` and `buffer_unordered`, wakes its own task whenever it has polled all of its
//! futures. With a few futures that is nearly every time. tokio then polls the whole task again, and wakes another thread for it.

use std::pin::Pin;
use std::task::{Context, Poll, Waker};

/// Waits for `next` or `collect` of a set of futures.
pub fn without_yield<F: Future + Unpin>(mut set: F) -> impl Future<Output = F::Output> + Unpin {
    std::future::poll_fn(move |cx| poll_without_yield(&mut set, cx))
}

/// The first poll does the work, and its wake goes nowhere. The second one registers the task, and finds any future that was
/// woken in between.
pub fn poll_without_yield<F: Future + Unpin>(set: &mut F, cx: &mut Context<'_>) -> Poll<F::Output> {
    match Pin::new(&mut *set).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Pending => Pin::new(set).poll(cx),
        ready @ Poll::Ready(_) => ready,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::stream::FuturesUnordered;
    use futures::{FutureExt, StreamExt};
    use tokio::sync::oneshot;

    use super::*;

    #[derive(Default)]
    struct Wakes(AtomicUsize);

    impl std::task::Wake for Wakes {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// The result of one poll, and the wakes from then on.
    fn poll<F: Future + Unpin>(mut future: F) -> (Poll<F::Output>, impl Fn() -> usize + use<F>) {
        let wakes = Arc::new(Wakes::default());
        let result = future.poll_unpin(&mut Context::from_waker(&wakes.clone().into()));
        (result, move || wakes.0.load(Ordering::Relaxed))
    }

    /// When this fails, the module is no longer needed.
    #[test]
    fn a_plain_set_wakes_its_task_in_vain() {
        let mut set = FuturesUnordered::from_iter([std::future::pending::<()>()]);
        assert_eq!(poll(set.next()).1(), 1);
    }

    #[test]
    fn the_task_is_woken_only_when_a_future_can_go_on() {
        let (sender, receiver) = oneshot::channel();
        let mut set = FuturesUnordered::from_iter([receiver]);
        {
            let (result, wakes) = poll(without_yield(set.next()));
            assert_eq!((result, wakes()), (Poll::Pending, 0));
            sender.send(7).unwrap();
            assert_eq!(wakes(), 1);
        }
        assert_eq!(poll(without_yield(set.next())).0, Poll::Ready(Some(Ok(7))));
    }

    #[test]
    fn a_future_that_always_yields_lets_other_tasks_run_and_is_polled_again() {
        let mut set = FuturesUnordered::from_iter([std::future::poll_fn(|cx| {
            cx.waker().wake_by_ref();
            Poll::<()>::Pending
        })]);
        let (result, wakes) = poll(without_yield(set.next()));
        assert!(result.is_pending() && wakes() > 0);
    }
}
