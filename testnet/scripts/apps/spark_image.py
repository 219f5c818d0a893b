"""Installs pyspark, and builds an image from it that is laid out like `apache/spark`."""

from pathlib import Path

from ..common import Arg, apt_install, cached, image_name, run
from ..common.images import image_layers, write_archive
from ..common.recipes import PATH, RECIPES, Recipe

VERSION = "4.3.0"
IMAGE = image_name("spark")
INSTALL_TIMEOUT = 1200

# The Python package lacks the entry point of Spark's images.
ENTRYPOINT = """#!/bin/bash -e
case $1 in
driver)
    exec tini -s -- "$SPARK_HOME/bin/spark-submit" --deploy-mode client \\
        --conf "spark.driver.bindAddress=$SPARK_DRIVER_BIND_ADDRESS" \\
        --conf "spark.executorEnv.SPARK_DRIVER_POD_IP=$SPARK_DRIVER_BIND_ADDRESS" "${@:2}"
    ;;
executor)
    options=()
    for name in $(compgen -v SPARK_JAVA_OPT_ | sort -V); do options+=("${!name}"); done
    exec tini -s -- java "${options[@]}" "-Xms$SPARK_EXECUTOR_MEMORY" \\
        "-Xmx$SPARK_EXECUTOR_MEMORY" -cp "$SPARK_CONF_DIR:$SPARK_HOME/jars/*:$PWD" \\
        org.apache.spark.scheduler.cluster.k8s.KubernetesExecutorBackend \\
        --driver-url "$SPARK_DRIVER_URL" --executor-id "$SPARK_EXECUTOR_ID" \\
        --cores "$SPARK_EXECUTOR_CORES" --app-id "$SPARK_APPLICATION_ID" \\
        --hostname "$SPARK_EXECUTOR_POD_IP" --resourceProfileId "$SPARK_RESOURCE_PROFILE_ID" \\
        --podName "$SPARK_EXECUTOR_POD_NAME"
    ;;
*) exec "$@" ;;
esac
"""

RECIPE = Recipe(
    packages=["openjdk-17-jre-headless", "procps", "python3", "tini"],
    after="""
groupadd -r -g 185 spark
useradd -r -u 185 -g spark spark
install -d -o spark -g spark /opt/spark/work-dir
""",
    scripts={"/opt/entrypoint.sh": ENTRYPOINT},
    config={
        "Env": [PATH, "LANG=C.UTF-8", "SPARK_HOME=/opt/spark"],
        "Entrypoint": ["/opt/entrypoint.sh"],
        "User": "spark",
        "WorkingDir": "/opt/spark/work-dir",
    },
)


def install_spark() -> Path:
    """Return Spark's home directory."""

    def build(home: Path) -> None:
        apt_install("python3-venv")
        venv, target = home.with_name("venv"), home.with_name("target")
        run("/usr/bin/python3", "-m", "venv", venv)
        install: list[Arg] = [
            "install",
            "--no-deps",
            "--no-compile",
            "--no-cache-dir",
            "--target",
            target,
        ]
        run(venv / "bin/pip", *install, f"pyspark=={VERSION}", timeout=INSTALL_TIMEOUT)
        (target / "pyspark").rename(home)

    return cached("pyspark", VERSION, build)


def spark_archive() -> Path:
    home = install_spark()

    def build(layer: Path) -> None:
        rename = r"--transform=s,^\.,opt/spark,S"
        parts = ["./bin", "./examples", "./jars", "./python"]
        run("tar", "-C", home, "--numeric-owner", rename, "-cf", layer, *parts, timeout=600)

    RECIPES["spark"] = RECIPE
    layers = [*image_layers("spark"), cached("spark-home.tar", home.name, build)]
    return write_archive("spark", layers, RECIPE.config)
