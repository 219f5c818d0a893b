"""End-to-end tests of Compose projects and image builds."""
