"""End-to-end tests of volumes."""
