"""The example project in node/examples/shop: its images, and a client that uses it over HTTP."""

import json
import shutil
import urllib.parse
import urllib.request
from http.client import HTTPException
from pathlib import Path
from typing import Any

from ..common import Failure, apt_install, cached, expect, run, wait_until
from ..common.images import Image, image_layers, write_images
from ..common.recipes import RECIPES

EXAMPLE = Path(__file__).parents[3] / "node/examples/shop"
PORT = 8080
REPLICAS = {"app": 2, "db": 1, "proxy": 1, "redis": 1, "worker": 1}
OFFICIAL_IMAGES = {"nginx:stable": "nginx", "postgres:15": "postgres", "redis:7": "redis"}
PIP_CONFIG = "[global]\nno-index = true\nfind-links = /wheels\n"


def shop_images() -> Path:
    """Return one archive, for `load -i`, of all images that the example pulls or builds on.

    The first call needs the network, so call it before `enter_private_namespaces`.
    """
    images: dict[str, Image] = {
        tag: (image_layers(name), RECIPES[name].config) for tag, name in OFFICIAL_IMAGES.items()
    }
    layers = [*image_layers("python"), _wheel_layer()]
    images["python:3.11-slim"] = (layers, RECIPES["python"].config)
    return write_images("shop", images)


def _wheel_layer() -> Path:
    """Return a layer with which the Dockerfile's `pip install` needs no network."""
    requirements = EXAMPLE / "app/requirements.txt"

    def build(layer: Path) -> None:
        apt_install("python3-venv")
        venv, root = layer.with_name("venv"), layer.with_name("root")
        run("/usr/bin/python3", "-m", "venv", venv)
        options = ["--python-version=3.11", "--only-binary=:all:", f"--dest={root}/wheels"]
        run(venv / "bin/pip", "download", *options, "-r", requirements, timeout=600)
        (root / "etc").mkdir()
        (root / "etc/pip.conf").write_text(PIP_CONFIG)
        run("tar", "-C", root, "--numeric-owner", "-cf", layer, ".")

    return cached("shop-wheels.tar", (requirements.read_text(), PIP_CONFIG), build)


def copy_shop(parent: Path) -> Path:
    """Copy the example into a directory, and return the project's directory."""
    return Path(shutil.copytree(EXAMPLE, parent / "shop"))


def use_shop(address: str, item: str, port: int = PORT) -> list[dict[str, str]]:
    """Place an order, which passes through all five services. Return all stored orders."""
    wait_until("the shop to answer", lambda: [list_orders(address, port)])
    order = place_order(address, item, port)
    expect("the ordered item", order["item"], item)
    wait_until("the worker to store the order", lambda: order in list_orders(address, port), 30)
    return list_orders(address, port)


def place_order(address: str, item: str, port: int = PORT) -> dict[str, str]:
    return dict(_request(address, port, urllib.parse.urlencode({"item": item}).encode()))


def list_orders(address: str, port: int = PORT) -> list[dict[str, str]]:
    return list(_request(address, port))


def _request(address: str, port: int, form: bytes | None = None) -> Any:
    url = f"http://{address}:{port}/orders"
    try:
        with urllib.request.urlopen(url, form, timeout=10) as response:
            expect("the header from the proxy's config file", response.headers["X-Proxy"], "shop")
            return json.load(response)
    except (OSError, HTTPException) as error:
        raise Failure(f"{url}: {error}") from error
