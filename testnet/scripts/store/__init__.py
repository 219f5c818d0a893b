"""Tests that all front ends share one store and report what runs."""
