"""End-to-end tests of the Mesos and Marathon APIs."""
