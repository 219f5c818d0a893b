//! What else a container sees, as it is written: `-v`, `--tmpfs` and `--mount`.
//!
//! ```text
//! -v SOURCE:TARGET[:ro]                        ─┐
//! --tmpfs TARGET[:size=64m]                    ─┼─▶ MountSpec
//! --mount type=bind,source=…,target=…,readonly ─┘
//! ```
//!
//! Docker's words with Podman's other names for them. What neither means here is refused
//! with what to do instead, and never left out in silence. Pure.

use std::path::{Component, Path, PathBuf};

use gossip_core::container::{MountOptions, MountSpec, normalize_path};
use gossip_core::resources::parse_bytes;

/// A path of the container.
pub fn target(text: &str) -> Result<String, String> {
    if text.starts_with('/') {
        return Ok(clean(text));
    }
    Err(format!("{text:?} must begin with /: it is a path in the container"))
}

/// Removes `.`, `..` and doubled slashes from an absolute path. One that has at most a trailing
/// slash is kept as written, so that deployed jobs do not change.
fn clean(path: &str) -> String {
    let normal = normalize_path(path);
    if !path.starts_with('/') || path.trim_end_matches('/') == normal {
        path.to_owned()
    } else {
        normal
    }
}

/// `/srv/data:/data:ro` is a bind mount, `data:/data` a volume, `/data` an anonymous volume.
pub fn volume(text: &str) -> Result<MountSpec, String> {
    let (source, at, flags) = match text.split(':').collect::<Vec<_>>()[..] {
        [at] => ("", at, ""),
        [source, at] if !source.is_empty() => (source, at, ""),
        [source, at, flags] if !source.is_empty() => (source, at, flags),
        _ => {
            return Err(
                "use a value such as /srv/data:/data, or data:/data for a volume".to_owned()
            );
        }
    };
    let (mut read_only, mut options) = (false, MountOptions::default());
    for flag in flags.split(',').filter(|flag| !flag.is_empty()) {
        match flag {
            "ro" | "rw" => read_only = flag == "ro",
            "exec" | "noexec" => options.no_exec = flag == "noexec",
            "nocopy" => options.no_copy = true,
            // As under Docker on Linux without SELinux, these have no effect.
            "cached" | "delegated" | "consistent" | "z" | "Z" => {}
            other => options.propagate = propagation(other)?,
        }
    }
    of_source(source, target(at)?, read_only, options)
}

/// Whether a propagation mode passes the node's mounts on to the container.
pub fn propagation(mode: &str) -> Result<bool, String> {
    match mode {
        "private" | "rprivate" => Ok(false),
        "slave" | "rslave" => Ok(true),
        "shared" | "rshared" => {
            Err("mounts cannot propagate from a container to the node; use rslave".to_owned())
        }
        _ => {
            Err(format!("unknown option {mode:?}; use ro, rw, noexec, nocopy, rslave or rprivate"))
        }
    }
}

/// Whether it is written from where somebody stands.
fn is_relative(source: &str) -> bool {
    matches!(source.split('/').next(), Some("." | ".."))
}

/// What is written from where somebody stands, in full: by its words alone, as Docker does it.
pub fn in_full(here: &Path, source: &str) -> PathBuf {
    let mut full = here.to_owned();
    for part in Path::new(source).components() {
        match part {
            Component::ParentDir => _ = full.pop(),
            Component::Normal(name) => full.push(name),
            _ => {}
        }
    }
    full
}

fn of_source(
    source: &str,
    target: String,
    read_only: bool,
    options: MountOptions,
) -> Result<MountSpec, String> {
    if source.starts_with('/') || is_relative(source) {
        return Ok(MountSpec::Bind { source: clean(source), target, read_only, options });
    }
    if source.contains('/') {
        return Err(format!("{source:?} is not a volume name; a path begins with / or ./"));
    }
    Ok(MountSpec::Volume { name: source.to_owned(), target, read_only, options })
}

/// `/tmp:size=64m,mode=1777`.
pub fn tmpfs(text: &str) -> Result<MountSpec, String> {
    let (at, options) = text.split_once(':').unwrap_or((text, ""));
    let (mut bytes, mut mode, mut more) = (None, None, MountOptions::default());
    let id = |text: &str| text.parse().map_err(|_bad| format!("{text:?} is not a numeric id"));
    for option in options.split(',').filter(|option| !option.is_empty()) {
        match option.split_once('=') {
            Some(("size", size)) => bytes = Some(parse_bytes(size).map_err(|bad| bad.to_string())?),
            Some(("mode", octal)) => mode = Some(octal_mode(octal)?),
            // A container's tmpfs has these anyway.
            _ if matches!(option, "rw" | "nosuid" | "nodev") => {}
            _ if matches!(option, "exec" | "noexec") => more.no_exec = option == "noexec",
            Some(("uid", uid)) => more.uid = id(uid)?,
            Some(("gid", gid)) => more.gid = id(gid)?,
            _ => {
                return Err(format!(
                    "unknown option {option:?}; use size, mode, uid, gid or noexec"
                ));
            }
        }
    }
    Ok(MountSpec::Tmpfs { target: target(at)?, bytes, mode, options: more })
}

