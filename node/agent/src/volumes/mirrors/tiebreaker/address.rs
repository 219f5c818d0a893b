//! Finds the tie-breaker's place in a repository that is written as for restic.

use mirror::tiebreaker::{Address, S3Address, Secret, SftpAddress};
use runtime::http::Proxies;
use starling_api::types::Complaint;
use starling_api::volumes::backups::{Backend, Repository};
use url::{Position, Url};

/// restic ignores it, so the backups can have the same repository.
const DIRECTORY: &str = "starling-tiebreaker";

fn invalid(why: &str) -> Complaint {
    Complaint::new("bad_repository", "invalid repository")
        .because(why)
        .hint("name a server outside the cluster, as sftp:USER@HOST:PATH or s3:URL/BUCKET")
}

fn below(path: &str) -> String {
    match path {
        "" => DIRECTORY.to_owned(),
        _ => format!("{}/{DIRECTORY}", path.trim_end_matches('/')),
    }
}

fn has_password(destination: &str) -> bool {
    let login = destination.trim_start_matches("ssh://").rsplit_once('@');
    login.is_some_and(|(user, _)| user.contains(':'))
}

pub(super) fn of(repository: &Repository, proxies: Proxies) -> Result<Address, Complaint> {
    match repository.backend()? {
        Backend::Path => Err(invalid("a path is on a member, and would be lost with it")),
        Backend::Sftp { destination, .. } if has_password(&destination) => {
            Err(invalid("its address must have no password; use --ssh-key"))
        }
        Backend::Sftp { destination, path } => Ok(Address::Sftp(SftpAddress {
            destination,
            directory: below(&path),
            key: repository.ssh_key.clone().map(Secret),
            known_hosts: repository.ssh_known_hosts.clone(),
        })),
        Backend::S3 => bucket(repository, proxies).map(|own| Address::S3(own.into())),
    }
}

fn bucket(
    Repository { location, env, .. }: &Repository,
    proxies: Proxies,
) -> Result<S3Address, Complaint> {
    let text = location.strip_prefix("s3:").unwrap_or_default();
    let url = match text.starts_with("http://") || text.starts_with("https://") {
        true => Url::parse(text),
        false => Url::parse(&format!("https://{}", text.trim_start_matches("//"))),
    };
    let url = url.map_err(|error| invalid(&error.to_string()))?;
    if !url[Position::BeforeUsername..Position::BeforeHost].is_empty()
        || !url[Position::AfterPath..].is_empty()
    {
        return Err(invalid("its URL must have no login, query or fragment"));
    }
    let path = percent_encoding::percent_decode_str(url.path().trim_matches('/')).decode_utf8();
    let path = path.map_err(|error| invalid(&error.to_string()))?;
    let (bucket, prefix) = path.split_once('/').unwrap_or((&path, ""));
    if bucket.is_empty() {
        return Err(invalid("it names no bucket"));
    }
    let variable = |name: &str| env.get(name).cloned();
    let amazon =
        url.host_str().and_then(|host| host.strip_prefix("s3.")?.strip_suffix(".amazonaws.com"));
    let region = variable("AWS_REGION").or_else(|| variable("AWS_DEFAULT_REGION"));
    Ok(S3Address {
        endpoint: url[..Position::BeforePath].to_owned(),
        bucket: bucket.to_owned(),
        directory: below(prefix),
        region: region.unwrap_or_else(|| amazon.unwrap_or("us-east-1").to_owned()),
        key_id: variable("AWS_ACCESS_KEY_ID").unwrap_or_default(),
        key: Secret(variable("AWS_SECRET_ACCESS_KEY").unwrap_or_default()),
        token: variable("AWS_SESSION_TOKEN").map(Secret),
        proxies,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(location: &str) -> Option<String> {
        let keys = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"];
        let env = keys.map(|name| (name.to_owned(), "x".to_owned())).into();
        let (location, password) = (location.to_owned(), "x".to_owned());
        Some(
            match of(
                &Repository { location, password, env, ..Repository::default() },
                Proxies::default(),
            )
            .ok()?
            {
                Address::Sftp(own) => format!("{} {}", own.destination, own.directory),
                Address::S3(own) => [own.endpoint, own.region, own.bucket, own.directory].join(" "),
            },
        )
    }

    #[test]
    fn it_is_a_directory_of_the_repository_that_restic_would_use() {
        for (location, parent) in [
            ("sftp:me@nas:/srv/a b/", "me@nas /srv/a b/"),
            ("sftp:nas:votes", "nas votes/"),
            ("sftp:nas:/", "nas /"),
            ("sftp:nas:", "nas "),
            ("sftp://me@[fd00::1]:2222//srv", "ssh://me@[fd00::1]:2222 /srv/"),
            ("s3:http://nas:9000/site", "http://nas:9000 us-east-1 site "),
            ("s3://nas/site/a b/", "https://nas us-east-1 site a b/"),
            ("s3:s3.eu-west-1.amazonaws.com/b", "https://s3.eu-west-1.amazonaws.com eu-west-1 b "),
        ] {
            assert_eq!(place(location), Some(format!("{parent}{DIRECTORY}")), "{location}");
        }
        for location in [
            "/srv",
            "s3:nas",
            "s3:http://a:b@nas/c",
            "s3:nas/b?x",
            "sftp:-oX:a",
            "sftp://me:secret@nas/a",
            "s3:",
        ] {
            assert_eq!(place(location), None, "{location}");
        }
    }

    #[test]
    fn no_text_becomes_an_option_of_ssh_or_a_place_outside_its_directory() {
        use rand::seq::IndexedRandom as _;
        use rand::{RngExt as _, SeedableRng as _};

        let parts = [
            "sftp:", "s3:", "//", "http://", "-o", "me", "@", "nas", ":", "/", "..", "%2f", "%ff",
            "[::1]", " ", "?", "#", "\n", "é", "22",
        ];
        let (mut random, mut accepted) = (rand::rngs::StdRng::seed_from_u64(1), 0);
        for _ in 0..20_000 {
            let (first, count) = (parts[random.random_range(0..2)], random.random_range(0..8));
            let rest = (0..count).filter_map(|_| parts.choose(&mut random).copied());
            let location = String::from_iter([first].into_iter().chain(rest));
            let Some(place) = place(&location) else { continue };
            assert!(!place.starts_with('-') && place.ends_with(DIRECTORY), "{location:?}");
            accepted += 1;
        }
        assert!(accepted > 100, "{accepted}");
    }
}
