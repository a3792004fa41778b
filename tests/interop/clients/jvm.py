"""The command line of a Java program."""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import Final

from tests.interop.brokers import KAFKA_HOME, ROOT

QUICK: Final = ("-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xshare:auto", "-Xmx256m")
OUR_CLASS_PATH: Final = (os.environ.get("JAVA_CLASSES", f"{ROOT}/.cache/interop/java"), f"{KAFKA_HOME}/libs/*")
"""Our programs on Kafka's libraries, as `make interop` compiles them from `clients/java/`."""


def java(class_path: Sequence[str], main: str, *words: str) -> list[str]:
    """Return the command that runs a program, with warnings on its standard output."""
    logging = f"-Dlog4j2.configurationFile={KAFKA_HOME}/log4j2.properties"
    return ["java", *QUICK, logging, "-cp", os.pathsep.join(class_path), main, *words]
