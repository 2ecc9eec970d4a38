//! Renders a time series as SVG, without JavaScript. The plot stretches to the available width, so the axis labels are HTML.

use maud::{Markup, Render, html};
use serde::Serialize;

use crate::series::Series;
use crate::text;

const WIDTH: u32 = 600;
const HEIGHT: f32 = 100.0;

#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Unit {
    Number,
    Bytes,
}

#[derive(Debug, Serialize)]
pub(crate) struct Chart {
    pub(crate) title: String,
    pub(crate) unit: Unit,
    pub(crate) points: Series,
}

impl Unit {
    fn format(self, value: f32) -> String {
        match self {
            Self::Number => text::amount(value.into()),
            Self::Bytes => text::size(value as u64),
        }
    }

    /// Returns the top of the value axis: a round number that is at least `highest`, and whose half is round too.
    fn axis_top(self, highest: f32) -> f32 {
        match self {
            Self::Bytes => highest.max(2.0).log2().ceil().exp2(),
            Self::Number => {
                let highest = if highest > 0.0 { highest.max(0.1) } else { 2.0 };
                let step = 2.0 * 10_f32.powf(highest.log10().floor());
                (highest / step).ceil() * step
            }
        }
    }
}

/// Formats a Unix time in seconds as the time of day in UTC.
fn clock(time: u32) -> String {
    format!("{:02}:{:02}", time / 3600 % 24, time / 60 % 60)
}

impl Render for Chart {
    fn render(&self) -> Markup {
        let points = self.points.points();
        let (Some(&(start, _)), Some(&(end, newest))) = (points.front(), points.back()) else {
            return html! { figure { figcaption { (self.title) } p class="empty" { "No measurement yet." } } };
        };
        // The time axis has an even number of minutes, so that its three labels are evenly spaced.
        let seconds = (end - start).div_ceil(120).max(1) * 120;
        let top = self.unit.axis_top(self.points.highest());
        let point = |time: u32, value: f32| {
            format!("{},{:.1} ", WIDTH - (end - time) * WIDTH / seconds, HEIGHT * (1.0 - value / top))
        };
        let line: String = points.iter().map(|&(time, value)| point(time, value)).collect();
        let highest = self.unit.format(self.points.highest());
        let summary = format!("The highest value in the last {} minutes is {highest}.", seconds / 60);
        html! {
            figure {
                figcaption { (self.title) " " strong { (self.unit.format(newest)) } }
                div class="plot" role="img" aria-label=(summary) title=(summary) {
                    div class="y-axis" { @for value in [top, top / 2.0, 0.0] { span { (self.unit.format(value)) } } }
                    svg viewBox={ "0 0 " (WIDTH) " " (HEIGHT) } preserveAspectRatio="none" aria-hidden="true" {
                        path d={ "M0 0H" (WIDTH) "M0 " (HEIGHT / 2.0) "H" (WIDTH) } {}
                        polygon points={ (point(start, 0.0)) (line) (point(end, 0.0)) } {}
                        polyline points=(line) {}
                        polyline class="newest" points=(point(end, newest).repeat(2)) {}
                    }
                    div class="x-axis" {
                        @for age in [seconds, seconds / 2] { span { (clock(end.saturating_sub(age))) } }
                        span { (clock(end)) " UTC" }
                    }
                }
            }
        }
    }
}
