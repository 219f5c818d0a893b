"""Compares `starling run` with `docker run`, flag by flag."""
