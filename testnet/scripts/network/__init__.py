"""End-to-end tests of the cluster network."""
