"""Chooses the tests of the gate, and reports what they cost."""
