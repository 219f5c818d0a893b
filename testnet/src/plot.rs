//! Curves as SVG in one HTML file that needs nothing else: no script, no network.

use std::fmt::Write as _;

/// Of the area with the curves, and where it begins.
const WIDTH: f64 = 380.0;
const HEIGHT: f64 = 200.0;
const LEFT: f64 = 70.0;
const TOP: f64 = 12.0;

/// Okabe and Ito's, which the colour-blind tell apart.
const COLOURS: [&str; 5] = ["#0072b2", "#d55e00", "#009e73", "#cc79a7", "#e69f00"];

#[derive(Debug)]
pub(crate) struct Curve {
    pub(crate) name: String,
    pub(crate) points: Vec<(f64, f64)>,
    /// Reckoned and not measured: it is dashed.
    pub(crate) is_model: bool,
}

#[derive(Debug)]
pub(crate) struct Plot {
    pub(crate) title: String,
    /// What runs from left to right.
    pub(crate) along: &'static str,
    /// Both ways.
    pub(crate) is_logarithmic: bool,
    pub(crate) curves: Vec<Curve>,
}

/// The values that are written on an axis, at even distances.
struct Axis {
    marks: Vec<f64>,
    is_logarithmic: bool,
}

impl Axis {
    fn over(values: impl Iterator<Item = f64> + Clone, is_logarithmic: bool) -> Self {
        let most = values.clone().filter(|it| *it > 0.0).reduce(f64::max).unwrap_or(1.0);
        let marks = if is_logarithmic {
            let from = values.fold(most, f64::min).log10().floor() as i32;
            (from..=(most.log10().ceil() as i32).max(from + 1)).map(|it| 10_f64.powi(it)).collect()
        } else {
            let unit = 10_f64.powf((most / 4.0).log10().floor());
            (0..=4).map(|nth| f64::from(nth) * (most / 4.0 / unit).ceil() * unit).collect()
        };
        Self { marks, is_logarithmic }
    }

    /// From 0 to 1.
    fn share(&self, value: f64) -> f64 {
        let scaled = |it: f64| if self.is_logarithmic { it.log10() } else { it };
        let [from, to] = [0, self.marks.len() - 1].map(|at| scaled(self.marks[at]));
        (scaled(value) - from) / (to - from)
    }
}

impl Plot {
    fn figure(&self) -> String {
        let is_shown = |(_, y): &&(f64, f64)| !self.is_logarithmic || *y > 0.0;
        let all = self.curves.iter().flat_map(|curve| &curve.points).filter(is_shown);
        let across = Axis::over(all.clone().map(|it| it.0), self.is_logarithmic);
        let up = Axis::over(all.map(|it| it.1), self.is_logarithmic);
        let (x, y) =
            (|it| LEFT + WIDTH * across.share(it), |it| TOP + HEIGHT * (1.0 - up.share(it)));
        let (mut svg, mut legend) = (String::new(), String::new());
        // Writing to a String cannot fail.
        for mark in &across.marks {
            let (x, y, mark) = (x(*mark), TOP + HEIGHT + 16.0, *mark as f32);
            let _ = write!(
                svg,
                "<path d='M{x:.1} {TOP}v{HEIGHT}'/><text x='{x:.1}' y='{y}' text-anchor='middle'>{mark}</text>"
            );
        }
        for mark in &up.marks {
            let (y, mark) = (y(*mark), *mark as f32);
            let _ = write!(
                svg,
                "<path d='M{LEFT} {y:.1}h{WIDTH}'/><text x='{LEFT}' y='{y:.1}' dx='-6' dy='4'>{mark}</text>"
            );
        }
        for (curve, colour) in
            self.curves.iter().zip(COLOURS.iter().cycle()).filter(|(it, _)| !it.points.is_empty())
        {
            let points = curve.points.iter().filter(is_shown);
            let points: String =
                points.map(|it| format!("{:.1},{:.1} ", x(it.0), y(it.1))).collect();
            let kind = if curve.is_model { "model" } else { "seen" };
            let _ = write!(svg, "<polyline class='{kind}' stroke='{colour}' points='{points}'/>");
            let _ = write!(legend, "<span style='color:{colour}'>{}</span> ", escaped(&curve.name));
        }
        let (title, along) = (escaped(&self.title), self.along);
        let along =
            format!("<text x='{}' y='{}'>{along}</text>", LEFT + WIDTH, TOP + HEIGHT + 32.0);
        format!(
            "<figure><b>{title}</b><svg viewBox='0 0 480 250'>{svg}{along}</svg>{legend}</figure>\n"
        )
    }
}

/// The plots, and below them the text that a terminal showed.
pub(crate) fn page(title: &str, plots: &[Plot], text: &str) -> String {
    let figures: String = plots.iter().map(Plot::figure).collect();
    format!(
        include_str!("plot.html"),
        title = escaped(title),
        figures = figures,
        text = escaped(text)
    )
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn points_lie_where_their_axes_say_and_none_is_nowhere() {
        let drawn = |is_logarithmic, points: &[(f64, f64)]| {
            let curves =
                vec![Curve { name: "a<b".into(), points: points.to_vec(), is_model: false }];
            page("", &[Plot { title: String::new(), along: "", is_logarithmic, curves }], "")
        };
        let diagonal = "70.0,212.0 260.0,112.0 450.0,12.0 '";
        assert!(
            drawn(true, &[(10.0, 1.0), (100.0, 10.0), (1000.0, 100.0), (5.0, 0.0)])
                .contains(diagonal)
        );
        assert!(drawn(false, &[(0.0, 0.0), (2.0, 40.0), (4.0, 80.0)]).contains(diagonal));
        for page in [drawn(true, &[]), drawn(true, &[(1.0, 1.0)]), drawn(false, &[(0.0, 0.0)])] {
            assert!(!page.contains("NaN") && !page.contains("a<b"), "{page}");
        }
    }
}
