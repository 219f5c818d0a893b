//! Fuzz targets for the API's job decoders: job requests, job files and legacy submissions.

use serde_json::{Value, json};
use starling_api::submit::SubmitRequest;
use starling_api::types::Submission;
use starling_api::{decode, file};

use super::ensure;
use crate::fuzz::{Fate, Kind};

/// Valid inputs that the fuzzer mutates.
pub(super) const SEEDS: [(Kind, &str); 5] = [
    (
        Kind::JobRequest,
        r#"{"name":"web","image":"nginx:1.27","replicas":2.0,"publish":["8080:80/udp"],
            "volume":["data:/data:ro"],"memory":"64m","env":{"A":"1"},"user":null}"#,
    ),
    (Kind::JobRequest, r#"{"exec":true,"command":["true"],"array":3,"stop-timeout":"30s"}"#),
    (Kind::JobFile, "[web]\nimage = 'app:1'\nreplicas = 3\n[web.sidecars.log]\nimage = 'log:2'\n"),
    (Kind::JobFile, r#"{"a":{"exec":true,"command":["true"]},"b":{"image":"x","after":["a"]}}"#),
    (
        Kind::Submission,
        r#"{"key":"k","spec":{"name":"a","kind":"batch","groups":[{"name":"main","count":1,
            "tasks":[{"name":"main","run":{"process":{"argv":["true"]}},
            "limits":{"memory_bytes":33554432}}]}]}}"#,
    ),
];

/// Adds a field that no decoder knows. Returns `None` if `body` is not an object.
fn with_unknown_field(mut body: Value) -> Option<Value> {
    body.as_object_mut()?.insert("no_such_field".to_owned(), json!(1));
    Some(body)
}

pub(crate) fn request(bytes: &[u8]) -> Result<Fate, String> {
    let Ok(body) = serde_json::from_slice::<Value>(bytes) else { return Ok(Fate::Refused) };
    let request = match SubmitRequest::from_json(body.clone()) {
        Ok(request) => request,
        Err(error) if error.code == "bad_job" => return Ok(Fate::Refused),
        Err(error) => return Err(format!("unexpected error code {}", error.code)),
    };
    let extended = with_unknown_field(body).ok_or("a body that is not an object is accepted")?;
    ensure(SubmitRequest::from_json(extended).is_err(), "an unknown field is accepted")?;
    let built = file::build::self_contained(request.job, |_| Ok(()));
    let Ok(job) = built else { return Ok(Fate::Refused) };
    ensure(job.shipment.is_none(), "a request ships the agent's files")?;
    Ok(Fate::Taken)
}

pub(crate) fn job_file(text: &str) -> Result<Fate, String> {
    let tables = match file::jobs(text) {
        Ok(tables) => tables,
        Err(error) if error.code == "bad_file" => return Ok(Fate::Refused),
        Err(error) => return Err(format!("unexpected error code {}", error.code)),
    };
    ensure((1..=file::JOBS_MAX).contains(&tables.len()), "the job count is out of range")?;
    let padded = file::jobs(&format!("{text}\n")).map_err(|error| error.message)?;
    ensure(format!("{padded:?}") == format!("{tables:?}"), "a trailing newline changes the jobs")?;
    if !text.contains('\r') {
        let saved = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        let saved = file::jobs(&saved).map_err(|error| error.message)?;
        ensure(
            format!("{saved:?}") == format!("{tables:?}"),
            "saving on Windows changes the jobs",
        )?;
    }
    Ok(Fate::Taken)
}

pub(crate) fn submission(bytes: &[u8]) -> Result<Fate, String> {
    let Ok(body) = serde_json::from_slice::<Value>(bytes) else { return Ok(Fate::Refused) };
    let strict = decode::strict::<Submission>(body.clone());
    let lenient = decode::lenient::<Submission>(body.clone());
    let is_clean = lenient.as_ref().is_ok_and(|(_, warnings)| warnings.is_empty());
    ensure(strict.is_ok() == is_clean, "strict and lenient decoding disagree")?;
    let Ok((decoded, _)) = lenient else { return Ok(Fate::Refused) };
    if let Some(extended) = with_unknown_field(body) {
        let (again, warnings) = decode::lenient::<Submission>(extended)?;
        ensure(again.spec == decoded.spec, "an unknown field changes the spec")?;
        ensure(!warnings.is_empty(), "an unknown field is dropped silently")?;
    }
    Ok(Fate::Taken)
}

