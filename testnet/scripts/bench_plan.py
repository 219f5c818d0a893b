"""Time `starling plan` for a file of many services. Use a release build."""

import json
import statistics
import time

from .common import (
    Failure,
    Report,
    apt_install,
    argument_parser,
    enter_private_namespaces,
    expect,
    image_archive,
    image_name,
    run_main,
    scratch_dir,
)
from .common.hosts import HOST_PACKAGES, host_cluster

JOBS = 200
TARGET_SECONDS = 2
RUNS = 5
# Small enough that all jobs fit on one node.
JOB = """
[service-{number}]
image = "{image}"
pull = "never"
replicas = 1
reserve-cpu = "10m"
reserve-memory = "16m"
command = ["sleep", "1d"]
"""


def main() -> int:
    parser = argument_parser("bench plan", __doc__)
    parser.add_argument("--nodes", type=int, default=3, help="cluster size, 1 to 32 (default: 3)")
    args = parser.parse_args()
    if not 1 <= args.nodes <= 32:
        parser.error("--nodes must be between 1 and 32")
    apt_install(*HOST_PACKAGES)
    archive = image_archive("busybox")
    enter_private_namespaces()

    report = Report()
    with scratch_dir() as scratch, host_cluster(args.starling, args.nodes, scratch) as hosts:
        hosts[0].cli("image", "load", "-i", archive)
        file = scratch / "jobs.toml"
        image = image_name("busybox")
        file.write_text("".join(JOB.format(number=number, image=image) for number in range(JOBS)))
        seconds = []
        for _ in range(RUNS):
            started = time.monotonic()
            output = hosts[0].cli("plan", file, "--json", timeout=600).stdout
            seconds.append(time.monotonic() - started)
            expect("jobs that would be placed", placed_jobs(output), JOBS)
        median = statistics.median(seconds)
        print(
            f"plan of {JOBS} jobs on {args.nodes} nodes: median {median:.2f} s, "
            f"range {min(seconds):.2f} to {max(seconds):.2f} s in {RUNS} runs"
        )
        with report.test(f"the median is under {TARGET_SECONDS} s"):
            if median >= TARGET_SECONDS:
                raise Failure(f"it is {median:.2f} s")
    return report.finish()


def placed_jobs(output: str) -> int:
    """Count the plans with a placement. `plan --json` prints one JSON value per job."""
    decoder = json.JSONDecoder()
    placed = 0
    while output := output.lstrip():
        plan, end = decoder.raw_decode(output)
        placed += bool(plan["forecast"]["places"])
        output = output[end:]
    return placed


if __name__ == "__main__":
    run_main(main)
