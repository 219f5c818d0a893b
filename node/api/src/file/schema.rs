//! `schema`: what a job file may say, for editors and programs that check it.
//!
//! Made of the words of `run` themselves, so that it cannot differ from them.

use clap::{Arg, ArgAction};
use gossip_core::spec::SIDECARS_MAX;
use serde_json::{Map, Value, json};

use super::file;

/// The JSON Schema of job files.
pub(super) fn schema() -> Value {
    let words = file::words_of_run();
    let mut fields: Map<String, Value> = words.get_arguments().filter_map(field).collect();
    fields.insert(
        "image".to_owned(),
        json!({ "type": "string", "description": "The image that a container runs from" }),
    );
    fields.insert(
        "command".to_owned(),
        json!({
            "type": "array", "items": { "type": "string" },
            "description": "The program and its arguments; over an image, those of its entrypoint",
        }),
    );
    fields.insert(
        file::SIDECARS.to_owned(),
        json!({
            "type": "object", "maxProperties": SIDECARS_MAX,
            "additionalProperties": { "$ref": "#/$defs/job", "not": { "required": [file::SIDECARS] } },
            "description": "Tasks that run beside each copy and in its network, by name; none says how many, where or when",
        }),
    );
    json!({
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "title": "Starling job file",
        "description": "A table for each job, in the words of `starling run`",
        "type": "object",
        "minProperties": 1,
        "maxProperties": file::JOBS_MAX,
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

/// What a flag is in a file; nothing for those that a file has no use for.
fn field(flag: &Arg) -> Option<(String, Value)> {
    let name = flag.get_long().filter(|name| !file::is_refused(name))?;
    let scalar = json!({ "type": ["string", "number", "boolean"] });
    let mut said = match flag.get_action() {
        ArgAction::SetTrue | ArgAction::SetFalse => json!({ "type": "boolean" }),
        ArgAction::Append => json!({ "anyOf": [
            { "type": "array", "items": scalar },
            { "type": "object", "additionalProperties": scalar },
            scalar,
        ]}),
        _ => scalar,
    };
    if let (Some(help), Some(said)) = (flag.get_help(), said.as_object_mut()) {
        said.insert("description".to_owned(), help.to_string().into());
    }
    Some((name.to_owned(), said))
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
