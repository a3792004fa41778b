"""Ottla: a message broker that speaks Apache Kafka's protocol and keeps its data in Kafka's own files.

Names of the package root are imported when they are first used, so that `import ottla` costs nothing. Nothing inside
the package imports them from here.

PYTEST_DONT_REWRITE: this marker stops pytest from warning if the package is imported before its plugin is loaded.
"""

lazy from ottla.records.reading import Decoded, decode

__all__ = ["Decoded", "decode"]
