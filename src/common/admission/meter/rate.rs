//! Measures and limits one rate. This module has no I/O and no clock.

use std::num::NonZeroU64;
use std::time::Duration;

use support::TokenBucket;

/// The time constant of the moving average, in seconds.
const AVERAGE_SECS: f64 = 5.0;

/// A token bucket that holds one second's worth of this node's share of a limit.
#[derive(Debug, Default)]
pub(super) struct Rate {
    /// The limit per second for all nodes together.
    pub(super) limit: Option<NonZeroU64>,
    /// The recent rates of the other nodes that serve the subject.
    pub(super) peers: Vec<f64>,
    bucket: TokenBucket,
    unsampled: f64,
    latest: f64,
    pub(super) average: f64,
}

impl Rate {
    /// Changes the limit. What was spent under another one is forgiven.
    pub(super) fn set_limit(&mut self, limit: Option<NonZeroU64>) {
        if std::mem::replace(&mut self.limit, limit) != limit {
            self.bucket = TokenBucket::default();
        }
    }

    /// Returns this node's part of the limit: what the others leave, and at least an equal part.
    pub(super) fn share(&self) -> Option<f64> {
        let limit = self.limit?.get() as f64;
        let unused = limit - self.peers.iter().sum::<f64>();
        Some(unused.max(self.equal_share()?))
    }

    fn equal_share(&self) -> Option<f64> {
        Some(self.limit?.get() as f64 / (self.peers.len() + 1) as f64)
    }

    pub(super) fn refill(&mut self, elapsed: Duration) {
        if let Some(share) = self.share() {
            self.bucket.refill(share, elapsed);
        }
    }

    /// Returns how long it takes until the bucket holds `amount`.
    pub(super) fn delay(&self, amount: f64) -> Duration {
        self.share().map_or(Duration::ZERO, |share| {
            self.bucket.delay(share, share.max(1.0), amount)
        })
    }

    pub(super) fn spend(&mut self, amount: f64) {
        self.unsampled += amount;
        if self.limit.is_some() {
            self.bucket.spend(amount);
        }
    }

    /// Ends a measurement interval, which must not be empty.
    pub(super) fn sample(&mut self, elapsed: Duration) {
        let seconds = elapsed.as_secs_f64();
        self.latest = std::mem::take(&mut self.unsampled) / seconds;
        self.average += (self.latest - self.average) * (1.0 - (-seconds / AVERAGE_SECS).exp());
    }

    /// Returns the rate that other nodes should assume. It rises at once, and falls slowly.
    pub(super) fn recent(&self) -> f64 {
        // With a low limit, a saturated node admits nothing in most seconds.
        let needed = self.equal_share().filter(|_| !self.delay(1.0).is_zero());
        self.latest.max(self.average).max(needed.unwrap_or(0.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the rate that nodes admit together, if each is offered so many requests a second.
    fn admitted_rate(limit: u64, offered: &[u32]) -> f64 {
        let new_node = |_| Rate {
            limit: NonZeroU64::new(limit),
            ..Rate::default()
        };
        let mut nodes: Vec<Rate> = offered.iter().map(new_node).collect();
        let mut admitted = 0;
        for second in 0..70 {
            for (node, &offered) in nodes.iter_mut().zip(offered) {
                for _ in 0..offered {
                    node.refill(Duration::from_secs(1) / offered);
                    if node.delay(1.0).is_zero() {
                        node.spend(1.0);
                        admitted += u32::from(second >= 10);
                    }
                }
                node.sample(Duration::from_secs(1));
            }
            let rates: Vec<f64> = nodes.iter().map(Rate::recent).collect();
            for (index, node) in nodes.iter_mut().enumerate() {
                node.peers.clone_from(&rates);
                node.peers.remove(index);
            }
        }
        f64::from(admitted) / 60.0
    }

    #[test]
    fn nodes_together_admit_the_limit_however_the_load_is_spread() {
        let loads: [&[u32]; 5] = [
            &[1000],
            &[1000; 4],
            &[1000; 16],
            &[1000, 1, 1, 1],
            &[500, 500, 1, 1],
        ];
        for limit in [2, 100] {
            for offered in loads {
                let ratio = admitted_rate(limit, offered) / limit as f64;
                assert!((0.75..1.1).contains(&ratio), "{limit} {offered:?}: {ratio}");
            }
        }
    }

    #[test]
    fn load_below_the_limit_is_admitted() {
        assert_eq!(admitted_rate(100, &[80, 5, 5]).round(), 90.0);
    }
}
