"""Tests that no ordinary command loses data."""
