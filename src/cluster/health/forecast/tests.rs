use super::*;

const GIB: u64 = 1 << 30;
const TOTAL: u64 = 1000 * GIB;

/// Returns a sample with this many bytes of objects and of other files.
fn sample(time_secs: u64, stored_bytes: u64, other: u64) -> Sample {
    let free = TOTAL - stored_bytes - other;
    Sample {
        time_secs,
        stored_bytes,
        space: Some(UsableSpace { total: TOTAL, free }),
    }
}

/// Returns the forecast at the time `end`. The last hour has a sample every ten seconds.
fn forecast_at(end: u64, sample_at: impl Fn(u64) -> Sample) -> Forecast {
    let (mut history, recent) = (History::default(), end.saturating_sub(HOUR));
    for time in (0..recent).step_by(1200).chain((recent..=end).step_by(10)) {
        history.record(sample_at(time));
    }
    forecast(&history, sample_at(end).space.unwrap())
}

fn of_objects(end: u64, stored: impl Fn(u64) -> u64) -> Forecast {
    forecast_at(end, |time| sample(time, stored(time), 0))
}

#[track_caller]
fn assert_rate(forecast: &Forecast, gib_per_day: f64) {
    let ratio = forecast.bytes_per_day as f64 / GIB as f64 / gib_per_day;
    assert!((0.75..1.3).contains(&ratio), "{forecast:?}");
}

#[test]
fn steady_growth_gives_days_and_needs_attention_below_thirty() {
    let after_days = |days| of_objects(days * DAY, |time| 20 * GIB * time / DAY);
    let early = after_days(10);
    assert_eq!(
        early.summary,
        "About 40 days left at the rate of the last 7 days (20GiB per day)."
    );
    assert!(!early.is_running_out && !early.is_other_data);
    assert!(after_days(21).is_running_out);
}

#[test]
fn missing_history_growth_or_space_is_stated() {
    let state = |end, stored: fn(u64) -> u64| of_objects(end, stored).state;
    assert_eq!(
        state(170, |time| time * GIB),
        ForecastState::TooLittleHistory
    );
    assert_eq!(state(DAY, |_| GIB), ForecastState::NoGrowth);
    assert_eq!(state(DAY, |time| GIB - time), ForecastState::NoGrowth);
    assert_eq!(state(0, |_| TOTAL), ForecastState::Full);
    let idle = of_objects(3 * HOUR, |_| GIB);
    assert!(idle.summary.starts_with("No growth in the last 3 hours"));
    let slow = of_objects(DAY, |time| time);
    assert!(slow.summary.starts_with("More than 10 years left"));
}

#[test]
fn one_burst_gives_no_growth_at_any_later_time() {
    for start in [10, 200, HOUR, 10 * DAY] {
        for elapsed in [20, 60, 200, 600, HOUR, 5 * HOUR, DAY, 3 * DAY, 8 * DAY] {
            let stored = |time: u64| time.saturating_sub(start).min(20) * 40 * GIB;
            let forecast = of_objects(start + elapsed, stored);
            assert_eq!(forecast.days_left, None, "{start} {elapsed} {forecast:?}");
        }
    }
}

#[test]
fn burst_or_deletion_does_not_change_a_steady_rate() {
    for change in [0, 700] {
        let stored = |time| {
            let base = if time < 7 * DAY { 300 } else { change };
            base * GIB + 5 * GIB * time / DAY
        };
        assert_rate(&of_objects(10 * DAY, stored), 5.0);
    }
}

#[test]
fn migration_that_has_ended_gives_no_growth() {
    let forecast = of_objects(7 * DAY, |time| time.min(3 * DAY) / 400 * GIB);
    assert_eq!(forecast.state, ForecastState::NoGrowth);
}

#[test]
fn nightly_and_weekly_backups_count() {
    let end = 30 * DAY + 12 * HOUR;
    assert_rate(&of_objects(end, |time| time / DAY * 7 * GIB), 7.0);
    assert_rate(&of_objects(end, |time| time / (7 * DAY) * 49 * GIB), 7.0);
}

#[test]
fn disk_that_fills_within_hours_is_noticed_within_minutes() {
    for start in [0, 20 * MINUTE, 10 * DAY] {
        let written = |time: u64| time.saturating_sub(start) * TOTAL / (5 * HOUR);
        let end = start + 4 * MINUTE;
        let objects = of_objects(end, written);
        let files = forecast_at(end, |time| sample(time, 0, written(time)));
        for forecast in [&objects, &files] {
            assert!(forecast.is_running_out, "{forecast:?}");
            assert!(forecast.period_secs <= 5 * MINUTE);
            assert_rate(forecast, 4800.0);
        }
        assert!(files.is_other_data && !objects.is_other_data);
    }
}

#[test]
fn other_files_are_tentative_until_they_last_or_take_a_third_of_the_free_space() {
    let after =
        |end, full_in: u64| forecast_at(end, |time| sample(time, 0, time * TOTAL / full_in));
    for (end, full_in, expected) in [
        (5 * MINUTE, HOUR, [true, true]),
        (5 * MINUTE, 12 * MINUTE, [false, false]),
        (2 * HOUR, 10 * HOUR, [false, true]),
        (4 * HOUR, 10 * HOUR, [false, false]),
    ] {
        let forecast = after(end, full_in);
        assert!(forecast.is_running_out, "{forecast:?}");
        let found = [false, true].map(|is_shared| is_tentative(&forecast, is_shared));
        assert_eq!(found, expected, "{forecast:?}");
    }
}

#[test]
fn build_on_the_same_disk_does_not_hide_the_growth_of_objects() {
    let end = 21 * DAY;
    let forecast = forecast_at(end, |time| {
        let built = time.saturating_sub(end - 5 * MINUTE) * GIB / 10;
        sample(time, 20 * GIB * time / DAY, built)
    });
    assert!(forecast.is_running_out && !is_tentative(&forecast, true));
}

#[test]
fn minutes_of_growth_raise_no_alarm_about_next_week() {
    let forecast = of_objects(10 * MINUTE, |time| time * TOTAL / (7 * DAY));
    assert!(forecast.summary.starts_with("About 7 days left") && !forecast.is_running_out);
}

#[test]
fn moves_rebuilds_and_new_drives_are_not_growth() {
    let during_move = |time: u64| Sample {
        space: sample(time, 0, time / 2 * GIB)
            .space
            .filter(|_| time == 600),
        ..sample(time, GIB, 0)
    };
    let while_shrinking = |time: u64| {
        let total = TOTAL - time * GIB;
        Sample {
            space: Some(UsableSpace { total, free: total }),
            ..sample(time, GIB, 0)
        }
    };
    assert_eq!(forecast_at(600, during_move).state, ForecastState::NoGrowth);
    assert_eq!(forecast_at(600, while_shrinking).days_left, None);

    let with_new_drives = |time: u64| {
        let stored = 10 * GIB * time / DAY;
        let total = if time < 5 * DAY { TOTAL } else { 2 * TOTAL };
        let free = total - stored;
        Sample {
            space: Some(UsableSpace { total, free }),
            ..sample(time, stored, 0)
        }
    };
    let forecast = forecast_at(10 * DAY, with_new_drives);
    assert!(forecast.summary.starts_with("About 190 days left"));
}

#[test]
fn burst_that_a_restart_hides_is_not_a_recent_rate() {
    let mut history = History::default();
    for time in (0..=DAY).step_by(600) {
        history.record(sample(time, 0, 0));
    }
    let after = sample(DAY + HOUR, 500 * GIB, 0);
    history.record(after);
    assert_eq!(forecast(&history, after.space.unwrap()).days_left, None);
}
