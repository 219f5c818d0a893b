"""Runs Helm, k9s, Prometheus and other unmodified clients."""
