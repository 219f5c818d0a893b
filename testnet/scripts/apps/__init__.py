"""Runs real applications and uses each through its own client."""
