"""End-to-end tests of `starling upgrade`."""
