//! The policies for full snapshots. Each applies separately to scheduled snapshots, to unscheduled ones, and to those
//! whose cause isn't known, so that only the schedule moves the oldest one forward.

use std::collections::BTreeMap;

use jiff::{Timestamp, ToSpan as _, Zoned, civil::Date, tz::TimeZone};

use super::{
    decision::Disposition,
    policy::{DEFAULT_MAX_BACKUPS, KeepFulls, Policy},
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

/// Decides about each snapshot. `fulls` ascend by time.
pub(super) fn dispositions(fulls: &[Full], policy: &Policy, now: Timestamp) -> Vec<Disposition> {
    match policy.fulls {
        KeepFulls::LimitBased => limit_based(
            fulls,
            policy.max_backups.unwrap_or(DEFAULT_MAX_BACKUPS).max(1) as usize,
        ),
        KeepFulls::Exponential => exponential(fulls, now),
        KeepFulls::All => vec![Disposition::keep(Rule::RetentionOff, None); fulls.len()],
    }
}

/// The positions of the snapshots with this cause.
fn ranks(fulls: &[Full], scheduled: Option<bool>) -> impl DoubleEndedIterator<Item = usize> {
    (0..fulls.len()).filter(move |rank| fulls[*rank].scheduled == scheduled)
}

fn limit_based(fulls: &[Full], limit: usize) -> Vec<Disposition> {
    let mut dispositions = vec![Disposition::delete(Rule::OverLimit); fulls.len()];
    // The places that the schedule hasn't filled yet go to the oldest snapshots.
    let filled = fulls.len() - ranks(fulls, Some(false)).count();
    for rank in ranks(fulls, Some(false)).take(limit.saturating_sub(filled)) {
        dispositions[rank] = Disposition::keep(Rule::ReachesFurthest, None);
    }
    let oldest = ranks(fulls, Some(true)).nth_back(limit - 1).unwrap_or(0);
    for cause in [Some(true), Some(false), None] {
        for rank in ranks(fulls, cause)
            .rev()
            .take(limit)
            .filter(|rank| *rank >= oldest)
        {
            dispositions[rank] = Disposition::keep(Rule::WithinLimit, None);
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

fn exponential(fulls: &[Full], now: Timestamp) -> Vec<Disposition> {
    let utc = |time: Timestamp| time.to_zoned(TimeZone::UTC);
    let now = utc(now);
    let periods = |full: &Full| Period::all_of(&utc(full.taken_at)).map(|period| (full.scheduled, period));
    let last: BTreeMap<_, usize> = fulls
        .iter()
        .enumerate()
        .flat_map(|(rank, full)| periods(full).map(|period| (period, rank)))
        .collect();
    // Without unscheduled snapshots this one would be the newest, and stay at any age.
    let anchor = ranks(fulls, Some(true))
        .next_back()
        .or_else(|| ranks(fulls, None).next_back())
        .unwrap_or(0);
    let disposition = |(rank, full): (usize, &Full)| {
        let created = utc(full.taken_at);
        let own = decide(
            &created,
            &now,
            periods(full).map(|period| last.get(&period) == Some(&rank)),
        );
        if rank == anchor {
            Disposition::keep(Rule::ReachesFurthest, None)
        } else if rank == 0 && full.scheduled == Some(false) {
            // The first snapshot of a cluster is unscheduled, and the next one of its hour must not replace it.
            let alone = decide(&created, &now, [true; 3]);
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

/// The last argument: whether the snapshot is the last one of its hour, of its day and of its week.
fn decide(created: &Zoned, now: &Zoned, [of_hour, of_day, of_week]: [bool; 3]) -> Disposition {
    let midnight_after = |days: i64| {
        let day = created.date().saturating_add((days + 1).days());
        day.to_zoned(TimeZone::UTC).ok().map(|time| time.timestamp())
    };
    // The last snapshot of a week is also the last one of its day.
    let until = match (of_day, of_week) {
        (_, true) => midnight_after(MAX_WEEKLY_AGE),
        (true, false) => midnight_after(MAX_DAILY_AGE),
        (false, false) => midnight_after(0),
    };
    let age = now.date().duration_since(created.date()).as_hours() / 24;
    let this_hour = age <= 0 && created.hour() >= now.hour();
    let next_hour = || now.timestamp().as_second().div_euclid(3600) * 3600 + 3600;
    let (is_kept, kept, dropped) = match age {
        i64::MIN..=0 => (of_hour, Rule::LastOfHour, Rule::NewerInSameHour),
        1..=MAX_DAILY_AGE => (of_day, Rule::LastOfDay, Rule::NewerInSameDay),
        _ if age <= MAX_WEEKLY_AGE => (of_week, Rule::LastOfWeek, Rule::NewerInSameWeek),
        _ => (false, Rule::LastOfWeek, Rule::OlderThanFiveWeeks),
    };
    match is_kept {
        true => Disposition::keep(kept, until),
        false if this_hour => Disposition::keep(Rule::CurrentHour, Timestamp::from_second(next_hour()).ok()),
        false => Disposition::delete(dropped),
    }
}
