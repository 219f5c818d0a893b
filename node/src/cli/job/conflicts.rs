//! `conflicts`: what was asked of a job apart, with who asked for it.

use starling_api::file::difference::short;
use starling_api::types::Side;

use crate::cli::errors::Failed;
use crate::cli::output::table::Table;
use crate::cli::output::{Format, Output};
use crate::client::Client;

/// `starling conflicts`.
pub(crate) async fn run(client: &mut Client, out: Output) -> Result<u8, Failed> {
    let answer = client.get("/v1/conflicts").await?;
    let (mut any, mut scaled) = (false, false);
    out.listing(
        &answer,
        |side: &Side| side.job_name.clone(),
        |list| {
            any = !list.items.is_empty();
            let counts = |side: &Side| side.says.keys().any(|path| path.ends_with("groups.count"));
            scaled = list.items.iter().any(counts);
            table(&list.items)
        },
    )?;
    if scaled && out.format == Format::Human {
        out.note(
            " note: the lower replica count applies; extra replicas keep running until the \
             conflict is resolved",
        );
    }
    if any && out.format == Format::Human {
        out.note(" hint: the next change resolves it: starling update JOB, secret update, config update, \
             namespace set, cluster configure or kubectl; of two with one name, remove one by its id");
    }
    Ok(0)
}

fn table(sides: &[Side]) -> Table {
    let mut table = Table::new(["JOB", "CHANGED ON", "IN EFFECT", "VALUES"]);
    for side in sides {
        let said = side.says.iter().map(|(path, value)| {
            let name = short(path);
            value
                .as_str()
                .map_or_else(|| format!("{name} {value}"), |text| format!("{name} {text}"))
        });
        table.row([
            side.job_name.clone(),
            side.by.clone().unwrap_or_default(),
            if side.counts { "yes" } else { "no" }.to_owned(),
            said.collect::<Vec<_>>().join(", "),
        ]);
    }
    table
}
