"""End-to-end tests of problems, alerts, logs and daily commands."""
