//! Predicts when the database reaches its quota, if it keeps growing as it does. The code has no side effects.
//!
//! The size in use is a sawtooth: the MVCC history grows until etcd compacts it. So growth is measured between two
//! successive windows, and counts only as far as both their peaks and their troughs rise. A single large write raises
//! the peak in one window and the trough in the next, never both at once. The alert `EtcdQuotaForecast` has the same
//! rule for the longest window.

use std::{collections::VecDeque, ops::Range};

use jiff::{SignedDuration, Timestamp};

const SAMPLE_INTERVAL: SignedDuration = SignedDuration::from_secs(5);
/// etcd compacts at least once an hour, so this window spans a whole period of the sawtooth.
const LONGEST_WINDOW: SignedDuration = SignedDuration::from_hours(1);
/// The length of each window, and its horizon: how far it looks ahead. Short windows notice a runaway client early, but
/// may see only one rising flank of the sawtooth, so their horizon is short too.
const WINDOWS: [(SignedDuration, SignedDuration); 3] = [
    (SignedDuration::from_secs(30), SignedDuration::from_mins(30)),
    (SignedDuration::from_mins(10), SignedDuration::from_hours(6)),
    (LONGEST_WINDOW, SignedDuration::from_hours(7 * 24)),
];
/// The least horizon of all windows as long as no compaction has been seen to free any space.
const HORIZON_WITHOUT_COMPACTION: SignedDuration = SignedDuration::from_hours(24);

#[derive(Debug, Default)]
pub(super) struct Forecast {
    /// The bytes in use, oldest first.
    samples: VecDeque<(Timestamp, u64)>,
    expected_at: Option<Timestamp>,
}

impl Forecast {
    /// Records the bytes in use, and returns when the quota is expected. That time stays until it is off by a quarter, because
    /// each change is written to the API server.
    pub(super) fn update(
        &mut self,
        now: Timestamp,
        in_use: u64,
        quota: impl FnOnce() -> u64,
    ) -> Option<Timestamp> {
        match self.samples.back().map(|(at, _)| now.duration_since(*at)) {
            // The clock was set back.
            Some(age) if age.is_negative() => self.samples.clear(),
            Some(age) if age < SAMPLE_INTERVAL => return self.expected_at,
            _ => drop(self.samples.drain(..self.first_after(now - LONGEST_WINDOW * 2))),
        }
        self.samples.push_back((now, in_use));
        self.expected_at = self.time_left(now, quota()).map(|left| {
            let is_close = |known: &Timestamp| (known.duration_since(now) - left).abs() <= left / 4;
            self.expected_at.filter(is_close).unwrap_or(now + left)
        });
        self.expected_at
    }

    /// The shortest time until the quota that any window predicts within its horizon.
    fn time_left(&self, now: Timestamp, quota: u64) -> Option<SignedDuration> {
        let by_window = WINDOWS.into_iter().filter_map(|(window, horizon)| {
            let [earlier, latest] = [window * 2, window].map(|age| self.first_after(now - age));
            let (trough, peak) = self.extremes(latest..self.samples.len())?;
            let (earlier_trough, earlier_peak) = self.extremes(earlier..latest)?;
            let growth = peak
                .checked_sub(earlier_peak)?
                .min(trough.checked_sub(earlier_trough)?);
            // Growth up to the height of an older peak may be just another flank of the sawtooth.
            let is_flank = self
                .extremes(0..earlier)
                .is_some_and(|(_, highest)| earlier_peak <= highest);
            if is_flank || !self.has_grown_since(now - window / 3) {
                return None;
            }
            let room = quota.checked_sub(peak)?;
            let seconds = room
                .saturating_mul(window.as_secs().unsigned_abs())
                .checked_div(growth)?;
            let left = SignedDuration::from_secs(seconds.try_into().ok()?);
            (left <= horizon || (left <= HORIZON_WITHOUT_COMPACTION && !self.has_seen_compaction()))
                .then_some(left)
        });
        by_window.min()
    }

    /// The index of the first sample after a time.
    fn first_after(&self, time: Timestamp) -> usize {
        self.samples.partition_point(|(at, _)| *at <= time)
    }

