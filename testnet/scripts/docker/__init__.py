"""End-to-end tests of the Docker Engine API."""
