"""Each module is a suite, and each of its `test_` functions takes a `Cluster`."""
