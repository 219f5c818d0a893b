"""Tests the Kubernetes API and the virtual node with kubectl."""
