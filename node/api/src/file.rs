//! Job files: TOML or JSON with one table for each job. Each table is a `JobRequest`.

pub mod arguments;
pub mod build;
pub mod checkout;
pub mod compose;
pub mod difference;
pub mod order;
pub mod project;
pub mod resources;
pub mod revision;
pub mod schema;
pub mod storage;
pub mod volume_options;

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use serde_json::{Map, Value, json};

use crate::job::JobRequest;
use crate::text::unix_line_ends;
use crate::types::Complaint;
use crate::volumes::replication::ReplicationRequest;

/// The most jobs of one file: a mistake, if there are more.
pub const JOBS_MAX: usize = 1000;

/// The largest Compose file, env file or label file.
pub const FILE_BYTES_MAX: usize = 1 << 20;

/// The largest request that deploys jobs, and therefore the largest job file or manifest.
pub const REQUEST_BYTES_MAX: usize = 16 << 20;

/// Reads a file of the caller whole, and fails if it has more bytes than the given limit.
pub type Files<'a> = &'a dyn Fn(&Path, usize) -> io::Result<Vec<u8>>;

/// The table of a job that holds one for each of its sidecars.
pub const SIDECARS: &str = "sidecars";

/// The table that holds one for each replicated volume.
pub const VOLUMES: &str = "volumes";

/// What a file says of one job.
#[derive(Debug)]
pub struct Table {
    pub name: String,
    pub job: JobRequest,
    /// Each as if it were a job of that name.
    pub sidecars: Vec<(String, JobRequest)>,
}

/// The jobs of a file, by name.
pub fn jobs(text: &str) -> Result<Vec<Table>, Complaint> {
    tables(parse(text)?.0)
}

/// The volumes that a file declares. Each is in the namespaces of the jobs that mount it.
pub fn volumes(text: &str, jobs: &[build::Job]) -> Result<Vec<resources::NeededVolume>, Complaint> {
    let mut all = Vec::new();
    for (name, table) in parse(text)?.1 {
        let replication = Some(
            ReplicationRequest::from_table(&table)
                .map_err(|error| error.because(format!("in [{VOLUMES}.{name}]")))?,
        );
        let users = jobs.iter().filter(|job| {
            job.spec
                .groups
                .iter()
                .flat_map(|group| group.volumes())
                .any(|(mounted, _)| mounted == name)
        });
        let names: BTreeSet<_> =
            users.map(|job| format!("{}/{name}", job.spec.namespace)).collect();
        if names.is_empty() {
            return Err(bad(&format!("no job of the file mounts the volume {name}")));
        }
        all.extend(names.into_iter().map(|name| resources::NeededVolume {
            name,
            external: false,
            beside: None,
            labels: Default::default(),
            replication,
        }));
    }
    Ok(all)
}

type Tables = Map<String, Value>;

/// The tables of the jobs and of the volumes.
fn parse(text: &str) -> Result<(Tables, Tables), Complaint> {
    // The TOML reader would keep a carriage return in a multi-line string, such as a script.
    let text = &unix_line_ends(text.trim_start_matches('\u{feff}'));
    let mut all: Map<String, Value> = if text.trim_start().starts_with('{') {
        crate::decode::check_unique_keys(text).and_then(|()| serde_json::from_str(text)).map_err(
            |error| {
                // A Marathon app or a manifest with a syntax error also arrives here.
                Complaint::new("bad_file", "invalid JSON file")
                    .because(error)
                    .hint("correct the file at that position")
            },
        )?
    } else {
        toml::from_str(text).map_err(|error| {
            let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
            let line = before.matches('\n').count() + 1;
            bad(&format!("line {line}: {}", error.message()))
        })?
    };
    // A job may have this name too. It always has a key that is not a table.
    let volumes = all
        .get(VOLUMES)
        .and_then(Value::as_object)
        .filter(|tables| tables.values().all(Value::is_object))
        .cloned();
    all.retain(|name, _| name != VOLUMES || volumes.is_none());
    Ok((all, volumes.unwrap_or_default()))
}

/// The service of a Marathon app definition. `None` if the text is something else.
pub fn marathon_app(text: &str) -> Option<Result<build::Job, Complaint>> {
    use crate::frameworks::marathon;
    let text = text.trim_start_matches('\u{feff}');
    let document = serde_json::from_str(text).ok().filter(marathon::is_app)?;
    let refused = |why: String| Complaint::new("bad_file", "invalid Marathon app").because(why);
    let unique = crate::decode::check_unique_keys(text).map_err(|error| refused(error.to_string()));
    let spec = unique.and_then(|()| {
        marathon::service(&document, "/", &[]).map_err(|bad| refused(bad.to_string()))
    });
    Some(spec.map(|spec| build::Job { spec, shipment: None }))
}

fn bad(why: &dyn std::fmt::Display) -> Complaint {
    Complaint::new("bad_file", "invalid job file").because(why.to_string()).hint(HINT)
}

/// Reads the tables of a parsed job file.
fn tables(all: Map<String, Value>) -> Result<Vec<Table>, Complaint> {
    if all.is_empty() || all.len() > JOBS_MAX {
        return Err(bad(&format!("it has {} jobs, not 1 to {JOBS_MAX}", all.len())));
    }
    all.into_iter().map(|(name, said)| table(&name, Some(&name), said)).collect()
}

