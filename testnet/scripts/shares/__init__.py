"""Tests of NFS and SMB volumes that need no server. `host shares` has the others."""
