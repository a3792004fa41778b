"""Released import path of `ottla.client.worker.letters.policy`."""

from ottla.client.worker.letters.policy import DeadLetters, ReplayResult

__all__ = ["DeadLetters", "ReplayResult"]
