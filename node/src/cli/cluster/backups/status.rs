//! `backup status`: the settings, and how old each volume's last good backup is.

use gossip_core::moment::WallTime;
use starling_agent::host::clock::wall_now;
use starling_api::times::{age, timestamp};
use starling_api::volumes::backups::{BackupSettingsView, BackupStatus, Retention};

use crate::cli::errors::Failed;
use crate::cli::output::table::Table;
use crate::cli::output::{Format, Output};
use crate::client::Client;

pub(super) async fn run(client: &mut Client, out: Output) -> Result<(), Failed> {
    let status: BackupStatus = client.get("/v1/backups/status").await?.parse()?;
    let settings: BackupSettingsView = client.get("/v1/backups/settings").await?.parse()?;
    if out.format != Format::Human {
        let mut all = serde_json::json!(status);
        all["settings"] = serde_json::json!(settings);
        return super::show(&all, &settings.repository, "", out);
    }
    let Retention { last, daily, weekly, monthly } = settings.keep;
    let ago =
        |time: Option<u64>| {
            Some(time.map_or("never".to_owned(), |time| {
                format!("{} ago", age(wall_now(), WallTime(time)))
            }))
        };
    let or_off = |cron: Option<String>| cron.or(Some("off".to_owned()));
    let rows = [
        ("repository", Some(settings.repository)),
        ("on node", settings.node),
        ("schedule", or_off(settings.schedule)),
        ("verify schedule", or_off(settings.verify_schedule)),
        (
            "retention",
            Some(format!("{last} last, {daily} daily, {weekly} weekly, {monthly} monthly")),
        ),
        ("longest pause", Some(format!("{} ms", settings.max_pause_ms))),
        ("excluded", Some(settings.exclude.join(", ")).filter(|names| !names.is_empty())),
        (
            "restored from",
            status.restored_from.map(|from| format!("{} of {}", from.id, timestamp(from.time))),
        ),
        ("drill", status.drill.then(|| "yes; `starling backup promote` ends it".to_owned())),
        ("running on", status.running),
        ("last complete", ago(status.last_complete)),
        ("last verified", ago(status.verified)),
        ("next", status.next.map(|time| timestamp(WallTime(time)))),
        ("problem", status.problem),
        ("damage", status.damage),
    ];
    for (name, value) in rows {
        value.iter().try_for_each(|value| out.line(&format!("{name:<16} {value}")))?;
    }
    if status.volumes.is_empty() {
        return Ok(());
    }
    let mut table = Table::new(["DATA", "LAST GOOD BACKUP", "AGE"]);
    for (name, last) in status.volumes {
        table.row([name, last.id, age(wall_now(), last.time)]);
    }
    out.line("").and_then(|()| out.table(&table))
}
