"""End-to-end tests and benchmarks of the space and speed of replicated volumes."""
