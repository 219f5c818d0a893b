//! What a launch has of its GPUs, by descriptions of files that are there.

use std::fs;

use super::*;
use crate::container::Root;
use crate::gpu::parts::{Hook, Parts};

/// Two GPUs of a machine in this directory, as NVIDIA's are described.
fn machine(dir: &Path) -> Gpus {
    for name in ["gpu0", "gpu1", "ctl", "smi", "libx.so.5", "libcuda.so.550"] {
        fs::write(dir.join(name), name).expect("written");
    }
    let libc = fs::read_to_string("/proc/self/maps").expect("maps");
    let libc =
        libc.lines().find_map(|line| line.split(' ').find(|word| word.contains("/libc.so.6")));
    let node = |name: &str| Node {
        path: format!("/dev/{name}").into(),
        host_path: Some(dir.join(name)),
        permissions: None,
    };
    let file = |at: &str, source: PathBuf| File { host_path: source, container_path: at.into() };
    let hook = |words: &str| Hook {
        path: "/usr/bin/nvidia-ctk".into(),
        args: words.split(' ').map(str::to_owned).collect(),
    };
    let gpu = |at: usize| Gpu {
        id: format!("/dev/gpu{at}"),
        names: [at.to_string(), format!("GPU-{at}")].into(),
        vendor: "nvidia".to_owned(),
        parts: Parts {
            additional_gids: vec![0, 44],
            env: vec!["NVIDIA_VISIBLE_DEVICES=void".to_owned(), "A=b=c".to_owned()],
            device_nodes: vec![node(&format!("gpu{at}")), node("ctl")],
            mounts: vec![
                file("/usr/bin/smi", dir.join("smi")),
                file("/usr/lib/libx.so.5", dir.join("libx.so.5")),
                file("/usr/lib/libc.so.2.99", libc.map_or(dir.join("smi"), PathBuf::from)),
                file("/run/sleeping.socket", "/run/no/such/socket".into()),
            ],
            hooks: vec![
                hook(
                    "nvidia-ctk hook create-symlinks --link libc.so.6::/usr/lib/libc.so --link libx.so.5::/usr/lib/libx.so --link ../ctl::/dev/by/ctl --link no::/such",
                ),
                hook("nvidia-ctk hook update-ldcache --folder /usr/lib"),
            ],
        },
    };
    Gpus { all: vec![gpu(0), gpu(1)], described: true, flaws: Vec::new() }
}

fn container() -> Launch {
    let mut launch = Launch::new("t".parse().expect("an id"), ["true"]);
    launch.place = Place::Container(Box::new(Container::new(Root::Directory("/srv".into()))));
    launch
}

fn parts(launch: &Launch) -> (Vec<String>, Vec<String>) {
    let Place::Container(container) = &launch.place else { panic!("no container") };
    let devices = container.devices.iter().map(|device| device.target.display().to_string());
    let mounts = container.mounts.iter().map(|mount| mount.target().display().to_string());
    (devices.collect(), mounts.collect())
}

#[test]
fn a_container_has_its_own_gpu_with_all_that_it_needs() {
    let dir = tempfile::tempdir().expect("a directory");
    let gpus = machine(dir.path());
    let mut launch = container();
    launch.env.insert(LIBRARY_PATH.to_owned(), "/opt/lib".to_owned());
    let said = BTreeMap::from([("A".to_owned(), "job".to_owned())]);
    launch.env.extend(said.clone());
    gpus.give(&["/dev/gpu1".to_owned()], &mut launch, &said).expect("given");
    let (devices, mounts) = parts(&launch);
    assert_eq!(devices, ["/dev/by/ctl", "/dev/ctl", "/dev/gpu1"]);
    for file in ["/usr/bin/smi", "/usr/lib/libx.so.5", "/usr/lib/libx.so"] {
        assert!(mounts.iter().any(|mount| mount == file), "{file} {mounts:?}");
    }
    assert!(mounts.iter().all(|mount| !mount.contains("socket") && mount != "/such"));
    assert_eq!(launch.env.get("NVIDIA_VISIBLE_DEVICES").map(String::as_str), Some("void"));
    assert_eq!(launch.env["A"], "job", "its own word counts");
    if fs::read_to_string("/proc/self/maps").expect("maps").contains("/libc.so.6") {
        // By the name that programs know, as `ldconfig` would do it.
        for file in ["/usr/local/nvidia/lib64/libc.so.6", "/usr/lib/libc.so"] {
            assert!(mounts.iter().any(|mount| mount == file), "{file} {mounts:?}");
        }
        assert_eq!(launch.env[LIBRARY_PATH], "/opt/lib:/usr/local/nvidia/lib64");
    }
    assert!(crate::plan::vet(&launch).is_ok());
}

