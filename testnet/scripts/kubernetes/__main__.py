"""Run kubectl against Starling's Kubernetes API, and against Kubernetes itself on Starling.

By default the tests use Starling's listener. The word `real` selects those of `starling kube-node`.
Both include the same kubectl script. Each test has its own namespace.
"""

from ..common.suite import run_suite

if __name__ == "__main__":
    run_suite("kubernetes", __doc__)
