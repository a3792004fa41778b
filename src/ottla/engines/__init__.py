"""Engines as the server sees them: the life cycle that it drives, and the engine for local disks."""
