"""The options of `host arm64`, and the parts that they select."""

import argparse
from pathlib import Path

from ..common import Report
from ..common.checks import executable, require_root
from ..deb import package
from . import mixed_cluster, rust_tests
from .cargo import TEST_PACKAGES, build_starling, build_tests, read_artifacts
from .disk import base_image
from .guest import install_qemu

PARTS = [*mixed_cluster.PARTS, *TEST_PACKAGES]


def add_arguments(parser: argparse.ArgumentParser) -> None:
    group = parser.add_argument_group("arm64", "The x86-64 nodes run the binary of --starling.")
    group.add_argument(
        "--only", action="append", choices=PARTS, help="run only this part (repeatable)"
    )
    group.add_argument(
        "--filter",
        action="append",
        default=[],
        metavar="WORD",
        help="run only the Rust tests whose name contains this (repeatable)",
    )
    group.add_argument(
        "--arm64-starling",
        type=executable,
        metavar="BINARY",
        help="package this binary instead of making a debug build",
    )
    group.add_argument(
        "--arm64-tests",
        type=Path,
        metavar="FILE",
        help="use the tests in this output of `cargo test --no-run --message-format=json`",
    )


def check_arguments(parser: argparse.ArgumentParser, args: argparse.Namespace) -> None:
    if "arm64" not in args.scenarios:
        if args.only or args.filter or args.arm64_starling or args.arm64_tests:
            parser.error("--only, --filter and the --arm64 options need the scenario `arm64`")
    elif len(args.scenarios) > 1 or args.keep:
        parser.error("`arm64` has its own package and guest; omit other scenarios and --keep")
    elif args.deb and args.arm64_starling:
        parser.error("--deb already has a binary; omit --arm64-starling")
    elif args.arm64_tests and not args.arm64_tests.is_file():
        parser.error(f"{args.arm64_tests} is not a file; omit --arm64-tests to build the tests")


def run_parts(args: argparse.Namespace) -> int:
    require_root()
    install_qemu()
    base_image()
    selected = args.only or PARTS
    report = Report()
    if parts := [part for part in mixed_cluster.PARTS if part in selected]:
        deb = args.deb or package(args.arm64_starling or build_starling(), args.starling)
        mixed_cluster.run_parts(parts, args.starling, deb, report)
    if parts := [part for part in TEST_PACKAGES if part in selected]:
        messages = args.arm64_tests.read_text() if args.arm64_tests else build_tests(parts)
        rust_tests.run_tests(read_artifacts(messages, parts), args.filter, report)
    return report.finish()
