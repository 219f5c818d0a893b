"""End-to-end tests of Compose projects that survive their node."""
