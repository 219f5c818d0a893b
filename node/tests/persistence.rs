//! How long a container's writable layer and its image's volumes live.

use crate::support::{Host, busybox, cluster, image, until};

const CONFIG: &str = r#"{"Volumes":{"/data":{}}}"#;

const COUNT_STARTS: &str = "echo >>/starts; echo >>/data/starts; trap 'sleep 1; echo flushed; exit' TERM; while :; do sleep 0.1; done";

fn expect_starts(host: &Host, layer: u32, volume: u32) {
    until(&format!("{layer} starts in the layer and {volume} in the volume"), || {
        host.sh("exec db.1", "echo $(wc -l </starts) $(wc -l </data/starts)").out
            == format!("{layer} {volume}\n")
    });
}

fn stored(host: &Host) -> usize {
    ["layers", "volumes"]
        .iter()
        .flat_map(|it| host.data().join("run").join(it).read_dir())
        .flatten()
        .count()
}

#[test]
fn data_lives_until_the_job_is_removed() {
    let Some(host) = busybox::host("", CONFIG) else { return };
    host.sh("run -d --name db --restart always box", COUNT_STARTS).ok();
    expect_starts(&host, 1, 1);
    host.line("kill db.1").ok();
    expect_starts(&host, 2, 2);
    host.kill_all();
    host.up();
    expect_starts(&host, 3, 3);
    for starts in [4, 5] {
        host.line("stop db").ok();
        assert!(host.line("logs db").ok().ends_with("flushed\n"));
        host.line("start db db").ok();
        expect_starts(&host, starts, starts);
    }
    host.line("restart -d db").ok();
    expect_starts(&host, 6, 6);
    host.line("update -d db --force").ok();
    expect_starts(&host, 1, 7);
    host.line("update -d db -e A=1").ok();
    expect_starts(&host, 1, 8);
    assert_ne!(host.line("update -d db --update-order start-first").code, 0);
    host.line("stop db").ok();
    let file = image::beside(&host, "files").join("db.json");
    let job = serde_json::json!({"db": {"image": "box", "replicas": 1, "command": ["sh", "-c", COUNT_STARTS]}});
    std::fs::write(&file, job.to_string()).expect("written");
    host.run(&["deploy", image::text(&file)]).ok();
    expect_starts(&host, 1, 9);
    assert_eq!(stored(&host), 2);
    host.line("rm -v db").ok();
    until("its storage is deleted", || stored(&host) == 0);
    assert_ne!(host.line("inspect db").code, 0);
}

#[test]
fn start_and_restart_wait_for_the_node_with_the_data() {
    if !image::possible() {
        return;
    }
    let hosts = cluster(2);
    busybox::load(&hosts[0], CONFIG);
    hosts[0].line("node cordon h1").ok();
    hosts[1].sh("run -d --name db --restart always box", COUNT_STARTS).ok();
    expect_starts(&hosts[0], 1, 1);
    hosts[0].line("node uncordon h1").ok();
    hosts[0].line("stop db").ok();
    hosts[0]
        .line("run -d --name filler --cpus 1 --constraint node.hostname==h2 --exec -- sleep 600")
        .ok();
    until("h2 is full", || hosts[0].running("filler") == 1);
    hosts[0].line("start db").ok();
    assert_eq!(hosts[0].tasks("db")[0].2, "pending");
    hosts[0].line("rm filler").ok();
    expect_starts(&hosts[0], 2, 2);
    hosts[0].line("run -d --cpus 0.8 --constraint node.hostname==h2 --exec -- sleep 600").ok();
    hosts[0].line("restart -d db").ok();
    expect_starts(&hosts[0], 3, 3);
}

#[test]
fn restart_returns_to_the_node_with_the_writable_layer() {
    let Some(hosts) = image::possible().then(|| cluster(2)) else { return };
    busybox::load(&hosts[0], "{}");
    hosts[0].line("node cordon h1").ok();
    hosts[1].sh("run -d --name db --restart always box", COUNT_STARTS).ok();
    expect_starts(&hosts[0], 1, 1);
    hosts[0].line("node uncordon h1").ok();
    hosts[0].line("run -d --cpus 0.8 --constraint node.hostname==h2 --exec -- sleep 600").ok();
    for starts in [2, 3] {
        hosts[0].line("restart -d db").ok();
        expect_starts(&hosts[0], starts, starts);
    }
    assert_eq!(hosts[0].places("db"), ["h2"]);
    hosts[0].line("node cordon h2").ok();
    hosts[0].line("restart -d db").ok();
    expect_starts(&hosts[0], 1, 1);
}

#[test]
fn rm_keeps_anonymous_volumes_until_their_node_is_pruned() {
    let Some(hosts) = image::possible().then(|| cluster(2)) else { return };
    let (client, holder) = (&hosts[0], &hosts[1]);
    busybox::load(client, CONFIG);
    client.line("node cordon h1").ok();
    holder.sh("run -d --name db --restart always box", COUNT_STARTS).ok();
    expect_starts(client, 1, 1);
    let volumes = || client.line("-q volume ls").ok().lines().count();
    until("the volume is listed", || volumes() == 1);
    client.line("rm db").ok();
    until("only the layer is deleted", || stored(holder) == 1);
    client.line("volume prune -f").ok();
    holder.sh("run --rm box", "echo >/data/temporary").ok();
    until("only the kept volume is left", || stored(holder) == 1 && volumes() == 1);
    let name = client.line("-q volume ls").ok().trim().replace('-', "");
    assert_eq!(
        holder.sh(&format!("run --rm -v {name}:/data box"), "wc -l </data/starts").ok(),
        "1\n"
    );
    until("it is pruned", || holder.line("volume prune -f").code == 0 && stored(holder) == 0);

    holder.sh("run -d --name each --global box", COUNT_STARTS).ok();
    assert!(holder.line("--json rm each").err.contains(r#""code":"anonymous_volumes""#));
    holder.line("rm -v each").ok();
}

#[test]
fn copied_layers_replace_idmapped_ones_and_keep_the_writable_layer() {
    let Some(host) = busybox::host("", CONFIG) else { return };
    let script = "test -e /mine || { cp /setuid-id /mine; chown 7:8 /mine; chmod 4750 /mine; }; stat -c '%u %g %a' /mine /setuid-id";
    let owners = host.sh("run --name once box", script).ok();
    assert_eq!(owners, "7 8 4750\n0 0 4755\n");
    host.line("down").ok();
    assert!(
        host.command(&["up"])
            .env("STARLING_COPY_LAYERS", "1")
            .output()
            .expect("it runs")
            .status
            .success()
    );
    host.line("start once").ok();
    host.line("wait once").ok();
    assert_eq!(host.line("logs once").ok(), owners);
    assert_eq!(host.sh("run box", "echo more >>/etc/motd && cat /data/seed").ok(), "seed\n");
    assert_eq!(host.data().join("run/shifted").read_dir().expect("copies").count(), 3);
}
