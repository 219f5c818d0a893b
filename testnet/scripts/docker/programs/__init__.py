"""Programs that use client libraries, and run outside the test process."""
