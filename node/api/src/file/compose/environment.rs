//! Reads a project's `.env` and each service's `env_file`, and limits what variables expand to.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use runtime::input::Text;
use serde_json::Value;

use super::interpolate::{NOT_TEXT, Variables, dotenv};
use super::yaml::{EXPANDED_BYTES_MAX, VALUE_BYTES};
use super::{FILE_BYTES_MAX, Loader, entries, invalid, items, unreadable};
use crate::text::unix_line_ends;
use crate::types::Complaint;

impl Loader<'_> {
    /// Reads a service's variables and labels from their files. An error comes with its key.
    pub(super) fn read_files(
        &mut self,
        service: &mut Value,
        variables: &Variables,
    ) -> Result<(), (&'static str, String)> {
        self.read_env_files(service, variables).map_err(|why| ("env_file", why))?;
        self.read_label_files(service, variables).map_err(|why| ("label_file", why))
    }

    /// A later file wins over an earlier one, and `labels` wins over all.
    fn read_label_files(
        &mut self,
        service: &mut Value,
        variables: &Variables,
    ) -> Result<(), String> {
        let files = service.as_object_mut().and_then(|fields| fields.remove("label_file"));
        let mut all = Variables::new();
        for path in files.iter().flat_map(items).filter_map(Value::as_str) {
            let bytes = self.env_file(Path::new(path), true)?;
            let read = dotenv(&bytes, &|name| variables.get(name).cloned());
            for (name, value) in read.map_err(|why| format!("{path}:{why}"))? {
                self.count_variable(&name, &value)?;
                all.insert(name, value);
            }
        }
        for (name, value) in all {
            if service["labels"].get(&name).is_none() {
                service["labels"][name] = value.into();
            }
        }
        Ok(())
    }

    /// A file that many services share counts once. An optional one that is missing is empty.
    fn env_file(&mut self, path: &Path, is_required: bool) -> Result<Vec<u8>, String> {
        if self.env_files.insert(path.to_owned()) {
            self.count_read()?;
        }
        let missing = [ErrorKind::NotFound, ErrorKind::IsADirectory];
        match (self.files)(path, FILE_BYTES_MAX) {
            Err(error) if !is_required && missing.contains(&error.kind()) => Ok(Vec::new()),
            read => read.map_err(|error| unreadable(path, &error)),
        }
    }

    pub(super) fn environment(
        &mut self,
        files: &[PathBuf],
        directory: &Path,
        outer: &Variables,
    ) -> Result<Variables, Complaint> {
        let mut all = Variables::new();
        let default = [directory.join(".env")];
        for path in if files.is_empty() { &default } else { files } {
            let bytes = self.env_file(path, !files.is_empty()).map_err(invalid)?;
            let read = dotenv(&bytes, &|name| outer.get(name).or(all.get(name)).cloned());
            all.extend(read.map_err(|why| invalid(format!("{}:{why}", path.display())))?);
        }
        all.extend(outer.clone());
        Ok(all)
    }

    fn read_env_files(&mut self, service: &mut Value, variables: &Variables) -> Result<(), String> {
        let Some(files) = service.as_object_mut().and_then(|fields| fields.remove("env_file"))
        else {
            return Ok(());
        };
        let mut all = Variables::new();
        for file in items(&files) {
            let path = Path::new(file["path"].as_str().unwrap_or_default());
            let bytes = self.env_file(path, file["required"] != false)?;
            let own = |name: &str| service["environment"][name].as_str().map(str::to_owned);
            let known =
                |name: &str| variables.get(name).or(all.get(name)).cloned().or_else(|| own(name));
            let read = if file["format"] == "raw" { raw(&bytes) } else { dotenv(&bytes, &known) };
            for (name, value) in read.map_err(|why| format!("{}:{why}", path.display()))? {
                self.count_variable(&name, &value)?;
                all.insert(name, value);
            }
        }
        for (name, value) in all {
            if service["environment"].get(&name).is_none() {
                service["environment"][name] = value.into();
            }
        }
        Ok(())
    }

    /// Counts the values that a service takes from the project's variables, by naming them.
    pub(super) fn count_passed_variables(
        &mut self,
        service: &Value,
        variables: &Variables,
    ) -> Result<(), String> {
        entries(&service["environment"])
            .chain(entries(&service["build"]["args"]))
            .filter(|(_, value)| value.is_null())
            .filter_map(|(name, _)| variables.get_key_value(name))
            .try_for_each(|(name, value)| self.count_variable(name, value))
    }

    /// Counts one more copy of a variable in the project.
    pub(super) fn count_variable(&mut self, name: &str, value: &str) -> Result<(), String> {
        self.variable_bytes += VALUE_BYTES + name.len() + value.len();
        if self.variable_bytes > EXPANDED_BYTES_MAX {
            return Err("the variables of all services expand to more than 16 MiB; \
                give each service only those that it needs"
                .to_owned());
        }
        Ok(())
    }
}

/// Reads `format: raw`, which has no quotes or substitutions. An error starts with its line number.
fn raw(bytes: &[u8]) -> Result<Variables, String> {
    let text = Text::decode(bytes);
    let mut all = Variables::new();
    for (number, line) in (1..).zip(unix_line_ends(text.lossy()).lines()) {
        let Some((name, value)) = line.split_once('=').filter(|_| !line.starts_with('#')) else {
            continue;
        };
        if text.is_damaged(line) {
            return Err(format!("{number}: {NOT_TEXT}"));
        }
        all.insert(name.to_owned(), value.to_owned());
    }
    Ok(all)
}
