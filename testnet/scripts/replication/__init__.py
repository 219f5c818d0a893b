"""End-to-end tests of replicated volumes."""
