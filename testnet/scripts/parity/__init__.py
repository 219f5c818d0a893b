"""End-to-end tests of what applications need from the LAN and the host, also after a failover."""
