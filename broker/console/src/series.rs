//! An in-memory time series that covers the last hour.

use std::collections::VecDeque;

use serde::Serialize;

pub(crate) const SPAN_SECONDS: u32 = 3600;
/// Minimum time between two consecutive points. Only the newest point may be closer to the point before it.
pub(crate) const STEP_SECONDS: u32 = 10;

/// Points as (Unix time in seconds, value), oldest first. Of consecutive points with the same value, only the first and the last
/// are stored.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub(crate) struct Series(VecDeque<(u32, f32)>);

impl Series {
    pub(crate) fn push(&mut self, now: u32, value: f64) {
        let (points, value) = (&mut self.0, value as f32);
        // Keep only points before `now`, so that the series stays sorted if the clock was set back.
        points.retain(|(time, _)| *time < now);
        let mut newest = points.iter().rev();
        if let (Some(last), Some(before)) = (newest.next(), newest.next())
            && (last.0 - before.0 < STEP_SECONDS || (before.1, last.1) == (value, value))
        {
            points.pop_back();
        }
        points.push_back((now, value));
        let start = now.saturating_sub(SPAN_SECONDS);
        while points.get(1).is_some_and(|(time, _)| *time <= start) {
            points.pop_front();
        }
        points[0].0 = points[0].0.max(start);
    }

    pub(crate) fn points(&self) -> &VecDeque<(u32, f32)> {
        &self.0
    }

    pub(crate) fn highest(&self) -> f32 {
        self.0.iter().map(|(_, value)| *value).fold(0.0, f32::max)
    }
}

pub(crate) fn now() -> u32 {
    u32::try_from(jiff::Timestamp::now().as_second().max(0)).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_series_keeps_one_hour_in_few_points() {
        let (mut moving, mut still) = (Series::default(), Series::default());
        for second in 0..=10_000 {
            moving.push(second, second.into());
            still.push(second, 7.0);
        }
        assert_eq!((moving.0.len(), moving.0[0].0, moving.0.back()), (361, 6400, Some(&(10_000, 10_000.0))));
        assert_eq!(still.0, [(6400, 7.0), (10_000, 7.0)]);
        still.push(5, 1.0);
        assert_eq!(still.0, [(5, 1.0)]);
    }
}
