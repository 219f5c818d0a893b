//! Reaching a registry: self-signed certificates, proxies and credential helpers.

use std::fs;

use serde_json::{Value, json};

use super::servers::{Server, load, shell, workspace};
use crate::support::archive::Recipe;
use crate::support::image::{possible, text};
use crate::support::{Host, Told};

/// Resolves to 127.0.0.1, but is an ordinary host name to the agent, which would not use TLS or
/// a proxy for `localhost`.
const NAME: &str = "registry.test";

/// `.ci/own-network` adds the name to a private copy of `/etc/hosts`.
fn name_resolves() -> bool {
    let is_listed = fs::read_to_string("/etc/hosts").is_ok_and(|it| it.contains(NAME));
    if !is_listed {
        eprintln!("SKIPPED: {NAME} is not in /etc/hosts; run .ci/test as root");
    }
    is_listed
}

fn up(host: &Host, environment: &[(&str, &str)]) {
    let mut command = host.command(&["up"]);
    for name in ["HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY"] {
        command.env_remove(name).env_remove(name.to_lowercase());
    }
    Told::from(command.envs(environment.iter().copied()).output().expect("it runs")).ok();
}

fn configure(host: &Host, settings: &Value) {
    fs::write(host.data().join("registries.json"), settings.to_string()).expect("written");
}

/// Pushes an image, removes it and pulls it again.
fn round_trip(host: &Host, name: &str) {
    let id = load(host, &Recipe::small(name));
    for verb in ["push", "rm", "pull"] {
        host.run(&["image", verb, name]).ok();
    }
    assert_eq!(host.json(&["image", "inspect", name])["image"]["id"], format!("sha256:{id}"));
}

fn assert_pull_fails(host: &Host, name: &str, cause: &str) {
    let told = host.run(&["pull", name]);
    assert!(told.code == 1 && told.err.contains(cause), "{told:?}");
    assert!(!told.err.contains("secret"), "{told:?}");
}

/// A registry that requires the login `user:secret`.
fn private_registry(host: &Host) -> Server {
    shell(&workspace(host), "htpasswd -Bbc htpasswd user secret");
    let path = workspace(host).join("htpasswd");
    Server::registry(json!({ "auth": { "htpasswd": { "realm": "test", "path": path } } }))
}

#[test]
fn a_self_signed_registry_works_through_a_proxy_and_directly() {
    if !name_resolves() {
        return;
    }
    let host = Host::new("h1");
    let dir = workspace(&host);
    let openssl = "openssl req -x509 -newkey rsa:2048 -nodes -keyout key -out crt -subj /CN=test";
    shell(&dir, &format!("{openssl} -addext subjectAltName=DNS:{NAME}"));
    let (crt, key) = (dir.join("crt"), dir.join("key"));
    let registry =
        Server::registry(json!({ "http": { "tls": { "certificate": crt, "key": key } } }));
    let proxy = Server::proxy();
    up(&host, &[("HTTPS_PROXY", &format!("http://user:secret@{}", proxy.address()))]);
    let name = format!("{NAME}:{}/app:1", registry.port);
    assert_pull_fails(&host, &name, "certificate");
    let mut settings = json!({ "authorities": [crt] });
    configure(&host, &settings);
    round_trip(&host, &name);
    assert!(proxy.log().contains(&format!("CONNECT {NAME}:{}", registry.port)));
    settings["proxies"]["https-proxy"] = json!(format!("http://other:secret@{}", proxy.address()));
    configure(&host, &settings);
    assert_pull_fails(&host, &name, &proxy.address());
    settings["proxies"]["no-proxy"] = json!(NAME);
    configure(&host, &settings);
    host.run(&["pull", &name]).ok();
}

#[test]
fn a_plain_registry_is_proxied_without_a_tunnel() {
    if !name_resolves() {
        return;
    }
    let (host, registry, proxy) = (Host::new("h1"), Server::registry(json!({})), Server::proxy());
    up(&host, &[("http_proxy", &format!("http://user:secret@{}", proxy.address()))]);
    let direct = format!("{}/app:1", registry.address());
    round_trip(&host, &direct);
    assert!(!proxy.log().contains("/v2/"), "loopback is never proxied");
    host.run(&["image", "rm", &direct]).ok();
    let address = format!("{NAME}:{}", registry.port);
    configure(&host, &json!({ "plain": [address] }));
    host.run(&["pull", &format!("{address}/app:1")]).ok();
    assert!(proxy.log().contains(&format!("GET http://{address}/v2/app/blobs/")));
}

#[test]
fn credentials_come_from_the_helper_that_dockers_config_names() {
    let host = Host::new("h1");
    let (dir, registry) = (workspace(&host), private_registry(&host));
    let address = registry.address();
    let name = format!("{address}/app:1");
    // gpg-agent has the host's directory in its arguments, so it is killed with the host.
    shell(&dir, "gpg --batch --passphrase '' --quick-gen-key test future-default; pass init test");
    let docker = |config: Value| {
        fs::write(dir.join("config.json"), config.to_string()).expect("written");
    };
    docker(json!({ "credsStore": "pass" }));
    up(&host, &[("HOME", text(&dir)), ("DOCKER_CONFIG", text(&dir))]);
    assert_pull_fails(&host, &name, "credentials");
    let login = json!({ "ServerURL": address, "Username": "user", "Secret": "secret" });
    shell(&dir, &format!("echo '{login}' | docker-credential-pass store"));
    round_trip(&host, &name);
    docker(json!({ "credsStore": "absent" }));
    assert_pull_fails(&host, &name, "docker-credential-absent");
    docker(json!({ "credsStore": "absent", "credHelpers": { address: "pass" } }));
    host.run(&["pull", &name]).ok();
}

#[test]
fn docker_login_applies_without_home() {
    if !possible() {
        return;
    }
    let host = Host::new("h1");
    let (dir, registry) = (workspace(&host), private_registry(&host));
    let address = registry.address();
    let config = json!({ "auths": { address: { "username": "user", "password": "secret" } } });
    shell(&dir, &format!("mkdir .docker; echo '{config}' >.docker/config.json"));
    shell(&dir, r#"sed "/^root:/s|:/root:|:$HOME:|" /etc/passwd >passwd"#);
    let plain = host.command(&[]);
    let mut command = std::process::Command::new("unshare");
    command.args(["-m", "sh", "-ec", r#"mount --bind passwd /etc/passwd; exec "$0" up"#]);
    command.arg(plain.get_program()).current_dir(&dir);
    command.envs(plain.get_envs().filter_map(|(name, value)| Some((name, value?))));
    command.env_remove("HOME").env_remove("DOCKER_CONFIG").env_remove("STARLING_SOCKET");
    Told::from(command.output().expect("it runs")).ok();
    round_trip(&host, &format!("{}/app:1", registry.address()));
}
