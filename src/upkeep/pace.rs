//! How fast upkeep works.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// How much of the time goes into upkeep, and when its rounds begin. Work slows down with the
/// drives: when clients keep them busy, each step takes longer, and so does the pause after it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pace {
    /// Parts in a hundred of the time that heal and recount work, 1 to 100. Without clients a
    /// recount takes all of it.
    pub recount_duty: u32,
    /// Parts in a hundred of the time that the scrub works, 1 to 100.
    pub scrub_duty: u32,
    /// From the end of a scrub to the begin of the next.
    pub scrub_every: Duration,
    /// An upload that began longer ago is given up.
    pub uploads_age_max: Duration,
    /// How often it looks for such uploads.
    pub expire_every: Duration,
    /// How often it looks whether a drive came back or a recount is due.
    pub look_every: Duration,
    /// The longest wait before what could not be healed is counted again.
    pub retry_max: Duration,
}

impl Default for Pace {
    /// Half of the time for what is known or feared to be lacking, a twentieth for the scrub,
    /// which begins again a week after its end. A day for uploads.
    fn default() -> Self {
        Self {
            recount_duty: 50,
            scrub_duty: 5,
            scrub_every: Duration::from_secs(7 * 24 * 3600),
            uploads_age_max: Duration::from_secs(24 * 3600),
            expire_every: Duration::from_secs(6 * 3600),
            look_every: Duration::from_secs(1),
            retry_max: Duration::from_secs(600),
        }
    }
}

/// The pace as it is at any moment: operators may change it.
#[derive(Debug, Clone)]
pub struct Paces(watch::Receiver<Pace>);

impl From<watch::Receiver<Pace>> for Paces {
    fn from(paces: watch::Receiver<Pace>) -> Self {
        Self(paces)
    }
}

impl From<Pace> for Paces {
    /// One that stays as it is.
    fn from(pace: Pace) -> Self {
        Self(watch::channel(pace).1)
    }
}

impl Paces {
    /// The pace now.
    pub fn now(&self) -> Pace {
        *self.0.borrow()
    }

    /// Waits for as long as the pace says, also if it says something else meanwhile.
    pub(crate) async fn rest(&mut self, long: impl Fn(&Pace) -> Duration) {
        let began = Instant::now();
        loop {
            let rest = long(&self.0.borrow_and_update()).saturating_sub(began.elapsed());
            match timeout(rest, self.0.changed()).await {
                Ok(Ok(())) => {}
                // Nobody is left to change it.
                Ok(Err(_)) => return sleep(rest).await,
                Err(_) => return,
            }
        }
    }
}

/// Pauses after some work, so that the work takes `duty` parts in a hundred of the time.
pub(crate) async fn pause(began: Instant, duty: u32) {
    let duty = duty.clamp(1, 100);
    let pause = began.elapsed() * (100 - duty) / duty;
    if pause.is_zero() {
        tokio::task::yield_now().await;
    } else {
        sleep(pause).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_rest_ends_when_the_pace_of_that_moment_says() {
        let hours = |hours: u64| Pace {
            scrub_every: Duration::from_secs(hours * 3600),
            ..Pace::default()
        };
        let began = Instant::now();
        Paces::from(hours(3)).rest(|pace| pace.scrub_every).await;
        assert_eq!(began.elapsed().as_secs(), 3 * 3600, "it never changes");
        for (then, whole) in [(2, 2), (5, 5), (0, 1)] {
            let (tell, told) = watch::channel(hours(3));
            let began = Instant::now();
            let mut paces = Paces::from(told);
            let change = async {
                sleep(Duration::from_secs(3600)).await;
                tell.send_replace(hours(then));
            };
            tokio::join!(change, paces.rest(|pace| pace.scrub_every));
            assert_eq!(began.elapsed().as_secs(), whole * 3600, "{then}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_is_as_long_as_the_duty_leaves() {
        for (duty, pause_ms) in [(50, 100), (10, 900), (100, 0), (0, 9_900), (200, 0)] {
            let began = Instant::now();
            sleep(Duration::from_millis(100)).await;
            let worked = Instant::now();
            pause(began, duty).await;
            assert_eq!(worked.elapsed(), Duration::from_millis(pause_ms), "{duty}");
        }
    }
}
