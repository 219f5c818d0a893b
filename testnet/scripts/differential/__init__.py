"""Compares random Compose sessions under dockerd and under Starling."""
