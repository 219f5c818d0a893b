"""End-to-end tests of cluster backups."""
