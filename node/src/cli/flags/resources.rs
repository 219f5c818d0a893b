//! The flags that fill in a `ResourceOptions`.

use clap::Args;
use gossip_core::limits::{IO_WEIGHTS, OOM_SCORES};
use gossip_core::resources::{parse_bytes, parse_cpu};
use starling_api::job::gpus::{self, GpuWords};
use starling_api::job::resources::{
    Rate, ResourceOptions, Swap, a_second, bytes_a_second, pids, swap,
};

/// What each task gets, and is held to.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Resources")]
pub(crate) struct ResourceArgs {
    /// CPU reservation and limit per task, such as 2, 0.5 or 500m; 0 for no limit
    #[arg(long, value_name = "CORES", value_parser = parse_cpu, allow_hyphen_values = true)]
    cpus: Option<u64>,
    /// Memory reservation and limit per task, such as 512m or 1GiB; 0 for no limit
    #[arg(short, long, value_parser = parse_bytes, allow_hyphen_values = true)]
    memory: Option<u64>,
    /// Limit on memory plus swap; -1 for unlimited swap [default: --memory, no swap]
    #[arg(long, value_name = "MEMORY", value_parser = swap, allow_hyphen_values = true)]
    memory_swap: Option<Swap>,
    /// Memory that is reclaimed last under memory pressure
    #[arg(long, value_name = "MEMORY", value_parser = parse_bytes, allow_hyphen_values = true)]
    memory_reservation: Option<u64>,
    /// Throttle the task above this memory usage; needs cgroup v2
    #[arg(long, value_name = "MEMORY", value_parser = parse_bytes, allow_hyphen_values = true)]
    memory_high: Option<u64>,
    /// CPUs to reserve per task, without setting a limit [default: --cpus or 0.1]
    #[arg(long, value_name = "CORES", value_parser = parse_cpu, allow_hyphen_values = true)]
    reserve_cpu: Option<u64>,
    /// Memory to reserve per task, without setting a limit [default: --memory or 64MiB]
    #[arg(long, value_name = "MEMORY", value_parser = parse_bytes, allow_hyphen_values = true)]
    reserve_memory: Option<u64>,
    /// Exclusive GPUs per task, in Docker's syntax: a number, all, device=0,1 or device=UUID
    #[arg(long, value_parser = gpus::read)]
    gpus: Option<GpuWords>,
    /// Run only on these CPUs, such as 0-2,4
    #[arg(long, value_name = "LIST")]
    cpuset_cpus: Option<String>,
    /// Maximum processes and threads per task; -1 or 0 for no limit [default: 2048]
    #[arg(long, value_name = "N", value_parser = pids, allow_hyphen_values = true)]
    pids_limit: Option<u32>,
    /// Relative block I/O weight, 10 to 1000 [default: 100]
    #[arg(long, value_name = "WEIGHT",
        value_parser = clap::value_parser!(u16).range(i64::from(*IO_WEIGHTS.start())..=i64::from(*IO_WEIGHTS.end())))]
    blkio_weight: Option<u16>,
    /// Limit bytes per second read from a disk, such as /dev/sda:10m
    #[arg(long, value_name = "DISK:RATE", value_parser = bytes_a_second)]
    device_read_bps: Vec<Rate>,
    /// Limit bytes per second written to a disk
    #[arg(long, value_name = "DISK:RATE", value_parser = bytes_a_second)]
    device_write_bps: Vec<Rate>,
    /// Limit reads per second from a disk, such as /dev/sda:500
    #[arg(long, value_name = "DISK:RATE", value_parser = a_second)]
    device_read_iops: Vec<Rate>,
    /// Limit writes per second to a disk
    #[arg(long, value_name = "DISK:RATE", value_parser = a_second)]
    device_write_iops: Vec<Rate>,
    /// OOM score adjustment, -1000 to 1000; below 0 needs a node with --trust-jobs
    #[arg(long, value_name = "N", allow_hyphen_values = true,
        value_parser = clap::value_parser!(i32).range(i64::from(*OOM_SCORES.start())..=i64::from(*OOM_SCORES.end())))]
    oom_score_adj: Option<i32>,
}

