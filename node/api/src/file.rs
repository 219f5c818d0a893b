//! What a job file says: each table is a job, in the words of `run`.
//!
//! ```toml
//! [web]                                  starling run --name web
//! image = "nginx:1.27"                       nginx:1.27
//! replicas = 3                               --replicas=3
//! publish = ["8080:80", "8443:443"]          --publish=8080:80 --publish=8443:443
//! env = { LEVEL = "debug" }                  --env=LEVEL=debug
//! read-only = true                           --read-only
//! command = ["nginx-debug", "-g", "daemon off;"]
//!
//! [web.sidecars.log]                     a task beside it, in the same words
//! image = "shipper"
//! ```
//!
//! So there is one vocabulary, and a file can say all that a command line can. Pure.

use clap::{Command, CommandFactory as _, Parser};
use serde_json::{Map, Value};

use crate::api::types::Complaint;
use crate::cli::job::JobArgs;
use crate::cli::usage::of_clap;

/// The most jobs of one file: a mistake, if there are more.
pub(super) const JOBS_MAX: usize = 1000;

/// A job as its words.
#[derive(Debug, Parser)]
#[command(
    name = "job",
    no_binary_name = true,
    disable_help_flag = true,
    disable_version_flag = true
)]
struct Line {
    #[command(flatten)]
    job: JobArgs,
}

/// The table of a job that holds one for each of its sidecars.
pub(super) const SIDECARS: &str = "sidecars";

/// What a file says of one job.
#[derive(Debug)]
pub(super) struct Table {
    pub(super) name: String,
    pub(super) job: JobArgs,
    /// Each as if it were a job of that name.
    pub(super) sidecars: Vec<(String, JobArgs)>,
}

/// The jobs of a file, by name.
pub(super) fn jobs(text: &str) -> Result<Vec<Table>, Complaint> {
    let bad = |why: &dyn std::fmt::Display| {
        Complaint::new("bad_file", "this is no job file").because(why.to_string()).hint(HINT)
    };
    let all: Map<String, Value> = if text.trim_start().starts_with('{') {
        serde_json::from_str(text).map_err(|error| bad(&error))?
    } else {
        toml::from_str(text).map_err(|error| {
            let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
            let line = before.matches('\n').count() + 1;
            bad(&format!("line {line}: {}", error.message()))
        })?
    };
    if all.is_empty() || all.len() > JOBS_MAX {
        return Err(bad(&format!("it has {} jobs, not 1 to {JOBS_MAX}", all.len())));
    }
    all.into_iter().map(|(name, said)| table(name, said)).collect()
}

fn table(name: String, mut said: Value) -> Result<Table, Complaint> {
    let sidecars = match said.as_object_mut().and_then(|said| said.remove(SIDECARS)) {
        None => Map::new(),
        Some(Value::Object(all)) => all,
        Some(_) => {
            let complaint = Complaint::new("bad_file", format!("{name}: {SIDECARS} is no table"));
            return Err(complaint.hint(format!("[{name}.{SIDECARS}.NAME]   one for each")));
        }
    };
    let sidecar = |(own, said): (String, Value)| {
        job(&format!("{name}.{SIDECARS}.{own}"), &name, said).map(|job| (own, job))
    };
    let sidecars = sidecars.into_iter().map(sidecar).collect::<Result<_, _>>()?;
    Ok(Table { job: job(&name, &name, said)?, name, sidecars })
}

/// Flags of `run` that are about waiting for it.
const WAITING: [&str; 4] = ["detach", "rm", "timeout", "cidfile"];

/// Whether a flag of `run` has no place in a file.
pub(super) fn is_refused(flag: &str) -> bool {
    flag == "name" || WAITING.contains(&flag)
}

/// The flags that a table's words become.
pub(super) fn words_of_run() -> Command {
    let mut command = Line::command();
    command.build();
    command
}

const HINT: &str = "a table for each job, in the words of `starling run`:\n  \
    [web]\n  image = \"nginx:1.27\"\n  replicas = 2";

fn job(table: &str, name: &str, said: Value) -> Result<JobArgs, Complaint> {
    let refused = |message: String, why: Vec<String>| {
        let complaint = Complaint::new("bad_file", format!("{table}: {message}"));
        let complaint = why.into_iter().fold(complaint, Complaint::because);
        complaint.hint("starling run --help   the words that there are")
    };
    let Value::Object(said) = said else {
        return Err(refused("it is no table".to_owned(), Vec::new()).hint(HINT));
    };
    let words = words(name, said).map_err(|flaw| refused(flaw, Vec::new()))?;
    let line = Line::try_parse_from(words).map_err(|error| {
        let (message, why) = of_clap(&error);
        refused(message, why)
    })?;
    Ok(line.job)
}

