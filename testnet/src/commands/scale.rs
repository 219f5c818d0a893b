//! `testnet scale`: clusters of growing sizes, as a table and as a page of plots.

use std::convert::identity;
use std::io;

use gossip_core::watch::FULL_MAX;
use serde_json::json;
use testnet::complaint::Complaint;
use testnet::sim::crowd::Costs;

use super::table::columns;
use super::{Report, keep, up};
use crate::bench::scale;
use crate::cli::{Crowd, Scale};
use crate::plot::{self, Curve, Plot};

/// Its column, its title, how it is foretold, and the figure.
type Part = (&'static str, &'static str, Law, fn(&Costs) -> Option<f64>);
const PARTS: [Part; 8] = [
    ("ROUNDS", "rounds until news is known to all", SPREADS, |it| it.rounds.map(|it| it as f64)),
    ("NEWS ms", "a new job is known to all, ms", SPREADS, |it| it.news_ms),
    ("DEATH ms", "an agent's death is known to all, ms", SPREADS, |it| it.death_ms),
    ("PLACED ms", "from a submission until its task runs, ms", CALLS_ALL, |it| it.placement_ms),
    ("MESSAGES/s", "messages of an idle node in a second", KNOWS_ALL, |it| it.messages),
    ("KiB/s", "KiB of an idle node in a second", KNOWS_ALL, |it| Some(it.bytes? / 1024.0)),
    ("CPU ms/s", "processor time of an idle node, ms/s", KNOWS_ALL, |it| Some(it.cpu_ms)),
    ("MiB", "anonymous memory of a node, MiB", KNOWS_ALL, |it| Some(it.memory_mib)),
];

/// `a + b × term(nodes)`, fitted to one kind of node.
#[derive(Clone, Copy)]
struct Law {
    kind: usize,
    term: (&'static str, fn(f64) -> f64),
}

const SPREADS: Law = Law { kind: 1, term: ("ln nodes", f64::ln) };
const CALLS_ALL: Law = Law { kind: 1, term: ("nodes", identity) };
const KNOWS_ALL: Law = Law { kind: 0, term: ("nodes", identity) };

/// Sizes for which the model is asked.
const FORETOLD: [f64; 4] = [100.0, 1000.0, 10_000.0, 50_000.0];

/// What was measured of one kind of node. Agents come first.
type Kind = (&'static str, Vec<Costs>);

pub(crate) fn run(args: &Scale) -> Result<Report, Complaint> {
    let starling =
        if args.agents.is_empty() { None } else { Some(up::starling(args.starling.as_deref())?) };
    let starling = starling.unwrap_or_default();
    let mut missed = Vec::new();
    let mut each = |name, sizes: &[u16], measure: &dyn Fn(usize) -> io::Result<Costs>| {
        let measured = sizes.iter().filter_map(|nodes| {
            eprintln!("{name}: {nodes}");
            measure((*nodes).into())
                .inspect(|it| eprintln!("{}", said(it)))
                .map_err(|why| missed.push(format!("{name}, {nodes}: {why}")))
                .ok()
        });
        (name, measured.collect())
    };
    let kinds: [Kind; 3] = [
        each("agents", &args.agents, &|nodes| scale::real(&starling, nodes)),
        each("all cores", &args.cores, &|nodes| scale::simulated(nodes, true)),
        each("market core", &args.market, &|nodes| scale::simulated(nodes, false)),
    ];
    let unplaced = kinds.iter().flat_map(|(_, all)| all).filter(|it| it.placement_ms.is_none());
    missed.extend(unplaced.map(|it| format!("{} nodes did not place work, or agree", it.nodes)));
    let mut text = text(&kinds);
    text.extend(missed.iter().map(|what| format!("not measured: {what}\n")));
    let plots: Vec<_> = (0..PARTS.len()).map(|nth| plot(&kinds, nth)).collect();
    let page = keep("scale.html", &plot::page("Starling as it grows", &plots, &text))?;
    let json = json!({"agents": kinds[0].1, "cores": kinds[1].1, "market": kinds[2].1, "missed": missed, "page": page});
    keep("scale.json", &format!("{json:#}"))?;
    let report = Report::new(format!("{text}plotted in {}", page.display()), json);
    Ok(if missed.is_empty() { report } else { report.failed() })
}

/// `testnet crowd`.
pub(crate) fn crowd(args: &Crowd) -> Report {
    let costs = json!(scale::simulate(args.nodes, args.watches));
    Report::new(costs.to_string(), costs)
}

fn points(all: &[Costs], nth: usize) -> Vec<(f64, f64)> {
    all.iter().filter_map(|it| Some((it.nodes as f64, PARTS[nth].3(it)?))).collect()
}

fn said(costs: &Costs) -> String {
    let each = PARTS.iter().filter_map(|it| Some(format!("  {} {:.1}", it.0, it.3(costs)?)));
    each.collect()
}

/// In words, and as a function. Among few all are connected, which says nothing of many.
fn model(kinds: &[Kind], nth: usize) -> Option<(String, impl Fn(f64) -> f64)> {
    let Law { kind, term: (word, term) } = PARTS[nth].2;
    let many = points(&kinds[kind].1, nth).into_iter().filter(|it| it.0 > (FULL_MAX + 1) as f64);
    let (a, b) = scale::model(&Vec::from_iter(many.map(|(nodes, it)| (term(nodes), it))))?;
    Some((format!("{}: {a:.1} + {b:.4} × {word}", kinds[kind].0), move |it| a + b * term(it)))
}

fn plot(kinds: &[Kind], nth: usize) -> Plot {
    let seen = |(name, all): &Kind| Curve {
        name: (*name).into(),
        points: points(all, nth),
        is_model: false,
    };
    let foretold = model(kinds, nth).map(|(name, foretell)| Curve {
        name,
        points: FORETOLD.map(|nodes| (nodes, foretell(nodes))).to_vec(),
        is_model: true,
    });
    let curves = kinds.iter().map(seen).chain(foretold).collect();
    Plot { title: PARTS[nth].1.to_owned(), along: "nodes", is_logarithmic: true, curves }
}

fn text(kinds: &[Kind]) -> String {
    let row = |name: &str, nodes: f64, figure: &dyn Fn(usize) -> Option<f64>| {
        let figures =
            (0..PARTS.len()).map(|nth| figure(nth).map_or("-".into(), |it| format!("{it:.1}")));
        [name.to_owned(), nodes.to_string()].into_iter().chain(figures).collect()
    };
    let heads = ["", "NODES"].into_iter().chain(PARTS.map(|it| it.0));
    let mut rows: Vec<Vec<_>> = vec![heads.map(str::to_owned).collect()];
    for (name, all) in kinds {
        rows.extend(all.iter().map(|it| row(name, it.nodes as f64, &|nth| PARTS[nth].3(it))));
    }
    for (kind, (name, _)) in kinds.iter().enumerate() {
        let model = |nth: usize| model(kinds, nth).filter(|_| PARTS[nth].2.kind == kind);
        for nodes in FORETOLD.into_iter().filter(|_| (0..PARTS.len()).any(|it| model(it).is_some()))
        {
            rows.push(row(&format!("model of {name}"), nodes, &|nth| Some(model(nth)?.1(nodes))));
        }
    }
    format!(
        "{}\nAgents share this machine's processors, so their times foretell nothing; their messages are its\n\
         packets on loopback. Cores are simulated without encryption, on wires and disks of 1 ms: a floor.\n\
         Their beats, verdicts and bids are the shipped cores' own; what an agent says besides, and how\n\
         records pass between the neighbours that the cores chose, is reckoned.\n",
        columns(&rows)
    )
}
