"""End-to-end tests against real software. Run one with `cargo testnet NAME`."""
