"""Offline tools that dump, inspect and verify a log directory."""
