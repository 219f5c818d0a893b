"""End-to-end tests of the OpenAPI document."""
