"""Check the API against its OpenAPI document. `--seed N` generates other requests."""

from ..common.suite import run_suite

if __name__ == "__main__":
    run_suite("openapi", __doc__)
