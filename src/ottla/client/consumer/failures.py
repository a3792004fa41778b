"""Released import path of `ottla.client.worker.failures`."""

from ottla.client.worker.failures import FailedRecord, Retry, Skip

__all__ = ["FailedRecord", "Retry", "Skip"]
