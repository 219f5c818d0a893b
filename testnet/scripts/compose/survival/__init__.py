"""Checks the failover verdict of each project in a directory against the loss of its host."""