fn octal_mode(octal: &str) -> Result<u32, String> {
    let read = u32::from_str_radix(octal, 8).ok().filter(|mode| *mode <= 0o7777);
    read.ok_or_else(|| format!("{octal:?} is not a mode like 1777"))
}

/// What `--mount` says, word by word.
#[derive(Default)]
struct Words<'a> {
    kind: Option<&'a str>,
    source: Option<&'a str>,
    target: Option<&'a str>,
    read_only: bool,
    bytes: Option<u64>,
    mode: Option<u32>,
    create_source: bool,
    options: MountOptions,
}

/// `type=bind,source=/srv/data,target=/data,readonly`.
pub fn mount(text: &str) -> Result<MountSpec, String> {
    if text.contains('"') {
        return Err("quotes are not supported; use -v for a path with a comma".to_owned());
    }
    let mut words = Words::default();
    for word in text.split(',').filter(|word| !word.is_empty()) {
        let (key, value) = match word.split_once('=') {
            Some((key, value)) => (key.trim(), Some(value)),
            None => (word.trim(), None),
        };
        words.take(key, value)?;
    }
    words.mount()
}

impl<'a> Words<'a> {
    fn take(&mut self, key: &str, value: Option<&'a str>) -> Result<(), String> {
        let said = || value.filter(|value| !value.is_empty()).ok_or(format!("{key} needs a value"));
        match key {
            "type" => self.kind = Some(said()?),
            "source" | "src" => self.source = Some(said()?),
            "target" | "dst" | "destination" => self.target = Some(said()?),
            "readonly" | "ro" => self.read_only = truth(key, value)?,
            "readwrite" | "rw" => self.read_only = !truth(key, value)?,
            "tmpfs-size" => {
                self.bytes = Some(parse_bytes(said()?).map_err(|bad| bad.to_string())?);
            }
            "tmpfs-mode" => self.mode = Some(octal_mode(said()?)?),
            "bind-propagation" => self.options.propagate = propagation(said()?)?,
            "bind-create-src" => self.create_source = truth(key, value)?,
            "volume-nocopy" => self.options.no_copy = truth(key, value)?,
            // As under Docker on Linux without SELinux, these have no effect.
            "consistency" | "relabel" | "z" | "Z" => {}
            _ => return Err(unknown(key)),
        }
        Ok(())
    }

    fn mount(self) -> Result<MountSpec, String> {
        let target = target(self.target.ok_or("it needs target=/PATH of the container")?)?;
        let kind = self.kind.unwrap_or("volume");
        if kind != "tmpfs" && (self.bytes.is_some() || self.mode.is_some()) {
            return Err("tmpfs-size and tmpfs-mode are for type=tmpfs".to_owned());
        }
        let options =
            MountOptions { must_exist: kind == "bind" && !self.create_source, ..self.options };
        match (kind, self.source) {
            ("tmpfs", Some(_)) => Err("type=tmpfs has no source: it is memory".to_owned()),
            ("tmpfs", None) if self.read_only => Err("type=tmpfs cannot be read-only".to_owned()),
            ("tmpfs", None) => {
                Ok(MountSpec::Tmpfs { target, bytes: self.bytes, mode: self.mode, options })
            }
            ("bind", Some(source)) if !source.starts_with('/') && !is_relative(source) => {
                Err(format!("{source:?} must begin with /: it is a path on the node"))
            }
            ("bind", None) => Err("type=bind needs source=/PATH of the node".to_owned()),
            ("volume", Some(source)) if source.contains('/') => Err(format!(
                "{source:?} is not a volume name; use type=bind for a path on the node"
            )),
            ("bind" | "volume", source) => {
                of_source(source.unwrap_or_default(), target, self.read_only, options)
            }
            _ => Err(format!("type={kind} is not known; there are bind, volume and tmpfs")),
        }
    }
}

fn truth(key: &str, value: Option<&str>) -> Result<bool, String> {
    match value {
        None | Some("true" | "1") => Ok(true),
        Some("false" | "0") => Ok(false),
        Some(other) => Err(format!("{key}={other} is neither true nor false")),
    }
}

