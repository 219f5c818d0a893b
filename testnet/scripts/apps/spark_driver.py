"""A Spark application that takes commands from the FIFO named by its argument.

Each line `PARTITIONS SECONDS` runs a shuffle, whose map tasks sleep for SECONDS, and prints the
result. spark-submit passes on no standard input.
"""

import importlib
import json
import operator
import sys
import time
from collections.abc import Iterable, Iterator
from functools import partial

NUMBERS = 100_000
KEYS = 7


def keyed(seconds: float, numbers: Iterable[int]) -> Iterator[tuple[int, int]]:
    time.sleep(seconds)
    return ((number % KEYS, number) for number in numbers)


if __name__ == "__main__":
    with importlib.import_module("pyspark").SparkContext() as spark, open(sys.argv[1]) as fifo:
        for line in fifo:
            partitions, seconds = map(int, line.split())
            pairs = spark.range(NUMBERS, numSlices=partitions).mapPartitions(
                partial(keyed, seconds)
            )
            sums = pairs.reduceByKey(operator.add, KEYS).collect()
            print("sums", json.dumps([total for _, total in sorted(sums)]), flush=True)