/// Reads one job with its sidecars. Errors start with `path`. Without a name, one is generated.
pub fn table(path: &str, name: Option<&str>, mut value: Value) -> Result<Table, Complaint> {
    // Its fields are copied and split below. No valid job is nearly this large.
    if value.to_string().len() > 4 * gossip_core::spec::SPEC_BYTES_MAX {
        return Err(Complaint::new("bad_job", format!("{path:.100}: the job is too large"))
            .hint("a job has at most 256 KiB; put data into a config or a volume"));
    }
    let sidecars = match value.as_object_mut().and_then(|fields| fields.remove(SIDECARS)) {
        None | Some(Value::Null) => Map::new(),
        Some(Value::Object(all)) => all,
        Some(_) => {
            let complaint =
                Complaint::new("bad_file", format!("{path}: {SIDECARS} is not a table"));
            return Err(complaint.hint(format!("[{path}.{SIDECARS}.NAME]   defines one sidecar")));
        }
    };
    let sidecar = |(own, value): (String, Value)| {
        job(&format!("{path}.{SIDECARS}.{own}"), name, value).map(|job| (own, job))
    };
    let sidecars = sidecars.into_iter().map(sidecar).collect::<Result<_, _>>()?;
    Ok(Table { job: job(path, name, value)?, name: path.to_owned(), sidecars })
}

/// Flags of `run` that are about waiting for it.
const WAITING: [&str; 4] = ["detach", "rm", "timeout", "cidfile"];

/// Whether a flag of `run` has no place in a file.
pub fn is_refused(flag: &str) -> bool {
    flag == "name" || WAITING.contains(&flag)
}

const HINT: &str = "use a table for each job, whose keys are the flags of `starling run`:\n  \
    [web]\n  \
    image = \"nginx:1.27\"\n  \
    replicas = 2";

fn job(path: &str, name: Option<&str>, value: Value) -> Result<JobRequest, Complaint> {
    let refused = |message: &str| {
        Complaint::new("bad_file", format!("{path}: {message}"))
            .hint("starling run --help   lists the valid keys")
    };
    let Value::Object(mut fields) = value else {
        return Err(refused("it is not a table").hint(HINT));
    };
    if fields.get("command").is_some_and(|it| !it.is_array() && !it.is_null()) {
        return Err(refused("write command as a list: [\"sh\", \"-c\", \"date\"]"));
    }
    if fields.insert("name".to_owned(), json!(name)).is_some_and(|it| !it.is_null()) {
        return Err(refused("a job is named by its table; remove the name key"));
    }
    if let Some(word) = WAITING.into_iter().find(|word| fields.contains_key(*word)) {
        return Err(refused(&format!("deploy does not wait for jobs; remove {word}")));
    }
    let request = JobRequest::from_fields(&fields).map_err(|error| {
        let flag = error.field.replace('_', "-");
        let complaint = match error.nearest {
            Some(nearest) => refused(&format!("unexpected argument '--{flag}' found"))
                .hint(format!("did you mean {nearest}?")),
            None => refused(&format!("invalid value for '--{flag}'")),
        };
        complaint.because(format!("{path}.{}: {}", error.field, error.reason))
    })?;
    let sources = [request.image.is_some(), request.exec, request.container.rootfs.is_some()];
    if sources.into_iter().filter(|is| *is).count() != 1 {
        return Err(refused("it needs one of image, exec = true and rootfs"));
    }
    Ok(request)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_sets_the_fields_that_it_names() {
        let text = r#"
            [web]
            image = "nginx:1.27"
            replicas = 3
            publish = ["8080:80", "8443:443"]
            env = { LEVEL = "debug", SIZE = 2 }
            read_only = true
            init = false
            command = ["nginx", "-g", "daemon off;"]
        "#;
        let web = jobs(text).expect("a job").remove(0).job;
        assert_eq!((web.name.as_deref(), web.image.as_deref()), (Some("web"), Some("nginx:1.27")));
        assert_eq!(web.command, ["nginx", "-g", "daemon off;"]);
        let env = [("LEVEL", "debug"), ("SIZE", "2")];
        assert_eq!(web.env, env.map(|(name, value)| (name.to_owned(), Some(value.to_owned()))));
        assert_eq!((web.replicas, web.container.publish.len()), (Some(3), 2));
        assert!(web.container.read_only && !web.container.init);
        assert_eq!(jobs(text).expect("a job").len(), 1);
        let json = r#"{"a": {"exec": true, "command": ["true"]}, "b": {"image": "x"}}"#;
        assert_eq!(jobs(json).expect("jobs").len(), 2);
    }

    #[test]
    fn what_is_wrong_is_said_of_its_job_in_the_words_of_run() {
        for (text, why) in [
            ("", "0 jobs"),
            ("web", "expected"),
            ("web = 3", "not a table"),
            ("[web]\nimage = \"x\"\nreplica = 2", "--replica"),
            ("[web]\nimage = \"x\"\nreplicas = \"many\"", "many"),
            ("[web]\nimage = \"x\"\nname = \"y\"", "its table"),
            ("[web]\nimage = \"x\"\ncommand = \"a b\"", "as a list"),
            ("[web]\nimage = \"x\"\nenv = [[1]]", "a string or a number"),
            ("[web]\ncommand = [\"x\"]", "one of image"),
            ("[web]\nexec = true\nimage = \"x\"", "one of image"),
            ("[web]\nimage = \"x\"\nsidecars = 1", "sidecars is not a table"),
            ("[web]\nimage = \"x\"\n[web.sidecars.log]", "web.sidecars.log: it needs one of"),
            ("[web]\nimage = \"x\"\nrm = true", "remove rm"),
            ("[web]\nimage = \"x\"\nimage = \"y\"", "line 3"),
        ] {
            let complaint = jobs(text).expect_err(text);
            let told = format!("{complaint:?}");
            assert!(told.contains(why), "{text:?}: {told}");
        }
    }
}
