"""A campaign of partial faults, which must harm nothing healthy."""
