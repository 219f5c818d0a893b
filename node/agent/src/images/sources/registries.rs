//! How this node reaches registries: what its owner wrote into `registries.json` in its data
//! directory, and what `docker login` left for the agent's user.
//!
//! ```text
//! { "auths": …, "credHelpers": …, "credsStore": …     as in Docker's config.json
//!   "proxies": { "https-proxy": "http://proxy.lan:3128", "no-proxy": ".lan" },
//!   "mirrors": { "docker.io": ["mirror.lan:5000"] },
//!   "plain": ["mirror.lan:5000"],
//!   "authorities": ["/etc/ssl/lan.pem"] }
//! ```
//!
//! Read anew for each pull, so that nothing needs a restart. Must never: be shown.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use runtime::http::Proxies;
use runtime::image::{DockerConfig, RegistryError, RegistryOptions, Speak, read_docker_config};
use serde::de::DeserializeOwned;
use serde_json::Value;

/// What the file is called.
const FILE: &str = "registries.json";

/// A file with more is not one.
const FILE_BYTES_MAX: usize = 1 << 20;

/// How much of a key that means nothing is said.
const KEY_SHOWN_MAX: usize = 40;

/// What stands in the file beside credentials, which are read as Docker's.
#[derive(Debug, Default)]
struct Settings {
    mirrors: BTreeMap<String, Vec<String>>,
    plain: Vec<String>,
    proxies: Proxies,
    authorities: Vec<PathBuf>,
}

/// How registries are reached from the node with this data directory. Blocks.
pub(super) fn options(data: &Path) -> Result<RegistryOptions, RegistryError> {
    let path = data.join(FILE);
    let bad = |source| RegistryError::Settings { path: path.clone(), source };
    let settings = match runtime::input::read_text_file(&path, FILE_BYTES_MAX) {
        Ok(text) => parse(text.as_bytes()).map_err(bad)?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => Settings::default(),
        Err(error) => return Err(bad(error)),
    };
    let mut config = docker_config();
    config.merge(read_docker_config(&path)?);
    let plain = settings.plain.into_iter().map(|host| (host, Speak::Plain));
    Ok(RegistryOptions {
        credentials: config.credentials,
        helpers: config.helpers,
        proxies: settings.proxies.or_environment(),
        mirrors: settings.mirrors,
        speak: plain.collect(),
        authorities: settings.authorities,
        ..RegistryOptions::default()
    })
}

/// What `docker login` stored for the agent's user. Without HOME, as under systemd, the home
/// directory comes from the user database.
fn docker_config() -> DockerConfig {
    let named = std::env::var_os("DOCKER_CONFIG").filter(|it| !it.is_empty()).map(PathBuf::from);
    let home = || std::env::home_dir().filter(|home| home.is_absolute());
    let Some(directory) = named.or_else(|| Some(home()?.join(".docker"))) else {
        return DockerConfig::default();
    };
    // Another program's broken file must not stop pulls that need no credentials.
    read_docker_config(&directory.join("config.json")).unwrap_or_else(|error| {
        tracing::warn!(
            error = starling_api::text::chain(&error),
            "ignoring Docker's configuration"
        );
        DockerConfig::default()
    })
}

fn parse(bytes: &[u8]) -> io::Result<Settings> {
    // Errors of their own would quote lines that may be secrets.
    let mut all: BTreeMap<String, Value> = serde_json::from_slice(bytes)
        .map_err(|error| io::Error::other(format!("line {} is invalid", error.line())))?;
    let settings = Settings {
        mirrors: take(&mut all, "mirrors", r#"{"docker.io": ["mirror.lan:5000"]}"#)?,
        proxies: take(&mut all, "proxies", r#"{"https-proxy": "http://proxy.lan:3128"}"#)?,
        plain: take(&mut all, "plain", r#"["mirror.lan:5000"]"#)?,
        authorities: take(&mut all, "authorities", r#"["/etc/ssl/lan.pem"]"#)?,
    };
    match all.keys().find(|key| !["auths", "credHelpers", "credsStore"].contains(&key.as_str())) {
        None => Ok(settings),
        Some(odd) => {
            let odd: String = odd.chars().take(KEY_SHOWN_MAX).collect();
            let known = "valid keys are auths, credHelpers, credsStore, mirrors, plain, proxies and \
                 authorities";
            Err(io::Error::other(format!("unknown key {odd:?}; {known}")))
        }
    }
}

/// What stands under a key; nothing where that is not there.
fn take<T: Default + DeserializeOwned>(
    all: &mut BTreeMap<String, Value>,
    key: &str,
    like: &str,
) -> io::Result<T> {
    let Some(value) = all.remove(key) else { return Ok(T::default()) };
    serde_json::from_value(value)
        .map_err(|_may_quote| io::Error::other(format!("{key:?} must have the form {like}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_file_says_who_we_are_and_how_to_get_there() {
        let dir = tempfile::tempdir().expect("a directory");
        let told = options(dir.path()).expect("none is needed");
        assert!(told.mirrors.is_empty() && told.speak.is_empty());
        // "u:p"
        let text = r#"{"auths": {"reg.lan:5000": {"auth": "dTpw"}}, "plain": ["reg.lan:5000"],
            "mirrors": {"docker.io": ["reg.lan:5000"]}, "authorities": ["/x.pem"]}"#;
        std::fs::write(dir.path().join(FILE), text).expect("written");
        let told = options(dir.path()).expect("options");
        assert!(told.credentials.contains_key("reg.lan:5000"));
        assert_eq!(told.speak.get("reg.lan:5000"), Some(&Speak::Plain));
        assert_eq!(told.mirrors["docker.io"], ["reg.lan:5000"]);
        assert_eq!(told.authorities, [PathBuf::from("/x.pem")]);
        for (text, told) in [
            ("{\n\"auths\": secret", "line 2"),
            (r#"{"mirrors": ["secret"]}"#, r#""mirrors" must have the form {"docker.io""#),
            (r#"{"plain": "secret"}"#, r#""plain" must have the form ["#),
            (r#"{"mirror": {"secret": []}}"#, r#"unknown key "mirror"; valid keys are auths"#),
            (r#"{"auths": "secret"}"#, "credentials"),
        ] {
            std::fs::write(dir.path().join(FILE), text).expect("written");
            let error = starling_api::text::chain(&options(dir.path()).expect_err(text));
            assert!(error.contains(told) && !error.contains("secret"), "{text}: {error}");
        }
    }
}
