//! Renders a time series as SVG, without JavaScript. The caption shows the values as text, so screen readers can read them.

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

impl Render for Chart {
    fn render(&self) -> Markup {
        let points = self.points.points();
        let (Some(&(start, _)), Some(&(end, newest))) = (points.front(), points.back()) else {
            return html! { figure { figcaption { (self.title) } p { "No measurement yet." } } };
        };
        let (minutes, highest) = ((end - start).div_ceil(60).max(1), self.points.highest());
        let to_coordinates = |(time, value): &(u32, f32)| {
            let share = if highest > 0.0 { value / highest } else { 0.0 };
            format!("{},{:.0} ", WIDTH - (end - time) * WIDTH / (minutes * 60), HEIGHT * (1.0 - share))
        };
        let format_value = |value: f32| match self.unit {
            Unit::Number => text::amount(value.into()),
            Unit::Bytes => text::size(value as u64),
        };
        html! {
            figure {
                figcaption { (self.title) " " strong { (format_value(newest)) } }
                svg viewBox={ "0 0 " (WIDTH) " " (HEIGHT) } preserveAspectRatio="none" aria-hidden="true" {
                    polyline points=(points.iter().map(to_coordinates).collect::<String>()) {}
                }
                p { span { "last " (text::counted(minutes as usize, "minute")) } " " span { "highest " (format_value(highest)) } }
            }
        }
    }
}
