//! The request body and headers of each alert format. Pure.
//!
//! Causes quote the output of tasks, so they stay out of headers and are escaped for Slack.

use gossip_core::moment::WallTime;
use serde_json::{Value, json};
use starling_api::times::timestamp;
use starling_api::types::monitoring::AlertFormat;
use starling_core::problems::{Problem, Severity};

use super::queue::{Notification, Status};

/// Alertmanager resolves an alert that is not repeated within this time.
const VALID_FOR_MS: u64 = 300_000;

/// ntfy turns a longer message into an attachment.
const NTFY_BYTES_MAX: usize = 4000;

/// Who sends.
#[derive(Clone, Debug)]
pub(super) struct Origin {
    pub(super) cluster: String,
    pub(super) sender: String,
    /// How many notifications this receiver has lost in all.
    pub(super) dropped: u64,
    pub(super) now: WallTime,
}

#[derive(Debug)]
pub(super) struct Payload {
    pub(super) headers: Vec<(&'static str, String)>,
    pub(super) body: String,
}

/// How many notifications one request carries.
pub(super) fn batch_size(format: AlertFormat) -> usize {
    if format == AlertFormat::Ntfy { 4 } else { 20 }
}

pub(super) fn of(format: AlertFormat, origin: &Origin, batch: &[Notification]) -> Payload {
    let json = |body: Value| Payload {
        headers: vec![("content-type", "application/json".to_owned())],
        body: body.to_string(),
    };
    let Origin { cluster, sender, dropped, .. } = origin;
    match format {
        AlertFormat::Heartbeat => Payload { headers: Vec::new(), body: String::new() },
        AlertFormat::Webhook => {
            let alerts: Vec<_> = batch.iter().map(webhook).collect();
            json(
                json!({"version": 1, "cluster": cluster, "sender": sender, "dropped": dropped, "alerts": alerts}),
            )
        }
        AlertFormat::Alertmanager => {
            json(batch.iter().map(|one| alertmanager(origin, one)).collect())
        }
        AlertFormat::Slack => {
            let text = format!("Starling cluster {cluster}\n{}", text(batch));
            let text = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
            json(json!({"text": text, "mrkdwn": false}))
        }
        AlertFormat::Ntfy => ntfy(cluster, batch),
    }
}

fn webhook(Notification { status, at, problem }: &Notification) -> Value {
    let mut alert = json!(problem);
    (alert["status"], alert["at"]) = (json!(status), json!(at));
    alert
}

fn alertmanager(origin: &Origin, Notification { status, at, problem }: &Notification) -> Value {
    let Problem { code, severity, subject, namespace, node, since, cause, hint, .. } = problem;
    let mut labels = json!({"alertname": code, "severity": severity, "subject": subject, "cluster": origin.cluster});
    for (name, value) in [("node", node), ("namespace", namespace)] {
        value.iter().for_each(|value| labels[name] = json!(value));
    }
    let mut annotations = json!({"summary": cause, "description": hint});
    if let Some(effects) = problem.effects_text() {
        annotations["effects"] = effects.into();
    }
    let end = match status {
        Status::Firing => WallTime(origin.now.0 + VALID_FOR_MS),
        Status::Resolved => *at,
    };
    json!({
        "labels": labels,
        "annotations": annotations,
        // The start is by the clock of another node, and must not be after the end.
        "startsAt": timestamp(*since.min(at)),
        "endsAt": timestamp(end),
    })
}

fn text(batch: &[Notification]) -> String {
    let line = |Notification { status, at, problem }: &Notification| {
        let (Problem { severity, since, cause, hint, .. }, what) = (problem, problem.title());
        let effects =
            problem.effects_text().map(|all| format!("\nEffects: {all}")).unwrap_or_default();
        match status {
            Status::Firing => format!(
                "FIRING ({}) {what}, since {}: {cause}{effects}\nNext: {hint}",
                severity.as_str(),
                timestamp(*since)
            ),
            Status::Resolved => format!("RESOLVED {what}, at {}", timestamp(*at)),
        }
    };
    batch.iter().map(line).collect::<Vec<_>>().join("\n\n")
}

fn ntfy(cluster: &str, batch: &[Notification]) -> Payload {
    let firing = batch.iter().filter(|notification| notification.status == Status::Firing);
    let (priority, tag) = match firing.map(|notification| notification.problem.severity).min() {
        Some(Severity::Critical) => ("high", "rotating_light"),
        Some(Severity::Warning) => ("default", "warning"),
        None => ("default", "white_check_mark"),
    };
    let mut codes: Vec<_> =
        batch.iter().map(|notification| notification.problem.code.as_str()).collect();
    codes.dedup();
    let mut body = text(batch);
    body.truncate(body.floor_char_boundary(NTFY_BYTES_MAX));
    let headers = [
        ("content-type", "text/plain; charset=utf-8".to_owned()),
        ("title", format!("Starling {cluster}: {}", codes.join(", "))),
        ("priority", priority.to_owned()),
        ("tags", tag.to_owned()),
    ];
    Payload { headers: headers.into(), body }
}

#[cfg(test)]
mod tests {
    use starling_core::problems::{Code, Condition};

    use super::*;

    #[test]
    fn the_output_of_a_task_stays_text() {
        let cause = "<!channel> & \"x\"\r\nActions: http, open".to_owned();
        let problem = Condition::new(Code::TaskUnhealthy, "web", cause, "")
            .since(WallTime(1))
            .problem()
            .clone();
        let batch = [Notification { status: Status::Firing, at: WallTime(2), problem }];
        let origin =
            Origin { cluster: "c".into(), sender: "h1".into(), dropped: 0, now: WallTime(3) };
        let slack: Value =
            serde_json::from_str(&of(AlertFormat::Slack, &origin, &batch).body).expect("JSON");
        assert!(slack["text"].as_str().is_some_and(|text| text.contains("&lt;!channel&gt; &amp;")));
        let ntfy = of(AlertFormat::Ntfy, &origin, &batch);
        assert!(ntfy.body.contains("Actions"));
        assert!(ntfy.headers.iter().all(|(_, value)| !value.contains("Actions")));
    }
}
