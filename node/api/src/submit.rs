//! The two bodies of a submission: a `JobRequest`, or a finished spec with its key.

use std::borrow::Cow;
use std::collections::BTreeMap;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde_json::{Value, json};

use crate::file::{self, Table};
use crate::job::JobRequest;
use crate::types::{Complaint, Submission};

/// A job to submit.
#[derive(Debug)]
pub struct SubmitRequest {
    pub job: Table,
    /// Submitting again with the same key returns the same job.
    pub key: Option<String>,
}

impl SubmitRequest {
    /// Reads the fields of a `JobRequest`, with the optional `key` and `sidecars` beside them.
    pub fn from_json(mut body: Value) -> Result<Self, Complaint> {
        let mut text = |field: &str| match body.as_object_mut().and_then(|it| it.remove(field)) {
            None | Some(Value::Null) => Ok(None),
            Some(Value::String(text)) => Ok(Some(text)),
            Some(_) => Err(Complaint::new("bad_job", "invalid job")
                .because(format!("job.{field}: expected a string"))),
        };
        let (name, key) = (text("name")?, text("key")?);
        let job = file::table("job", name.as_deref(), body)
            .map_err(|error| Complaint { code: "bad_job".to_owned(), ..error })?;
        Ok(Self { job, key })
    }
}

fn job_schema(generator: &mut SchemaGenerator, extra: &[&str]) -> Schema {
    let mut properties = JobRequest::properties();
    properties
        .retain(|name, _| !["name", "ship", "env_file", "label_file"].contains(&name.as_str()));
    properties["command"] = json!({ "type": "array", "items": { "type": "string" } });
    let sidecars = generator.subschema_for::<BTreeMap<String, JobRequest>>();
    properties.insert(file::SIDECARS.to_owned(), sidecars.to_value());
    for name in extra {
        properties.insert((*name).to_owned(), json!({ "type": ["string", "null"] }));
    }
    json_schema!({ "type": "object", "properties": properties, "additionalProperties": false })
}

impl JsonSchema for JobRequest {
    fn schema_name() -> Cow<'static, str> {
        "JobRequest".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        job_schema(generator, &[])
    }
}

impl JsonSchema for SubmitRequest {
    fn schema_name() -> Cow<'static, str> {
        "SubmitRequest".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let request = job_schema(generator, &["name", "key"]);
        let spec = generator.subschema_for::<Submission>();
        json_schema!({ "anyOf": [request, spec] })
    }
}
