//! `testnet soak`: what each host weighed, as a table and as a page of plots.

use std::path::Path;

use serde_json::json;
use testnet::complaint::Complaint;

use super::table::{cells, columns};
use super::{Report, keep};
use crate::cli::{Soak, Up};
use crate::plot::{self, Curve, Plot};
use crate::rig::Rig;
use crate::soak::{self, STAYING, Sample, Trend, WEIGHTS};

pub(crate) fn run(dir: &Path, args: &Soak) -> Result<Report, Complaint> {
    let rig = Rig::start(
        dir,
        &Up { hosts: STAYING + 1, starling: args.starling.clone(), ..Up::default() },
    )?;
    let mut samples = Vec::new();
    let mut broken = soak::run(&rig, args, &mut samples).err().map(|error| {
        let hint = "`starling doctor` says whether containers run here";
        Complaint::caused(format!("round {} broke off", samples.len() + 1), &error, hint)
    });
    if let Some(complaint) = broken.take_if(|_| samples.is_empty()) {
        return Err(complaint);
    }
    let mut rows = vec![cells(["MIDDLE -> END", "h1", "h2", "h3", ""])];
    let (mut trends, mut grown) = (serde_json::Map::new(), Vec::new());
    for (weight, (name, ..)) in WEIGHTS.into_iter().enumerate() {
        let all: Vec<_> = (0..STAYING).map(|host| Trend::of(&samples, host, weight)).collect();
        let is_flat = all.iter().all(|it| it.is_flat);
        let each = all.iter().map(|it| format!("{:.1} -> {:.1}", it.middle, it.end));
        let verdict = if is_flat { "flat" } else { "GROWS" };
        rows.push([name.to_owned()].into_iter().chain(each).chain([verdict.to_owned()]).collect());
        trends.insert(name.to_owned(), json!(all));
        grown.extend((!is_flat).then_some(name));
    }
    let (rounds, cron_runs) = (samples.len(), samples.last().map_or(0, |last| last.cron_runs));
    let mut text = format!("{rounds} deploys and {cron_runs} cron runs\n{}", columns(&rows));
    text.extend(broken.iter().map(|complaint| format!("{complaint}\n")));
    let plots: Vec<_> = (0..WEIGHTS.len()).map(|weight| plot(&samples, weight)).collect();
    let page = keep("soak.html", &plot::page("Starling under churn", &plots, &text))?;
    let json = json!({
        "rounds": rounds, "cron_runs": cron_runs, "trends": trends, "grown": grown, "page": page,
        "error": broken.as_ref().map(Complaint::to_string),
    });
    let report = Report::new(format!("{text}plotted in {}", page.display()), json);
    Ok(if grown.is_empty() && broken.is_none() { report } else { report.failed() })
}

fn plot(samples: &[Sample], weight: usize) -> Plot {
    let curve = |host: usize| Curve {
        name: format!("h{}", host + 1),
        points: samples.iter().map(|it| (it.minutes, it.hosts[host][weight])).collect(),
        is_model: false,
    };
    let curves = (0..STAYING).map(curve).collect();
    Plot { title: WEIGHTS[weight].0.to_owned(), along: "minutes", is_logarithmic: false, curves }
}
