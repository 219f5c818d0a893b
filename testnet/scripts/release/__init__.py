"""Builds releases, and tests their installation. See node/docs/releasing.md."""
