"""Runs a program so many times through Ray or HyperQueue, and says how many nanoseconds that took.

Numbers come and go a line each on descriptor 0, a socket: the libraries write to the others.
"""
import os
import subprocess
import sys
import time

PEER, PROGRAM = sys.argv[1:]


def with_ray():
    os.environ["RAY_USAGE_STATS_ENABLED"] = "0"
    import ray

    ray.init(num_cpus=4, include_dashboard=False, object_store_memory=256 << 20,
             log_to_driver=False, _node_ip_address="127.0.0.1", _temp_dir=os.getcwd())
    task = ray.remote(lambda: subprocess.check_call([PROGRAM]))
    return lambda count: lambda: ray.get([task.remote() for _ in range(count)])


def with_hyperqueue():
    import hyperqueue
    from hyperqueue.cluster import WorkerConfig

    cluster = hyperqueue.LocalCluster()
    cluster.start_worker(WorkerConfig(cores=8))

    def prepare(count):
        # It looks for the end once a second; a last task says when that was.
        client, job = cluster.client(), hyperqueue.Job()
        tasks = [job.program([PROGRAM], stdout=None, stderr=None) for _ in range(count)]
        job.program(["sh", "-c", "echo > over"], deps=tasks, stdout=None, stderr=None)
        return lambda: (client.submit(job), open("over").read())

    os.mkfifo("over")
    return prepare


try:
    prepare = with_ray() if PEER == "ray" else with_hyperqueue()
    for line in sys.stdin:
        run = prepare(int(line))
        began = time.monotonic_ns()
        run()
        os.write(0, b"%d\n" % (time.monotonic_ns() - began))
except Exception as error:
    os.write(0, f"{error!r}\n".encode())
