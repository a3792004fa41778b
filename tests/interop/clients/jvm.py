"""The command line of a Java program."""

import os
from collections.abc import Sequence
from typing import Final

from tests.interop.brokers import ARCHIVE_FLAGS, KAFKA_HOME, QUICK_FLAGS, ROOT

QUICK: Final = (*QUICK_FLAGS, "-Xmx256m")
OUR_CLASS_PATH: Final = (f"{KAFKA_HOME}/libs/*", os.environ.get("JAVA_CLASSES", f"{ROOT}/.cache/interop/java"))
"""Our programs on Kafka's libraries, as `make interop` compiles them from `clients/java/`."""


def java(class_path: Sequence[str], main: str, *words: str) -> list[str]:
    """Return the command that runs a program, with warnings on its standard output."""
    logging = f"-Dlog4j2.configurationFile={KAFKA_HOME}/log4j2.properties"
    archive = ARCHIVE_FLAGS if class_path == OUR_CLASS_PATH else ()
    return ["java", *QUICK, *archive, logging, "-cp", os.pathsep.join(class_path), main, *words]
