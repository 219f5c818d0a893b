"""A stateful property test: no ordinary command loses data."""
