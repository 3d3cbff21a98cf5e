//! The time of day for the controllers.

use std::time::Instant;

use jiff::Timestamp;

/// The current time. It follows tokio's clock, so that a model which pauses that clock can let minutes pass at once.
/// Otherwise the two clocks are the same.
pub fn now() -> Timestamp {
    let (of_tokio, of_system) = (tokio::time::Instant::now().into_std(), Instant::now());
    let now = Timestamp::now();
    match of_tokio.checked_duration_since(of_system) {
        Some(ahead) => now + ahead,
        None => now - of_system.duration_since(of_tokio),
    }
}

/// Cuts off fractions of a second, which names of snapshots, manifests and Kubernetes objects don't have.
pub fn whole_seconds(time: Timestamp) -> Timestamp {
    Timestamp::from_second(time.as_second()).unwrap_or(time)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    #[tokio::test(start_paused = true)]
    async fn time_passes_with_a_paused_clock() {
        let before = super::now();
        tokio::time::sleep(Duration::from_hours(1)).await;
        assert_eq!(
            super::now()
                .duration_since(before)
                .as_secs_f64()
                .round()
                .to_string(),
            "3600"
        );
    }
}
