//! Limits wrong LDAP and console passwords per client address and login (decision 0042).
//!
//! Each attempt needs a permit. A success returns it at once, and any other outcome only after a
//! penalty. The limit therefore holds for any number of connections.

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::time::Duration;

use admission::client_network;
use parking_lot::Mutex;
use s3_types::{ErrorCode, S3Error};
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::{Instant, sleep_until, timeout};

use crate::keyed_semaphore::KeyedSemaphore;

/// The time in which all permits of a limit return.
const WINDOW: Duration = Duration::from_secs(60);
/// Wrong passwords per window from one address, for one login.
const LOGIN_FAILURES_MAX: usize = 10;
/// The same for all logins that have not succeeded from that address before.
const ADDRESS_FAILURES_MAX: usize = 100;
/// How long an attempt waits for its permits.
const WAIT_MAX: Duration = Duration::from_secs(15);
/// How many pairs of address and login are remembered as successful.
const KNOWN_MAX: usize = 65_536;

/// The recent wrong passwords of all clients.
pub struct LoginThrottle {
    hasher: RandomState,
    /// By the hash of address and login, as is `known`.
    by_login: KeyedSemaphore<u64>,
    by_address: KeyedSemaphore<IpAddr>,
    known: Mutex<HashSet<u64>>,
}

/// Permission to check one password. Dropping it counts as a wrong password.
pub struct LoginAttempt<'a> {
    limiter: &'a LoginThrottle,
    key: u64,
    refunds: Vec<oneshot::Sender<()>>,
}

impl Default for LoginThrottle {
    fn default() -> Self {
        Self {
            hasher: RandomState::new(),
            by_login: KeyedSemaphore::new(LOGIN_FAILURES_MAX),
            by_address: KeyedSemaphore::new(ADDRESS_FAILURES_MAX),
            known: Mutex::default(),
        }
    }
}

impl LoginThrottle {
    /// Waits until a password may be checked.
    ///
    /// # Errors
    ///
    /// `SlowDown` if the wait would be too long.
    pub async fn admit(&self, from: IpAddr, login: &str) -> Result<LoginAttempt<'_>, S3Error> {
        // LDAP servers ignore case and repeated spaces (RFC 4518).
        let login = login.to_lowercase().replace(char::is_whitespace, "");
        let network = client_network(from);
        let key = self.hasher.hash_one((network, login));
        let acquire = async {
            let mut permits = vec![(self.by_login.acquire(key).await?, LOGIN_FAILURES_MAX)];
            let is_known = self.known.lock().contains(&key);
            if !is_known {
                let permit = self.by_address.acquire(network).await?;
                permits.push((permit, ADDRESS_FAILURES_MAX));
            }
            Some(permits)
        };
        let permits = timeout(WAIT_MAX, acquire).await.ok().flatten();
        let permits = permits.ok_or(ErrorCode::SlowDown)?.into_iter();
        Ok(LoginAttempt {
            limiter: self,
            key,
            refunds: permits.map(|(permit, limit)| hold(permit, limit)).collect(),
        })
    }
}

impl LoginAttempt<'_> {
    /// Records that the password was right.
    pub fn succeed(self) {
        let mut known = self.limiter.known.lock();
        if known.len() >= KNOWN_MAX {
            known.clear();
        }
        known.insert(self.key);
        self.refund();
    }

    /// Returns the permits without a penalty.
    pub fn refund(self) {
        for refund in self.refunds {
            // The receiver is gone only at shutdown.
            let _ = refund.send(());
        }
    }
}

/// Holds one of `limit` permits until it is refunded, or else until its penalty ends.
///
/// The penalty grows with the permits in use, so that they return at even intervals.
fn hold(permit: OwnedSemaphorePermit, limit: usize) -> oneshot::Sender<()> {
    let used = limit - permit.semaphore().available_permits();
    let end = Instant::now() + WINDOW * used as u32 / limit as u32;
    let (refund, refunded) = oneshot::channel();
    tokio::spawn(async move {
        if refunded.await.is_err() {
            sleep_until(end).await;
        }
        drop(permit);
    });
    refund
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use futures_util::FutureExt;
    use futures_util::future::join_all;

    use super::*;

    const FROM: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));

    #[tokio::test(start_paused = true)]
    async fn parallel_guesses_are_bounded_per_login_and_per_address() {
        for (logins, limit) in [(1, LOGIN_FAILURES_MAX), (1000, ADDRESS_FAILURES_MAX)] {
            let limiter = &LoginThrottle::default();
            let started = Instant::now();
            let mut guesses = 0;
            while started.elapsed() < 5 * WINDOW {
                let guess = |number: usize| async move {
                    let login = format!("{}ann{}", " ".repeat(number % 50), number % logins);
                    limiter.admit(FROM, &login).await.is_ok()
                };
                let admitted = join_all((0..1000).map(guess)).await;
                guesses += admitted
                    .into_iter()
                    .filter(|is_admitted| *is_admitted)
                    .count();
            }
            assert!((5 * limit..=7 * limit).contains(&guesses), "{guesses}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn guesses_do_not_delay_other_addresses_or_known_logins() {
        let limiter = LoginThrottle::default();
        limiter.admit(FROM, "bob").await.unwrap().succeed();
        for number in 0..ADDRESS_FAILURES_MAX {
            limiter.admit(FROM, &number.to_string()).await.unwrap();
        }
        let is_prompt = |from, login| {
            let admit = tokio::task::unconstrained(limiter.admit(from, login));
            admit.now_or_never().is_some()
        };
        assert!(!is_prompt(FROM, "ann"));
        assert!(is_prompt(FROM, "Bob") && is_prompt([192, 0, 2, 2].into(), "ann"));
    }

    #[tokio::test(start_paused = true)]
    async fn right_passwords_are_not_limited() {
        let limiter = LoginThrottle::default();
        let started = Instant::now();
        let login = |_| async { limiter.admit(FROM, "ann").await.unwrap().succeed() };
        join_all((0..500).map(login)).await;
        assert_eq!(started.elapsed(), Duration::ZERO);
    }
}
