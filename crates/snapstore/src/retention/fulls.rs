//! The policies for full snapshots: `LimitBased` and `Exponential`.
//!
//! A policy applies separately to three groups: scheduled snapshots, unscheduled ones, and those whose manifest doesn't
//! say. So a burst of unscheduled snapshots can't shorten how far the backups reach back.

use std::{collections::BTreeMap, time::Duration};

use jiff::{Timestamp, ToSpan as _, Zoned, civil::Date, tz::TimeZone};

use super::{
    decision::Disposition,
    policy::{DEFAULT_MAX_BACKUPS, KeepFulls, Rules, day_of},
    rule::Rule,
};

/// Maximum age in calendar days for keeping the last snapshot of each day.
const MAX_DAILY_AGE: i64 = 7;

/// Maximum age in calendar days for keeping the last snapshot of each week.
const MAX_WEEKLY_AGE: i64 = 35;

/// What the policies know of a full snapshot.
#[derive(Clone, Copy)]
pub(super) struct Full {
    pub(super) taken_at: Timestamp,
    /// Whether the schedule has caused it, if its manifest says.
    pub(super) scheduled: Option<bool>,
}

/// Returns a disposition for each of `fulls`, which must be sorted by time, the oldest first.
pub(super) fn dispositions(fulls: &[Full], rules: &Rules, now: Timestamp) -> Vec<Disposition> {
    let policy = rules.policy;
    let mut dispositions = match policy.fulls {
        KeepFulls::LimitBased => limit_based(
            fulls,
            policy.max_backups.unwrap_or(DEFAULT_MAX_BACKUPS).max(1) as usize,
        ),
        KeepFulls::Exponential => exponential(fulls, now),
        KeepFulls::All => vec![Disposition::keep(Rule::RetentionOff, None); fulls.len()],
    };
    if let Some(reach) = rules.daily_reach(now) {
        keep_dailies(fulls, reach, now, &mut dispositions);
    }
    dispositions
}

/// Keeps the first scheduled snapshot of each day, or the first of another group on a day without any.
fn keep_dailies(fulls: &[Full], reach: Duration, now: Timestamp, dispositions: &mut [Disposition]) {
    let mut by_day = BTreeMap::new();
    for index in [Some(true), None, Some(false)]
        .into_iter()
        .flat_map(|cause| indices(fulls, cause))
    {
        by_day.entry(day_of(fulls[index].taken_at)).or_insert(index);
    }
    for index in by_day.into_values() {
        let until = fulls[index].taken_at.checked_add(reach).unwrap_or(Timestamp::MAX);
        let kept = (until > now).then_some(Disposition::keep(Rule::Daily, Some(until)));
        dispositions[index] = dispositions[index].or_kept(kept);
    }
}

/// The indices of the snapshots in one of the three groups, the oldest first.
fn indices(fulls: &[Full], scheduled: Option<bool>) -> impl DoubleEndedIterator<Item = usize> {
    (0..fulls.len()).filter(move |index| fulls[*index].scheduled == scheduled)
}

/// Keeps the newest `limit` snapshots of each group, but none that is older than `limit` scheduled ones.
fn limit_based(fulls: &[Full], limit: usize) -> Vec<Disposition> {
    let mut dispositions = vec![Disposition::delete(Rule::OverLimit); fulls.len()];
    // Until the other two groups have `limit` snapshots together, the free places go to the oldest unscheduled ones. A
    // young cluster thus keeps its first snapshot, however many unscheduled ones follow.
    let places_taken = fulls.len() - indices(fulls, Some(false)).count();
    for index in indices(fulls, Some(false)).take(limit.saturating_sub(places_taken)) {
        dispositions[index] = Disposition::keep(Rule::ReachesFurthest, None);
    }
    let cutoff = indices(fulls, Some(true)).nth_back(limit - 1).unwrap_or(0);
    for cause in [Some(true), Some(false), None] {
        for index in indices(fulls, cause)
            .rev()
            .take(limit)
            .filter(|index| *index >= cutoff)
        {
            dispositions[index] = Disposition::keep(Rule::WithinLimit, None);
        }
    }
    dispositions
}

/// A period of which the last snapshot is kept. Periods are fixed by the calendar: if they were relative to
/// the present, each snapshot would leave its period before the next one gets old enough.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Period {
    Hour(Date, i8),
    Day(Date),
    /// Identified by its Monday.
    Week(Date),
}

