"""Released import path of `ottla.client.runtime.loop_thread`."""

from ottla.client.runtime.loop_thread import LoopThread, shared_loop

__all__ = ["LoopThread", "shared_loop"]
