"""End-to-end tests of metrics and service discovery."""
