"""Scheduling on the event loop: timers, time slices, delayed operations and asynchronous fsync."""
