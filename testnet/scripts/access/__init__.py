"""Tests of namespace isolation, revocation and request limits."""
