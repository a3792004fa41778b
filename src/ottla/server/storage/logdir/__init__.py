"""A log directory: its identity, its lock and its checkpoint files."""