#[test]
fn what_the_job_puts_somewhere_stays_there() {
    let dir = tempfile::tempdir().expect("a directory");
    let gpus = machine(dir.path());
    let mut launch = container();
    if let Place::Container(container) = &mut launch.place {
        let (source, target) = ("/srv/smi".into(), "/usr/bin/smi".into());
        container.mounts.push(Mount::Bind { source, target, access: Access::Read });
    }
    let both = ["/dev/gpu0".to_owned(), "/dev/gpu1".to_owned()];
    gpus.give(&both, &mut launch, &BTreeMap::new()).expect("given");
    let (devices, mounts) = parts(&launch);
    assert_eq!(devices, ["/dev/by/ctl", "/dev/ctl", "/dev/gpu0", "/dev/gpu1"]);
    assert_eq!(mounts.iter().filter(|mount| *mount == "/usr/bin/smi").count(), 1);
    assert!(crate::plan::vet(&launch).is_ok());
}

#[test]
fn what_is_missing_is_named() {
    let dir = tempfile::tempdir().expect("a directory");
    let gpus = machine(dir.path());
    let give = |id: &str| {
        gpus.give(&[id.to_owned()], &mut container(), &BTreeMap::new()).map_err(|it| it.to_string())
    };
    assert_eq!(give("/dev/gpu0"), Ok(()));
    assert!(give("/dev/gpu7").is_err_and(|why| why.starts_with("/dev/gpu7 is missing")));
    fs::remove_file(dir.path().join("libx.so.5")).expect("removed");
    assert!(give("/dev/gpu0").is_err_and(|why| why.contains("libx.so.5 is missing")));
}

#[test]
fn a_process_is_told_which_are_its_own_and_that_none_are() {
    let dir = tempfile::tempdir().expect("a directory");
    let gpus = machine(dir.path());
    let visible = |gpus: &Gpus, ids: &[String]| {
        let mut launch = Launch::new("t".parse().expect("an id"), ["true"]);
        gpus.give(ids, &mut launch, &BTreeMap::new()).expect("given");
        launch.env.get("CUDA_VISIBLE_DEVICES").cloned()
    };
    let ids = ["/dev/gpu1".to_owned(), "/dev/gpu0".to_owned()];
    assert_eq!(visible(&gpus, &ids).as_deref(), Some("GPU-1,GPU-0"));
    assert_eq!(visible(&gpus, &[]).as_deref(), Some(""));
    assert_eq!(visible(&Gpus::default(), &[]), None, "nothing is said where there is none");
}

#[test]
fn tasks_join_the_groups_of_their_gpus_but_never_roots() {
    let dir = tempfile::tempdir().expect("a directory");
    let gpus = machine(dir.path());
    for mut launch in [container(), Launch::new("t".parse().expect("an id"), ["true"])] {
        gpus.give(&["/dev/gpu0".to_owned()], &mut launch, &BTreeMap::new()).expect("given");
        match launch.place {
            Place::Process(process) => assert_eq!(process.groups, [44]),
            Place::Container(container) => assert_eq!(container.groups, ["44"]),
        }
    }
}