    /// The lowest and the highest of some samples.
    fn extremes(&self, indices: Range<usize>) -> Option<(u64, u64)> {
        let sizes = self.samples.range(indices).map(|(_, size)| *size);
        sizes.clone().min().zip(sizes.max())
    }

    fn has_grown_since(&self, time: Timestamp) -> bool {
        let steps = self.samples.iter().zip(self.samples.iter().skip(1));
        steps
            .rev()
            .take_while(|(_, (at, _))| *at >= time)
            .any(|((_, before), (_, after))| after > before)
    }

    /// Whether the size has ever fallen by more than etcd's pending pages explain.
    fn has_seen_compaction(&self) -> bool {
        let mut highest = 0;
        self.samples.iter().any(|&(_, size)| {
            highest = size.max(highest);
            size < highest - highest / 16
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const HOUR: u64 = 3600;

    /// Each time that is reported within so many seconds, in seconds, with the second of the report. The quota is 1000 MiB.
    fn reports(seconds: u64, in_use: impl Fn(u64) -> u64) -> Vec<(u64, Option<u64>)> {
        let (mut forecast, mut reports) = (Forecast::default(), Vec::new());
        for second in (0..seconds).step_by(10) {
            let now = Timestamp::from_second(second.cast_signed()).unwrap();
            let expected = forecast.update(now, in_use(second), || 1000 * MIB);
            let expected = expected.map(|time| time.as_second().unsigned_abs());
            if expected != reports.last().and_then(|(_, last)| *last) {
                reports.push((second, expected));
            }
        }
        reports
    }

    /// 100 MiB of data, and a history that grows by 300 MiB between two compactions.
    fn sawtooth(second: u64, period: u64) -> u64 {
        100 * MIB + second % period * 300 * MIB / period
    }

    #[test]
    fn nothing_is_expected_of_an_idle_database_or_after_one_large_write() {
        assert_eq!(reports(3 * HOUR, |_| 900 * MIB), []);
        assert_eq!(
            reports(4 * HOUR, |second| if second < HOUR { MIB } else { 900 * MIB }),
            []
        );
    }

    #[test]
    fn a_steady_sawtooth_never_reaches_the_quota() {
        for period in [300, 1800, HOUR] {
            let reports = reports(5 * HOUR, |second| sawtooth(second, period));
            // The first flank can't be told from growth.
            let (at, last) = *reports.last().unwrap();
            assert!(last.is_none() && at <= period + 600, "{period}: {reports:?}");
        }
    }

    #[test]
    fn steady_growth_is_reported_early_and_seldom() {
        let reports = reports(900, |second| second * MIB);
        let (at, last) = *reports.last().unwrap();
        assert!(at <= 60 && reports.len() <= 3, "{reports:?}");
        assert!(last.unwrap().abs_diff(1000) < 250, "{reports:?}");
    }

    #[test]
    fn growth_under_a_sawtooth_is_found() {
        // The peaks reach the quota after 30 hours.
        let reports = reports(6 * HOUR, |second| {
            sawtooth(second, 1800) + second * 20 * MIB / HOUR
        });
        let (at, last) = *reports.last().unwrap();
        assert!(at <= 2 * HOUR, "{reports:?}");
        assert!(last.unwrap().abs_diff(30 * HOUR) < 7 * HOUR, "{reports:?}");
    }

    #[test]
    fn the_forecast_ends_with_the_growth() {
        let reports = reports(HOUR, |second| second.min(300) * MIB);
        let (at, last) = *reports.last().unwrap();
        assert!(last.is_none() && at <= 320, "{reports:?}");
    }

    #[test]
    fn a_year_leaves_the_samples_of_two_hours() {
        let mut forecast = Forecast::default();
        for second in (0..365 * 24 * HOUR).step_by(3600) {
            let now = Timestamp::from_second(second.cast_signed()).unwrap();
            forecast.update(now, MIB, || 1000 * MIB);
        }
        assert_eq!(forecast.samples.len(), 2);
    }
}
