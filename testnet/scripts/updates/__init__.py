"""End-to-end tests of checkpoints, rollbacks of data, guarded updates and `compose follow`."""
