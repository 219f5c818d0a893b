//! The options by which a command line of Docker Compose selects its project.

use std::path::{Path, PathBuf};

/// The other options of `docker` and `docker compose` that take a value.
const WITH_VALUE: [&str; 14] = [
    "--ansi",
    "--config",
    "--context",
    "--host",
    "--log-level",
    "--parallel",
    "--profile",
    "--progress",
    "--tlscacert",
    "--tlscert",
    "--tlskey",
    "-H",
    "-c",
    "-l",
];

/// The subcommands by which a process is known to be Docker Compose. Its program may have any name.
const COMMANDS: &str = "alpha attach bridge build commit config convert cp create down events exec \
    export images kill logs ls pause port ps publish pull push restart rm run scale start stats stop \
    top unpause up volumes wait watch";

/// Paths may be relative.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Arguments {
    pub files: Vec<PathBuf>,
    pub name: Option<String>,
    pub directory: Option<PathBuf>,
    pub env_files: Vec<PathBuf>,
}

impl Arguments {
    /// Reads the options before the subcommand. `None` for another program. Version 1 runs in Python.
    pub fn parse(all: &[String]) -> Option<Self> {
        let is_script = Path::new(all.first()?).file_name()?.to_str()?.starts_with("python");
        let (mut words, mut found) = (all.iter().skip(1 + usize::from(is_script)), Self::default());
        while let Some(word) = words.next() {
            let (option, attached) = match word.split_at_checked(2) {
                Some(("--", _)) => {
                    word.split_once('=').map_or((&**word, None), |(one, other)| (one, Some(other)))
                }
                Some((short, rest)) if short.starts_with('-') => {
                    (short, (!rest.is_empty()).then(|| rest.strip_prefix('=').unwrap_or(rest)))
                }
                // The docker CLI passes this to its plugin.
                _ if word == "compose" => continue,
                _ => return COMMANDS.split(' ').any(|known| known == word).then_some(found),
            };
            let mut value = || attached.or_else(|| words.next().map(String::as_str));
            match option {
                "-f" | "--file" => found.files.push(value()?.into()),
                "-p" | "--project-name" => found.name = Some(value()?.to_owned()),
                "--project-directory" | "--workdir" => found.directory = Some(value()?.into()),
                "--env-file" => found.env_files.push(value()?.into()),
                other if WITH_VALUE.contains(&other) => _ = value(),
                _ => {}
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;
    use rand::rngs::StdRng;
    use rand::seq::IndexedRandom as _;

    use super::*;

    #[test]
    fn only_the_options_before_the_subcommand_of_compose_count() {
        let read =
            |line: &str| Arguments::parse(&Vec::from_iter(line.split(' ').map(str::to_owned)));
        let named = Arguments {
            files: vec!["a.yml".into(), "b.yml".into()],
            name: Some("shop".to_owned()),
            ..Arguments::default()
        };
        for line in [
            "dc -f a.yml -f b.yml -p shop logs -f web",
            "/usr/libexec/docker-compose -H unix:///s compose --file=a.yml --dry-run -fb.yml -p=shop up",
            "python3 /usr/bin/docker-compose --profile x --file a.yml -f b.yml --project-name shop ps",
        ] {
            assert_eq!(read(line).as_ref(), Some(&named), "{line}");
        }
        assert_eq!(read("docker-compose run -p 80:80 web"), Some(Arguments::default()));
        for line in [
            "docker-compose -f",
            "",
            "docker system dial-stdio",
            "socat UNIX-LISTEN:compose.sock UNIX-CONNECT:docker.sock",
            "haproxy -f proxy.cfg",
        ] {
            assert_eq!(read(line), None, "{line}");
        }
    }

    #[test]
    fn every_spelling_of_an_option_gives_its_value() {
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..1000 {
            let (mut words, mut files) = (vec!["docker-compose".to_owned()], Vec::new());
            for _ in 0..4 {
                let mut choose = |all: &[&'static str]| *all.choose(&mut random).expect("some");
                let value = choose(&["a.yml", "up", "compose", "-", "-p", "a=b", "é ü"]);
                let option =
                    choose(&["-f\0", "-f", "-f=", "--file\0", "--file=", "--profile\0", "-H"]);
                words.extend(format!("{option}{value}").split('\0').map(str::to_owned));
                files.extend(option.contains("-f").then(|| PathBuf::from(value)));
            }
            words.extend(["logs", "-f", "web"].map(str::to_owned));
            let expected = Arguments { files, ..Arguments::default() };
            assert_eq!(Arguments::parse(&words), Some(expected), "{words:?}");
        }
    }
}