/// Words of Docker's and Podman's that mean nothing here.
fn unknown(key: &str) -> String {
    let why = match key {
        "volume-driver" | "volume-opt" | "volume-label" => {
            "volume drivers, options and labels are not supported"
        }
        "volume-subpath" | "subpath" => "volume subpaths are not supported",
        "bind-nonrecursive" | "bind-recursive" => "bind mounts are always recursive",

        "U" | "chown" | "idmap" => {
            "changing ownership is not supported; set the task's user with -u"
        }
        "image-subpath" => "image mounts are not supported",
        _ => "unknown option; use type, source, target, readonly, tmpfs-size or tmpfs-mode",
    };
    format!("{key}: {why}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bind(source: &str, read_only: bool) -> MountSpec {
        MountSpec::Bind {
            source: source.into(),
            target: "/data".into(),
            read_only,
            options: MountOptions::default(),
        }
    }

    fn named(read_only: bool) -> MountSpec {
        MountSpec::Volume {
            name: "db".into(),
            target: "/data".into(),
            read_only,
            options: MountOptions::default(),
        }
    }

    #[test]
    fn volumes_are_read_as_docker_reads_them() {
        assert_eq!(volume("/srv:/data"), Ok(bind("/srv", false)));
        assert_eq!(volume("/srv:/data:ro"), Ok(bind("/srv", true)));
        assert_eq!(volume("/srv:/data:ro,rprivate"), Ok(bind("/srv", true)));
        assert_eq!(volume("/srv:/data:ro,z"), Ok(bind("/srv", true)));
        assert_eq!(volume("/srv:/data:Z"), Ok(bind("/srv", false)));
        assert_eq!(volume("./srv:/data"), Ok(bind("./srv", false)));
        assert_eq!(volume("db:/data:rw"), Ok(named(false)));
        assert_eq!(volume("/x/..//srv/.:/a/../data"), Ok(bind("/srv", false)));
        assert!(volume("/data").is_ok_and(|it| it.is_anonymous()));
        for bad in
            ["", ":/data", "/srv:data", "a/b:/data", "/srv:/data:x", "/a:/b:ro:z", "/a:/b:rshared"]
        {
            assert!(volume(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_path_from_here_is_one_in_full() {
        for (source, full) in
            [(".", "/home/me"), ("./a//b/.", "/home/me/a/b"), ("../../../x", "/x"), ("..", "/home")]
        {
            assert_eq!(in_full(Path::new("/home/me"), source), Path::new(full), "{source}");
        }
    }

    #[test]
    fn mounts_are_read_as_docker_and_podman_read_them() {
        let options = MountOptions { must_exist: true, ..MountOptions::default() };
        let bind = |source: &str, read_only| MountSpec::Bind {
            source: source.into(),
            target: "/data".into(),
            read_only,
            options,
        };
        for (text, mount) in [
            ("type=bind,source=/srv,target=/data", bind("/srv", false)),
            ("type=bind,src=/srv,dst=/data,ro", bind("/srv", true)),
            ("type=bind,source=/srv,destination=/data,readonly=true", bind("/srv", true)),
            ("type=bind,source=/srv,target=/data,readonly=false", bind("/srv", false)),
            ("type=bind,source=/srv,target=/data,rw=false", bind("/srv", true)),
            ("type=bind,source=/srv,target=/data,bind-propagation=rprivate", bind("/srv", false)),
            ("type=bind,source=../srv,target=/data,relabel=shared", bind("../srv", false)),
            ("type=volume,source=db,target=/data", named(false)),
            ("source=db,target=/data,volume-nocopy=false,readonly", named(true)),
            (
                "type=tmpfs,target=/data,tmpfs-size=64m,tmpfs-mode=700",
                MountSpec::Tmpfs {
                    target: "/data".into(),
                    bytes: Some(64 << 20),
                    mode: Some(0o700),
                    options: MountOptions::default(),
                },
            ),
        ] {
            assert_eq!(super::mount(text), Ok(mount), "{text}");
        }
        for (text, why) in [
            ("", "target"),
            ("type=bind,target=/data", "source=/PATH"),
            ("type=bind,source=srv,target=/data", "begin with /"),
            ("type=bind,source=/srv,target=data", "begin with /"),
            ("type=volume,source=/srv,target=/data", "type=bind"),
            ("type=tmpfs,source=x,target=/data", "no source"),
            ("type=tmpfs,target=/data,readonly", "read-only"),
            ("type=npipe,source=x,target=/data", "bind, volume and tmpfs"),
            ("type=bind,source=/srv,target=/data,tmpfs-size=1m", "type=tmpfs"),
            ("type=bind,source=/srv,target=/data,bind-propagation=shared", "propagate"),
            ("source=db,target=/data,volume-driver=nfs", "drivers"),
            ("source=db,target=/data,readonly=maybe", "neither true nor false"),
            ("source=,target=/data", "needs a value"),
            ("source=db,target=/data,frob=1", "frob"),
            ("\"source=a,b\",target=/data", "quotes"),
            ("type=tmpfs,target=/data,tmpfs-mode=9", "not a mode"),
            ("type=tmpfs,target=/data,tmpfs-size=x", "x"),
        ] {
            let told = super::mount(text).expect_err(text);
            assert!(told.contains(why), "{text}: {told}");
        }
    }

    #[test]
    fn memory_is_read_as_docker_reads_it() {
        let memory = tmpfs("/tmp:rw,size=64m,mode=1777");
        let wanted = MountSpec::Tmpfs {
            target: "/tmp".into(),
            bytes: Some(64 << 20),
            mode: Some(0o1777),
            options: MountOptions::default(),
        };
        assert_eq!(memory, Ok(wanted));
        assert!(tmpfs("tmp").is_err() && tmpfs("/tmp:uid=app").is_err());
    }
}
