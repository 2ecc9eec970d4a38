//! Statistics over the rounds of a measurement.

/// The 97.5 % quantiles of Student's t distribution for 1 to 4 degrees of freedom.
const T_QUANTILES: [f64; 4] = [12.706, 4.303, 3.182, 2.776];

/// The median and the range of some values.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Spread {
    pub(crate) min: f64,
    pub(crate) median: f64,
    pub(crate) max: f64,
}

impl Spread {
    /// Returns `None` if there are no values.
    pub(crate) fn of(mut values: Vec<f64>) -> Option<Self> {
        values.sort_by(f64::total_cmp);
        let last = values.len().checked_sub(1)?;
        let median = values[last / 2].midpoint(values[values.len() / 2]);
        Some(Self { min: values[0], median, max: values[last] })
    }
}

/// The ratio of two sides that were measured in the same rounds.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Ratio {
    pub(crate) estimate: f64,
    /// The 95 % confidence interval. One round has none.
    pub(crate) interval: Option<[f64; 2]>,
}

impl Ratio {
    /// Estimates `value / base` from one pair `(value, base)` per round. Returns `None` unless all numbers are positive.
    ///
    /// The estimate is the 20 % trimmed mean of the logarithms of the ratios, and the interval is its t interval with the
    /// winsorized variance (Tukey and McLaughlin). Pairs cancel a drift of the machine, and trimming removes disturbed rounds.
    pub(crate) fn of(pairs: &[(f64, f64)]) -> Option<Self> {
        if pairs.is_empty() || pairs.iter().any(|(value, base)| value.min(*base) <= 0.0) {
            return None;
        }
        let mut logs: Vec<f64> = pairs.iter().map(|(value, base)| (value / base).ln()).collect();
        logs.sort_by(f64::total_cmp);
        let trimmed = logs.len() / 5;
        let kept = &logs[trimmed..logs.len() - trimmed];
        let (center, degrees) = (mean(kept), kept.len() - 1);
        let winsorized: Vec<f64> = logs.iter().map(|log| log.max(kept[0]).min(kept[degrees])).collect();
        let winsorized_mean = mean(&winsorized);
        let squares: f64 = winsorized.iter().map(|log| (log - winsorized_mean).powi(2)).sum();
        let interval = (degrees > 0).then(|| {
            let margin = t_quantile(degrees) * (squares / (kept.len() * degrees) as f64).sqrt();
            [(center - margin).exp(), (center + margin).exp()]
        });
        Some(Self { estimate: center.exp(), interval })
    }
}

fn mean(values: &[f64]) -> f64 {
    values.iter().sum::<f64>() / values.len() as f64
}

/// Beyond the table, the approximation is within 0.005.
fn t_quantile(degrees: usize) -> f64 {
    let inverse = 1.0 / degrees as f64;
    T_QUANTILES.get(degrees - 1).copied().unwrap_or(1.96 + 2.37 * inverse + 3.4 * inverse * inverse)
}

#[cfg(test)]
mod tests {
    use milena_tests::Random;

    use super::*;

    #[test]
    fn t_quantiles_match_the_published_table() {
        for (degrees, expected) in [(2, 4.303), (5, 2.571), (7, 2.365), (10, 2.228), (30, 2.042)] {
            assert!((t_quantile(degrees) - expected).abs() < 0.005, "{degrees}");
        }
    }

    #[test]
    fn drift_and_one_disturbed_round_do_not_hide_five_percent() {
        let ratio = Ratio::of(&[(1.04, 1.0), (2.1, 2.0), (3.18, 3.0), (4.2, 4.0), (9.0, 5.0), (6.3, 6.0)]);
        let [low, high] = ratio.unwrap().interval.unwrap();
        assert!(1.04 < low && low < 1.05 && 1.05 < high && high < 1.07, "{ratio:?}");
    }

    #[test]
    fn about_one_interval_in_twenty_misses_the_true_ratio() {
        let mut random = Random::new(1, 0);
        let mut noisy = || 1.0 + random.below(1000) as f64 / 5000.0;
        let mut misses = 0;
        for _ in 0..2000 {
            let pairs: Vec<_> = (0..12).map(|_| (noisy(), noisy())).collect();
            let [low, high] = Ratio::of(&pairs).unwrap().interval.unwrap();
            misses += usize::from(!(low..=high).contains(&1.0));
        }
        assert!((60..160).contains(&misses), "{misses}");
    }
}
