//! Writes the metrics page, one metric family at a time.

use std::fmt;

use prometheus_client::encoding::{
    DescriptorEncoder, EncodeCounterValue, EncodeGaugeValue, MetricEncoder, NoLabelSet,
};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Unit;

use super::Histogram;

/// A metric family: its name, including the unit, and its help text.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Family {
    pub(crate) name: &'static str,
    pub(crate) help: &'static str,
}

/// Creates a [`Family`].
pub(crate) const fn family(name: &'static str, help: &'static str) -> Family {
    Family { name, help }
}

/// The labels of one series.
type Labels<'l, const N: usize> = [(&'static str, &'l str); N];

/// The encoder for the metrics page.
pub(crate) struct Page<'a>(DescriptorEncoder<'a>);

impl<'a> Page<'a> {
    pub(crate) fn new(encoder: DescriptorEncoder<'a>) -> Self {
        Self(encoder)
    }

    /// Writes a gauge without labels.
    pub(crate) fn gauge(&mut self, family: Family, value: impl EncodeGaugeValue) -> fmt::Result {
        self.begin(family, MetricType::Gauge)?.encode_gauge(&value)
    }

    /// Writes a counter without labels.
    pub(crate) fn counter(&mut self, family: Family, value: impl EncodeCounterValue) -> fmt::Result {
        self.begin(family, MetricType::Counter)?.encode_counter::<NoLabelSet, _, u64>(&value, None)
    }

    /// Writes one gauge for each set of labels.
    pub(crate) fn gauges<'l, const N: usize>(
        &mut self,
        family: Family,
        series: impl Iterator<Item = (Labels<'l, N>, i64)>,
    ) -> fmt::Result {
        let mut encoder = self.begin(family, MetricType::Gauge)?;
        for (labels, value) in series {
            encoder.encode_family(&labels)?.encode_gauge(&value)?;
        }
        Ok(())
    }

    /// Writes one counter for each set of labels.
    pub(crate) fn counters<'l, const N: usize, V: EncodeCounterValue>(
        &mut self,
        family: Family,
        series: impl Iterator<Item = (Labels<'l, N>, V)>,
    ) -> fmt::Result {
        let mut encoder = self.begin(family, MetricType::Counter)?;
        for (labels, value) in series {
            encoder.encode_family(&labels)?.encode_counter::<NoLabelSet, _, u64>(&value, None)?;
        }
        Ok(())
    }

    /// Writes a histogram without labels.
    pub(crate) fn histogram(&mut self, family: Family, histogram: &Histogram) -> fmt::Result {
        histogram.write(&mut self.begin(family, MetricType::Histogram)?)
    }

    /// Writes one histogram for each set of labels.
    pub(crate) fn histograms<'l, const N: usize>(
        &mut self,
        family: Family,
        series: impl Iterator<Item = (Labels<'l, N>, &'l Histogram)>,
    ) -> fmt::Result {
        let mut encoder = self.begin(family, MetricType::Histogram)?;
        for (labels, histogram) in series {
            histogram.write(&mut encoder.encode_family(&labels)?)?;
        }
        Ok(())
    }

    fn begin(&mut self, family: Family, kind: MetricType) -> Result<MetricEncoder<'_>, fmt::Error> {
        let (name, unit) = split(family.name);
        self.0.encode_descriptor(name, family.help, unit, kind)
    }
}

/// Splits the unit suffix from a metric name, because the encoder takes the unit separately.
fn split(name: &'static str) -> (&'static str, Option<&'static Unit>) {
    let unit = |suffix: &str, unit: &'static Unit| name.strip_suffix(suffix).map(|name| (name, Some(unit)));
    unit("_seconds", &Unit::Seconds).or_else(|| unit("_bytes", &Unit::Bytes)).unwrap_or((name, None))
}
