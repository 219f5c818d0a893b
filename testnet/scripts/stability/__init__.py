"""End-to-end tests of partial failures: leaks, flapping links and unfit nodes."""
