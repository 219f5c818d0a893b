"""Programs that run the unmodified client libraries in processes of their own."""