impl From<ResourceArgs> for ResourceOptions {
    fn from(args: ResourceArgs) -> Self {
        Self {
            cpus: args.cpus,
            memory: args.memory,
            memory_swap: args.memory_swap,
            memory_reservation: args.memory_reservation,
            memory_high: args.memory_high,
            reserve_cpu: args.reserve_cpu,
            reserve_memory: args.reserve_memory,
            gpus: args.gpus,
            cpuset_cpus: args.cpuset_cpus,
            pids_limit: args.pids_limit,
            blkio_weight: args.blkio_weight,
            device_read_bps: args.device_read_bps,
            device_write_bps: args.device_write_bps,
            device_read_iops: args.device_read_iops,
            device_write_iops: args.device_write_iops,
            oom_score_adj: args.oom_score_adj,
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use gossip_core::limits::TaskLimits;
    use gossip_core::resources::DEFAULT_ASK;
    use gossip_core::spec::{Program, TaskSpec};
    use starling_api::job::resources::PIDS_ANY;

    use super::*;

    #[derive(Parser)]
    struct Words {
        #[command(flatten)]
        of: ResourceArgs,
    }

    fn read(words: &str) -> Result<TaskLimits, String> {
        let words = words.split(' ').filter(|word| !word.is_empty());
        let words = Words::try_parse_from(std::iter::once("run").chain(words));
        let limits = ResourceOptions::from(words.map_err(|e| e.to_string())?.of).limits();
        limits.map_err(|complaint| complaint.why.join(" "))
    }

    #[test]
    fn rates_of_one_disk_are_one_entry() {
        let words = "--device-read-bps /dev/sda:1mb --device-write-iops /dev/sda:7 \
                     --device-read-bps /dev/sdb:5";
        let io = read(words).expect("limits").io;
        assert_eq!(io.len(), 2);
        assert_eq!((io[0].read_bps, io[0].write_iops), (Some(1 << 20), Some(7)));
        assert_eq!((io[1].device.as_str(), io[1].read_bps), ("/dev/sdb", Some(5)));
        for bad in ["sda:1", "/dev/sda", "/dev/sda:", "/dev/sda:0", "/dev/sda:x"] {
            assert!(read(&format!("--device-read-bps {bad}")).is_err(), "{bad}");
        }
        assert!(read("--device-read-iops /dev/sda:1m").is_err(), "a number, no bytes");
    }

    #[test]
    fn swap_is_counted_as_docker_counts_it() {
        let swap = |words: &str| read(words).map(|limits| limits.swap_bytes);
        assert_eq!(swap("-m 1g"), Ok(None));
        assert_eq!(swap("-m 1g --memory-swap 3g"), Ok(Some(2 << 30)));
        assert_eq!(swap("-m 1g --memory-swap 1g"), Ok(Some(0)));
        assert_eq!(swap("-m 1g --memory-swap -1"), Ok(Some(u64::MAX)));
        assert!(swap("--memory-swap 1g").is_err_and(|why| why.contains("--memory")));
        assert!(swap("-m 2g --memory-swap 1g").is_err_and(|why| why.contains("less")));
    }

    #[test]
    fn nothing_is_no_limit() {
        assert_eq!(read("--cpus 0 -m 0 --memory-reservation 0"), Ok(TaskLimits::default()));
        let words = Words::try_parse_from(["run", "--cpus=0", "-m=0"]).expect("words");
        assert_eq!(ResourceOptions::from(words.of).ask(), DEFAULT_ASK);
        assert_eq!(read("--cpus=.5").map(|limits| limits.cpu_milli), Ok(Some(500)));
    }

    #[test]
    fn an_update_to_nothing_takes_a_limit_away_and_sets_the_usual_aside() {
        let mut task = TaskSpec::of(Program::process(vec!["true".into()], None));
        let mut change = |words: &str| {
            let words = Words::try_parse_from(words.split(' ')).expect("words");
            ResourceOptions::from(words.of).change(&mut task).expect("a change");
            (task.resources, task.limits.clone())
        };
        let (aside, limits) = change("update -m 1g --cpus 2 --memory-reservation 1m");
        assert_eq!((aside.cpu_milli, aside.memory_bytes), (2000, 1 << 30));
        assert_eq!((limits.cpu_milli, limits.memory_bytes), (Some(2000), Some(1 << 30)));
        assert_eq!(change("update --pids-limit 7").0, aside, "what is not named stays");
        let (aside, limits) = change("update -m 0 --cpus 0 --memory-reservation 0");
        assert_eq!(aside, DEFAULT_ASK);
        assert_eq!(limits, TaskLimits { pids: Some(7), ..TaskLimits::default() });
    }

    #[test]
    fn numbers_are_within_dockers_ranges() {
        assert_eq!(read("--pids-limit -1").map(|limits| limits.pids), Ok(Some(PIDS_ANY)));
        assert_eq!(read("--blkio-weight 500").map(|limits| limits.io_weight), Ok(Some(500)));
        assert_eq!(read("--pids-limit 0").map(|limits| limits.pids), Ok(Some(PIDS_ANY)));
        for bad in ["--blkio-weight 9", "--pids-limit -2", "--oom-score-adj 1001"] {
            assert!(read(bad).is_err(), "{bad}");
        }
    }
}
