//! Checks passwords against bcrypt hashes, which is slow on purpose.
//!
//! One check runs at a time, so guesses take at most one core; the limit on connections bounds those that wait.
//! Results are cached, and wrong passwords do not displace right ones, so a client that has logged in never waits.
//! An unknown user takes as long as a known one.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::{hmac, rand};
use koios_config::Secret;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::authenticator::Refusal;

/// Cached results of each kind.
const RESULTS_MAX: usize = 16_384;
/// Longest wait for a check.
const TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Passwords {
    /// Random, for the digests in `results`.
    key: hmac::Key,
    /// Digests of wrong logins and of right ones.
    results: Mutex<[HashSet<Vec<u8>>; 2]>,
    hashing: Arc<Semaphore>,
}

impl Passwords {
    pub(crate) fn new() -> Self {
        let key = hmac::Key::generate(hmac::HMAC_SHA256, &rand::SystemRandom::new());
        let key = key.expect("BUG: aws-lc ends the process if it has no random numbers");
        Self { key, results: Mutex::default(), hashing: Arc::new(Semaphore::new(1)) }
    }

    pub(crate) async fn verify(
        &self,
        users: &[(String, Secret)],
        user: &str,
        password: &[u8],
    ) -> Result<bool, Refusal> {
        let Some((name, hash)) = users.iter().find(|(name, _)| name == user).or(users.first()) else {
            return Ok(false);
        };
        // Only the password can contain a colon.
        let login = [hash.reveal().as_bytes(), user.as_bytes(), password].join(&b':');
        let digest = hmac::sign(&self.key, &login).as_ref().to_vec();
        let cached = || {
            self.results.lock().iter().position(|all| all.contains(&digest)).map(|at| at == 1 && name == user)
        };
        if let Some(is_right) = cached() {
            return Ok(is_right);
        }
        let Ok(Ok(permit)) = tokio::time::timeout(TIMEOUT, self.hashing.clone().acquire_owned()).await else {
            return Err(Refusal::Unavailable("too many logins wait for their check. Try again"));
        };
        if let Some(is_right) = cached() {
            return Ok(is_right);
        }
        let (password, hash) = (password.to_vec(), hash.clone());
        // The thread holds the permit, because it goes on when the client leaves.
        let check = tokio::task::spawn_blocking(move || {
            (bcrypt::verify(password, hash.reveal()).unwrap_or(false), permit)
        });
        let (matches, _permit) = check.await.map_err(|_| Refusal::Unavailable("the node is stopping"))?;
        let results = &mut self.results.lock()[usize::from(matches)];
        if results.len() >= RESULTS_MAX {
            results.clear();
        }
        results.insert(digest);
        Ok(matches && name == user)
    }
}