/// The command line that says the same.
fn words(name: &str, mut said: Map<String, Value>) -> Result<Vec<String>, String> {
    let image = said.remove("image").map(|it| scalar("image", &it)).transpose()?;
    let command = match said.remove("command") {
        None => Vec::new(),
        Some(Value::Array(words)) => {
            words.iter().map(|word| scalar("command", word)).collect::<Result<_, _>>()?
        }
        Some(_) => return Err("write command as a list: [\"sh\", \"-c\", \"date\"]".to_owned()),
    };
    if said.contains_key("name") {
        return Err("its name is that of its table".to_owned());
    }
    if let Some(word) = WAITING.into_iter().find(|word| said.contains_key(*word)) {
        return Err(format!("deploy waits for no job: leave {word} out"));
    }
    let is_process = said.get("exec") == Some(&Value::Bool(true));
    let what = [image.is_some(), is_process, said.contains_key("rootfs")];
    if what.into_iter().filter(|is| *is).count() != 1 {
        return Err("it needs one of image, exec = true and rootfs".to_owned());
    }
    let mut words = vec![format!("--name={name}")];
    for (key, value) in &said {
        let flag = format!("--{}", key.replace('_', "-"));
        match value {
            Value::Bool(true) => words.push(flag),
            Value::Bool(false) => {}
            Value::Array(all) => {
                for one in all {
                    words.push(format!("{flag}={}", scalar(key, one)?));
                }
            }
            Value::Object(all) => {
                for (name, one) in all {
                    words.push(format!("{flag}={name}={}", scalar(key, one)?));
                }
            }
            one => words.push(format!("{flag}={}", scalar(key, one)?)),
        }
    }
    words.push("--".to_owned());
    words.extend(image);
    words.extend(command);
    Ok(words)
}

fn scalar(key: &str, value: &Value) -> Result<String, String> {
    match value {
        Value::String(text) => Ok(text.clone()),
        Value::Number(number) => Ok(number.to_string()),
        Value::Bool(is) => Ok(is.to_string()),
        _ => Err(format!("{key} has something in it that is neither text nor number")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(text: &str) -> Vec<String> {
        let all: Map<String, Value> = toml::from_str(text).expect("TOML");
        let (name, said) = all.into_iter().next().expect("a job");
        words(&name, said.as_object().expect("a table").clone()).expect("words")
    }

    #[test]
    fn a_table_is_the_command_line_that_says_the_same() {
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
        let mut line = line(text);
        let program = line.split_off(line.len() - 5);
        assert_eq!(program, ["--", "nginx:1.27", "nginx", "-g", "daemon off;"]);
        line.sort();
        let flags = [
            "--env=LEVEL=debug",
            "--env=SIZE=2",
            "--name=web",
            "--publish=8080:80",
            "--publish=8443:443",
            "--read-only",
            "--replicas=3",
        ];
        assert_eq!(line, flags);
        assert_eq!(jobs(text).expect("a job").len(), 1);
        let json = r#"{"a": {"exec": true, "command": ["true"]}, "b": {"image": "x"}}"#;
        assert_eq!(jobs(json).expect("jobs").len(), 2);
    }

    #[test]
    fn what_is_wrong_is_said_of_its_job_in_the_words_of_run() {
        for (text, why) in [
            ("", "0 jobs"),
            ("web", "expected"),
            ("web = 3", "no table"),
            ("[web]\nimage = \"x\"\nreplica = 2", "--replica"),
            ("[web]\nimage = \"x\"\nreplicas = \"many\"", "many"),
            ("[web]\nimage = \"x\"\nname = \"y\"", "its table"),
            ("[web]\nimage = \"x\"\ncommand = \"a b\"", "as a list"),
            ("[web]\nimage = \"x\"\nenv = [[1]]", "neither text nor number"),
            ("[web]\ncommand = [\"x\"]", "one of image"),
            ("[web]\nexec = true\nimage = \"x\"", "one of image"),
            ("[web]\nimage = \"x\"\nsidecars = 1", "sidecars is no table"),
            ("[web]\nimage = \"x\"\n[web.sidecars.log]", "web.sidecars.log: it needs one of"),
            ("[web]\nimage = \"x\"\nrm = true", "leave rm out"),
            ("[web]\nimage = \"x\"\nimage = \"y\"", "line 3"),
        ] {
            let complaint = jobs(text).expect_err(text);
            let told = format!("{complaint:?}");
            assert!(told.contains(why), "{text:?}: {told}");
        }
    }
}
