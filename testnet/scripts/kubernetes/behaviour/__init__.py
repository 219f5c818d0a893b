"""Compares the effects of accepted objects with the Kubernetes reference."""