#[cfg(test)]
mod tests {
    use gossip_core::spec::JobSpec;
    use serde_json::Map;

    use super::*;
    use crate::sim::dice::Seeded;

    /// The fields of a valid service.
    fn service(dice: &mut Seeded) -> Map<String, Value> {
        let mut fields = vec![
            ("memory", json!(format!("{}m", dice.range(16, 512)))),
            ("pids_limit", json!(dice.range(10, 999))),
            ("stop_timeout", json!(format!("{}s", dice.range(1, 60)))),
            ("update_parallelism", json!(dice.range(1, 4))),
            ("read_only", json!(true)),
            ("env", json!(["SCRIPT=cd /\nls\n"])),
            ("cap_drop", json!(["CHOWN"])),
            ("publish", json!([format!("{}:80", dice.range(1024, 9999))])),
        ];
        fields.retain(|_| dice.chance(600));
        fields.extend([
            ("rootfs", json!("/srv/root")),
            ("command", json!(["httpd", "-f"])),
            ("replicas", json!(dice.range(1, 9))),
        ]);
        fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
    }

    /// Randomly swaps `-` and `_` in field names and writes integers as floats.
    fn respell(dice: &mut Seeded, value: &Value) -> Value {
        match value {
            Value::Object(fields) => {
                let fields = fields.iter().map(|(name, value)| {
                    let separator = if dice.chance(500) { "-" } else { "_" };
                    (name.replace(['-', '_'], separator), respell(dice, value))
                });
                Value::Object(fields.collect())
            }
            Value::Array(items) => items.iter().map(|item| respell(dice, item)).collect(),
            Value::Number(number) if dice.chance(500) => json!(number.as_f64()),
            other => other.clone(),
        }
    }

    fn build(table: file::Table) -> JobSpec {
        file::build::self_contained(table, |_| Ok(())).expect("a valid job").spec
    }

    fn spec_of(mut body: Value) -> JobSpec {
        body["name"] = json!("web");
        build(SubmitRequest::from_json(body).expect("a valid request").job)
    }

    #[test]
    fn requests_and_both_file_formats_build_the_same_spec() {
        for mut dice in (0..300).map(Seeded::new) {
            let fields = service(&mut dice);
            let lines: Vec<_> =
                fields.iter().map(|(name, value)| format!("{name} = {value}")).collect();
            let body = Value::Object(fields);
            let expected = spec_of(body.clone());
            assert_eq!(json!(expected)["groups"][0]["count"], body["replicas"]);

            let mut variant = respell(&mut dice, &body);
            variant["user"] = Value::Null;
            assert_eq!(spec_of(variant.clone()), expected, "{variant}");
            let toml = format!("[web]\n{}", lines.join("\n"));
            let toml = toml.replace(r#""SCRIPT=cd /\nls\n""#, "'''SCRIPT=cd /\nls\n'''");
            let from_windows = format!("\u{feff}{}", toml.replace('\n', "\r\n"));
            for text in [toml, from_windows, json!({ "web": variant }).to_string()] {
                assert_eq!(build(file::jobs(&text).expect(&text).remove(0)), expected, "{text}");
            }
        }
    }

    #[test]
    fn a_misspelled_request_field_is_refused_with_its_path() {
        for mut dice in (0..300).map(Seeded::new) {
            let mut fields = service(&mut dice);
            let mut typo = fields.keys().nth(dice.index(fields.len())).expect("a field").clone();
            typo.insert(dice.index(typo.len()), 'z');
            fields.insert(typo.clone(), json!(1));
            let error = SubmitRequest::from_json(Value::Object(fields)).expect_err(&typo);
            assert_eq!(error.code, "bad_job");
            assert!(error.why.concat().contains(&format!("job.{typo}")), "{error:?}");
        }
    }

    #[test]
    fn a_legacy_submission_keeps_every_field_in_either_spelling() {
        for mut dice in (0..300).map(Seeded::new) {
            let spec = spec_of(Value::Object(service(&mut dice)));
            let body = respell(&mut dice, &json!({ "key": "k", "spec": spec }));
            let (decoded, warnings) = decode::lenient::<Submission>(body.clone()).expect("valid");
            assert_eq!(decoded.spec, spec, "{body}");
            assert!(warnings.is_empty(), "{warnings:?}");
        }
    }
}