impl Period {
    fn all_of(created: &Zoned) -> [Self; 3] {
        let day = created.date();
        let into_week = i64::from(day.weekday().to_monday_zero_offset());
        let monday = day.saturating_sub(into_week.days());
        [
            Self::Hour(day, created.hour()),
            Self::Day(day),
            Self::Week(monday),
        ]
    }
}

/// Keeps the last snapshot of each hour, day or week, depending on its age. See [`KeepFulls::Exponential`].
fn exponential(fulls: &[Full], now: Timestamp) -> Vec<Disposition> {
    let utc = |time: Timestamp| time.to_zoned(TimeZone::UTC);
    let now = utc(now);
    let periods = |full: &Full| Period::all_of(&utc(full.taken_at)).map(|period| (full.scheduled, period));
    // The index of the last snapshot in each group and period: later entries overwrite earlier ones.
    let last: BTreeMap<_, usize> = fulls
        .iter()
        .enumerate()
        .flat_map(|(index, full)| periods(full).map(|period| (period, index)))
        .collect();
    // If there were no unscheduled snapshots, this one would be the newest, which stays at any age. Taking unscheduled
    // snapshots must not make it expire.
    let kept_at_any_age = indices(fulls, Some(true))
        .next_back()
        .or_else(|| indices(fulls, None).next_back())
        .unwrap_or(0);
    let disposition = |(index, full): (usize, &Full)| {
        let created = utc(full.taken_at);
        let [hour, day, week] = periods(full).map(|period| last.get(&period) == Some(&index));
        let own = decide_by_age(&created, &now, LastOf { hour, day, week });
        if index == kept_at_any_age {
            Disposition::keep(Rule::ReachesFurthest, None)
        } else if index == 0 && full.scheduled == Some(false) {
            // The first snapshot of a cluster is unscheduled, and the next one in the same hour must not replace it. So
            // it stays as long as it would if it were the only one.
            let alone = decide_by_age(&created, &now, LastOf::ALL);
            own.or_kept(
                alone
                    .is_kept()
                    .then_some(Disposition::keep(Rule::ReachesFurthest, alone.until)),
            )
        } else {
            own
        }
    };
    fulls.iter().enumerate().map(disposition).collect()
}

/// The periods in which a snapshot is the last one of its group.
#[derive(Clone, Copy)]
struct LastOf {
    hour: bool,
    day: bool,
    week: bool,
}

impl LastOf {
    const ALL: Self = Self {
        hour: true,
        day: true,
        week: true,
    };
}

/// Keeps a snapshot if it is of the current hour, or the last one of the period that applies at its age.
fn decide_by_age(created: &Zoned, now: &Zoned, last_of: LastOf) -> Disposition {
    let midnight_after = |days: i64| {
        let day = created.date().saturating_add((days + 1).days());
        day.to_zoned(TimeZone::UTC).ok().map(|time| time.timestamp())
    };
    // The last snapshot of a week is also the last one of its day.
    let until = match (last_of.day, last_of.week) {
        (_, true) => midnight_after(MAX_WEEKLY_AGE),
        (true, false) => midnight_after(MAX_DAILY_AGE),
        (false, false) => midnight_after(0),
    };
    let age = now.date().duration_since(created.date()).as_hours() / 24;
    let this_hour = age <= 0 && created.hour() >= now.hour();
    let next_hour = || now.timestamp().as_second().div_euclid(3600) * 3600 + 3600;
    let (is_kept, kept, dropped) = match age {
        i64::MIN..=0 => (last_of.hour, Rule::LastOfHour, Rule::NewerInSameHour),
        1..=MAX_DAILY_AGE => (last_of.day, Rule::LastOfDay, Rule::NewerInSameDay),
        _ if age <= MAX_WEEKLY_AGE => (last_of.week, Rule::LastOfWeek, Rule::NewerInSameWeek),
        _ => (false, Rule::LastOfWeek, Rule::OlderThanFiveWeeks),
    };
    match is_kept {
        true => Disposition::keep(kept, until),
        false if this_hour => Disposition::keep(Rule::CurrentHour, Timestamp::from_second(next_hour()).ok()),
        false => Disposition::delete(dropped),
    }
}
