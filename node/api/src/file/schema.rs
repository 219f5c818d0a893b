//! The JSON Schema of job files, derived from the fields of `JobRequest`.

use gossip_core::spec::SIDECARS_MAX;
use serde_json::{Map, Value, json};

use crate::file;
use crate::job::JobRequest;

/// The JSON Schema of job files.
pub fn schema() -> Value {
    let properties =
        JobRequest::properties().into_iter().filter(|(name, _)| !file::is_refused(name));
    let mut fields: Map<String, Value> =
        properties.map(|(name, schema)| (name.replace('_', "-"), schema)).collect();
    fields
        .insert("image".to_owned(), json!({ "type": "string", "description": "Container image" }));
    fields.insert(
        "command".to_owned(),
        json!({
            "type": "array", "items": { "type": "string" },
            "description": "Command and arguments, or arguments for the image's entrypoint",
        }),
    );
    fields.insert(
        file::SIDECARS.to_owned(),
        json!({
            "type": "object", "maxProperties": SIDECARS_MAX,
            "additionalProperties": { "$ref": "#/$defs/job", "not": { "required": [file::SIDECARS] } },
            "description": "Named tasks that run beside each replica and share its network; \
                they cannot set replicas, placement or scheduling",
        }),
    );
    json!({
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "title": "Starling job file",
        "description": "A table for each job, whose keys are the flags of `starling run`",
        "type": "object",
        "minProperties": 1,
        "maxProperties": file::JOBS_MAX,
        "properties": { file::VOLUMES: { "anyOf": [{ "$ref": "#/$defs/job" }, {
            "type": "object",
            "description": "Replicated volumes, by name",
            "additionalProperties": {
                "type": "object",
                "required": ["copies"],
                "additionalProperties": false,
                "properties": { "size": { "type": ["string", "integer"] } },
                "patternProperties": {
                    "^(min[-_])?copies$": { "enum": [1, 2, 3] },
                    "^rebuild[-_]after$": { "type": ["string", "integer"] },
                },
            },
        }]}},
        "additionalProperties": { "$ref": "#/$defs/job" },
        "$defs": { "job": {
            "type": "object",
            "properties": fields,
            "additionalProperties": false,
            "oneOf": [
                { "required": ["image"] },
                { "required": ["exec"] },
                { "required": ["rootfs"] },
            ],
        }},
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_knows_the_words_of_run_and_those_of_files_alone() {
        let schema = schema();
        let fields = &schema["$defs"]["job"]["properties"];
        for (name, kind) in [("read-only", "boolean"), ("image", "string"), ("command", "array")] {
            assert_eq!(fields[name]["type"], kind, "{name}");
        }
        assert!(fields["publish"]["anyOf"].is_array() && fields["env"]["anyOf"].is_array());
        assert!(
            fields["replicas"]["description"].as_str().is_some_and(|it| it.contains("service"))
        );
        for none in ["name", "detach", "rm", "timeout", "help"] {
            assert!(fields[none].is_null(), "{none}");
        }
    }
}
